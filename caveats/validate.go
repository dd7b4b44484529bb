package caveats

import (
	"bytes"
	"strings"
	"unicode/utf8"

	"github.com/writ-dev/writ/capability/verify"
)

// usage describes the syntax of one condition.
type usage struct {
	Condition string // its name
	Syntax    string // for people; the grammar is in the package documentation
	Meaning   string
	Example   string // valid in a token, or else in a discharge
}

// usages is indexed by kind.
var usages = [...]usage{
	kindTimeBefore: {"time-before", "time-before TIME", "now is before TIME (RFC 3339)", "time-before 2026-01-02T15:04:05Z"},
	kindTimeAfter:  {"time-after", "time-after TIME", "now is TIME or later (RFC 3339)", "time-after 2026-01-02T15:04:05+01:00"},
	kindAction:     {"action", "action NAME…", "the action is one of these", "action read list"},
	kindResource:   {"resource", "resource PATTERN…", "the resource matches one of these; * is one segment, a last ** one or more", "resource files/q3 files/reports/**"},
	kindArgument:   {"argument", "argument NAME is|in|under|prefix|=|<|<=|>|>= VALUE…", "an argument of the call passes the test; under is for paths", "argument path under /data/reports"},
	kindContext:    {"context", "context KEY is|in|under|prefix|=|<|<=|>|>= VALUE…", "a fact that the service supplies passes the test", "context environment is staging"},
	kindService:    {"service", "service NAME…", "the service is one of these", "service billing"},
	kindClientIP:   {"client-ip", "client-ip CIDR…", "the caller's address is in one of these", "client-ip 10.0.0.0/8 2001:db8::/32"},
	kindMaxCalls:   {"max-calls", "max-calls N", "at most N calls through this point of the delegation tree", "max-calls 3"},
	kindMaxUnits:   {"max-units", "max-units N UNIT", "the calls through this point cost at most N of UNIT together", "max-units 5000000 usd-micro"},
	kindMaxRate:    {"max-rate", "max-rate N/D", "at most N calls in each D, such as 1s, 5m or 24h, at one verifier", "max-rate 10/1m"},
	kindHolder:     {"holder", "holder KEY…", "the call proves possession of one of these keys, jkt:THUMBPRINT or x5t:THUMBPRINT", "holder jkt:0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I"},
	kindRequest:    {"request", "request HASH [TIME]", "the call is the one with this hash, and begins before TIME", "request 47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU"},
	kindBranch:     {"branch", "branch NONCE [LABEL]", "always true; keeps siblings apart", "branch 000102030405060708090a0b helper"},
	kindBound:      {"bound", "bound BRANCH", "in a discharge: the token passes through this branch", "bound 000102030405060708090a0b0c0d0e0f"},
	kindDeclare:    {"declare", "declare KEY VALUE", "in a discharge: a fact", "declare policy prod-7"},
	kindUnapproved: {"unapproved", "unapproved [when action|resource NAME]… GROUP", "in a discharge: these calls wait for the approval of GROUP", "unapproved when action push release"},
	kindDevice:     {"device", "device ID", "the device is not revoked", "device 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"},
	kindLog:        {"log", "log minimal|metadata|full", "the service logs the call at this level at least", "log metadata"},
	kindWhen:       {"when", "when action|resource NAME CONDITION", "CONDITION holds, if the call has this action or resource; others pass", "when action pay argument amount <= 100.00"},
	kindFor:        {"for", "for AUDIENCE CONDITION", "in a grant: its tokens for this audience carry CONDITION", "for github resource repos/acme/app/**"},
	kindAgent:      {"agent", "agent NAME", "written by the authority: this agent acts for the subject", "agent builder"},
	kindExt:        {"ext:NAME", "ext:NAME [WORD…]", "a service's own condition holds", "ext:region eu"},
}

// vocabulary returns the usage of each condition.
func vocabulary() []usage { return append([]usage(nil), usages[kindUnknown+1:]...) }

// Validate returns nil if a verifier can accept condition in a token: the condition is known
// and readable. For a condition ext:NAME, only the form of the name is checked. Errors:
// ErrCondition, with the fault and the correct form.
func Validate(condition string) error { return validate(condition, false) }

// ValidateDischarge is Validate for a condition in a discharge.
func ValidateDischarge(condition string) error { return validate(condition, true) }

func validate(condition string, discharge bool) error {
	if len(condition) > maxCondition {
		return invalid("%d bytes are more than %d", len(condition), maxCondition)
	}
	kind, w := read([]byte(condition))
	if kind == kindUnknown {
		if why := lexicalFault(condition); why != "" {
			return invalid("%s: %s", quoted(condition), why)
		}
		return unknownName(condition)
	}
	if !readable(kind, &w) {
		why := lexicalFault(condition)
		if why == "" {
			why = fault(kind, condition)
		}
		u := &usages[kind]
		return invalid("%s: %s; it is written %s, such as: %s", quoted(condition), why, u.Syntax, u.Example)
	}
	switch {
	case discharge && kind == kindFor:
		return invalid("for cannot stand in a discharge")
	case !discharge && (kind == kindBound || kind == kindDeclare || kind == kindUnapproved):
		return invalid("%s stands in discharges only", usages[kind].Condition)
	case discharge && (kind == kindMaxCalls || kind == kindMaxUnits || kind == kindAgent):
		return invalid("%s cannot stand in a discharge", usages[kind].Condition)
	}
	return nil
}

// read returns the condition's kind and its unread words.
func read(condition []byte) (kind, words) {
	name, w := split(condition)
	return kindOf(name), w
}

