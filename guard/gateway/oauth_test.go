package gateway

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/guardtest"
)

func TestRefusalsLeadToSignIn(t *testing.T) {
	const origin, endpoint = "https://gateway.example", "/files/127.0.0.1:1/mcp"
	d, err := description.Parse([]byte("{name: files, extends: filesystem, audience: corp, credential: {none: true}, mcp: {url: 'http://127.0.0.1:1/mcp'}}"))
	if err != nil {
		t.Fatal(err)
	}
	a := guardtest.For(t)
	g, err := New(Config{
		Upstreams: []*description.Upstream{d}, Verifiers: map[string]guard.Verifier{"corp": a.Verifier}, Logger: slog.New(slog.DiscardHandler),
		Origin: origin, AuthorizationServer: "https://writ.example",
	})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	for token, want := range map[string]string{
		"":                               `scope="read write"`,
		a.Token(t, "action read").Text(): `error="insufficient_scope", error_description="action_denied", scope="write"`,
	} {
		r, w := httptest.NewRequest(http.MethodPost, endpoint, strings.NewReader(`{"id":1,"method":"tools/call","params":{"name":"move_file"}}`)), httptest.NewRecorder()
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		g.ServeHTTP(w, r)
		if got := w.Header().Get("WWW-Authenticate"); got != `Bearer realm="writ", resource_metadata="`+origin+metadataPath+endpoint+`", `+want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	w := httptest.NewRecorder()
	g.ServeHTTP(w, httptest.NewRequest(http.MethodGet, metadataPath+endpoint, nil))
	if want := `{"resource":"` + origin + endpoint + `","authorization_servers":["https://writ.example"],"scopes_supported":["read","write"]`; !strings.HasPrefix(w.Body.String(), want) {
		t.Errorf("metadata: %s", w.Body)
	}
}
