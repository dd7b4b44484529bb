//go:build clients

package clients

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
)

// proxy starts nginx.conf in front of the handler. It passes handler the public URL, which
// ends in /api, and returns that URL.
func proxy(t *testing.T, handler func(url string) http.Handler) (url string) {
	t.Helper()
	conf, err := os.ReadFile("nginx.conf")
	if err != nil {
		t.Fatal(err)
	}
	addr, _ := nginx(t, string(conf), func(addr string) http.Handler { return handler("http://" + addr + "/api") })
	return "http://" + addr + "/api"
}

// nginx starts nginx in front of the handler, which it finds at localhost:8443. It returns
// the address of nginx's first port, and the certificate of both servers.
func nginx(t *testing.T, conf string, handler func(addr string) http.Handler) (addr, cert string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	socket, err := ln.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	dir := t.TempDir()
	cert, key := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	run(t, "", "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1", "-subj", "/CN=localhost",
		"-addext", "subjectAltName=DNS:localhost", "-keyout", key, "-out", cert)
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	ts := httptest.NewUnstartedServer(handler(ln.Addr().String()))
	ts.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	ts.StartTLS()
	t.Cleanup(ts.Close)
	_, port, _ := net.SplitHostPort(ts.Listener.Addr().String())

	const own = "http {\naccess_log off; client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;\n"
	conf = strings.NewReplacer("listen 8080", "listen "+ln.Addr().String(), "listen 443", "listen "+ln.Addr().String(),
		"localhost:8443", "localhost:"+port, "http {\n", own).Replace(conf)
	file := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(file, []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("../bin/nginx", "-p", dir, "-c", file, "-e", "stderr", "-g", "daemon off; pid nginx.pid; error_log stderr;")
	cmd.Stderr = t.Output()
	cmd.ExtraFiles = []*os.File{socket}
	cmd.Env = append(os.Environ(), "NGINX=3;") // nginx's way to inherit a listening socket
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil {
			t.Errorf("nginx: %v", err)
		}
	})
	return ln.Addr().String(), cert
}

// TestPage runs the nginx configuration of docs/proxies.md, with TLS on both sides.
func TestPage(t *testing.T) {
	page, err := os.ReadFile("../docs/proxies.md")
	if err != nil {
		t.Fatal(err)
	}
	_, conf, _ := strings.Cut(string(page), "```nginx\n")
	conf, _, _ = strings.Cut(conf, "```")
	a := start(t)
	v := a.verifier(t)
	addr, cert := nginx(t, "events {}\n"+conf, func(string) http.Handler {
		g, err := guard.New(v, guard.Logger(logger(t)), guard.TrustedProxies(netip.MustParsePrefix("127.0.0.1/32")))
		if err != nil {
			t.Fatal(err)
		}
		g.HandleFunc("GET /files/{path...}", guard.Route{Action: "read", Resource: "files/{path...}"}, func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.PathValue("path"))
		})
		h, err := g.Build()
		if err != nil {
			t.Fatal(err)
		}
		return h
	})
	// Longer than a header line of nginx's default.
	token, err := a.mint(slices.Repeat([]string{"resource files/** " + strings.Repeat("x", 900)}, 8)...)
	if err != nil || len(token) < 8<<10 {
		t.Fatalf("%d bytes, %v", len(token), err)
	}
	_, port, _ := net.SplitHostPort(addr)
	if out := run(t, "Authorization: Bearer "+token, "curl", "-sS", "--cacert", cert, "-H", "@-", "https://localhost:"+port+"/files/q3%20final"); out != "q3 final" {
		t.Errorf("%q", out)
	}
}

// TestProxiedSDK: through a proxy, a client finds the metadata, fetches a token and calls
// the service.
func TestProxiedSDK(t *testing.T) {
	a := start(t)
	v := a.verifier(t)
	pays(t, a, func(b *bank, i *issuer) string {
		return proxy(t, func(url string) http.Handler { return b.handler(t, v, url+"/mcp", i.url) }) + "/mcp"
	}, typescript(t), "node", "--input-type=module", "-")
}

