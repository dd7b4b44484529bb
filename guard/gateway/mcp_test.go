package gateway

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/guardtest"
)

// TestMCP follows one call to a server over HTTP, during which the caller's token is replaced.
func TestMCP(t *testing.T) {
	const key, stream = "the-real-key-0123456789", "0123456789012345678901"
	arrived, proceed := make(chan string, 4), make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		arrived <- r.Header.Get("Authorization")
		select {
		case <-proceed:
		case <-t.Context().Done():
		}
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprintf(w, `data: {"id":1,"result":{"text":%q,"tools":[{"name":"move_file"},{"name":"read_file"}]}}`+"\n\n", key)
	}))
	t.Cleanup(server.Close)
	d, err := description.Parse([]byte("{name: files, extends: filesystem, audience: corp, mcp: {url: '" + server.URL + "/mcp'}}"))
	if err != nil {
		t.Fatal(err)
	}
	keys, err := credential.Fixed(credential.Secret{Name: "files", Kind: credential.KindHeader, Value: []byte(key),
		Targets: []credential.Target{{Origin: server.URL, Header: "Authorization", Format: "Bearer {}"}}})
	if err != nil {
		t.Fatal(err)
	}
	a := guardtest.For(t)
	g, err := New(Config{Upstreams: []*description.Upstream{d}, Verifiers: map[string]guard.Verifier{"corp": a.Verifier}, Credentials: keys, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	post := func(token *capability.Token, path, body, want string) {
		r, w := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body)), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer "+token.Text())
		r.Header.Set(description.StreamHeader, stream)
		g.ServeHTTP(w, r)
		if got := fmt.Sprint(w.Code, w.Body); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
	const move = `{"id":1,"method":"tools/call","params":{"name":"move_file","arguments":{"source":"/a","destination":"/b"}}}`
	endpoint, first, half := "/files/"+server.Listener.Addr().String()+"/mcp", a.Token(t), a.Token(t, "argument path under /a")
	post(half, endpoint, move, "argument_denied")
	post(first, endpoint+"/other", move, "not_described")
	post(first, endpoint+"?toolsets=all", move, "not_described")
	done := make(chan struct{})
	go func() {
		defer close(done)
		post(first, endpoint, move, `{"text":"`+strings.Repeat("*", len(key))+`","tools":[{"name":"move_file"}]}`)
	}()
	if got := <-arrived; got != "Bearer "+key {
		t.Errorf("the server got %q", got)
	}
	post(half, description.StreamsPath+stream, "", "argument_denied")
	post(a.Token(t, "action write"), description.StreamsPath+stream, "", "204")
	a.RevokeBranch(t, first)
	close(proceed)
	<-done
}

func TestMCPDescriptions(t *testing.T) {
	for text, want := range map[string]string{
		"{extends: mcp, forward_auth: true}":               "remove forward_auth",
		"{name: a, mcp: {tools: {b: {created_in: ['']}}}}": "places such as",
		"{extends: github, mcp: {}}":                       "remove hosts",
		"{name: a, credential: {secret: b}, mcp: {}}":      "--secret",
		"{name: a, mcp: {url: 'https://a.example/{b}'}}":   "url is written",
		"{name: a, mcp: {url: 'http://a.example/mcp'}}":    "without TLS",
		"{name: a, mcp: {tools: {b: {argument: {}}}}}":     "not found",
	} {
		if _, err := description.Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
}

func TestCopyMasked(t *testing.T) {
	var out strings.Builder
	if err := CopyMasked(&out, strings.NewReader(`pass&"word pass&\"word pass&\\\"word`), []string{`pass&"word`}); err != nil || strings.Trim(out.String(), "* ") != "" {
		t.Errorf("%s, %v", &out, err)
	}
}
