package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/internal/report"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
)

// Call describes an API call without a method in this package.
// authority/server/openapi.json lists all endpoints.
type Call struct {
	Method string // GET, POST or DELETE
	Path   string // escaped, starts with "/v1"
	Query  url.Values
	Body   any // sent as JSON; nil: no body
	// Reads marks a POST that changes nothing. Every other POST carries a request id,
	// so that it can be retried.
	Reads bool
	// Anonymous sends the call without a credential.
	Anonymous bool
}

func (k *Call) changes() bool { return k.Method != http.MethodGet && !k.Reads }

const maxBackoff = 2 * time.Second

// Do makes a call and decodes the response as a T. With struct{} as T, the response is
// ignored. Do retries, also at other nodes, like all methods of the client. Errors:
// ErrUnreachable, ErrNoToken, ErrResponse if the response is not a T, *api.Error for a
// refusal.
func Do[T any](ctx context.Context, c *Client, k Call) (*T, error) {
	data, err := c.raw(ctx, k)
	if err != nil {
		return nil, err
	}
	out := new(T)
	if _, ignored := any(out).(*struct{}); ignored {
		return out, nil
	}
	if err := api.Decode(data, out); err != nil {
		return nil, malformed("the authority", err)
	}
	return out, nil
}

// Download makes a call and writes the response, of any length, to w. It uses the first
// node that can answer. ctx limits the download; Config.Timeout does not. After an
// error, w may contain part of the response.
func (c *Client) Download(ctx context.Context, k Call, w io.Writer) (err error) {
	for _, base := range c.bases {
		var begun bool
		if begun, err = c.downloadFrom(ctx, k, base, w); begun || err == nil {
			return err
		}
		if _, again := retryIn(err, 0); !again {
			return err
		}
	}
	return err
}

