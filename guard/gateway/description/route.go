package description

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/gateway/internal/meter"
	"github.com/writ-dev/writ/guard/gateway/internal/place"
)

// Route describes the calls that match a pattern.
type Route struct {
	// Match is methods separated by commas, a space, and a path with the wildcards {name}
	// and, at its end, {name...}. GET also matches HEAD.
	Match  string `yaml:"match"`
	Action string `yaml:"action,omitempty"`
	// Resource may use the wildcards of Match. The others are arguments.
	Resource string `yaml:"resource,omitempty"`
	// Bounded replaces Resource: the token must allow the whole cover of the credential. With
	// an Action, it must allow only that action, on all resources of the cover.
	Bounded bool `yaml:"bounded,omitempty"`
	// Refuse takes calls out of a wider route, and gives the reason.
	Refuse string `yaml:"refuse,omitempty"`
	// Git marks a route of git's smart HTTP protocol: GitRefs, GitFetch or GitPush. It
	// replaces Action, Query and Body.
	Git string `yaml:"git,omitempty"`

	// Query lists the parameters that are arguments, as string, number or bool.
	Query map[string]string `yaml:"query,omitempty"`
	// AnyQuery passes the query string on. Its parameters are not arguments.
	AnyQuery bool `yaml:"any_query,omitempty"`
	// JSON makes the members of the body arguments.
	JSON bool `yaml:"json,omitempty"`
	// Body lists the media types of bodies that are passed on unread; "*" is any.
	Body    []string `yaml:"body,omitempty"`
	MaxBody int64    `yaml:"max_body,omitempty"` // bytes; default Limits.Body
	// Slashes lists the wildcards that may hold %2F.
	Slashes []string `yaml:"slashes,omitempty"`
	// RefuseHeaders lists the headers with which a call would reach beyond its resource.
	RefuseHeaders []string `yaml:"refuse_headers,omitempty"`
	Range         bool     `yaml:"range,omitempty"`     // the Range header is passed on
	WebSocket     bool     `yaml:"websocket,omitempty"` // the call may become a WebSocket
	// Cost prices the calls for max-units. Without it, such tokens are refused.
	Cost *meter.Cost `yaml:"cost,omitempty"`
	// Version says how the gateway finds the versions around a write: see VersionHead. Without it and
	// without Places, they are the call's If-Match and the answer's ETag or Location.
	Version      string `yaml:"version,omitempty"`
	place.Places `yaml:",inline"`
	// ReportArguments names the arguments that use reports contain.
	ReportArguments []string `yaml:"report_arguments,omitempty"`

	Kinds map[string]capability.Kind `yaml:"-"` // of Query; nil if the query has no arguments to check

	path     []part
	resource []part
}

// The values of Route.Git.
const (
	GitRefs  = "info-refs"
	GitFetch = "upload-pack"
	GitPush  = "receive-pack"
)

// The values of Route.Version.
const (
	VersionHead    = "head"    // the gateway sends HEAD before the write
	VersionCommit  = "commit"  // the answer describes a new commit, as GitHub's API does
	VersionGet     = "get"     // the gateway sends GET before the write, and reads VersionIn there too
	VersionGraphQL = "graphql" // only mutations are writes
	VersionNone    = "none"    // the calls change nothing
)

var versions = []string{VersionHead, VersionGet, VersionCommit, VersionGraphQL, VersionNone}

// part is a segment of a pattern or of a resource.
type part struct {
	text     string // the literal, or the wildcard's name
	kind     partKind
	at       int // position in the pattern
	lower    bool
	slashes  bool
	argument bool
	repo     bool // git: the suffix .git is optional
}

type partKind int

// In the order of precedence.
const (
	literal partKind = iota
	single
	rest
)

var (
	methods  = []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
	wildcard = regexp.MustCompile(`^\{([A-Za-z_][A-Za-z0-9_-]*)(\.\.\.)?\}$`)
	kinds    = map[string]capability.Kind{"string": capability.KindString, "number": capability.KindNumber, "bool": capability.KindBool}
)

func (h *Host) compileRoutes(u *Upstream) error {
	h.byMethod = make(map[string][]*Route)
	for _, r := range h.Routes {
		list, path, _ := strings.Cut(r.Match, " ")
		if err := r.compile(u, path); err != nil {
			return fmt.Errorf("route %q: %w", r.Match, err)
		}
		for method := range strings.SplitSeq(list, ",") {
			if !slices.Contains(methods, method) {
				return fmt.Errorf("route %q: want methods among %s", r.Match, strings.Join(methods, ","))
			}
			h.byMethod[method] = append(h.byMethod[method], r)
		}
	}
	for _, routes := range h.byMethod {
		slices.SortStableFunc(routes, precedence)
		for i := 1; i < len(routes); i++ {
			if precedence(routes[i-1], routes[i]) == 0 {
				return fmt.Errorf("the routes %q and %q match the same calls", routes[i-1].Match, routes[i].Match)
			}
		}
	}
	h.byMethod["HEAD"] = append(h.byMethod["HEAD"], h.byMethod["GET"]...)
	slices.SortStableFunc(h.byMethod["HEAD"], precedence)
	return nil
}

// precedence puts a literal before a wildcard, from left to right.
func precedence(a, b *Route) int {
	return slices.CompareFunc(a.path, b.path, func(p, q part) int {
		if p.kind == literal && q.kind == literal {
			return strings.Compare(strings.ToLower(p.text), strings.ToLower(q.text))
		}
		return cmp.Compare(p.kind, q.kind)
	})
}

