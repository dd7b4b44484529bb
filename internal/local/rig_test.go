package local

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
)

const testDescription = `
name: %s
credential: {secret: shared}
units: none
environment: {urls: {%s_URL: "https://%[1]s.example.com/files"}, keys: [%[2]s_KEY]}
connect: {%[1]s.example.com: "%[3]s"}
ca: %[4]q
hosts:
  - origin: https://%[1]s.example.com
    routes:
      - {match: "GET /files/{name}", action: read, resource: "files/{name}", any_query: true}
      - {match: "PUT /files/{name}", action: write, resource: "files/{name}", body: ["*"]}
      - {match: "GET /socket", action: read, resource: socket, websocket: true}
`

// rig is a real authority and a real gateway, before the upstreams docs and mail.
type rig struct {
	node     *authoritytest.Node
	replicas []io.Closer
	gateway  *Gateway
	upstream *http.ServeMux
	extended chan struct{} // receives after the gateway has answered an extension
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newRig(t *testing.T) *rig {
	r := &rig{node: authoritytest.Start(t), upstream: http.NewServeMux(), extended: make(chan struct{}, 64)}
	r.upstream.HandleFunc("/", func(w http.ResponseWriter, req *http.Request) {
		if req.Header.Get("Authorization") != "Bearer the-real-key" || strings.Contains(fmt.Sprint(req.Header), passwordPrefix) {
			t.Errorf("the upstream got %v", req.Header)
		}
		fmt.Fprint(w, req.Host, req.RequestURI)
	})
	upstream := httptest.NewTLSServer(r.upstream)
	t.Cleanup(upstream.Close)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	check(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: upstream.Certificate().Raw}), 0o600))

	front := httptest.NewUnstartedServer(nil)
	proofs := must(pop.New(pop.Config{Origins: []string{"https://" + front.Listener.Addr().String()}}))
	cfg := gateway.Config{Verifiers: map[string]guard.Verifier{}, Guard: []guard.HTTPOption{guard.Possession(proofs)}, Logger: slog.New(slog.DiscardHandler)}
	secret := credential.Secret{Name: "shared", Kind: credential.KindHeader, Value: []byte("the-real-key")}
	for _, name := range []string{"docs", "mail"} {
		cfg.Upstreams = append(cfg.Upstreams, must(description.Parse(fmt.Appendf(nil, testDescription, name, strings.ToUpper(name), upstream.Listener.Addr(), ca))))
		replica := r.node.Replica(t, name, name)
		cfg.Verifiers[name], r.replicas = replica.Verifier(), append(r.replicas, replica)
		secret.Targets = append(secret.Targets, credential.Target{Origin: "https://" + name + ".example.com", Header: "Authorization", Format: "Bearer {}"})
	}
	cfg.Credentials = must(credential.Fixed(secret))
	g := must(gateway.New(cfg))
	front.EnableHTTP2, front.TLS = true, &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	front.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		g.ServeHTTP(w, req)
		if strings.HasPrefix(req.URL.Path, description.StreamsPath) {
			r.extended <- struct{}{}
		}
	})
	front.StartTLS()
	t.Cleanup(front.Close)
	r.gateway = must(NewGateway(front.URL, ca))
	t.Cleanup(r.gateway.Close)
	return r
}

// start starts a run with both upstreams.
func (r *rig) start(t *testing.T, cfg Config, run grant.Config) (*Side, agent) {
	key, names := must(pop.GenerateKey(pop.Ed25519)), []string{"docs", "mail"}
	root := r.node.Client(r.node.RootToken)
	defer root.Close()
	g := must(grant.New(t.Context(), root, api.GrantRequest{Audiences: names, Subject: "agent", Owner: "o", Purpose: "p", Holder: key.HolderKey().String()}))
	run.Authority = r.node.Config(g.Token)
	run.Authority.Prover = key
	cfg.Gateway, cfg.Run = r.gateway, must(grant.Open(t.Context(), run))
	for _, name := range names {
		cfg.Upstreams = append(cfg.Upstreams, must(r.gateway.Summary(t.Context(), cfg.Run, name, must(r.gateway.Audience(t.Context(), name)))))
	}
	s := must(Start(cfg))
	t.Cleanup(func() {
		check(t, s.Close())
		_ = cfg.Run.Close(context.Background())
	})
	return s, agent{t, must(s.Environ(nil))}
}

// agent knows only its environment.
type agent struct {
	t *testing.T
	environment
}

var direct = &http.Transport{DisableKeepAlives: true}

// request returns a request with the agent's password. address may have variables.
func (a agent) request(method, address string) *http.Request {
	r := must(http.NewRequestWithContext(a.t.Context(), method, os.Expand(address, a.get), nil))
	r.Header.Set("Authorization", "Bearer "+a.get("DOCS_KEY"))
	return r
}

// expect sends a request. want must be part of the status and the body, or of the error.
func (a agent) expect(via http.RoundTripper, r *http.Request, want string) {
	a.t.Helper()
	resp, err := via.RoundTrip(r)
	got := fmt.Sprint(err)
	if err == nil {
		defer resp.Body.Close()
		got = fmt.Sprint(resp.StatusCode, " ", string(must(io.ReadAll(resp.Body))))
	}
	if !strings.Contains(got, want) {
		a.t.Errorf("%s %s: %s, want %s", r.Method, r.URL, got, want)
	}
}

func (a agent) call(method, address, want string) {
	a.t.Helper()
	a.expect(direct, a.request(method, address), want)
}

func (a agent) proxy() *http.Transport {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(a.get("NODE_EXTRA_CA_CERTS"))))
	return &http.Transport{Proxy: http.ProxyURL(must(url.Parse(a.get("HTTPS_PROXY")))), TLSClientConfig: &tls.Config{RootCAs: roots}}
}

func (a agent) subagent(n Narrowing, learn func(Call)) (*Branch, agent) {
	b := must(Join(a.t.Context(), a.get(EnvURL), a.get(EnvPassword), n, learn))
	return b, agent{a.t, must(b.Environ(a.environment))}
}