func (c *Client) downloadFrom(ctx context.Context, k Call, base string, w io.Writer) (begun bool, err error) {
	req, err := c.request(ctx, k, base, "", nil)
	if err != nil {
		return false, err
	}
	resp, err := c.lanes[laneCalls].Do(req)
	if err != nil {
		return false, networkError(base, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return false, problem(resp)
	}
	if _, err := io.Copy(w, resp.Body); err != nil {
		return true, networkError(base, err)
	}
	return true, nil
}

// raw makes a call and returns the response body.
func (c *Client) raw(ctx context.Context, k Call) (data []byte, err error) {
	if batch, ok := k.Body.(report.Encoded); ok {
		return nil, c.report(ctx, k, batch)
	}
	ctx, span := c.spans.Start(ctx, spanName(k), trace.WithSpanKind(trace.SpanKindClient))
	defer func() { endSpan(span, err) }()
	var body []byte
	if k.Body != nil {
		var err error
		if body, err = json.Marshal(k.Body); err != nil {
			return nil, fmt.Errorf("%s %s: %w", k.Method, k.Path, err)
		}
	}
	id := ""
	if k.changes() {
		var err error
		if id, err = c.requestID(ctx); err != nil {
			return nil, err
		}
	}
	return c.newTries(k, id, body).run(ctx, span)
}

// report offers a batch of uses to one node after the other. Reports are not urgent, so it asks no
// two nodes at once, and their duration does not count for patience.
func (c *Client) report(ctx context.Context, k Call, batch []byte) (err error) {
	first := int(c.reports.Load())
	for i := range c.bases {
		node := (first + i) % len(c.bases)
		if _, err = c.attempt(ctx, k, c.bases[node], "", batch); err == nil {
			c.reports.Store(uint32(node))
			return nil
		}
		if _, again := retryIn(err, 0); !again {
			break
		}
	}
	return err
}

type requestIDKey struct{}

// WithRequestID makes changes with this context use id as their request id instead of a
// new one. A caller can then retry after a restart.
func WithRequestID(ctx context.Context, id capability.TokenID) context.Context {
	return context.WithValue(ctx, requestIDKey{}, id)
}

// requestID returns the context's request id, or a fresh UUIDv7.
func (c *Client) requestID(ctx context.Context) (string, error) {
	if id, ok := ctx.Value(requestIDKey{}).(capability.TokenID); ok {
		return id.String(), nil
	}
	var random [10]byte
	if _, err := io.ReadFull(c.cfg.Rand, random[:]); err != nil {
		return "", fmt.Errorf("request id: %w", err)
	}
	return capability.NewTokenID(c.cfg.Now().UnixMilli(), random).String(), nil
}

// ask returns a POST that changes nothing.
func ask(path string, body any) Call {
	return Call{Method: http.MethodPost, Path: path, Body: body, Reads: true}
}

func change(path string, body any) Call {
	return Call{Method: http.MethodPost, Path: path, Body: body}
}

// Issue issues a token.
func (c *Client) Issue(ctx context.Context, r api.IssueRequest) (*api.TokenResponse, error) {
	return Do[api.TokenResponse](ctx, c, change("/v1/tokens", r))
}

// Derive issues a token for another audience. It ends with the token in the request.
func (c *Client) Derive(ctx context.Context, r api.DeriveRequest) (*api.TokenResponse, error) {
	return Do[api.TokenResponse](ctx, c, change("/v1/tokens/derive", r))
}

// Revoke makes a revocation. After it returns without an error, no verifier accepts the
// revoked tokens for longer than its staleness bound.
func (c *Client) Revoke(ctx context.Context, r revocation.Revocation) (*api.RevokeResponse, error) {
	return Do[api.RevokeResponse](ctx, c, change("/v1/revocations", r))
}

// RevokeSelf revokes the branch of the token in r. The token itself is the authorization,
// unless r.Whole is set. The subject of the client's credential is recorded as the author,
// or that of the token if the authority does not accept the credential.
func (c *Client) RevokeSelf(ctx context.Context, r api.SelfRevokeRequest) (*api.RevokeResponse, error) {
	k := change("/v1/revocations/self", r)
	if _, err := c.token(ctx); err == nil || r.Whole {
		out, err := Do[api.RevokeResponse](ctx, c, k)
		e, refused := errors.AsType[*api.Error](err)
		if r.Whole || !refused || e.Status != http.StatusUnauthorized && e.Status != http.StatusForbidden {
			return out, err
		}
	}
	k.Anonymous = true
	return Do[api.RevokeResponse](ctx, c, k)
}

// Join exchanges a single-use join secret for the service's credential. The call needs
// no credential.
func (c *Client) Join(ctx context.Context, r api.JoinRequest) (*api.CredentialResponse, error) {
	k := change("/v1/services/join", r)
	k.Anonymous = true
	return Do[api.CredentialResponse](ctx, c, k)
}

// AttestBegin requests a challenge. A caveat id in the request authorizes it. Enrolling
// without a caveat needs the client's credential.
func (c *Client) AttestBegin(ctx context.Context, r *attest.BeginRequest) (*attest.Challenge, error) {
	k := ask("/v1/attest/begin", r)
	k.Anonymous = len(r.Caveat) > 0
	return Do[attest.Challenge](ctx, c, k)
}

// AttestFinish submits the evidence and returns the discharge.
func (c *Client) AttestFinish(ctx context.Context, r *attest.FinishRequest) (*api.AttestResponse, error) {
	k := ask("/v1/attest/finish", r)
	k.Anonymous = true
	return Do[api.AttestResponse](ctx, c, k)
}

// silence is how long the client waits for a node before it also asks another. A leader
// with a broken network is replaced after about that time, so a call loses no time.
// Sending a change twice is harmless, since both requests have the same id.
const silence = 300 * time.Millisecond

// patience returns how long to wait for a node: silence, or several times the usual
// duration of calls. An overloaded cluster must not receive every call twice.
func (c *Client) patience() time.Duration { return max(silence, 4*time.Duration(c.typical.Load())) }

// took records the duration of an answered call. Concurrent updates can overwrite each
// other.
func (c *Client) took(d time.Duration) {
	typical := c.typical.Load()
	c.typical.Store(typical + (int64(d)-typical)/8)
}

// tries makes the attempts for one call, one after another. Earlier attempts at silent
// nodes continue in the background and may still succeed.
type tries struct {
	c    *Client
	k    Call
	id   string
	body []byte

	node    int           // the node being asked
	silent  uint16        // nodes that have not answered yet, one bit each
	answers chan answered // buffered for all attempts, since the call may already have returned
}

// answered is a node's response, or reports that it is silent.
type answered struct {
	node   int
	silent bool
	data   []byte
	err    error
}

func (c *Client) newTries(k Call, id string, body []byte) *tries {
	nodes := len(c.bases)
	return &tries{c: c, k: k, id: id, body: body, node: int(c.first.Load()) % nodes, answers: make(chan answered, c.cfg.Attempts)}
}

// serial reports whether the call waits for each node's answer. A change of the CA must: once it
// is made, no further attempt gets through to fetch the new fingerprint.
func (t *tries) serial() bool {
	return len(t.c.bases) == 1 ||
		t.k.changes() && (strings.HasPrefix(t.k.Path, "/v1/keys/ca") || strings.HasSuffix(t.k.Path, "/remove-compromised"))
}

// spare reports whether there is a node that is neither silent nor being asked.
func (t *tries) spare() bool {
	return t.silent|1<<t.node != 1<<len(t.c.bases)-1
}

// next selects the next node. It skips silent nodes if there are others.
func (t *tries) next() {
	nodes := len(t.c.bases)
	choice := t.spare()
	for t.node = (t.node + 1) % nodes; choice && t.silent&(1<<t.node) != 0; {
		t.node = (t.node + 1) % nodes
	}
}

// run asks the first node on the caller's goroutine, since a new goroutine would have
// to grow its stack for every call. Only if that node stays silent does another
// goroutine try the other nodes.
func (t *tries) run(ctx context.Context, span trace.Span) ([]byte, error) {
	if t.serial() {
		return t.goOn(ctx, span, t.ask(ctx, t.node))
	}
	trying, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		data []byte
		err  error
	}
	first, settled := t.node, make(chan outcome, 1)
	silent := time.AfterFunc(t.c.patience(), func() {
		defer cancel() // cancel the attempt at the silent node
		data, err := t.goOn(ctx, span, answered{node: first, silent: true})
		settled <- outcome{data, err}
	})
	a := t.ask(trying, first)
	if silent.Stop() {
		return t.goOn(ctx, span, a)
	}
	t.answers <- a
	o := <-settled
	return o.data, o.err
}

