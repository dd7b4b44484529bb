package mcpproxy

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/internal/place"
	"github.com/writ-dev/writ/guard/internal/room"
)

// Description describes an MCP server. The zero value allows only the handshake.
type Description struct {
	// Tools has the tools that can be called, by name. "*" stands for all others.
	Tools map[string]Tool `yaml:"tools"`
	// Prompts and Resources let tokens allow the server's prompts, and its resources.
	Prompts   bool `yaml:"prompts"`
	Resources bool `yaml:"resources"`
	// Sampling lets the server ask the client's model.
	Sampling bool `yaml:"sampling"`
	// Roots are the absolute paths that the server gets in place of the client's roots.
	Roots []string `yaml:"roots"`
}

// Tool describes the calls of a tool. Their resource is the tool's name.
type Tool struct {
	// Action is one word. "" means "call".
	Action string `yaml:"action"`
	// Arguments maps the names that argument caveats use to the tool's own arguments, such as
	// path: [source, destination]. Every value must pass, and so must every element of a list.
	// "owner/repo" joins two arguments. Caveats see no other argument: a caller could otherwise
	// satisfy a caveat with an argument that the tool ignores.
	Arguments map[string][]string `yaml:"arguments"`
	// Places locates the facts about a write in the server's response.
	place.Places `yaml:",inline"`
}

// Policy checks the messages between clients and one server. It is safe for concurrent use.
type Policy struct {
	name       string
	d          Description
	roots      json.RawMessage // the result of roots/list
	sessionKey [32]byte
	messages   room.Room // bytes of the server's messages in memory, by subject
}

// maxValues is the most values of one argument, and the most resources of one subscription.
const maxValues = 256

// NewPolicy checks a description. A person sees name before each question of the server.
func NewPolicy(name string, d Description) (*Policy, error) {
	for tool, t := range d.Tools {
		if t.Action != "" && !caveats.ValidName(t.Action) {
			return nil, fmt.Errorf("tool %q: action %q: want one word", tool, t.Action)
		}
		if err := t.Check(); err != nil {
			return nil, fmt.Errorf("tool %q: %w", tool, err)
		}
		if tool == "*" && len(t.Arguments) > 0 {
			return nil, errors.New(`tool "*" has arguments: name each tool that reads them`)
		}
		for argument, sources := range t.Arguments {
			if slices.Contains(strings.Split(strings.Join(sources, "/"), "/"), "") {
				return nil, fmt.Errorf("tool %q: argument %q: want a list of the tool's arguments, such as [path] or [owner/repo]", tool, argument)
			}
		}
	}
	roots := []object{}
	for _, dir := range d.Roots {
		if !strings.HasPrefix(dir, "/") {
			return nil, fmt.Errorf("root %q: want an absolute path", dir)
		}
		roots = append(roots, object{"uri": marshal((&url.URL{Scheme: "file", Path: dir}).String())})
	}
	p := &Policy{name: name, d: d, roots: object{"roots": marshal(roots)}.bytes()}
	p.messages.Size = 64 * maxMessage // four for one subject
	rand.Read(p.sessionKey[:])
	return p, nil
}

// Actions returns the actions that calls of the server can have, in any order and with repeats.
func (p *Policy) Actions() (all []string) {
	for _, t := range p.d.Tools {
		all = append(all, cmp.Or(t.Action, "call"))
	}
	if p.d.Prompts || p.d.Resources {
		all = append(all, "read")
	}
	return all
}

// parameters lists the methods that a client may send, with their parameters beside _meta. Other
// parameters are refused: a server that ignores case would read Arguments as arguments.
var parameters = map[string][]string{
	"initialize":               {"protocolVersion", "capabilities", "clientInfo"},
	"server/discover":          {},
	"ping":                     {},
	"logging/setLevel":         {"level"},
	"tools/list":               {"cursor"},
	"prompts/list":             {"cursor"},
	"resources/list":           {"cursor"},
	"resources/templates/list": {"cursor"},
	"tools/call":               {"name", "arguments", "inputResponses", "requestState"},
	"prompts/get":              {"name", "arguments", "inputResponses", "requestState"},
	"resources/read":           {"uri", "inputResponses", "requestState"},
	"resources/subscribe":      {"uri"},
	"resources/unsubscribe":    {"uri"},
	"subscriptions/listen":     {"notifications"},
	"completion/complete":      {"ref", "argument", "context"},

	"notifications/initialized":        {},
	"notifications/cancelled":          {"requestId", "reason"},
	"notifications/progress":           {"progressToken", "progress", "total", "message"},
	"notifications/roots/list_changed": {},
}

