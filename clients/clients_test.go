//go:build clients

// Package clients runs other people's software against a real authority and the
// services that Writ guards: make test-clients.
package clients

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/replica"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/mcpguard"
)

// authority is a running writ dev and the environment that points the writ command at it.
type authority struct{ env map[string]string }

func start(t *testing.T, flags ...string) *authority {
	t.Helper()
	cmd := exec.Command("../bin/writ", append([]string{"dev", "--until-eof", "--output", "json"}, flags...)...)
	secrets := t.TempDir()
	cmd.Stderr, cmd.Env = os.Stderr, append(os.Environ(), "WRIT_CLIENT_SECRETS="+secrets)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		stdin.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("writ dev: %v", err)
		}
	})
	var ready struct {
		Addr          string `json:"addr"`
		CAFingerprint string `json:"ca_fingerprint"`
		TokenFile     string `json:"token_file"`
		PublicURL     string `json:"public_url"`
		TPM           string `json:"tpm"`
		TPMDir        string `json:"tpm_dir"`
	}
	if err := json.NewDecoder(stdout).Decode(&ready); err != nil {
		t.Fatal(err)
	}
	return &authority{map[string]string{
		"WRIT_ADDR": ready.Addr, "WRIT_CA_FINGERPRINT": ready.CAFingerprint, "WRIT_TOKEN_FILE": ready.TokenFile,
		"WRIT_LOGIN_URL": ready.PublicURL, "WRIT_CLIENT_SECRETS": secrets, "WRIT_TPM": ready.TPM, "WRIT_TPM_DIR": ready.TPMDir,
	}}
}

// writ runs a command.
func (a *authority) writ(stdin string, args ...string) (string, error) {
	cmd := exec.Command("../bin/writ", args...)
	cmd.Env, cmd.Stdin = os.Environ(), strings.NewReader(stdin)
	for k, v := range a.env {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("writ %s: %w: %s", args[0], err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}

func (a *authority) mint(conditions ...string) (string, error) {
	args := []string{"mint", "--audience", "corp", "--subject", "agent-42", "--owner", "owner@corp.example", "--purpose", "test"}
	for _, c := range conditions {
		args = append(args, "-c", c)
	}
	return a.writ("", args...)
}

// verifier registers the service tools and returns a verifier with that service's
// credential.
func (a *authority) verifier(t *testing.T) *verify.Verifier {
	t.Helper()
	secret, err := a.writ("", "service", "add", "tools", "--audience", "corp")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "tools.cred")
	if _, err := a.writ(secret, "service", "join", "tools", "--out", file); err != nil {
		t.Fatal(err)
	}
	cfg, err := client.ConfigFromEnv(func(name string) string {
		if name == "WRIT_TOKEN_FILE" {
			return file
		}
		return a.env[name]
	})
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	r, err := replica.Open(t.Context(), replica.Config{Audience: "corp", Client: c, Logger: logger(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); c.Close() })
	return r.Verifier()
}

// issuer is an OAuth authorization server (RFC 8414, grant client_credentials). The
// authority issues the tokens that it returns.
type issuer struct {
	url string
	mu  sync.Mutex
	out []string
}

// issued returns the tokens handed out so far.
func (i *issuer) issued() []string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.out
}

func newIssuer(t *testing.T, a *authority, conditions ...string) *issuer {
	t.Helper()
	mux := http.NewServeMux()
	ts := httptest.NewServer(mux)
	t.Cleanup(ts.Close)
	i := &issuer{url: ts.URL}
	answer := func(w http.ResponseWriter, v any) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v)
	}
	mux.HandleFunc("GET /.well-known/oauth-authorization-server", func(w http.ResponseWriter, _ *http.Request) {
		answer(w, map[string]any{
			"issuer": ts.URL, "authorization_endpoint": ts.URL + "/authorize", "token_endpoint": ts.URL + "/token",
			"response_types_supported": []string{"code"}, "grant_types_supported": []string{"client_credentials"},
			"token_endpoint_auth_methods_supported": []string{"client_secret_basic"}, "code_challenge_methods_supported": []string{"S256"},
		})
	})
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) {
		if id, secret, _ := r.BasicAuth(); id != "agent-42" || secret != "secret" || r.FormValue("grant_type") != "client_credentials" {
			w.WriteHeader(http.StatusUnauthorized)
			answer(w, map[string]string{"error": "invalid_client"})
			return
		}
		token, err := a.mint(conditions...)
		if err != nil {
			t.Error(err)
		}
		i.mu.Lock()
		i.out = append(i.out, token)
		i.mu.Unlock()
		answer(w, map[string]any{"access_token": token, "token_type": "Bearer", "expires_in": 300})
	})
	return i
}

// bank is an MCP server with two tools: pay, and revoke, which revokes the newest token.
type bank struct {
	server *mcp.Server
	mu     sync.Mutex
	paid   []int
}

func (b *bank) payments() []int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.paid
}

