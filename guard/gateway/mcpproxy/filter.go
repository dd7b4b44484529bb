package mcpproxy

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/internal/room"
)

// Transport returns a transport for requests that a guard has allowed by Call. It sends them to
// the server through base, and filters the server's messages for the caller's token. The context
// of a request must have the guard's Grant.
func (p *Policy) Transport(base http.RoundTripper) http.RoundTripper { return filter{p, base} }

type filter struct {
	*Policy
	base http.RoundTripper
}

// exchange is one HTTP request and its answer.
type exchange struct {
	filter
	out   *http.Request
	grant *guard.Grant
}

func (f filter) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		defer r.Body.Close()
	}
	x := &exchange{f, r.Clone(r.Context()), guard.FromContext(r.Context())}
	if x.grant == nil {
		return nil, guard.ErrNoGrant
	}
	m, err := readMessage(r.Body)
	if err != nil {
		return nil, err
	}
	if !x.openSession() {
		return noSession(r, m), nil
	}
	method, params := m.text("method"), m.child("params")
	if name := checkHeaders(x.out.Header, method, params); name != "" {
		return answer(r, http.StatusBadRequest, failure(m["id"], codeHeaderMismatch, "bad_request", name+" does not match the body")), nil
	}
	if method == "notifications/roots/list_changed" {
		return answer(r, http.StatusAccepted, nil), nil
	}
	if params != nil {
		f.rewriteParams(params)
		m["params"] = params.bytes()
	}
	if x.out.Body = nil; m != nil {
		setBody(x.out, m)
	}
	resp, err := f.base.RoundTrip(x.out)
	if err != nil {
		return nil, err
	}
	if id := resp.Header.Get(headerSession); id != "" {
		resp.Header.Set(headerSession, x.sealSession(id))
	}
	if err := x.filterBody(resp); err != nil {
		return nil, errors.Join(err, resp.Body.Close())
	}
	return resp, nil
}

func setBody(r *http.Request, m object) {
	b := m.bytes()
	r.Body, r.GetBody, r.ContentLength = io.NopCloser(bytes.NewReader(b)), nil, int64(len(b))
	r.Header.Set("Content-Type", typeJSON)
	r.Header.Set("Accept", typeJSON+", "+typeEvents)
	r.Header.Del("Content-Encoding")
	r.Header.Del("Content-Length")
}

// sealSession binds a session's id to the caller's subject. The server cannot tell callers apart,
// because all of them come with the same credential.
func (x *exchange) sealSession(id string) string {
	mac := hmac.New(sha256.New, x.sessionKey[:])
	mac.Write([]byte(x.grant.Subject() + "\x00" + id))
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil)[:18]) + "." + id
}

// openSession puts the server's own session id into the request. It reports false if the id is not
// the caller's.
func (x *exchange) openSession() bool {
	sealed := x.out.Header[headerSession]
	if len(sealed) == 0 {
		return true
	}
	_, id, _ := strings.Cut(sealed[0], ".")
	x.out.Header.Set(headerSession, id)
	return hmac.Equal([]byte(sealed[0]), []byte(x.sealSession(id)))
}

// checkHeaders returns the name of a header that contradicts the body, or "". It removes headers
// that the server must not act on.
func checkHeaders(h http.Header, method string, params object) string {
	h.Del("Last-Event-Id") // the server would repeat answers that another token has allowed
	version := params.child("_meta").text(metaVersion)
	want := [][2]string{{headerMethod, method}, {headerName, nameOf(method, params)}}
	if version != "" {
		want = append(want, [2]string{headerVersion, version})
	} else { // only the newer revision makes a server compare these with the body
		maps.DeleteFunc(h, func(name string, _ []string) bool { return strings.HasPrefix(name, headerParam) })
	}
	for _, w := range want {
		if got := h[w[0]]; len(got) > 1 || (len(got) == 1 || version != "") && h.Get(w[0]) != w[1] {
			return w[0]
		}
	}
	return ""
}

// rootsState is a requestState that remembers the server's questions for roots. It needs no
// protection: a client that changes it can only add the configured roots as an answer.
type rootsState struct {
	Keys  []string        `json:"keys"`
	State json.RawMessage `json:"state,omitempty"` // the server's own
}

const rootsPrefix = "writ-roots:"

