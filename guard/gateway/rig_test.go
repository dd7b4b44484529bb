package gateway

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/guardtest"
)

const rigKey = "sk-Real_0123456789abcdefghijKLMNOP"

// The certificate of httptest is good for these hosts.
const rigDescription = `
name: api
audience: corp
same_pages: true
follow: [cdn.example.com]
limits: {idle: 2m, answer: 1000000}
hosts:
- origin: https://example.com
  routes:
  - {match: "GET /files/{path...}", action: read, resource: "files/{path...}", any_query: true}
  - {match: "PUT /files/{path...}", action: write, resource: "files/{path...}", body: [text/plain], max_body: 100, refuse_headers: [copy-from]}
  - {match: "GET /files/admin", refuse: "it shows keys"}
  - {match: "GET /blobs/{name}", action: read, resource: blobs, range: true, slashes: [name], query: {size: number}}
  - {match: "POST /pay/{to}", action: pay, resource: payments, json: true}
  - {match: "POST /graphql", bounded: true, body: [application/json], version: graphql, created_in: [/data/*/*/url]}
  - {match: "POST /notes/{how}", action: write, resource: notes, created_in: [/url], version_in: [/rev, <ETag>], report_arguments: [created], query: {created: string}}
  - {match: "PATCH /ref", action: push, resource: refs, version: get, version_in: [/object/sha]}
  - {match: "POST /ask", action: write, resource: model, version: none}
  - {match: "GET /search", bounded: true, action: read}
  - {match: "PUT,DELETE /objects/{key}", action: write, resource: objects, any_query: true, version: head}
  - {match: "PUT /contents", action: push, resource: refs, version: commit}
  - {match: "GET /socket", action: read, resource: socket, websocket: true}
  - {match: "POST /git/{repo}/git-receive-pack", git: receive-pack, resource: "repos/{repo}"}
- origin: https://unsealed.example.com
  routes:
  - {match: "GET /", action: read, resource: root}
`

// rig is a gateway between a client and a fake upstream. They speak TLS over pipes, so that
// tests can run on the clock of synctest, and so that nothing can reach the network.
type rig struct {
	*guardtest.Authority
	t       *testing.T
	gateway *Gateway
	client  *http.Client
	front   *pipes
	reached atomic.Int32 // calls at the upstream
}

// newRig starts a rig. h2 chooses HTTP/2 on both sides.
func newRig(t *testing.T, h2 bool, upstream http.HandlerFunc) *rig {
	x := &rig{Authority: guardtest.For(t), t: t}
	serve := func(s *http.Server) (*httptest.Server, *pipes) {
		p := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
		s.ErrorLog = log.New(io.Discard, "", 0)
		server := &httptest.Server{Listener: Listener(p), Config: s, EnableHTTP2: h2}
		server.StartTLS()
		t.Cleanup(server.Close)
		return server, p
	}
	back, backPipes := serve(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x.reached.Add(1)
		if got := r.Header.Get("Authorization"); (got == "Bearer "+rigKey) != (r.Host == "example.com") || r.TLS.ServerName != r.Host {
			t.Errorf("%s (SNI %s) got the credential %q", r.Host, r.TLS.ServerName, got)
		}
		upstream(w, r)
	})})
	d, err := description.Parse([]byte(rigDescription))
	x.must(err)
	d.CA = filepath.Join(t.TempDir(), "ca.pem")
	x.must(os.WriteFile(d.CA, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: back.Certificate().Raw}), 0o600))
	secrets, err := credential.Fixed(credential.Secret{
		Name: "api", Kind: credential.KindHeader, Value: []byte(rigKey),
		Targets: []credential.Target{{Origin: "https://example.com", Header: "Authorization", Format: "Bearer {}"}},
		Cover:   []guard.Permission{{Action: "write", Resource: "files/a/**"}, {Action: "read", Resource: "files/b/**"}},
	})
	x.must(err)
	proofs, err := pop.New(pop.Config{Origins: []string{rigOrigin}})
	x.must(err)
	x.gateway, err = New(Config{
		Upstreams: []*description.Upstream{d}, Verifiers: map[string]guard.Verifier{"corp": x.Verifier}, Credentials: secrets,
		Guard: []guard.HTTPOption{guard.Possession(proofs)}, Logger: slog.New(slog.NewTextHandler(x, nil)),
	})
	x.must(err)
	x.gateway.upstreams["api"].transport.DialContext = batched(backPipes.dial)
	front, frontPipes := serve(x.gateway.server(4))
	x.client, x.front = front.Client(), frontPipes
	x.client.Transport.(*http.Transport).DialContext = frontPipes.dial
	x.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	t.Cleanup(func() { _, _ = frontPipes.Close(), backPipes.Close() })
	return x
}