// ask makes one attempt at one node.
func (t *tries) ask(ctx context.Context, node int) answered {
	began := time.Now()
	data, err := t.c.attempt(ctx, t.k, t.c.bases[node], t.id, t.body)
	if err == nil {
		t.c.took(time.Since(began))
	}
	return answered{node: node, data: data, err: err}
}

// askNext asks the selected node and waits for the result.
func (t *tries) askNext(ctx context.Context) answered {
	node := t.node
	if t.serial() {
		return t.ask(ctx, node)
	}
	go func() { t.answers <- t.ask(ctx, node) }()
	return t.await(node)
}

// goOn processes the first node's result, and makes further attempts as needed.
func (t *tries) goOn(ctx context.Context, span trace.Span, a answered) ([]byte, error) {
	c, nodes := t.c, len(t.c.bases)
	trying, cancel := context.WithCancel(ctx)
	defer cancel()
	var last, open error // last: to report; open: of an attempt that may have made the change
	failed := func(err error) {
		// A node's answer tells more than a node that could not be reached.
		if _, refused := errors.AsType[*api.Error](last); !refused || errors.As(err, new(*api.Error)) {
			last = err
		}
	}
	for attempt := range c.cfg.Attempts {
		if attempt > 0 {
			a = t.askNext(trying)
		}
		base := c.bases[t.node]
		if a.silent {
			span.AddEvent("silent", trace.WithAttributes(attribute.String("server.address", base)))
			c.log.LogAttrs(ctx, levelRetry, "a node of the authority is silent", strAttr("node", base), strAttr("path", t.k.Path))
			open = fmt.Errorf("%s: no answer in %v", strings.TrimPrefix(base, "https://"), c.patience())
			failed(open)
			t.silent |= 1 << t.node
			t.next()
			continue
		}
		if a.err == nil {
			c.first.Store(uint32(a.node))
			return a.data, nil
		}
		failed(a.err)
		if unknown(a.err) {
			open = a.err
		}
		wait, again := retryIn(a.err, attempt/nodes)
		if !again {
			return nil, t.refusal(a.err, open)
		}
		if e, refused := errors.AsType[*api.Error](a.err); (!refused || elsewhere(e)) && attempt%nodes != nodes-1 {
			wait = 0 // another node may be available
		}
		t.next()
		if attempt == c.cfg.Attempts-1 {
			break
		}
		span.AddEvent("retry", trace.WithAttributes(attribute.String("server.address", base), codeAttr(a.err)))
		c.log.LogAttrs(ctx, levelRetry, "calling the authority again", errAttr(a.err), durAttr(wait), strAttr("path", t.k.Path))
		if data, err := t.pause(ctx, wait); err != nil {
			return nil, fmt.Errorf("%w; last: %w", err, last)
		} else if data != nil {
			return data, nil
		}
	}
	if _, refused := errors.AsType[*api.Error](last); refused {
		return nil, t.refusal(last, open)
	}
	if open != nil && t.k.changes() {
		last = fmt.Errorf("%w; %w: the change may or may not have been made", last, api.CodeIndeterminate)
	}
	return nil, fmt.Errorf("%w (tried %s): %w", ErrUnreachable, strings.Join(c.bases, ", "), last)
}

// refusal returns the error for a refused change. If an earlier attempt has an unknown
// outcome, so has the change: a silent node may still make it.
func (t *tries) refusal(last, open error) error {
	if _, refused := errors.AsType[*api.Error](last); !refused || !t.k.changes() || open == nil || unknown(last) {
		return last
	}
	return &api.Error{Code: api.CodeIndeterminate, Status: http.StatusServiceUnavailable,
		Detail: fmt.Sprintf("the change may or may not have been made: %v; then %v", open, last)}
}

// unknown reports whether a change may have been made despite the error.
func unknown(err error) bool {
	if e, refused := errors.AsType[*api.Error](err); refused {
		return e.Code == api.CodeIndeterminate
	}
	op, ok := errors.AsType[*net.OpError](err)
	return (!ok || op.Op != "dial") && !errors.Is(err, ErrFingerprint) // a foreign server received nothing
}

// await waits for the node's result, or a success from a silent node. After patience,
// it reports the node as silent if another one is available.
func (t *tries) await(node int) answered {
	patience := time.NewTimer(t.c.patience())
	defer patience.Stop()
	for due := false; ; {
		if due && t.spare() {
			return answered{node: node, silent: true}
		}
		select {
		case a := <-t.answers:
			if a.node == node || a.err == nil {
				return a
			}
			t.silent &^= 1 << a.node
		case <-patience.C:
			due = true
		}
	}
}

// pause waits before the next attempt. If a silent node succeeds in the meantime, it
// returns that response.
func (t *tries) pause(ctx context.Context, wait time.Duration) ([]byte, error) {
	if wait <= 0 {
		return nil, ctx.Err()
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			return nil, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case a := <-t.answers:
			if a.err == nil {
				t.c.first.Store(uint32(a.node))
				return a.data, nil
			}
			t.silent &^= 1 << a.node
		}
	}
}