// TestCurl calls a guarded service through a proxy.
func TestCurl(t *testing.T) {
	a := start(t)
	v := a.verifier(t)
	url := proxy(t, func(url string) http.Handler {
		proofs, err := pop.New(pop.Config{Origins: []string{strings.TrimSuffix(url, "/api")}})
		if err != nil {
			t.Fatal(err)
		}
		g, err := guard.New(v, guard.Logger(logger(t)), guard.ProtectedResource(url), guard.PublicURL(url), guard.Possession(proofs))
		if err != nil {
			t.Fatal(err)
		}
		g.HandleFunc("GET /files/{path...}", guard.Route{Action: "read", Resource: "files/{path...}"}, func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, "%s reads %s", guard.FromContext(r.Context()).Subject(), r.PathValue("path"))
		})
		h, err := g.Build()
		if err != nil {
			t.Fatal(err)
		}
		return h
	})
	narrow, err := a.mint("action read", "resource files/q3")
	if err != nil {
		t.Fatal(err)
	}
	// By default, nginx accepts header lines of up to 8 KiB.
	long, err := a.mint(slices.Repeat([]string{"resource files/** " + strings.Repeat("x", 900)}, 6)...)
	if err != nil || len(long) < 7<<10 {
		t.Fatalf("%d bytes, %v", len(long), err)
	}
	key := filepath.Join(t.TempDir(), "agent.key")
	if _, err := a.writ("", "key", "new", "--out", key); err != nil {
		t.Fatal(err)
	}
	bound, err := a.writ("", "mint", "--audience", "corp", "--subject", "agent-42", "--owner", "owner@corp.example", "--purpose", "test", "--holder", key)
	if err != nil {
		t.Fatal(err)
	}
	// The proof names the URL that the client uses, not the service's own.
	proof, err := a.writ(bound, "proof", "--key-file", key, "--url", url+"/files/q3")
	if err != nil {
		t.Fatal(err)
	}
	metadata := `Bearer realm="writ", resource_metadata="` + strings.TrimSuffix(url, "/api") + `/.well-known/oauth-protected-resource/api"`
	for _, c := range []struct{ name, header, path, want string }{
		{"allowed", "Authorization: Bearer " + narrow, "/files/q3", "200 "},
		{"another file", "Authorization: Bearer " + narrow, "/files/q4",
			"403 " + metadata + `, error="insufficient_scope", error_description="resource_denied", scope="read"`},
		{"no token", "", "/files/q3", "401 " + metadata},
		{"with its key", "Authorization: DPoP " + bound + "\n" + proof, "/files/q3", "200 "},
		{"without its key", "Authorization: Bearer " + bound, "/files/q3", "401 " + metadata + `, error="invalid_token", error_description="holder_proof"`},
		{"a long token", "Authorization: Bearer " + long, "/files/q3", "200 "},
	} {
		out := run(t, c.header, "curl", "-sS", "-H", "@-", "-w", "\n%{http_code} %header{www-authenticate}", url+c.path)
		end := strings.LastIndexByte(out, '\n')
		if body, got := out[:end], out[end+1:]; got != c.want || strings.HasPrefix(got, "200") && body != "agent-42 reads q3" {
			t.Errorf("%s: %q, %q, want %q", c.name, body, got, c.want)
		}
	}
}

// TestAuthority: curl trusts the authority by its CA certificate, and introspects and
// revokes tokens as an OAuth resource server does.
func TestAuthority(t *testing.T) {
	a := start(t)
	ca, err := a.writ("", "keys", "ca", "show", "--pem")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(file, []byte(ca), 0o600); err != nil {
		t.Fatal(err)
	}
	token, err := a.mint("action read")
	if err != nil {
		t.Fatal(err)
	}
	root, err := os.ReadFile(a.env["WRIT_TOKEN_FILE"])
	if err != nil {
		t.Fatal(err)
	}
	post := func(endpoint, form string) string {
		config := fmt.Sprintf("user = \"resource-server:%s\"\n", strings.TrimSpace(string(root)))
		return run(t, config, "curl", "-sS", "--cacert", file, "--config", "-", "-d", form, "-w", " %{http_code}", "https://"+a.env["WRIT_ADDR"]+endpoint)
	}
	if out := post("/oauth/introspect", "action=read&token="+token); !strings.Contains(out, `"active":true`) {
		t.Errorf("a live token: %s", out)
	}
	if out := post("/oauth/revoke", "token="+token); !strings.HasSuffix(out, " 200") {
		t.Errorf("revocation: %s", out)
	}
	if out := post("/oauth/introspect", "action=read&token="+token); !strings.Contains(out, `"active":false`) || !strings.HasSuffix(out, " 200") {
		t.Errorf("a revoked token: %s", out)
	}
}
