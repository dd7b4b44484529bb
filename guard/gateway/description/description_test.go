package description

import (
	"net/url"
	"path"
	"strings"
	"testing"

	"github.com/writ-dev/writ/caveats"
)

func TestShipped(t *testing.T) {
	for _, name := range ShippedNames() {
		if u, err := Shipped(name); err != nil || u.Name != name {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func withRoutes(routes string) string {
	return "name: a\nhosts: [{origin: 'https://a.test', routes: [" + routes + "]}]\n"
}

// mistakes has descriptions with one fault each, and a part of its error.
var mistakes = map[string]string{
	"name: a":                                                              "hosts",
	"name: a\nhosts: [null]":                                               "empty",
	"extends: ../nothing":                                                  "comes with Writ",
	withRoutes("") + "folow: [b]":                                          "folow",
	withRoutes("") + "---\nname: b":                                        "one upstream",
	withRoutes("") + "audience: writ":                                      "audience",
	withRoutes("") + "open: [a.test]":                                      "open",
	withRoutes("") + "limits: {idle: -1s}":                                 "negative",
	withRoutes("") + "connect: {b.test: '127.0.0.1:1'}":                    "connect",
	withRoutes("") + "environment: {keys: [LD_PRELOAD]}":                   "LD_PRELOAD",
	withRoutes("") + "environment: {urls: {A_URL: 'https://a.test.evil'}}": "origin",

	"name: a/b\nhosts: [{origin: 'https://a.test'}]":                           "name",
	"name: a\nhosts: [{origin: 'http://a.test'}]":                              "TLS",
	"name: a\nhosts: [{origin: 'https://u@a.test'}]":                           "origin",
	"name: a\nhosts: [{origin: 'https://a.test'}, {origin: 'https://a.test'}]": "twice",

	withRoutes("{match: GET /a, resource: a}"):                                          "action",
	withRoutes("{match: GET /a, action: b}"):                                            "resource",
	withRoutes("{match: /a, action: b, resource: a}"):                                   "match",
	withRoutes("{match: TRACE /a, action: b, resource: a}"):                             "methods",
	withRoutes("{match: GET /a, action: b, resource: '{x}'}"):                           "not in the pattern",
	withRoutes("{match: 'GET /{x...}/a', action: b, resource: a}"):                      "not last",
	withRoutes("{match: 'GET /{x}', action: b, resource: '{x}', slashes: [x]}"):         "argument",
	withRoutes("{match: POST /a, bounded: true, json: true}"):                           "no arguments",
	withRoutes("{match: POST /a, action: b, resource: a, json: true, any_query: true}"): "override",
	withRoutes("{match: GET /a, action: b, resource: a, query: {x: text}}"):             "string, number",
	withRoutes("{match: 'GET /{x}', refuse: a}, {match: 'PUT,GET /{y}', refuse: b}"):    "same calls",
}

func TestMistakes(t *testing.T) {
	for text, want := range mistakes {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}

func TestExtendsAndPrecedence(t *testing.T) {
	u, err := Parse([]byte(`
extends: github
hosts:
- origin: https://api.github.com
  routes:
  - {match: GET /user, refuse: private}
  - {match: "GET /x/{rest...}", action: a, resource: rest}
  - {match: "GET /x/{a}/c", action: a, resource: late}
  - {match: "GET /x/b/{a}", action: a, resource: early}
  - {match: "GET /x/b/", action: a, resource: slash}
`))
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		"/user": "", "/meta": "meta", "/x/b/c": "early", "/x/a/c": "late", "/x/b": "rest", "/x/b/c/d": "rest", "/x/b/": "slash", "/x/a/": "", "/x/B/d": "",
	} {
		if c, err := u.Host("api.github.com").Map("GET", path, nil); strings.Join(c.Resource, "/") != want {
			t.Errorf("%s: %v, %v, want %s", path, c.Resource, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for text := range mistakes {
		f.Add([]byte(text))
	}
	f.Fuzz(func(_ *testing.T, text []byte) {
		if u, err := Parse(text); err == nil {
			for _, h := range u.Hosts {
				_, _ = h.Map("GET", "/a", nil)
			}
		}
	})
}

// FuzzMap checks that net/url sends a mapped path unchanged, and that decoding and cleaning it
// leads to the same repository.
func FuzzMap(f *testing.F) {
	u, err := Shipped("github")
	if err != nil {
		f.Fatal(err)
	}
	f.Add("/repos/a/b/contents/c%2Fd/e%20f?ref=x")
	f.Add("/repos/a/b/contents/..%2F..%2Fc")
	for c := range rune(256) {
		f.Add("/repos/a/b/contents/c%2Fd" + string(c))
	}
	f.Fuzz(func(t *testing.T, target string) {
		c, err := u.Hosts[0].Map("GET", target, nil)
		if err != nil || len(c.Resource) < 3 {
			return
		}
		sent, err := url.ParseRequestURI(target)
		if err != nil || sent.RequestURI() != target {
			t.Fatalf("sent as %v, %v", sent, err)
		}
		_, err = caveats.SplitResource(strings.Join(c.Resource, "/"))
		if read := strings.Map(lowerASCII, path.Clean(sent.Path)); err != nil || !strings.HasPrefix(read+"/", "/"+strings.Join(c.Resource[:3], "/")+"/") {
			t.Errorf("judged as %q, read as %s: %v", c.Resource, read, err)
		}
	})
}
