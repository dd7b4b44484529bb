//go:build clients

package clients

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
	"golang.org/x/oauth2"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/mcpguard"
)

// oauthWorld has writ dev, zitadel's provider, Chromium, and two MCP servers with the same tools.
type oauthWorld struct {
	*authority
	tab              *browser
	guarded, wrapped string // endpoints: with package mcpguard, and with writ mcp wrap
	redirect         string
	document         string // URL of a client's metadata
	signedIn         bool
}

func newOAuthWorld(t *testing.T) *oauthWorld {
	w := &oauthWorld{authority: start(t)}
	callback := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<p>Back at the client") }))
	t.Cleanup(callback.Close)
	publisher := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"client_id":"https://%s/client.json","client_name":"<b>Editor</b>\u202e","redirect_uris":["http://127.0.0.1/callback"]}`, r.Host)
	}))
	t.Cleanup(publisher.Close)
	w.redirect, w.document, w.guarded, w.wrapped = callback.URL+"/callback", publisher.URL+"/client.json", w.guard(t), w.wrap(t)
	w.withProvider(t, fmt.Sprintf(`
[role.dev]
groups = ["corp:dev"]
conditions = ["for corp action read write", "for corp resource list_allowed_directories write_file", "for corp max-calls 200", "for filesystem action read write"]
[resource.tools]
url = %q
audience = "corp"
[resource.filesystem]
url = %q
[clients]
private = ["127.0.0.1/32"]
ca = %q
`, w.guarded, w.wrapped, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: publisher.Certificate().Raw})))
	w.tab = chromium(t)
	return w
}

func (w *oauthWorld) guard(t *testing.T) string {
	server, tools := mcp.NewServer(&mcp.Implementation{Name: "files", Version: "1"}, nil), map[string]mcpguard.Tool{
		"list_allowed_directories": {Action: "read"}, "write_file": {Action: "write"},
	}
	for name := range tools {
		mcp.AddTool(server, &mcp.Tool{Name: name}, func(ctx context.Context, _ *mcp.CallToolRequest, _ struct{}) (*mcp.CallToolResult, any, error) {
			return &mcp.CallToolResult{IsError: guard.FromContext(ctx).Subject() != "corp:alice"}, nil, nil
		})
	}
	ts := httptest.NewUnstartedServer(nil)
	origin := "http://" + ts.Listener.Addr().String()
	proofs, err := pop.New(pop.Config{Origins: []string{origin}})
	if err == nil {
		ts.Config.Handler, err = mcpguard.New(w.verifier(t), server,
			mcpguard.Config{Endpoint: origin + "/mcp", AuthorizationServers: []string{w.env["WRIT_LOGIN_URL"]}, Tools: tools},
			guard.Service("tools"), guard.Possession(proofs), guard.Logger(logger(t)))
	}
	if err != nil {
		t.Fatal(err)
	}
	ts.Start()
	t.Cleanup(ts.Close)
	return origin + "/mcp"
}

func (w *oauthWorld) wrap(t *testing.T) string {
	credential := filepath.Join(t.TempDir(), "files.cred")
	secret, err := w.writ("", "service", "add", "files", "--audience", "filesystem")
	if err == nil {
		_, err = w.writ(secret, "service", "join", "files", "--out", credential)
	}
	if err != nil {
		t.Fatal(err)
	}
	writ, _ := filepath.Abs("../bin/writ")
	return mcpDaemon(t, fmt.Sprintf(`env HOME=%q WRIT_ADDR=%s WRIT_CA_FINGERPRINT=%s WRIT_TOKEN_FILE=%q %q mcp wrap --as filesystem --listen 127.0.0.1:0 --issuer %s`+
		` -- node node_modules/@modelcontextprotocol/server-filesystem/dist/index.js %[1]q`,
		t.TempDir(), w.env["WRIT_ADDR"], w.env["WRIT_CA_FINGERPRINT"], credential, writ, w.env["WRIT_LOGIN_URL"]), "http://")
}

// open goes to the consent page.
func (w *oauthWorld) open(t *testing.T, address string) {
	w.tab.t = t
	if w.tab.open(address); !w.signedIn {
		w.tab.signIn("alice+dev")
		w.signedIn = true
	}
	w.tab.see("Let a program act for you?")
}

// allow answers the consent page, and returns the address at which the browser arrives.
func (w *oauthWorld) allow(write bool) string {
	w.tab.do(`await page.getByLabel("write", {exact: true}).setChecked(args[0] == "true")`, fmt.Sprint(write))
	w.tab.press("Allow")
	w.tab.see("Back at the client")
	return w.tab.do(`return page.url()`)
}

// play runs a client. The person takes writing away at the first request, and allows it at the next.
func (w *oauthWorld) play(t *testing.T, want, file string, args ...string) {
	script, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	command := []string{"node", "--input-type=module", "-e", string(script)}
	if filepath.Ext(file) == ".py" {
		command = []string{"python/bin/python", "-uc", string(script)}
	}
	in, out := untilEOF(t, command[0], append(command[1:], args...)...)
	got := ""
	for !strings.HasSuffix(got, "done\n") {
		line, err := out.ReadString('\n')
		if err != nil {
			t.Fatalf("after %q: %v", got, err)
		}
		if address, ok := strings.CutPrefix(line, "open "); ok {
			w.open(t, address)
			fmt.Fprintln(in, w.allow(got != ""))
			line = "asked\n"
		}
		got += line
	}
	if got != want+"done\n" {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestOAuthClients(t *testing.T) {
	w := newOAuthWorld(t)
	for file, write := range map[string]string{"oauth_mcp.mjs": "write 403\n", "oauth_mcp.py": "asked\nnow read write\n"} {
		want := "asked\nread ok\nok rotated true\n" + write
		t.Run(file+" registers", func(t *testing.T) { w.play(t, want, file, w.guarded, w.redirect) })
		t.Run(file+" has a document", func(t *testing.T) { w.play(t, want, file, w.wrapped, w.redirect, w.document) })
	}
	t.Run("oauth4webapi", func(t *testing.T) {
		root, err := os.ReadFile(w.env["WRIT_TOKEN_FILE"])
		if err != nil {
			t.Fatal(err)
		}
		t.Setenv("CREDENTIAL", strings.TrimSpace(string(root)))
		w.play(t, "asked\ndpop read 200\nwithout the key holder_proof invalid_grant\nactive false\nrevoked invalid_grant\n", "oauth_web.mjs", w.guarded, w.redirect)
	})
	t.Run("x/oauth2 under a policy", w.goClient)
}

const readOnlyPolicy = `package writ