// readable parses the words of a condition as Check does, but without a request. The result
// does not depend on one.
func readable(kind kind, w *words) (ok bool) {
	switch kind {
	case kindMaxCalls, kindMaxUnits:
		_, ok = parseBudget(kind, w)
	case kindMaxRate:
		_, _, _, ok = parseMaxRate(w)
	case kindHolder:
		var h holders
		ok = parseHolders(w, &h)
	case kindRequest:
		_, ok = parseRequest(w)
	case kindBranch:
		_, ok = parseBranch(w)
	case kindBound:
		_, ok = parseBound(w)
	case kindDeclare:
		_, _, ok = parseDeclare(w)
	case kindUnapproved:
		_, ok = parseUnapproved(w, &verify.Request{})
	case kindDevice:
		_, ok = parseDevice(w)
	case kindLog:
		_, ok = parseLog(w)
	case kindFor:
		ok = parseFor(w)
	case kindAgent:
		_, ok = parseAgent(w)
	case kindExt:
		ok = w.skip()
	default:
		ok = judge(kind, w, &verify.Request{}) != unreadable
	}
	return ok
}

// lexicalFault returns the reason why condition does not consist of valid words, or "".
func lexicalFault(condition string) string {
	w := words{rest: []byte(condition), more: true}
	switch {
	case w.skip():
		return ""
	case condition == "":
		return "it is empty"
	case !utf8.ValidString(condition):
		return "it is not valid UTF-8"
	case strings.ContainsFunc(condition, func(r rune) bool { return r < ' ' || r >= 0x7f && r <= 0x9f }):
		return "it holds a control character"
	case strings.HasPrefix(condition, " ") || strings.HasSuffix(condition, " ") || strings.Contains(condition, "  "):
		return "words are separated by exactly one space, with none before the first and after the last"
	}
	return `a word with a space, '"' or '\' is written in double quotes, with \" and \\ inside`
}

// unknownName suggests the condition that was probably meant.
func unknownName(condition string) error {
	name, _, _ := strings.Cut(condition, " ")
	if strings.HasPrefix(name, "ext:") {
		return invalid("%s: an extension's name is 1 to %d of a-z, 0-9, '.', '_' and '-'", quoted(name), maxExtension)
	}
	var known []string
	for _, u := range vocabulary() {
		if distance(name, u.Condition) <= 2 {
			return invalid("no condition is called %s; did you mean %s?", quoted(name), u.Condition)
		}
		known = append(known, u.Condition)
	}
	return invalid("no condition is called %s; there are: %s", quoted(name), strings.Join(known, ", "))
}

// fault describes the mistake in words that are well formed.
func fault(kind kind, condition string) string {
	_, w := split([]byte(condition))
	switch kind {
	case kindFor:
		return forFault(&w)
	case kindWhen:
		if _, ok := isNamed(&w, &verify.Request{}); !ok {
			return "when names an action or a resource, and then a condition"
		}
		if err := Validate(string(w.rest)); err != nil {
			return err.Error()
		}
		return "when takes a condition that compares, not one that counts or proves"
	case kindArgument, kindContext:
		if _, ok := w.next(); ok {
			op, _ := w.next()
			if string(op.text) == "prefix" && bytes.IndexByte(w.rest, '/') >= 0 {
				return `/data/sub/../x begins with /data/sub, too: for paths, write "under" instead of "prefix"`
			}
			if strings.IndexAny(view(op.text), "=<>") == 0 {
				return quoted(string(op.text)) + ` compares numbers: for a text, write "is"`
			}
		}
	}
	for {
		x, ok := w.next()
		if !ok {
			break
		}
		why := ""
		switch kind {
		case kindAction, kindService:
			if strings.Contains(view(x.text), ",") {
				why = "holds a comma: several are separated by spaces"
			} else if !ValidName(view(x.text)) {
				why = "is no name: 1 to 100 visible ASCII characters without quotes and backslashes"
			}
		case kindResource:
			why = patternFault(x)
		case kindClientIP:
			why = prefixFault(x)
		case kindHolder:
			if _, ok := parseHolderKey(x); !ok {
				why = "is not a key's thumbprint"
			}
		}
		if why != "" {
			return quoted(string(x.value())) + " " + why
		}
	}
	return "the text after " + usages[kind].Condition + " cannot be read"
}

func patternFault(x word) string {
	p := string(x.value())
	switch {
	case matchPattern(x, nil, false) != unreadable:
		return ""
	case strings.HasPrefix(p, "/"):
		return "begins with a slash: a resource does not"
	case strings.HasSuffix(p, "/") || strings.Contains(p, "//"):
		return "has an empty segment: for everything below, write /**"
	case strings.Contains(p, "**"):
		return "has ** elsewhere than as its last segment"
	case strings.Contains(p, "*"):
		return "has a star that is only part of a segment"
	}
	return "has a segment that nothing matches: '.', '..', or with one of \\ % ; ? # or their like"
}

func prefixFault(x word) string {
	if _, ok := parsePrefix(x); ok {
		return ""
	}
	return "is not an address or a CIDR without bits set beyond its prefix, zone or mapped IPv4"
}

// distance returns the Levenshtein distance of two short strings.
func distance(a, b string) int {
	if len(a) > 32 {
		return len(a)
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			next := diagonal
			if a[i] != b[j] {
				next = 1 + min(diagonal, row[j], row[j+1])
			}
			diagonal, row[j+1] = row[j+1], next
		}
	}
	return row[len(b)]
}