// rewriteParams puts the description's capabilities and roots in place of the client's.
func (p *Policy) rewriteParams(params object) {
	params.replace(p.clientCapabilities(params.child("capabilities")), "capabilities")
	params.replace(p.clientCapabilities(params.child("_meta").child(metaCapabilities)), "_meta", metaCapabilities)
	var s rootsState
	text, ok := strings.CutPrefix(params.text("requestState"), rootsPrefix)
	if !ok || json.Unmarshal([]byte(text), &s) != nil || len(s.Keys) > maxValues {
		return
	}
	answers := object{}
	maps.Copy(answers, params.child("inputResponses"))
	for _, key := range s.Keys {
		answers[key] = p.roots
	}
	params["inputResponses"] = answers.bytes()
	var state string
	if delete(params, "requestState"); json.Unmarshal(s.State, &state) == nil {
		params["requestState"] = marshal(state)
	}
}

func (p *Policy) clientCapabilities(has object) json.RawMessage {
	kept := has.keep("elicitation", "sampling")
	if !p.d.Sampling {
		delete(kept, "sampling")
	}
	if len(p.d.Roots) > 0 {
		kept["roots"] = []byte("{}")
	}
	return kept.bytes()
}

// filterBody replaces the answer's body. No byte passes that was not read as a message.
func (x *exchange) filterBody(resp *http.Response) error {
	if e := resp.Header.Get("Content-Encoding"); e != "" && e != "identity" {
		return errors.New("the MCP server compressed its answer")
	}
	if resp.StatusCode/100 == 3 || resp.StatusCode < http.StatusOK {
		return errors.New("the MCP server redirects, or switches the protocol")
	}
	resp.Header.Del("Content-Length")
	body := &heldBody{ReadCloser: resp.Body, room: &x.messages, subject: x.grant.Subject()}
	resp.Body = body
	if mediaType(resp.Header) == typeEvents {
		s := lines(resp.Body)
		resp.ContentLength, resp.Body = -1, &events{close: resp.Body.Close, next: func() (object, error) {
			m, err := nextEvent(s)
			body.message = 0
			return x.fromServer(m), err
		}}
		return nil
	}
	m, err := readMessage(resp.Body)
	if err != nil {
		return err
	}
	var b []byte
	if m = x.fromServer(m); m != nil {
		b = m.bytes()
	}
	resp.ContentLength = int64(len(b))
	resp.Body = &events{rest: b, close: body.Close, next: func() (object, error) { return nil, io.EOF }}
	return nil
}

// heldBody counts the longest message of an answer for the caller, until Close. A caller that
// does not read keeps that message in memory.
type heldBody struct {
	io.ReadCloser
	room    *room.Room
	subject string
	message int64 // bytes read since the last message
	held    int64
}

var errUnread = errors.New("the subject's open calls hold too many bytes of answers")

func (h *heldBody) Read(b []byte) (int, error) {
	n, err := h.ReadCloser.Read(b)
	if h.message += int64(n); h.message > h.held {
		if !h.room.Take(h.subject, h.message-h.held) {
			return 0, errUnread
		}
		h.held = h.message
	}
	return n, err
}

func (h *heldBody) Close() error {
	if h.held > 0 {
		h.room.Leave(h.subject, h.held)
		h.held = 0
	}
	return h.ReadCloser.Close()
}

// fromServer returns the message that the client gets for one of the server, or nil.
func (x *exchange) fromServer(m object) object {
	method := m.text("method")
	switch {
	case m == nil:
	case m.isResponse() && x.out.Method == http.MethodPost:
		return x.result(m.keep("jsonrpc", "id", "result", "error"))
	case m.isRequest() && method == "roots/list":
		x.reply(response(m["id"], "result", x.roots))
	case m.isRequest() && method != "ping" && !x.ask(m):
		x.reply(failure(m["id"], codeNoMethod, "question_refused", "Writ does not pass this request to the client"))
	case method == "notifications/resources/updated" && x.allows(x.resource, m.child("params").text("uri"), false) != nil:
	case m.isRequest(), strings.HasPrefix(method, "notifications/"):
		return m.keep("jsonrpc", "id", "method", "params")
	}
	return nil
}

// reply answers a request of the server in the client's place. If that fails, the server's
// request runs into its own time limit.
func (x *exchange) reply(m object) {
	r := x.out.Clone(x.out.Context())
	r.Method = http.MethodPost
	r.Header.Del(headerMethod)
	r.Header.Del(headerName)
	setBody(r, m)
	if resp, err := x.base.RoundTrip(r); err == nil {
		_ = resp.Body.Close()
	}
}

