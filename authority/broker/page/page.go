// Package page renders the broker's pages in one layout. A page has no script, loads nothing, and
// cannot be framed.
//
// Templates have three functions for text that a caller chose. visible shows hidden characters as
// codes. claimed also marks the text as unchecked. long is visible, and folds a long text.
package page

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	_ "embed"
	"encoding/base64"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

var (
	//go:embed layout.html
	layout string
	//go:embed style.css
	style string
)

var policy = sync.OnceValue(func() string {
	sum := sha256.Sum256([]byte(style))
	return "default-src 'none'; style-src 'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) +
		"'; img-src data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
})

// Style returns the style sheet, for pages with another layout.
func Style() string { return style }

// Template is the content of one kind of page.
type Template struct {
	parsed func() (*template.Template, error)
}

// New returns a template in the syntax of html/template. It is parsed at its first use.
func New(source string) *Template {
	return &Template{sync.OnceValues(func() (*template.Template, error) {
		t, err := template.New("layout").Funcs(template.FuncMap{
			"visible": Visible, "claimed": claimed, "long": long, "style": func() template.CSS { return template.CSS(style) },
		}).Parse(layout)
		if err == nil {
			_, err = t.New("content").Parse(source)
		}
		return t, err
	})}
}

// View is one page.
type View struct {
	Status  int    // 0: 200
	Title   string // also the heading
	Person  string // the signed-in person, if any
	Refresh int    // seconds until the browser loads the page again; 0: never
	Data    any    // the template's dot
}

// Render writes a page. It writes nothing if the template fails.
func (t *Template) Render(w http.ResponseWriter, v View) error {
	parsed, err := t.parsed()
	if err != nil {
		return err
	}
	var b bytes.Buffer
	if err := parsed.Execute(&b, v); err != nil {
		return err
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", policy())
	h.Set("X-Frame-Options", "DENY")
	if v.Refresh > 0 {
		h.Set("Refresh", strconv.Itoa(v.Refresh))
	}
	w.WriteHeader(cmp.Or(v.Status, http.StatusOK))
	_, _ = w.Write(b.Bytes())
	return nil
}

var (
	message = New(`<p>{{visible .}}</p>`)
	moveOn  = New(`<p>If nothing happens, <a id="next" href="{{.}}">continue here</a>.</p>`)
)

// Message writes a page with one paragraph.
func Message(w http.ResponseWriter, title, text string) error {
	return message.Render(w, View{Title: title, Data: text})
}

// MoveOn writes a page that goes to an address at once. The caller has checked the address. It
// replaces a redirect to another site, since Chromium applies form-action to each redirect after
// a form.
func MoveOn(w http.ResponseWriter, address string) error {
	u, err := url.Parse(address)
	if err != nil || slices.Contains([]string{"javascript", "data", "vbscript", "blob", "file"}, u.Scheme) {
		return fmt.Errorf("page: cannot move on to an address that begins with %.12q", address)
	}
	w.Header().Set("Refresh", "0; url="+address)
	return moveOn.Render(w, View{Title: "One moment", Data: template.URL(address)})
}

// maxMarks is the number of combining marks on one letter. More of them can cover other lines.
const maxMarks = 3

// Visible replaces control, bidirectional and invisible characters with their codes: [U+202E].
func Visible(s string) string {
	var b strings.Builder
	marks := 0
	for _, r := range s {
		if r >= ' ' && r <= '~' {
			marks = 0
			b.WriteByte(byte(r))
			continue
		}
		if marks++; !unicode.IsMark(r) {
			marks = 0
		}
		const brailleBlank = 0x2800
		if !unicode.IsPrint(r) || marks > maxMarks || r == utf8.RuneError || r == brailleBlank ||
			unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector) {
			fmt.Fprintf(&b, "[%U]", r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

func isolated(s string) string { return "<bdi>" + template.HTMLEscapeString(Visible(s)) + "</bdi>" }

func claimed(s string) template.HTML {
	return template.HTML(`<q class="claimed">` + isolated(s) + `</q> <small class="tag">not checked</small>`)
}

// foldAt is the number of characters above which a text is folded.
const foldAt = 400

// long shows no part of a folded text, since a harmless beginning would stand for the whole.
func long(s string) template.HTML {
	if n := utf8.RuneCountInString(s); n > foldAt {
		return template.HTML(fmt.Sprintf(`<details><summary>Open to read all %d characters</summary>%s</details>`, n, isolated(s)))
	}
	return template.HTML(isolated(s))
}
