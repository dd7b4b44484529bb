package gateway

import (
	"cmp"
	"compress/gzip"
	"compress/zlib"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/gateway/internal/mask"
	"github.com/writ-dev/writ/guard/internal/routed"
)

var (
	errBusy        = problem(http.StatusServiceUnavailable, "unavailable", "the subject has too many calls running")
	errRejected    = problem(http.StatusBadGateway, "upstream_credential", "the upstream refused the gateway's credential: store a new one with writ secret put")
	errUnreachable = problem(http.StatusBadGateway, "upstream_unreachable", "the upstream gave no answer: the gateway's log has the reason")
	errSlow        = problem(http.StatusGatewayTimeout, "upstream_timeout", "the call was idle for too long")
	errEndless     = badAnswer("the answer is over its bound")
)

func badAnswer(detail string) error { return problem(http.StatusBadGateway, "upstream_answer", detail) }

// problemOf returns the part of an error that the caller may see.
func problemOf(err error) *routed.Problem {
	if p, ok := errors.AsType[*routed.Problem](err); ok {
		return p
	}
	if r, ok := errors.AsType[*capability.Refusal](err); ok {
		return problem(r.Code.Status(), string(r.Code), r.Detail)
	}
	if code, ok := errors.AsType[capability.Code](err); ok {
		return problem(code.Status(), string(code), "the token does not allow the call")
	}
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return problem(http.StatusRequestEntityTooLarge, "request_too_large", "the body is over its bound")
	}
	switch {
	case errors.Is(err, credential.ErrRequest):
		return problem(http.StatusBadRequest, "bad_request", err.Error())
	case errors.Is(err, credential.ErrMissing), errors.Is(err, credential.ErrOrigin), errors.Is(err, credential.ErrProvider):
		return problem(http.StatusBadGateway, "upstream_credential", err.Error())
	}
	return errUnreachable
}

// forward sends an allowed call to the upstream, and its answer to the caller.
func (u *upstream) forward(w http.ResponseWriter, r *http.Request, c *call) {
	g, subject := u.gateway, c.grant.Subject()
	if !g.calls.Take(subject, 1) {
		c.fail(w, r, errBusy)
		return
	}
	defer g.calls.Leave(subject, 1)
	if id := r.Header[description.StreamHeader]; id != nil {
		if _, taken := g.streams.LoadOrStore(id[0], c); taken {
			c.fail(w, r, errStreamID)
			return
		}
		defer g.streams.Delete(id[0])
	}
	ctx := c.pace.start(r.Context(), &u.Limits, w)
	defer c.pace.stop()

	out := c.outgoing(ctx, r)
	resp, err := c.way().RoundTrip(out)
	if err != nil {
		c.fail(w, r, cmp.Or(context.Cause(ctx), err))
		return
	}
	defer resp.Body.Close()
	if u.mcp != nil { // a call of a tool can take several round trips, or none
		c.change.lookAfter(resp)
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		c.webSocket(w, out, resp)
	} else if err := c.answer(w, resp); err != nil {
		if r.Context().Err() == nil {
			c.report(cmp.Or(context.Cause(ctx), err))
		}
		panic(http.ErrAbortHandler) // the caller must not take a part for the whole
	} else if r.ProtoMajor == 2 {
		_ = http.NewResponseController(w).Flush() // the last bytes must not wait beyond the call's bounds
	}
}

// outgoing returns the request for the upstream, still without a credential.
func (c *call) outgoing(ctx context.Context, r *http.Request) *http.Request {
	to := &url.URL{Scheme: c.host.Scheme, Host: c.host.Name}
	to.RawPath, to.RawQuery, _ = strings.Cut(c.target, "?")
	to.Path, _ = url.PathUnescape(to.RawPath) // Map has checked the escapes
	out := http.Request{Method: r.Method, URL: to, Host: to.Host, Header: c.Forwarded(r.Header), ContentLength: r.ContentLength}
	if r.ContentLength != 0 {
		out.Body = &upload{body: r.Body, pace: &c.pace}
	}
	return out.WithContext(ctx)
}

// maxRedirects is the most redirects that the gateway follows for a call.
const maxRedirects = 3