// ask reports whether a question of the server may reach the client. It puts the server's name
// before a question to a person.
func (p *Policy) ask(question object) bool {
	switch question.text("method") {
	case "sampling/createMessage":
		return p.d.Sampling
	case "elicitation/create":
		params := question.child("params")
		question["params"] = p.signed(params).bytes()
		return params != nil
	}
	return false
}

// signed returns the parameters of an elicitation, with the server's name in the message.
func (p *Policy) signed(params object) object {
	out := params.keep("_meta", "mode", "requestedSchema", "url", "elicitationId")
	out["message"] = marshal("[" + p.name + "] " + params.text("message"))
	return out
}

// result filters a response by its form, not by the request's method: a client can give two
// requests one id, and so get the answer to a list in the stream of a ping.
func (x *exchange) result(m object) object {
	var asked []object
	if json.Unmarshal(m.child("error").child("data")["elicitations"], &asked) == nil { // error -32042
		for i := range asked {
			asked[i] = x.signed(asked[i])
		}
		m.replace(marshal(asked), "error", "data", "elicitations")
	}
	result := m.child("result")
	if result == nil {
		return m
	}
	if err := x.hide(result); err != nil {
		code := capability.CodeOf(err)
		return failure(m["id"], code.Status(), string(code), "the list could not be checked against the token")
	}
	if !x.questions(result) {
		return failure(m["id"], http.StatusForbidden, "question_refused", "the server asked for sampling, or for something unknown, and its description does not allow that")
	}
	result.replace(result.child("capabilities").keep("tools", "prompts", "resources", "completions", "logging").bytes(), "capabilities")
	result.replace([]byte(`"private"`), "cacheScope")
	m["result"] = result.bytes()
	return m
}

// hide removes the entries of lists that the token does not allow.
func (x *exchange) hide(result object) (err error) {
	for _, list := range []struct {
		member, key string
		call        func(string) (guard.Call, error)
	}{
		{"tools", "name", x.tool}, {"prompts", "name", x.prompt},
		{"resources", "uri", x.resource}, {"resourceTemplates", "uriTemplate", x.template},
	} {
		if result[list.member] == nil {
			continue
		}
		entries := []json.RawMessage{}
		_ = json.Unmarshal(result[list.member], &entries) // another value becomes an empty list
		result[list.member] = marshal(slices.DeleteFunc(entries, func(entry json.RawMessage) bool {
			refused := x.allows(list.call, parse(entry).text(list.key), list.member == "tools")
			if refused != nil && capability.CodeOf(refused).Status() != http.StatusForbidden {
				err = refused // an empty list would look like the truth, and clients keep lists
			}
			return refused != nil && capability.CodeOf(refused) != capability.CodeApprovalRequired
		}))
	}
	return err
}

// allows returns nil if the caller's token allows the call for a name. It spends no budget.
func (x *exchange) allows(call func(string) (guard.Call, error), name string, anyArguments bool) error {
	c, err := call(name)
	if err != nil {
		return capability.CodeResourceDenied
	}
	req := *x.grant.Request()
	req.AnyCall, req.AnyArguments = false, anyArguments
	req.Action, req.Resource, req.Arguments = c.Action, c.Resource, c.Arguments
	return x.grant.RecheckFor(x.out.Context(), req)
}

// questions filters the inputRequests of a result, and reports whether they are allowed. Questions
// for roots move into the requestState; rewriteParams answers them when the client repeats the call.
func (p *Policy) questions(result object) bool {
	for name := range result {
		if name != "inputRequests" && strings.EqualFold(name, "inputRequests") {
			return false
		}
	}
	asked, err := members(result["inputRequests"])
	if asked == nil {
		return err == nil
	}
	s := rootsState{State: result["requestState"]}
	for key := range asked {
		switch q := asked.child(key).keep("method", "params"); {
		case q.text("method") == "roots/list":
			s.Keys = append(s.Keys, key)
			delete(asked, key)
		case p.ask(q):
			asked[key] = q.bytes()
		default:
			return false
		}
	}
	if result["inputRequests"] = asked.bytes(); s.Keys != nil {
		result["requestState"] = marshal(rootsPrefix + string(marshal(s)))
	}
	return true
}
