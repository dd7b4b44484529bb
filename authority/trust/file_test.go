package trust

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/writ-dev/writ/capability"
)

const (
	corp = "[issuer.corp]\nurl = 'https://corp.example'\nclient_id = 'writ'\n"
	ci   = "[issuer.ci]\nurl = 'https://ci.example'\naudience = 'writ'\n"
	dev  = corp + "[role.dev]\ngroups = ['corp:dev']\n"
)

// refusedFiles gives a part of the message for each file.
var refusedFiles = map[string]string{
	corp + "wen = {}": "line 4: unknown key",
	corp + "url":      "line 4",
	strings.Replace(corp, "https", "http", 1):                                "https",
	strings.Replace(corp, "corp", "service", 1):                              "taken",
	strings.Replace(corp, "corp", "'a:b'", 1):                                "a name is",
	corp + "algorithms = ['HS256']":                                          "HS256",
	corp + `keys = '{"keys":[{"kty":"EC","d":"AA"}]}'`:                       "public keys",
	corp + "id_jag = true":                                                   "needs agents",
	corp + "agent_names = {x = 'y'}":                                         "not in agents",
	corp + "grant_lifetime = '1y'":                                           "grant_lifetime",
	ci + "agents = ['a']":                                                    "needs when",
	ci + "when = {a = 'b'}":                                                  "needs agents",
	ci + "agents = ['a']\nwhen = {a.b = 'c'}":                                "nested claim",
	ci + "agents = ['a']\nwhen = {a = ''}":                                   "compared with a text",
	ci + "agents = ['a']\nwhen = {a = 'b'}\n[role.admin]\ngroups = ['ci:x']": "issuer of people",
	dev:                                    "1 to 16 audiences",
	dev + "audiences = ['writ']":           "not writ",
	dev + "conditions = ['action read']":   "for AUDIENCE",
	dev + "conditions = ['for x agent y']": "cannot follow for",
	dev + "audiences = ['github']\nconditions = ['for gihub action read']":                     "none of the audiences",
	dev + "conditions = ['for x when action pay approved self y']":                             "let the policy require it",
	dev + "operator = 'admin'\nsecond_factor = false":                                          "always needs a second factor",
	dev + "operator = 'boss'":                                                                  "operator is",
	dev + "operator = 'issuer'":                                                                "needs audiences",
	dev + "operator = 'admin'\nconditions = ['for x action read']":                             "no for conditions",
	corp + "[role.admin]":                                                                      "groups or subjects",
	corp + "[role.viewer]\ngroups = ['corp:x']\noperator = 'admin'":                            "ready role",
	corp + "[role]\nx = {groups = ['corp:x'], audiences = ['a']}":                              "below the heading",
	corp + "[approvers.self]\ngroups = ['corp:x']":                                             "taken",
	corp + strings.ReplaceAll(corp, "corp", "b") + "[approvers.x]\ngroups = ['corp:x', 'b:x']": "one issuer",
}

func TestRefusedFiles(t *testing.T) {
	for text, want := range refusedFiles {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want %q", text, err, want)
		}
	}
	for _, text := range []string{strings.Repeat("#", MaxSize+1), "a = " + strings.Repeat("[", MaxSize-4)} {
		if _, err := Parse([]byte(text)); err == nil {
			t.Errorf("accepted %.10s…", text)
		}
	}
}

func TestMostIssuers(t *testing.T) {
	var text []byte
	for n := 1; n <= 65; n++ {
		text = append(text, strings.ReplaceAll(corp, "corp", "corp"+strconv.Itoa(n))...)
		if _, err := Parse(text); (err == nil) != (n <= 64) {
			t.Fatalf("%d issuers: %v", n, err)
		}
	}
}

func TestDocumentedFile(t *testing.T) {
	page, err := os.ReadFile("../../docs/workloads.md")
	if err != nil {
		t.Fatal(err)
	}
	var text []byte
	for _, block := range regexp.MustCompile("(?s)```toml\n(.*?)```").FindAllSubmatch(page, -1) {
		text = append(text, block[1]...)
	}
	if f, err := Parse(text); err != nil || len(f.Issuers) < 4 {
		t.Errorf("%v, %v", f, err)
	}
}

// A changed tie would revoke every grant at the first push after an upgrade.
func TestTiesArePermanent(t *testing.T) {
	f, err := Parse([]byte(dev + "operator = 'viewer'"))
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(f.Ties(), " "); got != "58bdb827b606f4939f1400eb583060a0 a70390d55c7c38903746730477907d83" {
		t.Error(got)
	}
}

func TestPinIgnoresOnlyAFinalSlash(t *testing.T) {
	first := &Issuer{URL: "https://id.example/a"}
	for suffix, same := range map[string]bool{"/": true, "//": false, "/b": false} {
		if next := (&Issuer{URL: first.URL + suffix}); (next.Pin() == first.Pin()) != same {
			t.Errorf("%s has the pin %q", next.URL, next.Pin())
		}
	}
}

func FuzzTrustFile(f *testing.F) {
	f.Add(dev + "conditions = ['for x max-calls 3']")
	for text := range refusedFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		file, err := Parse([]byte(text))
		if err != nil {
			return
		}
		stranger := &Identity{Issuer: "corp", Subject: "corp:"}
		for _, kind := range []Kind{Grant, Operator} {
			if o, err := file.Offer(&Request{Kind: kind, Identity: stranger}, nil); err == nil {
				t.Errorf("a person without groups gets %+v", o)
			}
		}
	})
}

func FuzzSubjectsStayApart(f *testing.F) {
	long := strings.Repeat("x", maxSub+1)
	f.Add("a b", "a+b")
	f.Add("a:\n", "a%3A%0A")
	f.Add(long, encodeSub(long))
	f.Fuzz(func(t *testing.T, a, b string) {
		name := encodeSub(a)
		if (a == b) != (name == encodeSub(b)) || strings.Contains(name, ":") || !capability.ValidName(strings.Repeat("i", 41)+name, capability.MaxSubject) {
			t.Errorf("%q and %q become %q and %q", a, b, name, encodeSub(b))
		}
	})
}
