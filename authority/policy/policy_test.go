package policy

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
	"unicode"

	"github.com/writ-dev/writ/authority/api"
)

var badDecisions = []string{
	``, `null`, `true`, `[]`, `{}`, `{"allow":"true"}`, `{"allow":1}`, `{"Allow":true}`, `{"allow":false,"allow":true}`,
	`{"allow":true,"ttl":60}`, `{"allow":true,"ttl_seconds":0}`, `{"allow":true,"ttl_seconds":-1}`, `{"allow":true,"ttl_seconds":1.5}`,
	`{"allow":true,"conditions":null}`, `{"allow":true,"conditions":"action read"}`, `{"allow":true,"conditions":["acton read"]}`,
	`{"allow":true,"conditions":[null]}`, `{"allow":true,"require":["mfa"]}`, `{"allow":true,"require":["attested "]}`,
	`{"allow":true,"sign_in":{"max_age":0}}`, `{"allow":true,"sign_in":{"acr":[]}}`, `{"allow":true,"sign_in":{"acr":[""]}}`,
	`{"allow":true,"sign_in":{"mfa":true}}`, `{"allow":true,"require":["when action push"]}`,
	`{"allow":true,"reason":"` + strings.Repeat("x", maxDecision) + `"}`,
}

func TestBadDecisions(t *testing.T) {
	for _, answer := range badDecisions {
		if d, err := parseDecision([]byte(answer)); err == nil {
			t.Errorf("%.80s is read as %+v", answer, d)
		}
	}
}

func FuzzDecision(f *testing.F) {
	for _, answer := range badDecisions {
		f.Add(answer)
	}
	f.Add(`{"allow":true,"ttl_seconds":9223372036854775807,"require":["holder"],"reason":"\u001b[2J\u202e\n"}`)
	f.Fuzz(func(t *testing.T, answer string) {
		d, err := parseDecision([]byte(answer))
		if err != nil {
			return
		}
		if ttl := d.Shorten(time.Minute); ttl <= 0 || ttl > time.Minute || strings.ContainsFunc(d.Reason, func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Errorf("%v, %q", ttl, d.Reason)
		}
	})
}

func TestSignIn(t *testing.T) {
	d := Decision{Allow: true, SignIn: &SignIn{ACR: []string{"gold"}, AMR: []string{"hwk", "otp"}, MaxAge: 60}}
	good := Input{Now: 1060, Person: Person{Subject: "corp:a", ACR: "gold", AMR: []string{"pwd", "otp"}, AuthTime: 1000}}
	if refusal := d.Refusal(&good); refusal != nil {
		t.Fatal(refusal)
	}
	for i, change := range []func(*Person){
		func(p *Person) { p.ACR = "" }, func(p *Person) { p.AMR = p.AMR[:1] }, func(p *Person) { p.AuthTime-- }, func(p *Person) { p.AuthTime = 0 },
	} {
		in := good
		change(&in.Person)
		if refusal := d.Refusal(&in); refusal == nil || refusal.Code != api.CodeSignIn || !errors.Is(refusal, d.SignIn) {
			t.Errorf("change %d: %v", i, refusal)
		}
	}
	if refusal := d.Refusal(&Input{}); refusal == nil || refusal.Code != api.CodePolicyDenied {
		t.Errorf("without a person: %v", refusal)
	}
}

func TestActions(t *testing.T) {
	for _, c := range [][3]string{
		{"resource a", "", "*"},
		{`action read "write"`, "", "read write"},
		{`action write,action "write"`, "", "write"},
		{`for a action read push,for a action "push"`, "a", "push"},
		{"when resource a action read", "", "*"},
		{"action write read,action list read write", "", "read write"},
		{"action read,action write,action write", "", ""},
		{"action exchange,for a action read", "a b", "*"},
		{"for a action read,for ab action write", "a", "read"},
		{"for a action read,for b action write read", "a b", "read write"},
	} {
		if got := strings.Join(Actions(strings.Split(c[0], ","), strings.Fields(c[1])), " "); got != c[2] {
			t.Errorf("%q: %q", c, got)
		}
	}
}

func TestInputHasNoNullAndNoSecret(t *testing.T) {
	claims := map[string]any{"_claim_sources": []any{map[string]any{"access_token": "hunter2"}}}
	for _, in := range []Input{{}, {Workload: Workload{Claims: claims}}} {
		if b, err := in.JSON(); err != nil || strings.Contains(string(b), "null") || strings.Contains(string(b), "hunter2") {
			t.Errorf("%s, %v", b, err)
		}
	}
}

