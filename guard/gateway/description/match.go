package description

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
)

// ErrNotDescribed is wrapped by the errors of Map for a call that no route allows.
var ErrNotDescribed = errors.New("the description does not allow this call")

// maxTarget is the longest path with its query, in bytes.
const maxTarget = 16 << 10

// Call is a request in the words of a capability.
type Call struct {
	Route     *Route
	Action    string
	Resource  []string          // nil on a bounded route
	Arguments capability.Fields // those of the path; the guard reads query and body
}

// Map finds the route of a request. target is the escaped path and query as they will be
// sent. Errors: ErrNotDescribed; any other means that the request is ambiguous.
func (h *Host) Map(method, target string, header http.Header) (Call, error) {
	if len(target) > maxTarget {
		return Call{}, fmt.Errorf("the target is longer than %d bytes", maxTarget)
	}
	path, query, _ := strings.Cut(target, "?")
	segments, err := splitPath(path)
	if err != nil {
		return Call{}, fmt.Errorf("ambiguous path: %w", err)
	}
	if err := checkQuery(query); err != nil {
		return Call{}, err
	}
	r := h.route(method, segments)
	if r == nil {
		return Call{}, fmt.Errorf("%w: no route of %s matches %s with this path", ErrNotDescribed, h.Name, method) // the path may hold a secret
	}
	if r.Slashes != nil { // the upstream may decode them before it chooses its route
		if other := h.route(method, strings.Split(strings.Join(segments, "/"), "/")); other != nil && other != r {
			return Call{}, errors.New("ambiguous path: with its slashes decoded, it matches another route")
		}
	}
	return r.call(segments, query, header)
}

// route returns the most specific route that matches, or nil.
func (h *Host) route(method string, segments []string) *Route {
	for _, r := range h.byMethod[method] {
		if r.matches(segments) {
			return r
		}
	}
	return nil
}

var encodedSlash = strings.NewReplacer("%2F", "/", "%2f", "/")

// splitPath returns decoded segments. A slash at the end gives an empty one. A segment may
// hold slashes between parts that are valid segments.
func splitPath(path string) ([]string, error) {
	if path == "/" {
		return []string{""}, nil
	}
	// With such a character, net/url would encode the whole path anew, and send %2F as a slash.
	if strings.ContainsAny(path, "\"<>^`{|}") || strings.ContainsFunc(path, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return nil, errors.New("a character that must be percent-encoded")
	}
	path, trailing := strings.CutSuffix(path, "/")
	plain := path
	if strings.HasPrefix(path, "/") && strings.Contains(path, "%2") {
		plain = encodedSlash.Replace(path)
	}
	segments, err := caveats.SplitURLPath(plain)
	if err != nil {
		return nil, err
	}
	if plain != path {
		segments = strings.Split(path[1:], "/")
		for i := range segments {
			segments[i], _ = url.PathUnescape(segments[i]) // SplitURLPath has checked the escapes
		}
	}
	if trailing {
		segments = append(segments, "")
	}
	return segments, nil
}

// checkQuery refuses credentials, and the parameters that some frameworks take for the method.
func checkQuery(query string) error {
	if strings.Contains(query, capability.TextPrefix+"Ag") {
		return errors.New("a token in the query string")
	}
	if strings.ContainsFunc(query, func(c rune) bool { return c <= ' ' || c == '#' || c == 0x7f }) {
		return errors.New("an unreadable query string")
	}
	for pair := range strings.FieldsFuncSeq(query, func(c rune) bool { return c == '&' || c == ';' }) {
		name, _, _ := strings.Cut(pair, "=")
		name, err := url.QueryUnescape(name)
		if err != nil {
			return errors.New("an unreadable query string")
		}
		name, _, _ = strings.Cut(name, "[")
		switch strings.ToLower(strings.TrimSpace(name)) {
		case "access_token":
			return errors.New("a token in the query string")
		case "_method", ".method", "_httpmethod", "$httpmethod", "x-http-method-override":
			return errors.New("a method in the query string")
		}
	}
	return nil
}

// matches ignores the case of literals, and call then refuses another spelling. Otherwise
// /ADMIN would pass a route for /admin by way of a wildcard.
func (r *Route) matches(segments []string) bool {
	n := len(r.path)
	if len(segments) < n || len(segments) > n && r.path[n-1].kind != rest {
		return false
	}
	if segments[len(segments)-1] == "" && r.path[n-1].kind != literal {
		return false
	}
	for i := n - 1; i >= 0; i-- { // routes differ at their ends
		if p := &r.path[i]; p.kind == literal && p.text != segments[i] && !strings.EqualFold(p.text, segments[i]) {
			return false
		}
	}
	return true
}

func (r *Route) call(segments []string, query string, header http.Header) (Call, error) {
	if r.Refuse != "" {
		return Call{}, fmt.Errorf("%w: %s", ErrNotDescribed, r.Refuse)
	}
	for i, s := range segments {
		switch p := &r.path[min(i, len(r.path)-1)]; {
		case p.kind == literal && s != p.text:
			return Call{}, fmt.Errorf("ambiguous path: write %s as %s", s, p.text)
		case !p.slashes && strings.Contains(s, "/"):
			return Call{}, errors.New("ambiguous path: an encoded slash")
		}
	}
	for _, name := range r.RefuseHeaders {
		if header[name] != nil {
			return Call{}, fmt.Errorf("%w: the route takes no header %s", ErrNotDescribed, name)
		}
	}
	c := Call{Route: r, Action: r.Action}
	switch {
	case r.Git == GitRefs && query == "service=git-"+GitPush:
		c.Action = "push"
	case r.Git == GitRefs && query == "service=git-"+GitFetch:
	case r.Git == GitRefs:
		return Call{}, fmt.Errorf("%w: the query must name one service of git's smart protocol", ErrNotDescribed)
	case query != "" && !r.AnyQuery && r.Query == nil:
		return Call{}, fmt.Errorf("%w: the route takes no query string", ErrNotDescribed)
	}
	if !r.Bounded {
		c.Resource = make([]string, 0, len(r.resource)+len(segments)-len(r.path))
	}
	for _, p := range r.resource {
		for s := range strings.SplitSeq(p.value(segments), "/") {
			c.Resource = append(c.Resource, s)
		}
	}
	for _, p := range r.path {
		if p.argument {
			c.Arguments = append(c.Arguments, capability.Field{Name: p.text, Value: capability.StringValue(p.value(segments))})
		}
		if p.repo {
			name := p.value(segments)
			if _, err := caveats.SplitResource(name); err != nil || strings.HasSuffix(strings.ToLower(name), ".git") {
				return Call{}, errors.New("ambiguous path: the name of the repository")
			}
		}
	}
	return c, nil
}

func (p *part) value(segments []string) string {
	if p.kind == literal {
		return p.text
	}
	v := segments[p.at]
	if p.kind == rest {
		v = strings.Join(segments[p.at:], "/")
	}
	if p.repo {
		v = strings.TrimSuffix(v, ".git")
	}
	if p.lower {
		v = strings.Map(lowerASCII, v)
	}
	return v
}

// lowerASCII leaves other letters alone: the Kelvin sign must not pass for a k.
func lowerASCII(c rune) rune {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}