func (r *Route) compile(u *Upstream, path string) error {
	if err := cmp.Or(r.compilePath(u, path), r.Check()); err != nil {
		return err
	}
	switch {
	case r.Version != "" && !slices.Contains(versions, r.Version):
		return fmt.Errorf("version: want one of %s", strings.Join(versions, ", "))
	case r.Refuse != "":
		if r.Action != "" || r.Resource != "" || r.Bounded || r.Git != "" {
			return errors.New("a route with refuse has no action or resource")
		}
		return nil
	case r.Git != "":
		if err := r.compileGit(); err != nil {
			return err
		}
	case !caveats.ValidName(r.Action) && (!r.Bounded || r.Action != ""):
		return errors.New("action: want one word")
	}
	switch {
	case r.Bounded == (r.Resource != ""):
		return errors.New("want either a resource or bounded")
	case r.Bounded && (r.JSON || r.Query != nil):
		return errors.New("a bounded route has no arguments: use body and any_query")
	case r.AnyQuery && (r.JSON || r.Query != nil):
		return errors.New("any_query could override the arguments: list the parameters under query")
	case r.JSON && r.Body != nil:
		return errors.New("both json and body")
	case r.MaxBody < 0:
		return errors.New("max_body is negative")
	}
	if err := r.Cost.Compile(&u.Units, r.JSON); err != nil {
		return fmt.Errorf("cost: %w", err)
	}
	r.MaxBody = cmp.Or(r.MaxBody, u.Limits.Body)
	for i, name := range r.RefuseHeaders {
		r.RefuseHeaders[i] = http.CanonicalHeaderKey(name)
	}
	if r.Query != nil {
		r.Kinds = make(map[string]capability.Kind)
	}
	for name, kind := range r.Query {
		if r.Kinds[name] = kinds[kind]; name == "" || r.Kinds[name] == capability.KindOther {
			return fmt.Errorf("query parameter %q: want string, number or bool", name)
		}
	}
	if r.Bounded {
		return nil
	}
	return r.compileResource()
}

func (r *Route) compilePath(u *Upstream, path string) (err error) {
	if path = strings.TrimSuffix(path, "{$}"); !strings.HasPrefix(path, "/") {
		return errors.New("match is written like GET /files/{name}")
	}
	if path != "/" {
		if r.path, err = split(strings.TrimSuffix(path[1:], "/")); err != nil {
			return err
		}
	}
	if strings.HasSuffix(path, "/") {
		r.path = append(r.path, part{})
	}
	for i := range r.path {
		p := &r.path[i]
		if p.kind == literal {
			continue
		}
		if r.wildcard(p.text) != p || p.kind == rest && i < len(r.path)-1 {
			return fmt.Errorf("the wildcard %s appears twice, or has ... and is not last", p.text)
		}
		p.at, p.argument = i, !r.Bounded
		p.lower, p.slashes = slices.Contains(u.Lowercase, p.text), slices.Contains(r.Slashes, p.text)
	}
	for _, name := range r.Slashes {
		if r.wildcard(name) == nil {
			return fmt.Errorf("slashes: the pattern has no wildcard %s", name)
		}
	}
	return nil
}

func (r *Route) wildcard(name string) *part {
	for i, p := range r.path {
		if p.kind != literal && p.text == name {
			return &r.path[i]
		}
	}
	return nil
}

func (r *Route) compileGit() error {
	if r.Action != "" || r.Bounded || r.JSON || r.AnyQuery || r.Query != nil || r.Body != nil {
		return errors.New("a route with git takes only match and resource")
	}
	switch r.Git {
	case GitRefs, GitFetch:
		r.Action = "read"
	case GitPush:
		r.Action = "push"
	default:
		return fmt.Errorf("git: want %s, %s or %s", GitRefs, GitFetch, GitPush)
	}
	if r.Git != GitRefs {
		r.Body, r.MaxBody = []string{"application/x-git-" + r.Git + "-request"}, cmp.Or(r.MaxBody, math.MaxInt64)
	}
	for i, p := range slices.Backward(r.path) {
		if p.kind != literal {
			r.path[i].repo = true
			break
		}
	}
	return nil
}

func (r *Route) compileResource() (err error) {
	if r.resource, err = split(r.Resource); err != nil {
		return err
	}
	for i, p := range r.resource {
		if p.kind == literal {
			continue
		}
		from := r.wildcard(p.text)
		switch {
		case from == nil || from.kind != p.kind:
			return fmt.Errorf("the wildcard %s of the resource is not in the pattern", p.text)
		case p.kind == rest && i < len(r.resource)-1:
			return fmt.Errorf("{%s...} must be last in the resource", p.text)
		case p.kind == single && from.slashes:
			return fmt.Errorf("%s may hold a slash, so it is an argument: remove it from the resource", p.text)
		}
		from.argument = false
		r.resource[i] = *from
	}
	return nil
}

func split(path string) (parts []part, err error) {
	for text := range strings.SplitSeq(path, "/") {
		switch m := wildcard.FindStringSubmatch(text); {
		case m != nil && m[2] != "":
			parts = append(parts, part{text: m[1], kind: rest})
		case m != nil:
			parts = append(parts, part{text: m[1], kind: single})
		case strings.ContainsAny(text, "{}"):
			return nil, fmt.Errorf("segment %q: a wildcard is a whole segment", text)
		default:
			if _, err := caveats.SplitResource(text); err != nil {
				return nil, err
			}
			parts = append(parts, part{text: text})
		}
	}
	return parts, nil
}
