package caveats

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// TestVocabularyIsListedEverywhere: each of these files lists every condition, except those that
// it leaves out on purpose. The test finds the places that a new condition still lacks.
func TestVocabularyIsListedEverywhere(t *testing.T) {
	for _, list := range []struct{ file, form, without string }{
		{"doc.go", `"%s" `, ""}, // the grammar
		{"../docs/caveats.md", "`%s", ""},
		{"../cmd/writ/topics.go", "\n  %s", "bound declare unapproved agent"},
		{"../cmd/writ/completion.go", `"%s"`, "request bound declare unapproved agent ext:"},
		{"../authority/server/permissions.go", `"%s"`, "argument service max-calls max-units request bound declare unapproved log when for agent ext:"}, // no call to the authority meets these
	} {
		text, err := os.ReadFile(list.file)
		if err != nil {
			t.Fatal(err)
		}
		for _, u := range vocabulary() {
			name := strings.TrimSuffix(u.Condition, "NAME")
			want := !slices.Contains(strings.Fields(list.without), name)
			if got := strings.Contains(string(text), fmt.Sprintf(list.form, name)); got != want {
				t.Errorf("%s lists %s: %v, want %v", list.file, name, got, want)
			}
		}
	}
}

func TestVocabularyExamples(t *testing.T) {
	if got := len(vocabulary()); got != int(kindExt) {
		t.Fatalf("%d conditions are documented of %d", got, kindExt)
	}
	for _, u := range vocabulary() {
		name, _, _ := strings.Cut(u.Example, " ")
		kind, _ := read([]byte(u.Example))
		if usages[kind] != u || !strings.HasPrefix(u.Syntax, u.Condition) || u.Meaning == "" {
			t.Errorf("%s: its example %q is of another condition", u.Condition, name)
		}
		if u.Condition != "max-calls" && u.Condition != "max-units" && u.Condition != "for" && u.Condition != "agent" {
			if err := ValidateDischarge(u.Example); err != nil {
				t.Error(err)
			}
		}
		err := Validate(u.Example)
		if onlyDischarge := u.Condition == "bound" || u.Condition == "declare" || u.Condition == "unapproved"; (err != nil) != onlyDischarge {
			t.Errorf("%s: %v", u.Example, err)
		}
		if strings.Contains(Describe(u.Example), "every verifier refuses") {
			t.Errorf("%s: %s", u.Example, Describe(u.Example))
		}
	}
}

func TestValidateHints(t *testing.T) {
	for condition, hint := range map[string]string{
		"":                                            "empty",
		"time-bfore 2026-01-02T15:04:05Z":             "did you mean time-before?",
		"resources x":                                 "did you mean resource?",
		"frobnicate x":                                "there are: time-before",
		"time-before tomorrow":                        "such as: time-before 2026-01-02T15:04:05Z",
		"action  read":                                "exactly one space",
		"action read ":                                "exactly one space",
		" action read":                                "exactly one space",
		"action read\n":                               "control character",
		"action \xff":                                 "not valid UTF-8",
		`action re"ad`:                                "double quotes",
		`resource files\q3`:                           "double quotes",
		"resource /files/q3":                          "begins with a slash",
		"resource files/q3/":                          "for everything below, write /**",
		"resource files//q3":                          "empty segment",
		"resource files/**/q3":                        "** elsewhere",
		"resource files/q*":                           "only part of a segment",
		"resource ok files/../q3":                     `"files/../q3" has a segment that nothing matches`,
		"client-ip 10.0.0.0/8 10.0.0.1/8":             `"10.0.0.1/8" is not an address or a CIDR without bits set`,
		"holder jkt:abc":                              `"jkt:abc" is not a key's thumbprint`,
		"argument amount is null":                     "argument NAME is|in|under|prefix",
		"argument format = csv":                       `for a text, write "is"`,
		"argument path prefix /data/sub":              `write "under" instead of "prefix"`,
		"action read,create":                          "several are separated by spaces",
		"when action pay argument amount <= x":        "argument NAME",
		"for corp acton read":                         "did you mean action",
		"for writ action read":                        "other than writ",
		"for corp":                                    "and then a condition",
		"for a for b action read":                     "cannot follow for",
		"when action pay max-calls 3":                 "that compares",
		"when pay argument amount <= 3":               "names an action or a resource",
		"branch helper":                               "branch NONCE [LABEL]",
		"bound 000102030405060708090a0b0c0d0e0f":      "discharges only",
		"declare a b":                                 "discharges only",
		"ext:Region eu":                               "an extension's name",
		"action " + strings.Repeat("a", maxCondition): "bytes are more than",
		"\x1b[31m":                                    "control character",
		"max-calls 1000000000001":                     "max-calls N",
	} {
		err := Validate(condition)
		if !errors.Is(err, ErrCondition) || !strings.Contains(err.Error(), hint) {
			t.Errorf("%q: %v; want a hint of %q", condition, err, hint)
			continue
		}
		if strings.ContainsFunc(err.Error(), func(r rune) bool { return r < ' ' || r == 0x7f }) || len(err.Error()) > 700 {
			t.Errorf("%q: %q is not safe to print", condition, err)
		}
	}
	if err := ValidateDischarge("max-calls 5"); !errors.Is(err, ErrCondition) {
		t.Errorf("max-calls in a discharge: %v", err)
	}
}

