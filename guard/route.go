package guard

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
)

// Route describes the calls that match a pattern. Action (or ActionFunc) and Resource
// (or ResourceFunc) are required. The guard calls these functions, and reads a JSON
// body, only if the caller may make some call (verify.Request.AnyCall), so a stranger
// learns nothing from them. Context and Spelling run for every caller.
type Route struct {
	// Action is the action of the calls: one word, such as "read". The pattern must
	// then name a method. As in http.ServeMux, "GET" also matches HEAD.
	Action string
	// ActionFunc replaces Action if the action depends on the request.
	ActionFunc func(*http.Request) (string, error)

	// Resource is the resource of the calls: segments separated by slashes. Each
	// segment is literal, or a wildcard of the pattern: "{name}" or, only at the end,
	// "{name...}". It must contain every wildcard of the pattern, so that the handler
	// reads nothing from the path that was not checked.
	Resource string
	// ResourceFunc replaces Resource. It returns decoded segments.
	ResourceFunc func(*http.Request) ([]string, error)
	// Spelling returns the value of a wildcard as resource caveats spell it, for handlers
	// that read several spellings as one name. It runs for every caller. The handler gets
	// the path as it was sent.
	Spelling func(wildcard, value string) string

	// Cover replaces Action and Resource where the request does not name its resource,
	// such as a search. It returns all that the handler can reach for this call. The token
	// must allow all of it.
	Cover func(*http.Request) ([]Permission, error)

	// Query lists the query parameters that are arguments, with their types
	// (capability.KindString, KindNumber or KindBool). The guard then refuses other
	// parameters, form bodies, and values of another type. The name "*" stands for all
	// others.
	Query map[string]capability.Kind
	// JSON makes the members of the body, a JSON object, arguments. The guard then
	// refuses other bodies, and query parameters that are not in Query. The handler
	// gets the body in canonical form, with its members in their order. A call without a
	// body has no arguments.
	JSON bool
	// MediaTypes lists the types of the bodies that the route takes, without parameters,
	// such as application/octet-stream. The guard refuses others. An empty list that is not
	// nil refuses every body. nil: any type. It does not apply to JSON.
	MediaTypes []string
	// ArgumentsFunc replaces Query and JSON. It must not consume the body.
	ArgumentsFunc func(*http.Request) (capability.Fields, error)

	// Call replaces all fields above, for protocols that name the action and the
	// resource in the body.
	Call func(r *http.Request, body []byte) (Call, error)

	// ReportArguments names the arguments that use reports contain. Do not name secrets.
	ReportArguments []string

	// Context returns facts for context caveats. If it fails, the call is refused as
	// unavailable.
	Context func(*http.Request) (capability.Fields, error)

	// RequireRequest requires a request caveat that is bound to this one request, so
	// that a token seen in transit cannot be used for another. A call is then accepted
	// only once, unless its method is idempotent.
	RequireRequest bool

	// MaxBody bounds the body in bytes. 0 means the guard's bound. A body that the guard has
	// to read itself, for its arguments or for a request caveat, has at most 64 MiB.
	MaxBody int64
	// Verifier replaces the guard's verifier, for example with one that has a tighter
	// bound on the age of revocations.
	Verifier Verifier
}

// Permission is an action on all resources that a pattern matches, in the words of a
// capability: read, and repos/acme/**.
type Permission struct{ Action, Resource string }

// of returns req with the permission in place of its action and resource.
func (p Permission) of(req verify.Request) verify.Request {
	req.Action, req.Resource = p.Action, strings.Split(p.Resource, "/")
	return req
}

// Call describes a request by its body.
type Call struct {
	// AnyCall allows the call for every token that allows some call, for example for a
	// handshake. Action is then only logged.
	AnyCall   bool
	Action    string
	Resource  []string
	Arguments capability.Fields
	// Name stands for the route in use reports, such as the name of a tool. Optional.
	Name string
	// Also lists more that the token must allow, such as the second path of a move. Only
	// Action, Resource and Arguments count. The request is still one call of a budget.
	Also []Call
	// Body replaces the body that the handler gets. It must hold the values that are
	// checked.
	Body []byte
}

// segment is one part of a compiled Resource: a literal, or the name of a wildcard.
type segment struct {
	text  string
	wild  bool
	multi bool
}

