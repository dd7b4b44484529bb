package guard

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/internal/adapter"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// protectedResource is the service's metadata for OAuth clients (RFC 9728).
type protectedResource struct {
	url      string // of the metadata
	path     string // of url
	document struct {
		Resource string   `json:"resource"`
		Servers  []string `json:"authorization_servers,omitempty"`
		Scopes   []string `json:"scopes_supported,omitempty"`
		Methods  []string `json:"bearer_methods_supported"`
	}
}

func newProtectedResource(resource string, servers []string) (*protectedResource, error) {
	for _, s := range append([]string{resource}, servers...) {
		u, err := url.Parse(s)
		if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" ||
			strings.ContainsAny(s, `"\`) || adapter.Printable(s) != s {
			return nil, fmt.Errorf("resource or authorization server %q: want a URL without query and fragment", s)
		}
	}
	u, err := url.Parse(resource)
	if err != nil {
		return nil, err
	}
	p := &protectedResource{path: "/.well-known/oauth-protected-resource" + strings.TrimSuffix(u.EscapedPath(), "/")}
	p.url = u.Scheme + "://" + u.Host + p.path
	p.document.Resource, p.document.Servers, p.document.Methods = resource, servers, []string{"header"}
	return p, nil
}

func (p *protectedResource) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Access-Control-Allow-Origin", "*")
	routed.Hurry(w)
	_ = json.NewEncoder(w).Encode(&p.document)
}

// SetScopes names the service's actions in its metadata, and in refusals with the status 401.
// Call it before the handler serves.
func (h *router) SetScopes(actions []string) {
	if p := h.settings.http.oauth; p != nil {
		p.document.Scopes = slices.Compact(slices.Sorted(slices.Values(actions)))
	}
}

// scope returns the scope parameter of a challenge, or "". A scope is an action.
func scope(actions ...string) string {
	if len(actions) == 0 || slices.ContainsFunc(actions, func(a string) bool { return !caveats.ValidName(a) }) {
		return ""
	}
	return `, scope="` + strings.Join(actions, " ") + `"`
}