default decision := {"allow": false, "reason": "Programs may only read."}

decision := {"allow": true, "ttl_seconds": 600} if input.request.actions == ["read"]
`

func (w *oauthWorld) goClient(t *testing.T) {
	dir, issuer, verifier := t.TempDir(), w.env["WRIT_LOGIN_URL"], oauth2.GenerateVerifier()
	err := os.WriteFile(filepath.Join(dir, "writ.rego"), []byte(readOnlyPolicy), 0o600)
	if err == nil {
		_, err = w.writ("", "policy", "push", dir)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := oauth2.Config{ClientID: w.document, RedirectURL: w.redirect, Endpoint: oauth2.Endpoint{AuthURL: issuer + "/oauth/authorize", TokenURL: issuer + "/oauth/token"}}
	w.open(t, c.AuthCodeURL("state", oauth2.S256ChallengeOption(verifier), oauth2.SetAuthURLParam("resource", w.guarded)))
	w.tab.see("Programs may only read.")
	w.tab.see("<b>Editor</b>[U+202E]")
	w.tab.do(`await page.getByText("Add limits").click(); await page.getByLabel("At most").fill("1"); await page.keyboard.press("Enter")`)
	w.tab.screenshot("consent")
	back, err := url.Parse(w.allow(false))
	if err != nil {
		t.Fatal(err)
	}
	token, err := c.Exchange(t.Context(), back.Query().Get("code"), oauth2.VerifierOption(verifier))
	if err != nil || token.Extra("scope") != "read" || token.ExpiresIn > 600 {
		t.Fatalf("%+v, %v", token, err)
	}
	for _, want := range []string{`"result"`, "budget"} {
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, w.guarded,
			strings.NewReader(`{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"list_allowed_directories"}}`))
		r.Header = http.Header{"Content-Type": {"application/json"}, "Accept": {"application/json, text/event-stream"}}
		resp, err := c.Client(t.Context(), token).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		if resp.Body.Close(); !strings.Contains(string(body), want) {
			t.Errorf("%d %s, want %s", resp.StatusCode, body, want)
		}
		token.AccessToken = "" // the next call refreshes, which must not renew the budget
	}
}
