package guard

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/internal/adapter"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// Guard collects routes, and builds the handler that serves them. Handle and Build are
// not safe for concurrent use; the handler is.
type Guard struct {
	settings *settings
	mux      *http.ServeMux
	errs     []error
	guarded  []string // patterns
	open     []string // patterns
	built    bool
}

// New returns a guard without routes. v is usually a *verify.Verifier.
func New(v Verifier, opts ...HTTPOption) (*Guard, error) {
	s, err := configure(v, opts)
	if err != nil {
		return nil, err
	}
	return &Guard{settings: s, mux: http.NewServeMux()}, nil
}

// Handle registers h for a pattern of http.ServeMux, such as "GET /files/{path...}".
// route describes the calls that match it. Build returns the errors of both. Handle
// panics after Build.
func (g *Guard) Handle(pattern string, route Route, h http.Handler) {
	g.add(&g.guarded, pattern, func() (http.Handler, error) {
		if h == nil {
			return nil, errors.New("nil handler")
		}
		return newEndpoint(g.settings, pattern, route, h)
	})
}

// HandleFunc is Handle for a function.
func (g *Guard) HandleFunc(pattern string, route Route, h http.HandlerFunc) {
	if h == nil {
		g.Handle(pattern, route, nil)
		return
	}
	g.Handle(pattern, route, h)
}

// Open registers h for calls that need no token, such as a health check. The handler
// gets no Grant and no credential. An open subtree, such as "/static/", can hold no
// guarded pattern: a call that misses the guarded one, say by its method, would need no
// token. Build returns an error then.
func (g *Guard) Open(pattern string, h http.Handler) {
	g.add(&g.open, pattern, func() (http.Handler, error) {
		if h == nil {
			return nil, errors.New("nil handler")
		}
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			withoutCredential(r.Header)
			h.ServeHTTP(w, r)
		}), nil
	})
}

func (g *Guard) add(list *[]string, pattern string, handler func() (http.Handler, error)) {
	if g.built {
		panic("guard: a route after Build")
	}
	*list = append(*list, pattern)
	if err := g.register(pattern, handler); err != nil {
		g.errs = append(g.errs, fmt.Errorf("guard: route %q: %w", pattern, err))
	}
}

func (g *Guard) register(pattern string, handler func() (http.Handler, error)) (err error) {
	h, err := handler()
	if err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil { // ServeMux reports conflicts by panicking
			err = fmt.Errorf("%v", p)
		}
	}()
	g.mux.Handle(pattern, h)
	return nil
}

// Build returns the handler, or all errors of the routes. A route without an action or
// a resource is such an error.
func (g *Guard) Build() (http.Handler, error) {
	if len(g.guarded)+len(g.open) == 0 {
		return nil, errors.New("guard: no routes")
	}
	if g.built {
		return nil, errors.New("guard: built already")
	}
	for _, open := range g.open {
		for _, guarded := range g.guarded {
			if holds(open, guarded) {
				g.errs = append(g.errs, fmt.Errorf("guard: the open subtree %q holds the guarded %q: what misses that would need no token", open, guarded))
			}
		}
	}
	if err := errors.Join(g.errs...); err != nil {
		return nil, err
	}
	g.built = true
	return &router{settings: g.settings, mux: g.mux}, nil
}

// holds reports whether calls that miss a guarded pattern by their method, or by the rest of
// their path, can reach the open one.
func holds(open, guarded string) bool {
	method, host, path := cutPattern(open)
	_, at, other := cutPattern(guarded)
	if host != at && host != "" && at != "" {
		return false
	}
	for i, part := range path {
		w, wild := readWildcard(part)
		switch {
		case w.multi || part == "" && i == len(path)-1:
			return true
		case i == len(other) || part != other[i] && (!wild || strings.HasSuffix(other[i], "...}")):
			return false
		}
	}
	return len(path) == len(other) && method == ""
}

// router refuses ambiguous requests before the mux and the handlers see them.
type router struct {
	settings *settings
	mux      *http.ServeMux
}

func (h *router) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if p := h.settings.http.oauth; p != nil && r.URL.EscapedPath() == p.path {
		p.ServeHTTP(w, r)
		return
	}
	withoutOverrides(r.Header)
	if err := checkTarget(r); err != nil {
		h.settings.refuse(w, r, err, nil, originOf(h.settings.verifier, "", nil), "", nil)
		return
	}
	h.mux.ServeHTTP(w, r)
}

func withoutOverrides(h http.Header) {
	for name := range h {
		// Some frameworks read X_Http_Method as X-Http-Method. nginx drops such headers
		// too.
		if strings.IndexByte(name, '_') >= 0 || slices.Contains(routed.Overrides[:], name) {
			delete(h, name)
		}
	}
}

// checkTarget refuses ambiguous targets. It checks the target as received, and the URL
// as an outer handler may have changed it.
func checkTarget(r *http.Request) error {
	target := r.RequestURI
	if target == "" || target[0] != '/' {
		return badRequest("the target is not in origin form")
	}
	path, query, _ := strings.Cut(target, "?")
	if strings.Contains(query, adapter.TokenStart) || strings.Contains(query, "access_token=") {
		return badRequest("a token in the query string")
	}
	escaped := r.URL.EscapedPath()
	if err := checkPath(escaped); err != nil {
		return err
	}
	if path != escaped {
		return checkPath(path)
	}
	return nil
}

func checkPath(escaped string) error {
	if escaped == "/" {
		return nil
	}
	// The mux handles one slash at the end, which is part of its patterns.
	if _, err := caveats.SplitURLPath(strings.TrimSuffix(escaped, "/")); err != nil {
		return badRequest("ambiguous path: " + err.Error())
	}
	return nil
}

const (
	maxQuery      = 16 << 10 // bytes of a mapped query string
	maxParameters = 64       // parameters of a mapped query string
)
