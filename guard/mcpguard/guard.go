package mcpguard

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/modelcontextprotocol/go-sdk/jsonrpc"
	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// Config maps a server's methods to actions and resources. Endpoint is required.
type Config struct {
	// Endpoint is the URL at which clients reach the server, such as
	// https://tools.corp.example/mcp.
	Endpoint string
	// AuthorizationServers are the issuers from which clients get tokens for the
	// server.
	AuthorizationServers []string
	// Tools changes the action or the resource of tools, by tool name.
	Tools map[string]Tool
	// OnlyMappedTools refuses tools that are not in Tools.
	OnlyMappedTools bool
	// Methods maps further methods, such as "resources/read".
	Methods map[string]Mapping
}

// Tool describes the calls of one tool.
type Tool struct {
	// Action is the action of a call: one word. "" means "call".
	Action string
	// Resource returns the segments of a call's resource. nil means the tool's name.
	Resource func(arguments capability.Fields) ([]string, error)
}

// Mapping returns the action, resource and arguments of a request with these
// parameters. If it returns an error without a code, the request is refused as
// malformed.
type Mapping func(params json.RawMessage) (guard.Call, error)

const methodCallTool = "tools/call"

// open lists the methods that every valid token may call, beside the notifications.
// They describe the server, and do not change it.
var open = map[string]bool{
	"initialize": true, "server/discover": true, "ping": true, "logging/setLevel": true,
	"tools/list": true, "prompts/list": true,
}

type mapper struct {
	Config
}

// New returns the HTTP handler of an MCP server, behind a guard.
func New(v guard.Verifier, server *mcp.Server, c Config, opts ...guard.HTTPOption) (http.Handler, error) {
	if server == nil {
		return nil, errors.New("mcpguard: no server")
	}
	for name, t := range c.Tools {
		if t.Action != "" && !caveats.ValidName(t.Action) {
			return nil, fmt.Errorf("mcpguard: tool %q: action %q: want one word", name, t.Action)
		}
	}
	m := &mapper{c}
	m.Methods = map[string]Mapping{"resources/list": listResources, "resources/templates/list": listResources}
	for name, f := range c.Methods {
		if f == nil || open[name] || name == methodCallTool || strings.HasPrefix(name, "notifications/") {
			return nil, fmt.Errorf("mcpguard: method %q: no mapping, or one that cannot be replaced", name)
		}
		m.Methods[name] = f
	}
	g, err := guard.New(v, append([]guard.HTTPOption{
		guard.ProtectedResource(c.Endpoint, c.AuthorizationServers...), guard.RefusalBody(refusal),
	}, opts...)...)
	if err != nil {
		return nil, err
	}
	sdk := mcp.NewStreamableHTTPHandler(func(*http.Request) *mcp.Server { return server },
		// This protection is against DNS rebinding. A web page that reaches the server
		// that way has no token.
		&mcp.StreamableHTTPOptions{Stateless: true, DisableLocalhostProtection: true})
	server.AddReceivingMiddleware(endWithRequest)
	g.HandleFunc("POST /", guard.Route{Call: m.call}, func(w http.ResponseWriter, r *http.Request) {
		sdk.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), requestKey{}, r.Context())))
	})
	h, err := g.Build()
	if err == nil && len(c.AuthorizationServers) > 0 && len(c.Methods) == 0 { // the actions of a Mapping are unknown
		h.(routed.Scoped).SetScopes(m.actions())
	}
	return h, err
}

// actions returns the actions of the tools, and that of listing resources.
func (m *mapper) actions() []string {
	all := []string{"list"}
	if !m.OnlyMappedTools {
		all = append(all, "call")
	}
	for _, t := range m.Tools {
		all = append(all, cmp.Or(t.Action, "call"))
	}
	return all
}

type requestKey struct{}

