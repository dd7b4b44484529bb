package page

import (
	"net/http/httptest"
	"strings"
	"testing"
	"unicode"
)

func TestVisible(t *testing.T) {
	for text, want := range map[string]string{
		"Zoë 東京 שלום":               "Zoë 東京 שלום",
		"pay\u202e01\n\x1b":         "pay[U+202E]01[U+000A][U+001B]",
		"a\u200b\u3164\u2800\u00a0": "a[U+200B][U+3164][U+2800][U+00A0]",
		"\U000e0041\ufe0f\xff":      "[U+E0041][U+FE0F][U+FFFD]",
		"e\u0301\u0301\u0301\u0301": "e\u0301\u0301\u0301[U+0301]",
	} {
		if got := Visible(text); got != want {
			t.Errorf("%+q is shown as %+q, want %+q", text, got, want)
		}
	}
}

func FuzzTextIsNeverMarkup(f *testing.F) {
	content := New(`{{visible .}} {{claimed .}} {{long .}}`)
	render := func(t *testing.T, text string) string {
		w := httptest.NewRecorder()
		if err := content.Render(w, View{Title: text, Person: "x" + text, Data: text}); err != nil {
			t.Fatal(err)
		}
		return w.Body.String()
	}
	f.Add("</title><script>\u202e\x00\n")
	f.Add(strings.Repeat("</details>\u2066", foldAt))
	f.Fuzz(func(t *testing.T, text string) {
		got, plain := render(t, text), render(t, strings.Repeat("x", len([]rune(text))))
		structure := func(r rune) rune {
			if r == '<' || r == '"' || !unicode.IsPrint(r) {
				return r
			}
			return -1
		}
		if strings.Map(structure, got) != strings.Map(structure, plain) {
			t.Errorf("%+q changed the page's structure", text)
		}
	})
}

func TestMoveOnRefusesScripts(t *testing.T) {
	for address, good := range map[string]bool{"cursor://a/b?c=d": true, "JavaScript:x": false, " javascript:x": false, "java\tscript:x": false, "data:,x": false} {
		if err := MoveOn(httptest.NewRecorder(), address); (err == nil) != good {
			t.Errorf("%q: %v", address, err)
		}
	}
}