// requests differ from each other as much as possible.
var requests = []*verify.Request{
	{},
	{Now: time.Unix(0, 0)},
	{
		Now: time.Date(2026, 11, 24, 8, 0, 0, 0, time.UTC), Service: "billing", Action: "read", Resource: []string{"files", "q3"},
		Arguments: capability.Fields{{Name: "amount", Value: capability.NumberValue("100")}, {Name: "name", Value: capability.StringValue("x")}},
		Client:    netip.MustParseAddr("10.1.2.3"),
		Context:   capability.Fields{{Name: "environment", Value: capability.StringValue("staging")}, {Name: "ok", Value: capability.BoolValue(true)}},
	},
	{Now: time.Unix(math.MaxInt32, 0), Action: "write", Resource: []string{"..", ""}, Client: netip.MustParseAddr("::1")},
}

// unreadableFor reports whether the words are unreadable for a request. It repeats the logic of
// Check.
func unreadableFor(condition []byte, req *verify.Request) bool {
	kind, w := read(condition)
	switch kind {
	case kindTimeBefore, kindTimeAfter, kindAction, kindResource, kindArgument, kindContext, kindService, kindClientIP:
		return judge(kind, &w, req) == unreadable
	}
	return kind == kindUnknown || !readable(kind, &w)
}

func checkReadability(t interface{ Fatalf(string, ...any) }, condition string) {
	err := ValidateDischarge(condition)
	if strings.HasPrefix(condition, "max-") || strings.HasPrefix(condition, "for ") || strings.HasPrefix(condition, "agent ") {
		err = Validate(condition)
	}
	for i, req := range requests {
		if unreadableFor([]byte(condition), req) != (err != nil) {
			t.Fatalf("request %d cannot read %q: %v; Validate says %v", i, condition, err == nil, err)
		}
	}
	if (err != nil) != strings.HasSuffix(Describe(condition), "every verifier refuses") {
		t.Fatalf("Describe(%q) = %q; Validate says %v", condition, Describe(condition), err)
	}
	for _, s := range []string{Describe(condition), fmt.Sprint(err)} {
		for _, r := range s {
			if r < ' ' || r >= 0x7f && r <= 0xa0 || r == '\u202e' || r == '\u2028' || r == '\ufeff' {
				t.Fatalf("%q is shown as %q", condition, s)
			}
		}
	}
}