// Call is the guard.Route.Call of the server's endpoint.
func (p *Policy) Call(r *http.Request, body []byte) (guard.Call, error) {
	switch {
	case r.URL.RawQuery != "":
		return guard.Call{}, malformed(errors.New("a query string"))
	case r.Method == http.MethodGet, r.Method == http.MethodDelete: // a session's stream, and its end
		return guard.Call{AnyCall: true, Action: "session"}, nil
	case r.Method != http.MethodPost:
		return guard.Call{}, guard.ErrNotFound
	}
	// All later code, and the server, read the canonical form, which is not ambiguous.
	_, canonical, err := caveats.ParseArguments(body, caveats.Limits{MaxSize: len(body), MaxMembers: max(1<<14, len(body)/64), KeepOrder: true})
	if err != nil {
		return guard.Call{}, err
	}
	m := parse(canonical)
	calls, err := p.calls(m)
	if err != nil {
		return guard.Call{}, malformed(err)
	}
	if len(calls) == 0 {
		return guard.Call{AnyCall: true, Action: cmp.Or(m.text("method"), "response"), Body: canonical}, nil
	}
	c := calls[0]
	c.Also, c.Body = calls[1:], canonical
	return c, nil
}

// malformed marks an error as one that the guard may explain to the caller.
func malformed(err error) error { return fmt.Errorf("%w: %w", caveats.ErrArguments, err) }

// calls returns all that a token must allow for a message.
func (p *Policy) calls(m object) ([]guard.Call, error) {
	if id := m["id"]; id != nil && (len(id) > 256 || !strings.Contains(`"-0123456789`, string(id[:1]))) {
		return nil, errors.New("an id that is not a number or a short string")
	}
	if m.isResponse() {
		if m["id"] == nil || (m["result"] == nil) == (m["error"] == nil) {
			return nil, errors.New("not a JSON-RPC message")
		}
		return nil, cmp.Or(m.only("jsonrpc", "id", "result", "error"), p.checkAnswer(m["result"]))
	}
	method := m.text("method")
	names, known := parameters[method]
	if !known || m.isRequest() == strings.HasPrefix(method, "notifications/") {
		return nil, guard.ErrNotFound
	}
	params, err := members(m["params"])
	if err := cmp.Or(err, m.only("jsonrpc", "id", "method", "params"), params.only(append([]string{"_meta"}, names...)...)); err != nil {
		return nil, err
	}
	answers, err := members(params["inputResponses"])
	for _, a := range answers {
		err = cmp.Or(err, p.checkAnswer(a))
	}
	if err != nil {
		return nil, err
	}
	switch method {
	case "tools/call":
		return p.toolCalls(params)
	case "prompts/get":
		return one(p.prompt(params.text("name")))
	case "resources/read", "resources/subscribe", "resources/unsubscribe":
		return one(p.resource(params.text("uri")))
	case "completion/complete":
		return one(p.completion(params.child("ref")))
	case "subscriptions/listen":
		return p.subscriptions(params.child("notifications"))
	}
	return nil, nil
}

func one(c guard.Call, err error) ([]guard.Call, error) { return []guard.Call{c}, err }

// members reads a value that must be an object, null or missing.
func members(value json.RawMessage) (object, error) {
	o := parse(value)
	if o == nil && value != nil && string(value) != "null" {
		return nil, errors.New("another value in place of an object")
	}
	return o, nil
}

// checkAnswer checks a client's answer to a question of the server. A client could answer a
// question that it never got, so this refuses roots by their form.
func (p *Policy) checkAnswer(result json.RawMessage) error {
	names := []string{"_meta", "resultType", "action", "content"}
	if p.d.Sampling {
		names = append(names, "role", "model", "stopReason")
	}
	o, err := members(result)
	return cmp.Or(err, o.only(names...))
}

// tool returns the call of a tool, without arguments.
func (p *Policy) tool(name string) (guard.Call, error) {
	t, ok := p.d.Tools[name]
	if !ok {
		t, ok = p.d.Tools["*"]
		for described := range p.d.Tools { // a server may ignore case and spaces
			ok = ok && !strings.EqualFold(described, strings.TrimSpace(name))
		}
	}
	if !ok || strings.HasPrefix(name, "prompts/") || strings.HasPrefix(name, "resources/") {
		return guard.Call{}, guard.ErrNotFound
	}
	resource, err := caveats.SplitResource(name)
	return guard.Call{Name: name, Action: cmp.Or(t.Action, "call"), Resource: resource}, err
}

// toolCalls returns calls in which each value of each argument stands at least once. A caveat
// looks at one argument, so combinations of values need no check.
func (p *Policy) toolCalls(params object) ([]guard.Call, error) {
	name := params.text("name")
	c, err := p.tool(name)
	if err != nil {
		return nil, err
	}
	given, err := members(params["arguments"])
	if err != nil {
		return nil, err
	}
	values, n := map[string][]capability.Value{}, 1
	for argument, sources := range p.d.Tools[name].Arguments {
		for _, source := range sources {
			values[argument] = append(values[argument], valuesOf(given, source)...)
		}
		if n = max(n, len(values[argument])); n > maxValues {
			return nil, fmt.Errorf("more than %d values for %s", maxValues, argument)
		}
	}
	calls := slices.Repeat([]guard.Call{c}, n)
	for _, argument := range slices.Sorted(maps.Keys(values)) {
		for i := range calls {
			v := values[argument]
			calls[i].Arguments = append(calls[i].Arguments, capability.Field{Name: argument, Value: v[i%len(v)]})
		}
	}
	return calls, nil
}