func newBank(a *authority, i *issuer) *bank {
	b := &bank{server: mcp.NewServer(&mcp.Implementation{Name: "bank", Version: "1"}, nil)}
	type payment struct {
		Amount int `json:"amount"`
	}
	mcp.AddTool(b.server, &mcp.Tool{Name: "pay"}, func(_ context.Context, _ *mcp.CallToolRequest, p payment) (*mcp.CallToolResult, any, error) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.paid = append(b.paid, p.Amount)
		return &mcp.CallToolResult{}, nil, nil
	})
	mcp.AddTool(b.server, &mcp.Tool{Name: "revoke"}, func(ctx context.Context, _ *mcp.CallToolRequest, _ struct{}) (*mcp.CallToolResult, any, error) {
		issued := i.issued()
		_, err := a.writ(issued[len(issued)-1], "revoke", "--reason", "test")
		if err == nil && !guard.FromContext(ctx).ConfirmRevoked(ctx, time.Minute) {
			err = errors.New("the verifier does not hear of the revocation")
		}
		return &mcp.CallToolResult{}, nil, err
	})
	return b
}

// serveMCP serves the bank behind a guard and returns its endpoint.
func serveMCP(t *testing.T, v guard.Verifier, b *bank, servers ...string) string {
	t.Helper()
	ts := httptest.NewUnstartedServer(nil)
	endpoint := "http://" + ts.Listener.Addr().String() + "/mcp"
	ts.Config.Handler = b.handler(t, v, endpoint, servers...)
	ts.Start()
	t.Cleanup(ts.Close)
	return endpoint
}

func (b *bank) handler(t *testing.T, v guard.Verifier, endpoint string, servers ...string) http.Handler {
	t.Helper()
	h, err := mcpguard.New(v, b.server, mcpguard.Config{Endpoint: endpoint, AuthorizationServers: servers}, guard.Logger(logger(t)))
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// logger writes the guard's log to the test output.
func logger(t *testing.T) *slog.Logger { return slog.New(slog.NewTextHandler(t.Output(), nil)) }

// run runs an external program and returns its standard output.
func run(t *testing.T, stdin string, name string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Stdin = installed(t), strings.NewReader(stdin)
	cmd.Env = append(os.Environ(), "HOME="+t.TempDir())
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", name, err, out, &stderr)
	}
	return string(out)
}

// installed returns the directory in which clients/install put the clients.
func installed(t *testing.T) string {
	t.Helper()
	dir := os.Getenv("CLIENTS")
	if dir == "" {
		t.Fatal("CLIENTS is not set: run make test-clients")
	}
	return dir
}

// pays runs an MCP client that fetches its own tokens. The client must carry on after its
// token is revoked, and report a call that its token does not allow.
func pays(t *testing.T, a *authority, serve func(*bank, *issuer) (endpoint string), stdin string, command ...string) {
	t.Helper()
	i := newIssuer(t, a, "when resource pay argument amount <= 100")
	b := newBank(a, i)
	out := run(t, stdin, command[0], append(command[1:], serve(b, i), i.url)...)
	if want := "pay revoke\nargument_denied\n"; out != want || !slices.Equal(b.payments(), []int{1, 2, 3}) {
		t.Errorf("%q, paid %v, want %q", out, b.payments(), want)
	}
	if n := len(i.issued()); n != 2 {
		t.Errorf("%d tokens were fetched, want one and one after its revocation", n)
	}
}

func typescript(t *testing.T) string {
	t.Helper()
	script, err := os.ReadFile("client.mjs")
	if err != nil {
		t.Fatal(err)
	}
	return string(script)
}

func TestSDK(t *testing.T) {
	a := start(t)
	v := a.verifier(t)
	serve := func(b *bank, i *issuer) string { return serveMCP(t, v, b, i.url) }
	t.Run("TypeScript", func(t *testing.T) {
		pays(t, a, serve, typescript(t), "node", "--input-type=module", "-")
	})
	t.Run("Python", func(t *testing.T) {
		script, err := filepath.Abs("client.py")
		if err != nil {
			t.Fatal(err)
		}
		pays(t, a, serve, "", "python/bin/python", script)
	})
}

// TestInspector runs the MCP Inspector, which sets the log level before any other request.
func TestInspector(t *testing.T) {
	a := start(t)
	b := newBank(a, nil)
	endpoint := serveMCP(t, a.verifier(t), b)
	token, err := a.mint("action call", "resource pay", "argument amount <= 100")
	if err != nil {
		t.Fatal(err)
	}
	inspect := func(args ...string) string {
		return run(t, "", "node_modules/.bin/mcp-inspector", append([]string{"--cli", endpoint, "--transport", "http",
			"--header", "Authorization: Bearer " + token}, args...)...)
	}
	if out := inspect("--method", "tools/list"); !strings.Contains(out, `"pay"`) {
		t.Errorf("tools/list: %s", out)
	}
	if out := inspect("--method", "tools/call", "--tool-name", "pay", "--tool-arg", "amount=7"); !slices.Equal(b.payments(), []int{7}) {
		t.Errorf("tools/call: %s, paid %v", out, b.payments())
	}
}