// Whether a condition is readable never depends on the request, and Validate, Describe and
// Check agree on it.
func TestReadabilityIsOfTheConditionAlone(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		u := rapid.SampledFrom(vocabulary()).Draw(t, "usage")
		b := []byte(u.Example)
		for range rapid.IntRange(0, 3).Draw(t, "edits") {
			at := rapid.IntRange(0, len(b)).Draw(t, "at")
			insert := rapid.SampledFrom([]string{"", " ", `"`, `\`, "/", "*", "**", ".", "..", "0", "1", "a", "Z", "-", "\n", "\x80", "é", "read", "x is", " 5", "e9"}).Draw(t, "insert")
			cut := min(len(b), at+rapid.IntRange(0, 2).Draw(t, "cut"))
			b = append(append(append([]byte{}, b[:at]...), insert...), b[cut:]...)
		}
		checkReadability(t, string(b))
	})
}

func FuzzValidate(f *testing.F) {
	for _, u := range vocabulary() {
		f.Add(u.Example)
	}
	for _, s := range []string{`argument note in a "b c" 5 true`, `resource "a b/*" **`, `action "\u202e"`, "action \u202e", "ext:x \u2028"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) { checkReadability(t, s) })
}

func TestDescribe(t *testing.T) {
	for condition, want := range map[string]string{
		"time-before 2026-01-02T15:04:05+01:00":  "only before 2026-01-02 14:04:05 UTC",
		"time-before 2026-01-02T15:04:05.50Z":    "only before 2026-01-02 15:04:05.5 UTC",
		"time-after 2026-01-02T15:04:05Z":        "only from 2026-01-02 15:04:05 UTC on",
		"action read":                            `only the action "read"`,
		"action read list write":                 `only the actions "read", "list" or "write"`,
		"resource files/q3":                      `only on "files/q3"`,
		"resource files/q3 files/reports/**":     `only on "files/q3" or everything below "files/reports"`,
		"resource files/*/meta":                  `only on "files/*/meta" (* is any one segment)`,
		"resource files/*/**":                    `only on everything below "files/*" (* is any one segment)`,
		"resource *":                             `only on "*" (* is any one segment)`,
		"resource **":                            "only on any resource",
		"argument amount <= 100.00":              `only if the argument "amount" is at most 100.00`,
		"argument amount >= 1":                   `only if the argument "amount" is at least 1`,
		"argument amount < 1":                    `only if the argument "amount" is less than 1`,
		"argument amount > 1":                    `only if the argument "amount" is more than 1`,
		"argument amount = 1e2":                  `only if the argument "amount" equals 1e2`,
		"argument amount is 5":                   `only if the argument "amount" is 5`,
		`argument amount is "5"`:                 `only if the argument "amount" is "5"`,
		"argument live is false":                 `only if the argument "live" is false`,
		"argument to in alice bob":               `only if the argument "to" is "alice" or "bob"`,
		"argument path under /data /tmp":         `only if the argument "path" is "/data" or "/tmp", or a path below`,
		"when action pay argument amount <= 9":   `for the action "pay": only if the argument "amount" is at most 9`,
		"argument path prefix 5":                 `only if the argument "path" begins with "5"`,
		"context environment is staging":         `only where the service says that "environment" is "staging"`,
		"service billing":                        `only at the service "billing"`,
		"client-ip 10.0.0.0/8 2001:db8::1":       "only from 10.0.0.0/8 or 2001:db8::1",
		"max-calls 3":                            "at most 3 calls with this token and all that are derived from it here",
		"max-calls 1":                            "at most 1 call with this token and all that are derived from it here",
		"max-calls 0":                            "no calls at all with this token and all that are derived from it here",
		"max-rate 10/1m":                         "at most 10 calls each minute at any one verifier",
		"max-rate 1/90s":                         "at most 1 call each 90 seconds at any one verifier",
		"max-rate 5/24h":                         "at most 5 calls each 24 hours at any one verifier",
		"max-rate 5/120s":                        "at most 5 calls each 2 minutes at any one verifier",
		usages[kindHolder].Example:               "only with proof of the key jkt:0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I",
		usages[kindRequest].Example:              "only for the one request with the hash 47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU",
		"branch 000102030405060708090a0b":        "always true: a branch of its own",
		"branch 000102030405060708090a0b helper": `always true: a branch of its own, labeled "helper"`,
		"bound 000102030405060708090a0b0c0d0e0f": "in a discharge: only with a token that passes through branch 000102030405060708090a0b0c0d0e0f",
		"declare policy prod-7":                  `in a discharge: declares that "policy" is "prod-7"`,
		usages[kindDevice].Example:               "only while the device 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f is not revoked",
		"log full":                               "only at a service that logs the call, at level full at least",
		"ext:region":                             "only where the service's own condition region holds",
		"ext:region eu north":                    `only where the service's own condition region holds for "eu" "north"`,
		"context who is \u202egnp":               `only where the service says that "who" is "\u202egnp"`,
		`argument note is "say \"hi\""`:          `only if the argument "note" is "say \"hi\""`,
		"frobnicate":                             `"frobnicate" cannot be read: every verifier refuses`,
		"action \x1b[31mred":                     `"action \x1b[31mred" cannot be read: every verifier refuses`,
		"resource files/q*":                      `"resource files/q*" cannot be read: every verifier refuses`,
	} {
		if got := Describe(condition); got != want {
			t.Errorf("%q:\n got %s\nwant %s", condition, got, want)
		}
	}
}

func TestBuilders(t *testing.T) {
	text := func(s string, err error) string {
		if err != nil {
			return "error: " + err.Error()
		}
		return s
	}
	when := time.Date(2026, 1, 2, 15, 4, 5, 500_000_000, time.FixedZone("", 3600))
	for got, want := range map[string]string{
		TimeBefore(when): "time-before 2026-01-02T14:04:05.5Z",
		TimeBefore(time.Date(12000, 1, 1, 0, 0, 0, 0, time.UTC)):          "time-before 9999-12-31T23:59:59.999999999Z",
		text(Action("read", "list")):                                      `action read list`,
		text(Resource("files/q3", "files/my report/**")):                  `resource files/q3 "files/my report/**"`,
		text(Holder(capability.HolderKey{Method: capability.HolderMTLS})): "holder x5t:" + strings.Repeat("A", 43),
		Request([32]byte{}, time.Time{}):                                  "request " + strings.Repeat("A", 43),
		Request([32]byte{}, when):                                         "request " + strings.Repeat("A", 43) + " 2026-01-02T14:04:05.5Z",
		text(Declare("policy", "a b")):                                    `declare policy "a b"`,
		text(branch(zeros{}, "helper")):                                   "branch " + strings.Repeat("00", 12) + " helper",
		text(Complete(zeros{}, "branch")):                                 "branch " + strings.Repeat("00", 12),
		text(Complete(zeros{}, "branch helper")):                          "branch " + strings.Repeat("00", 12) + " helper",
		text(Complete(zeros{}, "branch 000102030405060708090a0b helper")): "branch 000102030405060708090a0b helper",
		text(Complete(zeros{}, "action read")):                            "action read",
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if err := ValidateDischarge(want); err != nil && !strings.HasPrefix(want, "max-calls") {
			t.Error(err)
		}
	}
	for name, err := range map[string]error{
		"no action":       second(Action()),
		"control":         second(Action("a\nb")),
		"leading slash":   second(Resource("/files")),
		"no keys":         second(Holder()),
		"label":           second(branch(zeros{}, "a b")),
		"declare name":    second(Declare("", "x")),
		"completed":       second(Complete(zeros{}, "frobnicate")),
		"completed label": second(Complete(zeros{}, "branch a b")),
	} {
		if !errors.Is(err, ErrCondition) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := branch(bytes.NewReader(nil), ""); err == nil {
		t.Error("a branch without randomness")
	}
	if c, _ := branch(bytes.NewReader([]byte("abcdefghijkl")), ""); c != "branch "+hex.EncodeToString([]byte("abcdefghijkl")) {
		t.Error(c)
	}
}

func second(_ string, err error) error { return err }

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }
