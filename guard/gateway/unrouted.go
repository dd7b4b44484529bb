package gateway

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/writ-dev/writ/guard/internal/routed"
)

// No route says which parts of an unknown target are secret. So reports have only the parts that
// look like short words and numbers.
var (
	plainMethod  = regexp.MustCompile(`^[A-Z]{1,12}$`)
	plainLabel   = regexp.MustCompile(`^([a-z0-9-]{1,15}|[a-z-]{1,24}|\[[0-9a-f:]{2,39}\])(:[0-9]{1,5})?$`)
	plainSegment = regexp.MustCompile(`^([A-Z]?[a-z._-]{0,19}[0-9]{0,2}|[0-9]{1,5})$`)
)

const maxParts = 12 // of a host and of a path; the rest becomes one star

func plainParts(text, separator string, plain *regexp.Regexp) []string {
	parts := strings.SplitN(text, separator, maxParts)
	for i, part := range parts {
		if !plain.MatchString(part) {
			parts[i] = "*"
		}
	}
	return parts
}

// unrouted returns p with the method, the host and the path of its call.
func unrouted(p routed.Problem, method, host, target string) *routed.Problem {
	if p.Method = method; !plainMethod.MatchString(method) {
		p.Method = "*"
	}
	path, _, _ := strings.Cut(target, "?")
	p.Target = plainParts(path, "/", plainSegment)
	p.Target[0] = strings.Join(plainParts(host, ".", plainLabel), ".")
	return &p
}

// serveRefusal has the guard refuse and report a call that writ run has refused: see
// description.RefusalsPath. The caller can report only about its own token.
func (g *Gateway) serveRefusal(w http.ResponseWriter, r *http.Request, rest string) {
	name, query, _ := strings.Cut(rest, "?")
	q, _ := url.ParseQuery(query)
	u, code := g.upstreams[name], q.Get("code")
	if u == nil || u.ForwardAuth || !slices.Contains([]string{"host_denied", "misdirected", "bad_request", "no_token"}, code) {
		refuse(w, r, problem(http.StatusNotFound, "not_found", "no such upstream or code"), "")
		return
	}
	p := problem(http.StatusForbidden, code, "writ run refused the call")
	u.refused(w, r, &routed.Call{Problem: unrouted(*p, q.Get("method"), q.Get("host"), "")})
}