// valuesOf returns at least one value. If the source is missing or unclear, that is the zero
// value, which satisfies no caveat.
func valuesOf(given object, source string) []capability.Value {
	if parts := strings.Split(source, "/"); len(parts) > 1 {
		for i, name := range parts {
			parts[i] = given.text(name)
			if s, err := caveats.SplitResource(parts[i]); err != nil || len(s) != 1 {
				return []capability.Value{{}}
			}
		}
		return []capability.Value{capability.StringValue(strings.Join(parts, "/"))}
	}
	list := elements(given[source])
	if len(list) == 0 {
		list = []json.RawMessage{given[source]}
	}
	values := make([]capability.Value, len(list))
	for i, raw := range list {
		switch s := string(raw); {
		case strings.HasPrefix(s, `"`) && json.Unmarshal(raw, &s) == nil:
			values[i] = capability.StringValue(s)
		case s == "true", s == "false":
			values[i] = capability.BoolValue(s == "true")
		default:
			values[i] = capability.NumberValue(s)
		}
	}
	return values
}

// elements returns the first maxValues+1 elements of a list, or nil for another value.
func elements(value json.RawMessage) []json.RawMessage {
	if len(value) == 0 || value[0] != '[' {
		return nil
	}
	var list [maxValues + 1]json.RawMessage
	_ = json.Unmarshal(value, &list)
	return slices.DeleteFunc(list[:], func(e json.RawMessage) bool { return e == nil })
}

func (p *Policy) prompt(name string) (guard.Call, error) {
	if !p.d.Prompts {
		return guard.Call{}, guard.ErrNotFound
	}
	resource, err := caveats.SplitResource("prompts/" + name)
	return guard.Call{Action: "read", Resource: resource}, err
}

var (
	uriForm    = regexp.MustCompile(`^([a-z][a-z0-9+.-]*):(//)?(.*)$`)
	expression = regexp.MustCompile(`\{[^{}]*\}`) // of a URI template, RFC 6570
)

// resource returns the call that reads a URI. demo://host/a is resources/demo/host/a, file:///a is
// resources/file/-/a, and urn:a is resources/urn:a. A file also has the argument path.
func (p *Policy) resource(uri string) (c guard.Call, err error) {
	if !p.d.Resources {
		return c, guard.ErrNotFound
	}
	var part []string
	if len(uri) <= 4096 {
		part = uriForm.FindStringSubmatch(uri)
	}
	if part == nil || strings.HasPrefix(part[3]+"/", "-/") {
		return c, errors.New("not the URI of a resource")
	}
	path := uri
	if part[2] != "" {
		if path = part[1] + "/"; strings.HasPrefix(part[3], "/") {
			path += "-"
		}
		path += part[3]
	}
	c.Action = "read"
	c.Resource, err = caveats.SplitURLPath("/resources/" + strings.TrimSuffix(path, "/"))
	if err == nil && strings.HasPrefix(uri, "file:///") {
		c.Arguments = capability.Fields{{Name: "path", Value: capability.StringValue("/" + strings.Join(c.Resource[3:], "/"))}}
	}
	return c, err
}

// template is resource for a URI template. A wildcard of a caveat matches a variable.
func (p *Policy) template(uri string) (guard.Call, error) {
	return p.resource(expression.ReplaceAllLiteralString(uri, "{}"))
}

func (p *Policy) completion(ref object) (guard.Call, error) {
	switch kind := ref.text("type"); {
	case kind == "ref/prompt" && ref.only("type", "name", "title") == nil:
		return p.prompt(ref.text("name"))
	case kind == "ref/resource" && ref.only("type", "uri") == nil:
		return p.template(ref.text("uri"))
	}
	return guard.Call{}, errors.New("a ref that is not one prompt or one resource")
}

func (p *Policy) subscriptions(wanted object) (calls []guard.Call, err error) {
	list := wanted["resourceSubscriptions"]
	uris := elements(list)
	if wanted == nil || list != nil && list[0] != '[' || len(uris) > maxValues {
		return nil, fmt.Errorf("want notifications with a list of at most %d resources", maxValues)
	}
	for _, uri := range uris {
		c, err := p.resource(object{"uri": uri}.text("uri"))
		if err != nil {
			return nil, err
		}
		calls = append(calls, c)
	}
	return calls, wanted.only("toolsListChanged", "promptsListChanged", "resourcesListChanged", "resourceSubscriptions")
}
