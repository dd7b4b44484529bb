package mcpguard_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/jsonrpc"
	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/guardtest"
	"github.com/writ-dev/writ/guard/internal/reporting"
	"github.com/writ-dev/writ/guard/mcpguard"
)

// seen holds the input of a tool's handler.
type seen struct {
	arguments string
	header    http.Header
	subject   string
}

// newServer returns a server with two tools that record their input, a resource and a
// prompt.
func newServer(o *mcp.ServerOptions) (*mcp.Server, *seen) {
	s := mcp.NewServer(&mcp.Implementation{Name: "server", Version: "1"}, o)
	got := new(seen)
	record := func(ctx context.Context, r *mcp.CallToolRequest) (*mcp.CallToolResult, error) {
		*got = seen{string(r.Params.Arguments), r.Extra.Header, guard.FromContext(ctx).Subject()}
		return &mcp.CallToolResult{Content: []mcp.Content{&mcp.TextContent{Text: "done"}}}, nil
	}
	schema := map[string]any{"type": "object"}
	s.AddTool(&mcp.Tool{Name: "pay", InputSchema: schema}, record)
	s.AddTool(&mcp.Tool{Name: "files/read", InputSchema: schema}, record)
	s.AddResource(&mcp.Resource{URI: "file:///q3", Name: "q3"}, func(context.Context, *mcp.ReadResourceRequest) (*mcp.ReadResourceResult, error) {
		return &mcp.ReadResourceResult{Contents: []*mcp.ResourceContents{{URI: "file:///q3", Text: "text"}}}, nil
	})
	s.AddPrompt(&mcp.Prompt{Name: "greet"}, func(context.Context, *mcp.GetPromptRequest) (*mcp.GetPromptResult, error) {
		return &mcp.GetPromptResult{}, nil
	})
	return s, got
}

// serve serves an MCP server behind a guard and returns its endpoint.
func serve(tb testing.TB, a *guardtest.Authority, s *mcp.Server, c mcpguard.Config, opts ...guard.HTTPOption) string {
	tb.Helper()
	ts := httptest.NewUnstartedServer(nil)
	c.Endpoint = "http://" + ts.Listener.Addr().String() + "/mcp"
	h, err := mcpguard.New(a.Verifier, s, c, append([]guard.HTTPOption{guard.Logger(slog.New(slog.DiscardHandler))}, opts...)...)
	if err != nil {
		tb.Fatal(err)
	}
	ts.Config.Handler = h
	ts.Start()
	tb.Cleanup(ts.Close)
	return c.Endpoint
}

// dial opens a session with the SDK's client.
func dial(tb testing.TB, endpoint string, rt http.RoundTripper) (*mcp.ClientSession, error) {
	c := mcp.NewClient(&mcp.Implementation{Name: "client", Version: "1"}, nil)
	cs, err := c.Connect(tb.Context(), &mcp.StreamableClientTransport{Endpoint: endpoint, HTTPClient: &http.Client{Transport: rt}, MaxRetries: -1}, nil)
	if err == nil {
		tb.Cleanup(func() { cs.Close() })
	}
	return cs, err
}

func connect(tb testing.TB, endpoint string, token *capability.Token) *mcp.ClientSession {
	tb.Helper()
	cs, err := dial(tb, endpoint, &guard.Transport{Source: guard.Static(token)})
	if err != nil {
		tb.Fatal(err)
	}
	return cs
}

// post sends one message without the SDK's client.
func post(tb testing.TB, endpoint, token, body string) *http.Response {
	tb.Helper()
	r := httptest.NewRequest("POST", endpoint, strings.NewReader(body))
	r.RequestURI = ""
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Accept", "application/json, text/event-stream")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { resp.Body.Close() })
	return resp
}

const initialize = `{"jsonrpc":"2.0","id":1,"method":"initialize","params":{"protocolVersion":"2025-06-18","capabilities":{},"clientInfo":{"name":"x","version":"1"}}}`