// request creates the HTTP request for one attempt.
func (c *Client) request(ctx context.Context, k Call, base, id string, body []byte) (*http.Request, error) {
	target := base + k.Path
	if len(k.Query) != 0 {
		target += "?" + k.Query.Encode()
	}
	var r io.Reader
	if body != nil {
		r = bytes.NewReader(body)
	}
	req, err := http.NewRequestWithContext(ctx, k.Method, target, r)
	if err != nil {
		return nil, err
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if id != "" {
		req.Header.Set(api.HeaderRequestID, id)
	}
	if !k.Anonymous {
		text, err := c.token(ctx)
		if err != nil {
			return nil, err
		}
		req.Header.Set("Authorization", "Bearer "+text)
	}
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(req.Header))
	return req, nil
}

func (c *Client) attempt(ctx context.Context, k Call, base, id string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	req, err := c.request(ctx, k, base, id, body)
	if err != nil {
		return nil, &fatalError{err}
	}
	lane := laneCalls
	if _, ok := k.Body.(report.Encoded); ok {
		lane = laneUses
		req.Header.Set("Content-Type", report.MediaType)
	}
	resp, err := c.lanes[lane].Do(req)
	if err != nil {
		return nil, networkError(base, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return nil, problem(resp)
	}
	data, err := io.ReadAll(io.LimitReader(resp.Body, c.cfg.MaxResponse+1))
	if err != nil {
		return nil, networkError(base, err)
	}
	if int64(len(data)) > c.cfg.MaxResponse {
		return nil, &fatalError{malformed(base, errors.New("the body is over the bound"))}
	}
	return data, nil
}

// problem reads a refusal. If the response is not a problem document, its status
// determines the code.
func problem(resp *http.Response) error {
	var p api.Problem
	data, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil || !strings.HasPrefix(resp.Header.Get("Content-Type"), "application/problem+json") ||
		api.Decode(data, &p) != nil || p.Code == "" {
		p = api.Problem{Code: api.CodeInternal, Detail: "the answer is no problem document: HTTP " + strconv.Itoa(resp.StatusCode)}
		if resp.StatusCode/100 == 5 {
			p.Code = capability.CodeUnavailable
		}
	}
	e := &api.Error{Code: p.Code, Detail: p.Detail, Hint: p.Hint, Status: resp.StatusCode, Reference: p.Reference}
	if s, err := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 16); err == nil {
		e.RetryAfter = time.Duration(s) * time.Second
	}
	return e
}

// elsewhere reports whether another node may be able to answer, or the same one a
// moment later: the node has no leader, is behind, or is shutting down.
func elsewhere(e *api.Error) bool {
	switch e.Code {
	case api.CodeNotLeader, api.CodeIndeterminate:
		return true
	case capability.CodeStaleRevocations, capability.CodeUnavailable:
		return e.Status == http.StatusServiceUnavailable
	}
	return false
}

// malformed returns the error for an unreadable response.
func malformed(addr string, err error) error {
	return fmt.Errorf("%w from %s: %v", ErrResponse, addr, err)
}

// fatalError marks an error that a retry cannot fix.
type fatalError struct{ error }

func (e *fatalError) Unwrap() error { return e.error }

// networkError removes the URL that net/http adds, to keep the message readable.
func networkError(base string, err error) error {
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err
	}
	return fmt.Errorf("%s: %w", strings.TrimPrefix(base, "https://"), err)
}

// retryIn returns how long to wait before a retry, and whether to retry. round counts
// how often all nodes have been tried.
func retryIn(err error, round int) (time.Duration, bool) {
	backoff := min(50*time.Millisecond<<min(round, 10), maxBackoff)
	backoff = backoff/2 + rand.N(backoff/2+1)
	if e, ok := errors.AsType[*api.Error](err); ok && elsewhere(e) {
		return backoff, true // a new leader is elected faster than Retry-After can express
	} else if ok {
		return max(backoff, min(e.RetryAfter, maxBackoff)),
			e.Code == api.CodeOverloaded || e.Status == http.StatusBadGateway || e.Status == http.StatusGatewayTimeout
	}
	if _, ok := errors.AsType[*fatalError](err); ok || errors.Is(err, context.Canceled) {
		return 0, false
	}
	return backoff, true
}
