package brokertest

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/html"

	"github.com/writ-dev/writ/authority/oidc/oidctest"
)

// Browser keeps cookies, sends forms, and follows redirects and pages that move on.
type Browser struct {
	Claims map[string]any      // of the next sign-in
	Jar    http.CookieJar      // the cookies
	Origin string              // sent with forms; at first the broker's
	Stop   func(*url.URL) bool // ends a chain of redirects before this address; nil: none

	t     testing.TB
	sites []string // the broker and the provider; no other address is ever called
}

// NewBrowser returns a browser for a broker and a provider of package oidctest at these URLs.
func NewBrowser(t testing.TB, broker, provider string, claims map[string]any) *Browser {
	jar, _ := cookiejar.New(nil)
	return &Browser{Claims: claims, Jar: jar, Origin: broker, t: t, sites: []string{broker, provider}}
}

// Page is the end of a chain of redirects. If the chain left the broker, only URL is set.
type Page struct {
	Status int
	URL    *url.URL
	Header http.Header
	Body   string
}

// Get opens an address, or a path of the broker.
func (b *Browser) Get(address string) *Page {
	b.t.Helper()
	return b.send(http.MethodGet, address, nil)
}

// Post sends exactly these fields.
func (b *Browser) Post(address string, form url.Values) *Page {
	b.t.Helper()
	return b.send(http.MethodPost, address, form)
}

// Submit sends the page's first form. changes has the pressed button, and replaces fields.
func (b *Browser) Submit(p *Page, changes url.Values) *Page {
	b.t.Helper()
	action, fields := p.Form()
	if fields == nil {
		b.t.Fatalf("%s has status %d and no form: %s", p.URL, p.Status, p.Text())
	}
	maps.Copy(fields, changes)
	return b.Post(action, fields)
}

func (b *Browser) send(method, address string, form url.Values) *Page {
	b.t.Helper()
	client := &http.Client{Jar: b.Jar, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	at, err := url.Parse(b.sites[0])
	check(b.t, err)
	for range 20 {
		at, err = at.Parse(address)
		check(b.t, err)
		if !slices.Contains(b.sites, at.Scheme+"://"+at.Host) || b.Stop != nil && b.Stop(at) {
			return &Page{URL: at}
		}
		r, err := http.NewRequestWithContext(b.t.Context(), method, at.String(), strings.NewReader(form.Encode()))
		check(b.t, err)
		if r.Close = true; method == http.MethodPost {
			r.Header = http.Header{"Origin": {b.Origin}, "Content-Type": {"application/x-www-form-urlencoded"}}
		}
		person, err := json.Marshal(b.Claims)
		check(b.t, err)
		r.Header.Set(oidctest.PersonHeader, string(person))
		answer, err := client.Do(r)
		check(b.t, err)
		body, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		check(b.t, err)
		_, moveOn, _ := strings.Cut(answer.Header.Get("Refresh"), "url=")
		if address, method, form = answer.Header.Get("Location")+moveOn, http.MethodGet, nil; address == "" {
			return &Page{answer.StatusCode, at, answer.Header, string(body)}
		}
	}
	b.t.Fatal("the redirects do not end")
	return nil
}

func (p *Page) find(element string) *html.Node {
	document, _ := html.Parse(strings.NewReader(p.Body))
	for n := range document.Descendants() {
		if n.Type == html.ElementNode && n.Data == element {
			return n
		}
	}
	return nil
}

// Text returns the text that a person reads.
func (p *Page) Text() string { return strings.Join(strings.Fields(text(p.find("body"))), " ") }

func text(parent *html.Node) (s string) {
	for n := range parent.Descendants() {
		if n.Type == html.TextNode {
			s += n.Data
		}
	}
	return s
}

func attribute(n *html.Node, name string) (value string, ok bool) {
	for _, a := range n.Attr {
		if a.Key == name {
			return a.Val, true
		}
	}
	return "", false
}

// Form returns the address and the fields of the first form, without its buttons.
func (p *Page) Form() (action string, fields url.Values) {
	form := p.find("form")
	if form == nil {
		return "", nil
	}
	fields = url.Values{}
	for n := range form.Descendants() {
		has := func(name string) bool { _, ok := attribute(n, name); return ok }
		name, _ := attribute(n, "name")
		value, _ := attribute(n, "value")
		kind, _ := attribute(n, "type")
		switch {
		case n.Type != html.ElementNode || has("disabled"):
		case n.Data == "input" && (has("checked") || kind != "checkbox" && kind != "radio"), n.Data == "textarea":
			fields.Add(name, value+text(n))
		case n.Data == "option":
			if name, _ := attribute(n.Parent, "name"); has("selected") || !fields.Has(name) {
				fields.Set(name, value)
			}
		}
	}
	if action, _ = attribute(form, "action"); action == "" {
		action = p.URL.String()
	}
	return action, fields
}