// TestTools: a tool gets only the input that was checked.
func TestTools(t *testing.T) {
	a := guardtest.For(t)
	server, got := newServer(nil)
	endpoint := serve(t, a, server, mcpguard.Config{Tools: map[string]mcpguard.Tool{"files/read": {
		Action: "read", Resource: func(args capability.Fields) ([]string, error) {
			v, ok := args.Get([]byte("path"))
			if !ok || v.Kind() != capability.KindString {
				return nil, errors.New("no path")
			}
			return strings.Split("files/"+v.Text(), "/"), nil
		},
	}}})
	payments := a.Token(t, "action call", "resource pay", "argument amount <= 100")
	reading := a.Token(t, "action read", "resource files/q3/**")
	for _, c := range []struct {
		name      string
		token     *capability.Token
		tool      string
		arguments string
		code      capability.Code
		seen      string
	}{
		{"allowed", payments, "pay", `{"to":"b","amount":1e2}`, "", `{"to":"b","amount":1e2}`},
		{"over the limit", payments, "pay", `{"amount":101}`, capability.CodeArgumentDenied, ""},
		{"no arguments", payments, "pay", `{}`, capability.CodeArgumentDenied, ""},
		{"twice", payments, "pay", `{"amount":1,"amount":1000}`, "bad_request", ""},
		{"in another case", payments, "pay", `{"amount":1,"Amount":1000}`, "bad_request", ""},
		{"escaped twice", payments, "pay", `{"amount":1,"\u0061mount":1000}`, "bad_request", ""},
		{"an array", payments, "pay", `[{"amount":1}]`, "bad_request", ""},
		{"another tool", payments, "files/read", `{"path":"q3/a"}`, capability.CodeActionDenied, ""},
		{"by argument", reading, "files/read", `{"path":"q3/a"}`, "", `{"path":"q3/a"}`},
		{"by another argument", reading, "files/read", `{"path":"q4/a"}`, capability.CodeResourceDenied, ""},
		{"out of the tree", reading, "files/read", `{"path":"q3/../q4"}`, "bad_request", ""},
		{"no path", reading, "files/read", `{}`, "bad_request", ""},
		{"a tool that is not there", a.Token(t, "resource nothing"), "pay", `{}`, capability.CodeResourceDenied, ""},
		{"a name that is no resource", a.Token(t), "../pay", `{}`, "bad_request", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			*got = seen{}
			cs := connect(t, endpoint, c.token)
			_, err := cs.CallTool(t.Context(), &mcp.CallToolParams{Name: c.tool, Arguments: json.RawMessage(c.arguments)})
			if got.arguments != c.seen {
				t.Errorf("the tool got %q, want %q", got.arguments, c.seen)
			}
			if mcpguard.CodeOf(err) != c.code || (err == nil) != (c.seen != "") {
				t.Errorf("%v with %q, want %q", err, mcpguard.CodeOf(err), c.code)
			}
			if c.seen != "" && (got.header.Get("Authorization") != "" || got.subject != "agent-42") {
				t.Errorf("the tool sees the credential, or no subject: %+v", got)
			}
			// A refused call does not end the session.
			if _, err := cs.ListTools(t.Context(), nil); err != nil {
				t.Errorf("after it, a list: %v", err)
			}
		})
	}
}

// TestEveryMiddleware: the guard runs before all middleware, even if the middleware is
// added later.
func TestEveryMiddleware(t *testing.T) {
	a := guardtest.For(t)
	server, _ := newServer(nil)
	endpoint := serve(t, a, server, mcpguard.Config{})
	cache := make(map[string]mcp.Result)
	server.AddReceivingMiddleware(func(next mcp.MethodHandler) mcp.MethodHandler {
		return func(ctx context.Context, method string, r mcp.Request) (mcp.Result, error) {
			if r.GetExtra().Header.Get("Authorization") != "" {
				t.Error("a middleware sees the credential")
			}
			if result, ok := cache[method]; ok && method == "tools/call" {
				return result, nil
			}
			result, err := next(ctx, method, r)
			cache[method] = result
			return result, err
		}
	})
	call := `{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{"name":"pay","arguments":{}}}`
	if resp := post(t, endpoint, a.Token(t).Text(), call); resp.StatusCode != 200 || cache["tools/call"] == nil {
		t.Fatalf("%d", resp.StatusCode)
	}
	if resp := post(t, endpoint, "", call); resp.StatusCode != 401 {
		t.Errorf("a caller without a credential got %d from the cache", resp.StatusCode)
	}
}