// compile checks the route against its pattern.
func (rt *Route) compile(pattern string) ([]segment, error) {
	if rt.MaxBody < 0 {
		return nil, errors.New("negative MaxBody")
	}
	if rt.Call != nil {
		if rt.Action != "" || rt.ActionFunc != nil || rt.Resource != "" || rt.ResourceFunc != nil ||
			rt.Query != nil || rt.JSON || rt.ArgumentsFunc != nil || rt.MediaTypes != nil || rt.Cover != nil || rt.Spelling != nil {
			return nil, errors.New("both Call and a field that it replaces")
		}
		return nil, nil
	}
	method, wildcards, subtree := readPattern(pattern)
	switch {
	case rt.Cover != nil && (rt.Action != "" || rt.ActionFunc != nil || rt.Resource != "" || rt.ResourceFunc != nil || rt.Spelling != nil):
		return nil, errors.New("both Cover and a field that it replaces")
	case rt.Cover != nil:
	case rt.Action == "" && rt.ActionFunc == nil:
		return nil, errors.New("no action")
	case rt.Action != "" && rt.ActionFunc != nil:
		return nil, errors.New("both Action and ActionFunc")
	case rt.Action != "" && !caveats.ValidName(rt.Action):
		return nil, fmt.Errorf("action %q: want one word", rt.Action)
	case rt.Action != "" && method == "":
		return nil, errors.New("one action for every method: name the method in the pattern, or use ActionFunc")
	case rt.Resource == "" && rt.ResourceFunc == nil:
		return nil, errors.New("no resource")
	case rt.Resource != "" && rt.ResourceFunc != nil:
		return nil, errors.New("both Resource and ResourceFunc")
	case rt.ResourceFunc != nil && rt.Spelling != nil:
		return nil, errors.New("both Spelling and ResourceFunc")
	}
	switch {
	case rt.ArgumentsFunc != nil && (rt.Query != nil || rt.JSON):
		return nil, errors.New("both ArgumentsFunc and Query or JSON")
	}
	for name, kind := range rt.Query {
		if name == "" || kind == capability.KindOther || kind > capability.KindBool {
			return nil, fmt.Errorf("query parameter %q: want a name and a type", name)
		}
	}
	if rt.ResourceFunc != nil || rt.Cover != nil {
		return nil, nil
	}
	if subtree {
		return nil, errors.New(`the pattern matches paths that Resource does not name: end it in "{name...}" or "{$}"`)
	}
	segments, err := compileResource(rt.Resource)
	if err != nil {
		return nil, err
	}
	for _, s := range segments {
		if s.wild && !slices.Contains(wildcards, s) {
			return nil, fmt.Errorf("wildcard %q of the resource is not in the pattern", s.text)
		}
	}
	for _, w := range wildcards {
		if !slices.Contains(segments, w) {
			return nil, fmt.Errorf("wildcard %q is not in the resource: the handler would read an unchecked value", w.text)
		}
	}
	return segments, nil
}

func compileResource(resource string) ([]segment, error) {
	var segments []segment
	for part := range strings.SplitSeq(resource, "/") {
		if len(segments) > 0 && segments[len(segments)-1].multi {
			return nil, errors.New("a {name...} that is not last in the resource")
		}
		s, ok := readWildcard(part)
		if !ok {
			if strings.ContainsAny(part, "{}*") {
				return nil, fmt.Errorf("segment %q of the resource: a wildcard is a whole segment", part)
			}
			if _, err := caveats.SplitResource(part); err != nil {
				return nil, err
			}
			s = segment{text: part}
		}
		segments = append(segments, s)
	}
	return segments, nil
}

// readPattern returns the parts of a ServeMux pattern that compile needs: the method,
// the wildcards, and whether it matches a subtree without a wildcard. ServeMux reports
// other errors of the pattern.
func readPattern(pattern string) (method string, wildcards []segment, subtree bool) {
	method, _, path := cutPattern(pattern)
	for _, part := range path {
		if s, ok := readWildcard(part); ok {
			wildcards = append(wildcards, s)
		}
	}
	return method, wildcards, strings.HasSuffix(pattern, "/")
}

func cutPattern(pattern string) (method, host string, path []string) {
	method, rest, ok := strings.Cut(pattern, " ")
	if !ok {
		method, rest = "", pattern
	}
	parts := strings.Split(rest, "/")
	return method, parts[0], parts[1:]
}

func readWildcard(part string) (segment, bool) {
	if len(part) < 3 || part[0] != '{' || part[len(part)-1] != '}' || part == "{$}" {
		return segment{}, false
	}
	name, multi := strings.CutSuffix(part[1:len(part)-1], "...")
	return segment{text: name, wild: true, multi: multi}, name != "" && !strings.ContainsAny(name, "{}")
}
