package gateway

import (
	"net/http"
	"strings"

	"github.com/writ-dev/writ/guard/gateway/description"
)

const metadataPath = "/.well-known/oauth-protected-resource"

// resourcePath returns the path by which OAuth clients know the upstream. For an MCP server it is
// the whole endpoint, because some clients compare the two for equality.
func (u *upstream) resourcePath() string {
	if u.MCP == nil || u.MCP.URL == "" {
		return "/" + u.Name
	}
	_, endpoint, _ := strings.Cut(u.MCP.URL, "://")
	if endpoint == description.WrappedHost+description.WrappedPath {
		return description.WrappedPath
	}
	return "/" + u.Name + "/" + endpoint
}

// serveMetadata answers a request for an upstream's metadata (RFC 9728), and reports whether it did.
func (g *Gateway) serveMetadata(w http.ResponseWriter, r *http.Request) bool {
	if !strings.HasPrefix(r.RequestURI, metadataPath) || r.ContentLength != 0 {
		return false
	}
	for _, u := range g.upstreams {
		if u.metadata == r.RequestURI {
			u.guard.ServeHTTP(w, r)
			return true
		}
	}
	return false
}