// TestMethods: methods without a mapping are not found, for every token.
func TestMethods(t *testing.T) {
	a := guardtest.For(t)
	read := func(params json.RawMessage) (guard.Call, error) {
		var p mcp.ReadResourceParams
		if err := json.Unmarshal(params, &p); err != nil {
			return guard.Call{}, err
		}
		name, ok := strings.CutPrefix(p.URI, "file:///")
		if !ok {
			return guard.Call{}, errors.New("not a file")
		}
		return guard.Call{Action: "read", Resource: []string{"files", name}}, nil
	}
	server, _ := newServer(nil)
	plain := serve(t, a, server, mcpguard.Config{})
	mapped := serve(t, a, server, mcpguard.Config{Methods: map[string]mcpguard.Mapping{"resources/read": read}, OnlyMappedTools: true})
	for _, c := range []struct {
		name, endpoint string
		token          *capability.Token
		method, params string
		code           capability.Code
	}{
		{"the tools, for one call of one tool", plain, a.Token(t, "action call", "resource pay", "argument amount <= 100", "max-calls 0"), "tools/list", `{}`, ""},
		{"the level of the log", plain, a.Token(t, "action call"), "logging/setLevel", `{"level":"info"}`, ""},
		{"the resources", plain, a.Token(t, "action list", "resource resources"), "resources/list", `{}`, ""},
		{"the resources, for a tool", plain, a.Token(t, "resource pay"), "resources/list", `{}`, capability.CodeResourceDenied},
		{"an unmapped method", plain, a.Token(t), "resources/read", `{"uri":"file:///q3"}`, "not_found"},
		{"an unknown method", plain, a.Token(t), "tools/destroy", `{}`, "not_found"},
		{"a mapped method", mapped, a.Token(t, "resource files/q3"), "resources/read", `{"uri":"file:///q3"}`, ""},
		{"another resource", mapped, a.Token(t, "resource files/q3"), "resources/read", `{"uri":"file:///q4"}`, capability.CodeResourceDenied},
		{"a resource that nothing may match", mapped, a.Token(t), "resources/read", `{"uri":"file:///a/../q3"}`, "bad_request"},
		{"arguments by another name", plain, a.Token(t, "argument amount <= 100"), "tools/call", `{"name":"pay","Arguments":{"amount":1}}`, capability.CodeArgumentDenied},
		{"an unmapped tool", mapped, a.Token(t), "tools/call", `{"name":"pay"}`, "not_found"},
		{"for another service", plain, a.Token(t, "service files"), "tools/list", `{}`, capability.CodeServiceDenied},
		{"too late", plain, a.Token(t, "action call", "time-before 2026-01-01T00:00:00Z"), "tools/list", `{}`, capability.CodeExpired},
	} {
		t.Run(c.name, func(t *testing.T) {
			resp := post(t, c.endpoint, c.token.Text(), `{"jsonrpc":"2.0","id":2,"method":"`+c.method+`","params":`+c.params+`}`)
			var answer struct {
				Error *jsonrpc.Error `json:"error"`
			}
			if c.code == "" {
				if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != 200 || !strings.Contains(string(body), `"result"`) {
					t.Errorf("%d %s, %v", resp.StatusCode, body, err)
				}
			} else if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil || resp.StatusCode < 400 || mcpguard.CodeOf(answer.Error) != c.code ||
				-32099 <= answer.Error.Code && answer.Error.Code <= -32000 { // MCP reserves this range
				t.Errorf("%d %+v, want %s", resp.StatusCode, answer.Error, c.code)
			}
		})
	}
}