// Write takes the gateway's log.
func (x *rig) Write(line []byte) (int, error) {
	if strings.Contains(string(line), rigKey) || strings.Contains(string(line), "writ_Ag") {
		x.t.Errorf("a secret in the log: %s", line)
	}
	return len(line), nil
}

func (x *rig) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x *rig) token(conditions ...string) string { return x.Token(x.t, conditions...).Text() }

func (x *rig) tokenOf(subject string) string {
	in, err := x.Token(x.t).Inspect()
	x.must(err)
	in.Identifier.Subject = subject
	token, err := capability.Mint(x.Key([]byte(guardtest.Audience), 1, 1), in.Identifier)
	x.must(err)
	return token.Text()
}

const rigOrigin = "https://gateway.example.com"

// open sends a call such as "GET /files/a BODY", with its target byte for byte. A target that
// begins with ! is the gateway's own. headers are pairs of name and value.
func (x *rig) open(token, line string, headers ...string) *http.Response {
	x.t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	target, body, _ := strings.Cut(rest, " ")
	target, own := strings.CutPrefix(target, "!")
	if !own {
		target = "/api/example.com" + target
	}
	r, err := http.NewRequest(method, rigOrigin, strings.NewReader(body))
	x.must(err)
	r.URL.Opaque = target
	for i := 0; i < len(headers); i += 2 {
		r.Header.Add(headers[i], headers[i+1])
	}
	if token != "" {
		r.Header.Add("Authorization", "Bearer "+token)
	}
	resp, err := x.client.Do(r)
	x.must(err)
	return resp
}

// reply is a whole answer.
type reply struct {
	header http.Header
	body   string
	err    error // of reading the body

	Status                         int
	Code, Detail, Action, Resource string
	Limits                         []string
}

// want sends a call, and checks the status and the code of its answer.
func (x *rig) want(status int, code, token, line string, headers ...string) reply {
	x.t.Helper()
	resp := x.open(token, line, headers...)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	got := reply{header: resp.Header, body: string(body), err: err}
	_ = json.Unmarshal(body, &got)
	if resp.StatusCode != status || got.Code != code {
		x.t.Errorf("%.200q %q: %d %.300s, want %d %s", line, headers, resp.StatusCode, body, status, code)
	}
	return got
}

// pipes is a listener in memory. Close closes its connections too.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// dial joins two pipes, so that a write does not wait for the other side, as with TCP.
func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	client, a := net.Pipe()
	server, b := net.Pipe()
	relay := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
		_, _ = io.Copy(io.Discard, from)
	}
	go relay(a, b)
	go relay(b, a)
	go func() {
		<-p.closed
		_, _ = a.Close(), b.Close()
	}()
	select {
	case p.conns <- server:
		return client, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

func bothProtocols(t *testing.T, test func(t *testing.T, h2 bool)) {
	t.Run("HTTP1", func(t *testing.T) { test(t, false) })
	t.Run("HTTP2", func(t *testing.T) { test(t, true) })
}

func sendNow(w http.ResponseWriter, text string) {
	_, _ = io.WriteString(w, text)
	_ = http.NewResponseController(w).Flush()
}

// mirror answers with the call that arrived.
func mirror(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	_, _ = io.WriteString(w, strings.TrimSpace(r.Method+" "+r.RequestURI+" "+string(body)))
}