// RoundTrip attaches the credential to out and sends it. The answer is decoded, but not masked.
func (c *call) RoundTrip(out *http.Request) (*http.Response, error) {
	u := c.upstream
	allowed := credential.Call{Authorization: c.authorization, Action: c.Action, Resource: c.Resource, Bounded: c.route.Bounded}
	accept, part := out.Header["Accept"], out.Header["Range"]
	c.lookBefore(out, allowed)
	if c.credential != nil {
		secrets, err := c.credential.Attach(out, allowed)
		if err != nil {
			return nil, err
		}
		c.mask = u.maskOf(secrets)
	}
	resp, err := u.transport.RoundTrip(c.meter.Send(out))
	if err == nil && resp.StatusCode == http.StatusUnauthorized && c.credential != nil {
		c.credential.Rejected(allowed)
	}
	for n := 0; err == nil; n++ {
		to := c.redirect(resp)
		if to == nil {
			break
		}
		_ = resp.Body.Close()
		if n == maxRedirects {
			return nil, badAnswer("too many redirects")
		}
		next := http.Request{Method: out.Method, URL: to, Header: http.Header{"Accept": accept, "Range": part, "Accept-Encoding": identity}}
		resp, err = u.transport.RoundTrip(next.WithContext(out.Context()))
	}
	if err != nil {
		return nil, err
	}
	err = c.accept(resp)
	if u.mcp == nil {
		c.change.lookAfter(resp)
	}
	c.meter.Answer(resp) // also a refused answer may be free
	if err != nil {
		_ = resp.Body.Close()
		return nil, err
	}
	return resp, nil
}

// redirect returns the URL that the gateway fetches in place of this answer, or nil.
func (c *call) redirect(resp *http.Response) *url.URL {
	if m := resp.Request.Method; m != http.MethodGet && m != http.MethodHead || !slices.Contains([]int{301, 302, 303, 307, 308}, resp.StatusCode) {
		return nil
	}
	to, err := resp.Request.URL.Parse(c.mask.Text(resp.Header.Get("Location")))
	if err != nil || to.Scheme != "https" || to.User != nil || !slices.Contains(c.upstream.Follow, to.Host) {
		return nil
	}
	return to
}

// accept refuses an answer that cannot be passed on, and decodes a compressed one.
func (c *call) accept(resp *http.Response) (err error) {
	switch status := resp.StatusCode; {
	case status == http.StatusUnauthorized, status == http.StatusProxyAuthRequired:
		return errRejected // tools sign out on 401
	case status == http.StatusSwitchingProtocols && isWebSocket(resp.Request.Header) && isWebSocket(resp.Header):
		return nil
	case status < http.StatusOK || status > 599:
		return badAnswer("the answer has an unexpected status")
	case resp.Request.Method == http.MethodHead, status == http.StatusNotModified, resp.ContentLength == 0:
		return nil
	case resp.ContentLength > c.upstream.Limits.Answer:
		return errEndless
	}
	var plain io.Reader
	switch strings.ToLower(strings.Join(resp.Header["Content-Encoding"], ",")) {
	case "", "identity":
		return nil
	case "gzip", "x-gzip":
		plain, err = gzip.NewReader(resp.Body)
	case "deflate":
		plain, err = zlib.NewReader(resp.Body)
	}
	if plain == nil || err != nil {
		return badAnswer("the gateway cannot decode the answer, so it cannot mask a credential in it")
	}
	resp.Body, resp.ContentLength = readCloser{plain, resp.Body}, -1
	delete(resp.Header, "Content-Encoding")
	delete(resp.Header, "Content-Length")
	return nil
}

type readCloser struct {
	io.Reader
	io.Closer
}

// Streams of events are many, long and slow, so they get small buffers.
var (
	largeBuffers = sync.Pool{New: func() any { return new(make([]byte, 32<<10)) }}
	smallBuffers = sync.Pool{New: func() any { return new(make([]byte, 4<<10)) }}
)

// jsonType matches JSON, JSONP and GitHub's own types, except those under which it sends files.
func jsonType(contentType string) bool {
	media, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	if kind, ok := strings.CutPrefix(media, "application/vnd.github"); ok {
		return !strings.Contains(kind, ".raw") && (strings.Contains(kind, "json") || strings.Contains(kind, ".object"))
	}
	return hasAnyPrefix(media, "application/json", "application/javascript", "text/json", "text/javascript")
}

// answer passes an answer on, masked, as it arrives.
func (c *call) answer(w http.ResponseWriter, resp *http.Response) error {
	answerHeader(w.Header(), resp.Header, c.mask)
	if c.upstream.SamePages {
		c.samePages(w.Header())
	}
	w.WriteHeader(resp.StatusCode)
	control := http.NewResponseController(w)
	if resp.ContentLength < 0 {
		_ = control.Flush() // a write reports the error
	}
	buffers := &largeBuffers
	if strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream") {
		buffers = &smallBuffers
	}
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	body := &download{body: resp.Body, pace: &c.pace}
	if names := c.upstream.Hide; len(names) > 0 && jsonType(resp.Header.Get("Content-Type")) {
		body.body = mask.Members(resp.Body, names)
	}
	return c.mask.Copy(*buf, body, func(b []byte, last bool) (err error) {
		if len(b) > 0 {
			_, err = w.Write(b)
		}
		if !last && body.size != resp.ContentLength {
			_ = control.Flush()
		}
		return err
	})
}