// TestRefusals: refusals have the form that MCP requires, so that clients fetch a new
// token.
func TestRefusals(t *testing.T) {
	a := guardtest.For(t)
	server, got := newServer(nil)
	endpoint := serve(t, a, server, mcpguard.Config{AuthorizationServers: []string{"https://writ.corp.example"}})
	origin := strings.TrimSuffix(endpoint, "/mcp")
	metadata := `Bearer realm="writ", resource_metadata="` + origin + `/.well-known/oauth-protected-resource/mcp"`
	revoked := a.Token(t)
	a.RevokeBranch(t, revoked)
	call := `{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{"name":"pay"}}`
	for _, c := range []struct {
		name, token, body string
		status            int
		challenge         string
	}{
		{"no token", "", initialize, 401, metadata + `, scope="call list"`},
		{"revoked", revoked.Text(), initialize, 401, metadata + `, scope="call list", error="invalid_token", error_description="revoked"`},
		{"another tool", a.Token(t, "resource files/read").Text(), call, 403,
			metadata + `, error="insufficient_scope", error_description="resource_denied", scope="call"`},
		{"a limit", a.Token(t, "argument amount <= 1").Text(), call, 403, ""},
		{"an answer to nobody's question", a.Token(t).Text(), `{"jsonrpc":"2.0","id":1,"result":{"action":"accept"}}`, 400,
			metadata + `, error="invalid_request", error_description="bad_request"`},
		{"a batch", a.Token(t).Text(), "[" + call + "]", 400, metadata + `, error="invalid_request", error_description="bad_request"`},
	} {
		resp := post(t, endpoint, c.token, c.body)
		if resp.StatusCode != c.status || resp.Header.Get("WWW-Authenticate") != c.challenge {
			t.Errorf("%s: %d %q, want %d %q", c.name, resp.StatusCode, resp.Header.Get("WWW-Authenticate"), c.status, c.challenge)
		}
	}
	if got.subject != "" {
		t.Error("a tool ran")
	}
	resp, err := http.Get(origin + "/.well-known/oauth-protected-resource/mcp")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var m struct {
		Resource string   `json:"resource"`
		Servers  []string `json:"authorization_servers"`
	}
	if err := json.NewDecoder(resp.Body).Decode(&m); err != nil || m.Resource != endpoint || len(m.Servers) != 1 || m.Servers[0] != "https://writ.corp.example" {
		t.Errorf("%+v, %v", m, err)
	}
}

// TestClientGoesOn: a session continues after its first token has expired, with every
// revision of MCP that client and server agree on.
func TestClientGoesOn(t *testing.T) {
	for _, version := range []string{"2026-07-28", "2025-11-25"} {
		t.Run(version, func(t *testing.T) {
			a := guardtest.For(t)
			server, got := newServer(&mcp.ServerOptions{SupportedProtocolVersions: []string{version}})
			endpoint := serve(t, a, server, mcpguard.Config{})
			var token atomic.Pointer[capability.Token]
			first := a.Token(t)
			token.Store(first)
			cs, err := dial(t, endpoint, &guard.Transport{Source: func(context.Context) (*capability.Token, error) { return token.Load(), nil }})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := cs.ListTools(t.Context(), nil); err != nil {
				t.Fatal(err)
			}
			a.RevokeBranch(t, first)
			if _, err := cs.ListTools(t.Context(), nil); mcpguard.CodeOf(err) != capability.CodeRevoked {
				t.Errorf("revoked: %v", err)
			}
			token.Store(a.Token(t))
			if _, err := cs.CallTool(t.Context(), &mcp.CallToolParams{Name: "pay"}); err != nil || got.subject == "" {
				t.Errorf("with a new token: %v", err)
			}
		})
	}
}

// TestCallsEnd: a tool stops when the caller disconnects or its token ends.
func TestCallsEnd(t *testing.T) {
	a := guardtest.For(t)
	server, _ := newServer(nil)
	started, ended := make(chan bool), make(chan error)
	server.AddTool(&mcp.Tool{Name: "wait", InputSchema: map[string]any{"type": "object"}}, func(ctx context.Context, _ *mcp.CallToolRequest) (*mcp.CallToolResult, error) {
		started <- true
		<-ctx.Done()
		ended <- context.Cause(ctx)
		return nil, ctx.Err()
	})
	h, err := mcpguard.New(a.Verifier, server, mcpguard.Config{Endpoint: "https://tools.corp.example/mcp"}, guard.Logger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	for _, why := range []error{context.Canceled, capability.CodeRevoked} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		token := a.Token(t)
		r := httptest.NewRequestWithContext(ctx, "POST", "/mcp", strings.NewReader(`{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{"name":"wait"}}`))
		r.Header.Set("Authorization", "Bearer "+token.Text())
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Accept", "application/json, text/event-stream")
		go func() {
			defer func() { _ = recover() }() // http.ErrAbortHandler: the answer ends with the token
			h.ServeHTTP(httptest.NewRecorder(), r)
		}()
		<-started
		if errors.Is(why, capability.CodeRevoked) {
			a.RevokeBranch(t, token)
		} else {
			cancel()
		}
		if err := <-ended; !errors.Is(err, why) {
			t.Errorf("ended by %v, want %v", err, why)
		}
	}
}

