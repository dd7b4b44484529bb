package console

import (
	"cmp"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"fmt"
	"html/template"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
)

var (
	//go:embed pages/*.html
	sources embed.FS
	//go:embed pages/console.css
	style string
	//go:embed pages/console.js
	script string
)

// templates have no line breaks, so each line break in their output comes from data.
var templates = sync.OnceValues(func() (*template.Template, error) {
	t := template.New("").Funcs(template.FuncMap{
		"link": link, "number": number, "count": count, "short": short, "when": when, "limits": limits, "kind": kindOf, "join": strings.Join,
		"wish": approvals.Wish, "standing": approvals.Standing, "spent": approvals.Spent, "agentOf": agentOf, "nest": nest,
		"set": func(id capability.TokenID) bool { return id != capability.TokenID{} },
	})
	files, err := sources.ReadDir("pages")
	for _, f := range files {
		source, readErr := sources.ReadFile("pages/" + f.Name())
		_, parseErr := t.New(f.Name()).Parse(strings.Join(strings.Fields(string(source)), " "))
		err = cmp.Or(err, readErr, parseErr)
	}
	return t, err
})

var contentPolicy = sync.OnceValue(func() string {
	hash := func(s string) string {
		sum := sha256.Sum256([]byte(s))
		return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	}
	return "default-src 'none'; style-src " + hash(page.Style()+style) + "; script-src " + hash(script) +
		"; connect-src 'self'; img-src data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
})

type view struct {
	Page, Title string
	Status      int  // 0: 200
	Live        bool // the script looks for new rows
	Data        any
}

type data = map[string]any

// render writes a page, or nothing if a template fails. It shows hidden characters as codes in the
// whole page, so that a template cannot forget a field.
func (v *visit) render(p view) error {
	t, err := templates()
	if err != nil {
		return err
	}
	var content, whole strings.Builder
	if err := t.ExecuteTemplate(&content, p.Page, p.Data); err != nil {
		return err
	}
	if err := t.ExecuteTemplate(&whole, "layout", data{
		"View": p, "Content": template.HTML(content.String()), "Person": v.person, "Role": v.role, "Now": v.now, "Search": v.r.Form.Get("q"),
	}); err != nil {
		return err
	}
	h := v.w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", contentPolicy())
	h.Set("X-Frame-Options", "DENY")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	v.w.WriteHeader(cmp.Or(p.Status, http.StatusOK))
	head, body, _ := strings.Cut(page.Visible(whole.String()), "</head>")
	fmt.Fprintf(v.w, `%s<style>%s%s</style><script type="module">%s</script></head>%s`, head, page.Style(), style, script, body)
	return nil
}

// number writes a whole number that is not negative: 1,204.
func number(n any) string {
	s := fmt.Sprint(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

func count(n any, noun string) string {
	if s := number(n); s != "1" {
		return s + " " + noun + "s"
	}
	return "1 " + noun
}

// short keeps the end of an id, since its beginning is the time.
func short(id capability.TokenID) string { return "…" + id.String()[28:] }

func when(t time.Time) template.HTML {
	return template.HTML(`<time datetime="` + t.UTC().Format(time.RFC3339) + `">` + t.UTC().Format("Jan 2, 15:04:05") + `</time>`)
}

func agentOf(t api.TokenInfo) string { return cmp.Or(t.Act...) }

func kindOf(t api.TokenInfo) string {
	switch {
	case t.Grant != nil && t.Grant.Run:
		return "run"
	case t.Grant != nil:
		return "grant"
	case t.Audience == api.AdminAudience:
		return "credential"
	}
	return "token"
}

// describe puts a caveat of the registry into words.
func describe(condition string) string {
	if condition == "third-party writ:approval" {
		return "subject to an approval"
	}
	if location, ok := strings.CutPrefix(condition, "third-party "); ok {
		return "only with a discharge from " + location
	}
	return strings.TrimPrefix(caveats.Describe(condition), "in a grant: tokens ")
}

// limits describes the caveats that all tokens of a line share, briefly. A token's page has all.
func limits(conditions []string) (words []string) {
	grant := slices.Contains(conditions, "action exchange")
	for _, c := range conditions {
		switch word, _, _ := strings.Cut(c, " "); {
		case word == "holder":
			words = append(words, "only with its key")
		case word == "time-before", word == "branch", word == "agent":
		case grant && (c == "action exchange" || strings.HasPrefix(c, "resource audiences/")):
		case word == "max-calls" && strings.Count(c, " ") > 1:
			words = append(words, "at most "+count(strings.Fields(c)[1], "call")+" for the whole grant")
		default:
			words = append(words, strings.TrimSuffix(describe(c), " with this token and all that are derived from it here"))
		}
	}
	return slices.Compact(words)
}

// node is a line of a tree, with the lines below it.
type node struct {
	api.TokenLine
	Below []api.TokenLine
}

// nest returns the top level of a tree.
func nest(lines []api.TokenLine) (top []node) {
	for _, l := range lines {
		if last := len(top) - 1; last >= 0 && l.Depth > top[last].Depth {
			top[last].Below = append(top[last].Below, l)
		} else {
			top = append(top, node{TokenLine: l})
		}
	}
	return top
}
