package approval

import (
	"crypto/sha256"
	"reflect"
	"strings"
	"testing"
)

func sum(b []byte) []byte {
	s := sha256.Sum256(b)
	return s[:]
}

func FuzzParse(f *testing.F) {
	for text, want := range map[string]string{
		"approved release":         "unapproved release",
		"approved self when asked": "unapproved self",
		"when action push when resource a/** approved release why": "unapproved when action push when resource a/** release",
		"approved": "", "approved when": "", "approved  release": "", "when action approved release": "",
		"when service x approved release": "", "when resource /a approved release": "", "when action push attested prod": "",
	} {
		if c, err := Parse(text); (err == nil) != (want != "") || err == nil && c.Placeholder() != want {
			f.Errorf("%s: %+v, %v", text, c, err)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := Parse(text); err == nil && (!Is(text) || !strings.HasPrefix(text, c.When+"approved "+c.Group)) {
			t.Errorf("%q is read as %+v", text, c)
		}
	})
}

// FuzzBinding checks that approvers see a call in full, or learn that they do not.
func FuzzBinding(f *testing.F) {
	f.Add("text", uint16(1), uint16(0))
	f.Add("\xff", uint16(1), uint16(0))
	f.Add("\x00é", uint16(9000), uint16(0))
	f.Add("refs/heads/x", uint16(1), uint16(1000))
	f.Fuzz(func(t *testing.T, text string, times, more uint16) {
		_, _ = Read(text, sum)
		_, _ = Read(Text([]byte(text), sum([]byte(text))), sum)
		text = strings.Repeat(text[:min(len(text), 16)], int(times))
		call := func() Call {
			c := Call{Request: "PUT a/b", Body: text}
			for range more%1024 + 1 {
				c.Operations = append(c.Operations, Operation{"write", "a/b", []Argument{{text, text}}})
			}
			return c
		}
		encoded, err := (&Binding{Unapproved: []string{"unapproved g"}, Digest: sum(nil), Call: call()}).Encode()
		if err != nil {
			t.Fatal(err)
		}
		b, err := Read(Text(encoded, sum(encoded)), sum)
		if err != nil || !b.Call.Incomplete && !reflect.DeepEqual(b.Call, call()) || len(b.Call.Operations)+b.Call.Omitted != len(call().Operations) {
			t.Fatalf("%+v, %v", b, err)
		}
	})
}