// TestNoSessions: a caller leaves no session behind that another could use.
func TestNoSessions(t *testing.T) {
	a := guardtest.For(t)
	server, _ := newServer(nil)
	endpoint := serve(t, a, server, mcpguard.Config{})
	token := a.Token(t).Text()
	for range 100 {
		resp := post(t, endpoint, token, initialize)
		if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != 200 || resp.Header.Get("Mcp-Session-Id") != "" {
			t.Fatalf("%d %v, %v", resp.StatusCode, resp.Header, err)
		}
	}
	for deadline := time.Now().Add(time.Minute); ; {
		n := 0
		for range server.Sessions() {
			n++
		}
		if n == 0 {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d sessions stay", n)
		}
	}
	for _, method := range []string{"GET", "DELETE"} {
		r, err := http.NewRequestWithContext(t.Context(), method, endpoint, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Mcp-Session-Id", "x")
		resp, err := http.DefaultClient.Do(r)
		if err != nil || resp.StatusCode != 405 {
			t.Fatalf("%s: %v, %v", method, resp, err)
		}
		resp.Body.Close()
	}
}

// TestStrangersAreNotRead: without a valid token, not one byte of the body is read.
func TestStrangersAreNotRead(t *testing.T) {
	a := guardtest.For(t)
	server, _ := newServer(nil)
	h, err := mcpguard.New(a.Verifier, server, mcpguard.Config{Endpoint: "https://tools.corp.example/mcp"}, guard.Logger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	revoked := a.Token(t)
	a.RevokeBranch(t, revoked)
	forged := []byte(a.Token(t).Text())
	forged[len(forged)-3] ^= 1
	for name, token := range map[string]string{"none": "", "forged": string(forged), "revoked": revoked.Text(),
		"expired": a.Token(t, "time-before 2026-01-01T00:00:00Z").Text()} {
		for _, size := range []int64{100, 1 << 20} {
			body := &untouched{}
			r := httptest.NewRequest("POST", "/mcp", body)
			r.ContentLength = size
			r.Header.Set("Authorization", "Bearer "+token)
			if token == "" {
				r.Header.Del("Authorization")
			}
			w := httptest.NewRecorder()
			if h.ServeHTTP(w, r); w.Code != 401 || body.touched {
				t.Errorf("%s: %d, read: %v", name, w.Code, body.touched)
			}
		}
	}
}

type untouched struct{ touched bool }

func (u *untouched) Read([]byte) (int, error) { u.touched = true; return 0, io.EOF }

func TestConfig(t *testing.T) {
	a := guardtest.For(t)
	server, _ := newServer(nil)
	mapping := func(json.RawMessage) (guard.Call, error) { return guard.Call{}, nil }
	for _, c := range []mcpguard.Config{
		{Endpoint: ""}, {Endpoint: "tools"}, {Endpoint: "/mcp"}, {Endpoint: "https://u@tools/mcp"}, {Endpoint: "https://tools/mcp?x=1"},
		{Endpoint: "https://tools/mcp", AuthorizationServers: []string{"writ"}},
		{Endpoint: "https://tools/mcp", Methods: map[string]mcpguard.Mapping{"tools/call": mapping}},
		{Endpoint: "https://tools/mcp", Methods: map[string]mcpguard.Mapping{"ping": mapping}},
		{Endpoint: "https://tools/mcp", Methods: map[string]mcpguard.Mapping{"resources/read": nil}},
		{Endpoint: "https://tools/mcp", Tools: map[string]mcpguard.Tool{"pay": {Action: "two words"}}},
	} {
		if _, err := mcpguard.New(a.Verifier, server, c); err == nil {
			t.Errorf("%+v: no error", c)
		}
	}
}

func TestToolsAreReported(t *testing.T) {
	a := guardtest.For(t)
	reports := reporting.Of(a.Verifier)
	server, _ := newServer(nil)
	session := connect(t, serve(t, a, server, mcpguard.Config{}), a.Token(t, "resource pay"))
	for _, name := range []string{"pay", "pay", "files/read"} {
		_, _ = session.CallTool(t.Context(), &mcp.CallToolParams{Name: name, Arguments: map[string]any{"pin": 1234}})
	}
	reports.Want(t, "2 bearer pay call pay", "1 bearer files/read call files/read resource_denied")
}