func TestFiles(t *testing.T) {
	for _, name := range []string{"", "../a.rego", "/a.rego", `a\b.rego`, "a\x1b.rego", "a.txt", "sub/data.json", "p.rego"} {
		if Check([]api.PolicyFile{{Name: "p.rego"}, {Name: name}}) == nil {
			t.Errorf("%q is accepted", name)
		}
	}
	dir := fstest.MapFS{"a/p.rego": {}, "data.json": {}, "README.md": {}, ".git/x.json": {}}
	if files, err := Read(dir); err != nil || len(files) != 2 {
		t.Error(files, err)
	}
	for name, size := range map[string]int{"blocked.yaml": 1, "large.rego": MaxSize + 1} {
		if _, err := Read(fstest.MapFS{"p.rego": {}, name: {Data: make([]byte, size)}}); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

func TestProcessStartsAgain(t *testing.T) {
	p := Process{Program: os.Args[0], Files: []api.PolicyFile{{Name: "p.rego", Text: `{"*":{"allow":true},"exit":"exit","hang":"hang","flood":"flood"}`}}}
	defer p.Close()
	for kind, want := range map[string]string{"exit": "256 MiB", "hang": "did not answer", "flood": "too long"} {
		if p.wait = time.Minute; kind == "hang" {
			p.wait = time.Millisecond
		}
		if _, _, err := p.Decide([]byte(`{"kind":"`+kind+`"}`), false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", kind, err)
		}
		p.wait = time.Minute
		if d, _, err := p.Decide([]byte(`{}`), false); err != nil || !d.Allow {
			t.Errorf("after %s: %v", kind, err)
		}
	}
}

// TestCallersTakeTurns: a caller with many requests delays another by one decision, and a caller
// that must pause delays nobody.
func TestCallersTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(Config{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		leave, _ := e.enter(ctx, "busy")
		entered := make(chan string, 11)
		for _, caller := range append(slices.Repeat([]string{"busy"}, 10), "other") {
			go func() {
				if leave, err := e.enter(ctx, caller); err == nil {
					entered <- caller
					leave(0)
				}
			}()
			synctest.Wait()
		}
		leave(pause)
		if synctest.Wait(); len(entered) != 1 || <-entered != "other" {
			t.Error("the other caller did not go first, and alone")
		}
		for range 10 {
			<-entered
		}
	})
}

func TestJournalIsBounded(t *testing.T) {
	path, room := filepath.Join(t.TempDir(), "j"), true
	if err := os.WriteFile(path, []byte(`{"torn`), 0o600); err != nil {
		t.Fatal(err)
	}
	var written uint64
	// add opens the journal as after a restart, adds entries, and returns the number that it keeps.
	add := func(n int, input string) (kept int) {
		j := &journal{path: path, hasRoom: func() bool { return room }}
		for range n {
			if room {
				written++
			}
			if err := j.add(&Entry{Verdict: Verdict{Version: written}, Input: []byte(input)}); err != nil {
				t.Fatal(err)
			}
		}
		var last, cursor uint64
		for more := true; more; more = cursor != 0 {
			lines, next, err := j.page(cursor, 3000)
			if cursor, kept = next, kept+len(lines); err != nil {
				t.Fatal(err)
			}
			var e Entry
			if len(lines) > 0 && json.Unmarshal([]byte(lines[len(lines)-1]), &e) == nil {
				if last != 0 && e.Version != last+uint64(len(lines)) {
					t.Fatalf("%d entries lead from %d to %d", len(lines), last, e.Version)
				}
				last = e.Version
			}
		}
		if last != written {
			t.Errorf("the last entry is %d, not %d", last, written)
		}
		return kept
	}
	if kept := add(3, "{}"); kept != 3 {
		t.Errorf("after a torn line: %d", kept)
	}
	if room = false; add(3, "{}") != 3 {
		t.Error("the journal uses the disk's reserve")
	}
	room = true
	if kept := add(Kept*5/2, "{}"); kept < Kept || kept > 2*Kept {
		t.Errorf("of small entries: %d", kept)
	}
	if kept := add(2*maxJournal/maxInput+10, `"`+strings.Repeat("x", maxInput)+`"`); kept > 2*maxJournal/maxInput {
		t.Errorf("of large entries: %d", kept)
	}
}