// endWithRequest ends a tool's context when its HTTP request ends, for example because
// the token was revoked. The SDK's own context would continue.
func endWithRequest(next mcp.MethodHandler) mcp.MethodHandler {
	return func(ctx context.Context, method string, r mcp.Request) (mcp.Result, error) {
		request, ok := ctx.Value(requestKey{}).(context.Context)
		if !ok {
			return next(ctx, method, r)
		}
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		defer context.AfterFunc(request, func() { cancel(context.Cause(request)) })()
		return next(ctx, method, r)
	}
}

func listResources(json.RawMessage) (guard.Call, error) {
	return guard.Call{Action: "list", Resource: []string{"resources"}}, nil
}

// call is the Route.Call of the guard: it describes a message.
func (m *mapper) call(_ *http.Request, body []byte) (guard.Call, error) {
	// All later code reads the canonical form, which is not ambiguous.
	_, canonical, err := caveats.ParseArguments(body, caveats.Limits{MaxSize: len(body), KeepOrder: true})
	if err != nil {
		return guard.Call{}, err
	}
	// Use a map: the fields of a struct would match names in any case.
	var msg map[string]json.RawMessage
	var method string
	if json.Unmarshal(canonical, &msg) != nil || json.Unmarshal(msg["method"], &method) != nil {
		return guard.Call{}, errors.New("not a JSON-RPC request")
	}
	var c guard.Call
	switch f := m.Methods[method]; {
	case open[method], strings.HasPrefix(method, "notifications/"):
		c.AnyCall, c.Action = true, method
	case method == methodCallTool:
		c, err = m.tool(msg["params"])
	case f != nil:
		c, err = f(msg["params"])
	default:
		err = guard.ErrNotFound
	}
	c.Body = canonical
	return c, err
}

// tool describes a call of a tool.
func (m *mapper) tool(params json.RawMessage) (c guard.Call, err error) {
	var p map[string]json.RawMessage
	var name string
	if json.Unmarshal(params, &p) != nil || json.Unmarshal(p["name"], &name) != nil {
		return c, errors.New("not the parameters of a tool's call")
	}
	c.Name = name
	t, mapped := m.Tools[name]
	if !mapped && m.OnlyMappedTools {
		return c, guard.ErrNotFound
	}
	if c.Action = t.Action; c.Action == "" {
		c.Action = "call"
	}
	if args := p["arguments"]; len(args) > 0 && string(args) != "null" {
		if c.Arguments, _, err = caveats.ParseArguments(args, caveats.Limits{MaxSize: len(args)}); err != nil {
			return c, err
		}
	}
	if t.Resource != nil {
		c.Resource, err = t.Resource(c.Arguments)
	} else {
		c.Resource, err = caveats.SplitResource(name)
	}
	return c, err
}

// refusalData is the data of a refusal's JSON-RPC error.
type refusalData struct {
	Code      string `json:"code,omitempty"`
	Reference string `json:"reference"`
}

// refusal is a guard.RefusalBody. The request's id may not be known yet, so the id is
// empty. It cannot be left out: the SDK's client takes an error without an id for a
// broken connection.
func refusal(status int, code, reference string) (contentType string, body []byte) {
	e := jsonrpc.Error{Code: int64(status), Message: code}
	switch {
	case code == "":
		e.Message = "no credential"
	case status == http.StatusNotFound:
		e.Code = jsonrpc.CodeMethodNotFound
	case status < 500 && capability.Code(code) == "bad_request":
		e.Code = jsonrpc.CodeInvalidParams
	}
	e.Data, _ = json.Marshal(refusalData{code, reference})
	body, _ = json.Marshal(struct {
		Version string         `json:"jsonrpc"`
		ID      string         `json:"id"`
		Error   *jsonrpc.Error `json:"error"`
	}{"2.0", "", &e})
	return "application/json", body
}

// CodeOf returns the capability code in an error that a client of a guarded server
// returned, or "" if there is none.
func CodeOf(err error) capability.Code {
	wire, ok := errors.AsType[*jsonrpc.Error](err)
	var data refusalData
	if !ok || json.Unmarshal(wire.Data, &data) != nil || !capability.ValidName(data.Code, 64) {
		return ""
	}
	return capability.Code(data.Code)
}
