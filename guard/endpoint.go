package guard

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io"
	"mime"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/internal/routed"
	"github.com/writ-dev/writ/internal/approval"
)

// endpoint is the http.Handler of one route.
type endpoint struct {
	settings *settings
	verifier Verifier
	route    Route
	pattern  string
	resource []segment
	maxBody  int64
	early    bool // check that the caller may make some call before reading the call
	next     http.Handler
}

func newEndpoint(s *settings, pattern string, route Route, h http.Handler) (*endpoint, error) {
	segments, err := route.compile(pattern)
	if err != nil {
		return nil, err
	}
	e := endpointOf(s, pattern, route)
	e.resource, e.next = segments, h
	return e, nil
}

func endpointOf(s *settings, pattern string, route Route) *endpoint {
	e := &endpoint{settings: s, verifier: s.verifier, route: route, pattern: pattern, maxBody: s.http.maxBody,
		early: route.JSON || route.Call != nil || route.ActionFunc != nil || route.ResourceFunc != nil ||
			route.ArgumentsFunc != nil || route.Cover != nil}
	if route.Verifier != nil {
		e.verifier = route.Verifier
	}
	if route.MaxBody > 0 {
		e.maxBody = route.MaxBody
	}
	return e
}

// call holds the data of one call, in one allocation. It is not pooled, because a
// handler may keep the Grant.
type call struct {
	grant    Grant
	request  verify.Request
	segments [8]string // room for the usual resource
	watch    watch
	gate     gate
	subject  string // set once the caller is known to be allowed some call
	held     int64  // bytes reserved for the body
	origin   origin
	writer   http.ResponseWriter
	routed   *routed.Call // nil unless the gateway has routed the call

	unapproved error // see precheck
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.serve(&call{writer: w}, r, e.next)
}

func (e *endpoint) serve(c *call, r *http.Request, next http.Handler) {
	if e.settings.spans != nil {
		r = r.WithContext(e.settings.CallersTrace(r.Context(), r.Header.Get))
	}
	w, req := c.writer, &c.request
	req.Resource, c.origin = c.segments[:0], originOf(e.verifier, e.pattern, e.route.ReportArguments)
	cred, err := verify.ReadCredential(r.Header["Authorization"], r.Header[verify.DischargesHeader])
	switch {
	case err != nil:
	case r.ContentLength > e.maxBody:
		err = errBodyTooLarge
	case len(r.Header["Content-Type"]) > 1:
		err = badRequest("two Content-Type headers")
	}
	if err != nil {
		e.refuse(c, r, err, cred)
		return
	}
	if hasBody(r) {
		r.Body = http.MaxBytesReader(w, r.Body, e.maxBody)
	}
	defer func() {
		if c.held > 0 {
			e.settings.http.bodies.Leave(c.subject, c.held)
		}
	}()
	if err := e.describe(c, r, cred); err != nil {
		e.refuse(c, r, err, cred)
		return
	}
	if err := e.judge(c, r, cred); err != nil {
		e.offerApproval(c, r, cred, err)
		e.refuse(c, r, err, cred)
		return
	}
	if to := c.routed; to != nil && to.Outcome != nil && c.origin.reports(req) && to.Outcome.Await(r) {
		defer c.reportOutcome()
	} else {
		c.origin.accepted(&c.grant, req, req.Now)
	}
	// The handler gets the Grant, not the credential, so it cannot leak the credential
	// when it logs or proxies the request.
	withoutCredential(r.Header)
	if e.settings.http.reader != nil {
		e.settings.http.reader.Answer(w.Header(), http.StatusOK, req.Holder)
	}
	ctx := r.Context()
	if e.settings.spans != nil {
		ctx = enterTrace(ctx)
	}
	c.watch.ctx.grant = &c.grant
	ctx = c.watch.start(ctx, &c.grant, defaultRecheck, w)
	defer c.watch.stop()
	r = r.WithContext(ctx)
	c.gate.ResponseWriter, c.gate.body, c.gate.watch = w, r.Body, &c.watch
	if hasBody(r) {
		r.Body = &c.gate
	}
	next.ServeHTTP(&c.gate, r)
	if c.watch.ended.Load() {
		// End the connection, so that the caller gets no answer, and does not take a part of
		// one for the whole.
		panic(http.ErrAbortHandler)
	}
	c.grant.release()
}

// defaultRecheck is how often the token of a running call is checked again.
const defaultRecheck = time.Second

// refuse answers with a refusal. With Explain, a caller that may make some call also learns
// the reason.
func (e *endpoint) refuse(c *call, r *http.Request, err error, cred verify.Credential) {
	w, req := c.writer, &c.request
	var l *lesson
	if e.settings.http.explain {
		if _, unknown := e.settings.knows(r.Context(), e.verifier, cred, *req); unknown == nil {
			l = newLesson(err, req, cred)
			if e.route.Cover != nil && (errors.Is(err, capability.CodeActionDenied) || errors.Is(err, capability.CodeResourceDenied)) {
				l.Detail += "; this call names no resource, so the token must allow all that the call could reach: use a route that names one"
			}
		}
	}
	e.settings.refuse(w, r, err, req, c.origin, e.pattern, l)
}

func withoutCredential(h http.Header) {
	delete(h, "Authorization")
	delete(h, verify.DischargesHeader)
	delete(h, "Dpop") // RFC 9449 section 4.1, in canonical form
}

// sent returns the request as the client sent it, for caveats and proofs that are bound
// to a request.
func (e *endpoint) sent(r *http.Request) *http.Request {
	u := e.settings.http.public
	if u == nil {
		return r
	}
	out := *r
	out.Host, out.RequestURI = u.Host, strings.TrimSuffix(u.EscapedPath(), "/")+r.RequestURI
	return &out
}

// describe fills req with the action, resource and arguments of the call. It changes r
// so that the handler sees only the parts that are checked.
func (e *endpoint) describe(c *call, r *http.Request, cred verify.Credential) (err error) {
	req := &c.request
	req.Client = e.settings.ClientAddr(r.RemoteAddr, func(name string) []string { return r.Header[name] })
	if e.route.Context != nil {
		if req.Context, err = e.route.Context(r); err != nil {
			return err // carries a code, or is unavailable
		}
	}
	if e.settings.http.reader != nil {
		req.Holder = e.settings.http.reader.HTTP(e.sent(r), cred.Token)
	}
	if e.early {
		if c.subject, err = e.settings.knows(r.Context(), e.verifier, cred, *req); err != nil {
			return err
		}
	}
	req.OneRequest = e.route.RequireRequest
	if to := c.routed; to != nil && to.Meter != nil {
		to.Meter.Request(r)
		req.Meter = to.Meter
	}
	if e.route.Call != nil {
		return e.readCall(c, r, cred)
	}
	if c.routed != nil {
		return e.readRouted(c, r, cred)
	}
	return e.readRoute(c, r, cred)
}

// judge decides on a described call.
func (e *endpoint) judge(c *call, r *http.Request, cred verify.Credential) error {
	if c.unapproved != nil {
		err := e.precheck(c, r, cred, c.request)
		return cmp.Or(err, c.unapproved)
	}
	if err := e.settings.allow(r.Context(), e.verifier, &c.grant, cred, &c.request, e.pattern); err != nil {
		return err
	}
	if seen, ok := c.grant.verified.Declared(approval.FactMeaning); ok && seen != hex.EncodeToString(c.forApprovers(r).Meaning()) {
		return &capability.Refusal{Code: capability.CodeRequestMismatch, Detail: "the approvers saw other operations, arguments or header fields"}
	}
	return nil
}

// readCall describes a call by its body, with Route.Call.
func (e *endpoint) readCall(c *call, r *http.Request, cred verify.Credential) error {
	req := &c.request
	body, err := e.readBody(c, r, cred)
	if err != nil {
		return err
	}
	if req.Message, err = caveats.IncomingMessage(e.sent(r), sha256.Sum256(body)); err != nil {
		return shape(err)
	}
	means, err := e.route.Call(r, body)
	c.origin.route = cmp.Or(means.Name, e.pattern)
	if err != nil {
		return shape(err)
	}
	if !means.AnyCall && (means.Action == "" || len(means.Resource) == 0) {
		return badRequest("a call without action or resource")
	}
	if err := checkResource(means.Resource); err != nil && !means.AnyCall {
		return shape(err)
	}
	for _, also := range means.Also {
		if err := checkResource(also.Resource); err != nil {
			return shape(err)
		}
		req.Action, req.Resource, req.Arguments = also.Action, also.Resource, also.Arguments
		if err := e.precheck(c, r, cred, *req); err != nil {
			return err
		}
	}
	c.grant.each = means.Also
	req.AnyCall, req.Action, req.Resource, req.Arguments = means.AnyCall, means.Action, means.Resource, means.Arguments
	replaceBody(r, means.Body)
	return nil
}

// readRoute describes a call by its route.
func (e *endpoint) readRoute(c *call, r *http.Request, cred verify.Credential) (err error) {
	req := &c.request
	if e.route.Cover != nil {
		if err := e.arguments(c, r, cred); err != nil {
			return err
		}
		return e.cover(c, r, cred)
	}
	if req.Action = e.route.Action; e.route.ActionFunc != nil {
		if req.Action, err = e.route.ActionFunc(r); err != nil {
			return shape(err)
		}
	}
	if e.route.ResourceFunc != nil {
		if req.Resource, err = e.route.ResourceFunc(r); err == nil {
			err = checkResource(req.Resource)
		}
	} else {
		req.Resource, err = e.path(req.Resource, r)
	}
	if err != nil {
		return shape(err)
	}
	return e.arguments(c, r, cred)
}

// cover checks that the token allows all that the handler can reach, except for the last
// permission, which it leaves in req.
func (e *endpoint) cover(c *call, r *http.Request, cred verify.Credential) error {
	req := &c.request
	all, err := e.route.Cover(r)
	if err != nil {
		return shape(err)
	}
	if len(all) == 0 {
		return &capability.Refusal{Code: capability.CodeResourceDenied,
			Detail: "the call does not name its resource, and it is not known what the service can reach"}
	}
	req.Whole = true
	last := len(all) - 1
	for _, p := range all[:last] {
		if err := e.precheck(c, r, cred, p.of(*req)); err != nil {
			return err
		}
	}
	c.grant.cover, *req = all[:last], all[last].of(*req)
	return nil
}

// arguments reads the arguments and the message. Both may need the body.
func (e *endpoint) arguments(c *call, r *http.Request, cred verify.Credential) (err error) {
	req := &c.request
	mapped := e.route.JSON || e.route.Query != nil
	if mapped {
		if err := e.queryArguments(r, req); err != nil {
			return err
		}
	}
	if !e.route.JSON && e.route.MediaTypes != nil && hasBody(r) && !slices.Contains(e.route.MediaTypes, mediaType(r)) {
		if err := e.known(c, r, cred); err != nil {
			return err
		}
		return wrongMedia(r, cmp.Or(strings.Join(e.route.MediaTypes, ", "), "no body"))
	}
	digest := emptyDigest
	var body []byte
	switch {
	case e.route.JSON && hasBody(r):
		if !isJSON(r) {
			return wrongMedia(r, "application/json in UTF-8, without Content-Encoding")
		}
		if body, err = e.readBody(c, r, cred); err != nil {
			return err
		}
		digest = sha256.Sum256(body)
	case hasBody(r):
		if mapped && isForm(r) {
			// r.FormValue would prefer the form to the query that was checked.
			return wrongMedia(r, "any body but a form")
		}
		if !mayNameRequest(cred) {
			return e.otherArguments(r, req)
		}
		if body, err = e.readBody(c, r, cred); err != nil {
			return err
		}
		digest = sha256.Sum256(body)
		replaceBody(r, body)
	}
	if req.Message, err = caveats.IncomingMessage(e.sent(r), digest); err != nil {
		return shape(err)
	}
	if e.route.JSON && hasBody(r) {
		return e.jsonArguments(r, req, body)
	}
	return e.otherArguments(r, req)
}

func (e *endpoint) otherArguments(r *http.Request, req *verify.Request) (err error) {
	if e.route.ArgumentsFunc == nil {
		return nil
	}
	if req.Arguments, err = e.route.ArgumentsFunc(r); err != nil {
		return shape(err)
	}
	return nil
}

func (e *endpoint) queryArguments(r *http.Request, req *verify.Request) error {
	return queryPairs(r.URL.RawQuery, func(name, text string) error {
		kind, ok := e.route.Query[name]
		if !ok {
			kind, ok = e.route.Query["*"]
		}
		if !ok {
			return badRequest("the query parameter " + name + ", which the route does not map")
		}
		v, ok := value(kind, text)
		if !ok {
			return badRequest("the query parameter " + name + " is not of its type")
		}
		req.Arguments = append(req.Arguments, capability.Field{Name: name, Value: v})
		return nil
	})
}

// queryPairs calls f for each name and value of a query string. It refuses semicolons,
// empty pairs and repeated names, and ignores case when it compares names.
func queryPairs(query string, f func(name, value string) error) error {
	if query == "" {
		return nil
	}
	if len(query) > maxQuery {
		return badRequest("the query string is too long")
	}
	var seen []string
	for pair := range strings.SplitSeq(query, "&") {
		if pair == "" || strings.Contains(pair, ";") {
			return badRequest("an empty pair or a semicolon in the query string")
		}
		k, v, _ := strings.Cut(pair, "=")
		name, err1 := url.QueryUnescape(k)
		value, err2 := url.QueryUnescape(v)
		if err1 != nil || err2 != nil || !utf8.ValidString(name) || !utf8.ValidString(value) {
			return badRequest("an unreadable query string")
		}
		for _, s := range seen {
			if strings.EqualFold(s, name) {
				return badRequest("a query parameter twice")
			}
		}
		if len(seen) == maxParameters {
			return badRequest("too many query parameters")
		}
		seen = append(seen, name)
		if err := f(name, value); err != nil {
			return err
		}
	}
	return nil
}

func (e *endpoint) jsonArguments(r *http.Request, req *verify.Request, body []byte) error {
	fields, canonical, err := caveats.ParseArguments(body, caveats.Limits{
		// The schemas of a model's tools have a member every 20 bytes or so.
		MaxSize: len(body), MaxMembers: max(1024, min(len(body)/16, 1<<14), len(body)/64), KeepOrder: true,
	})
	if err != nil {
		return shape(err)
	}
	for _, q := range req.Arguments {
		for _, f := range fields {
			if strings.EqualFold(q.Name, f.Name) {
				return badRequest("an argument both in the query string and in the body")
			}
		}
	}
	req.Arguments = append(req.Arguments, fields...)
	replaceBody(r, canonical)
	return nil
}

// emptyDigest is the SHA-256 of an empty body.
var emptyDigest = sha256.Sum256(nil)

func hasBody(r *http.Request) bool {
	return r.Body != nil && r.Body != http.NoBody && r.ContentLength != 0
}

// known checks that the caller may make some call, unless that was done before.
func (e *endpoint) known(c *call, r *http.Request, cred verify.Credential) (err error) {
	if !e.early {
		c.subject, err = e.settings.knows(r.Context(), e.verifier, cred, c.request)
	}
	return err
}

// maxHeld is the longest body that the guard reads into memory, in bytes.
const maxHeld = 64 << 20

// sender is a caller whose body is being read.
type sender struct {
	e    *endpoint
	cred verify.Credential
	req  verify.Request
}

func (s *sender) Recheck(ctx context.Context) error {
	_, err := s.e.settings.knows(ctx, s.e.verifier, s.cred, s.req)
	return err
}

// readBody reads the body of a known caller while its token lives, so that nobody else can
// fill the memory.
func (e *endpoint) readBody(c *call, r *http.Request, cred verify.Credential) ([]byte, error) {
	if err := e.known(c, r, cred); err != nil {
		return nil, err
	}
	if !hasBody(r) {
		return nil, nil
	}
	most := min(e.maxBody, maxHeld)
	n := r.ContentLength
	if n < 0 {
		n = most
	}
	if n > most {
		return nil, errBodyTooLarge
	}
	if !e.settings.http.bodies.Take(c.subject, n) {
		return nil, errBodies
	}
	c.held += n
	var w watch
	ctx := w.start(r.Context(), &sender{e, cred, c.request}, defaultRecheck, c.writer)
	defer w.stop()
	buf := bytes.NewBuffer(make([]byte, 0, max(r.ContentLength, 0)+bytes.MinRead))
	_, err := buf.ReadFrom(io.LimitReader(&gate{body: r.Body, watch: &w}, most+1))
	body := buf.Bytes()
	if w.ended.Load() {
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok || int64(len(body)) > most {
		return nil, errBodyTooLarge
	}
	if err != nil {
		return nil, badRequest("the body ended early")
	}
	if spare := n - int64(cap(body)); spare > 0 { // its length was not known
		e.settings.http.bodies.Leave(c.subject, spare)
		c.held -= spare
	}
	return body, nil
}

func replaceBody(r *http.Request, body []byte) {
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.ContentLength = int64(len(body))
	r.TransferEncoding, r.Trailer = nil, nil
	if r.Header["Content-Length"] != nil {
		r.Header.Set("Content-Length", strconv.Itoa(len(body)))
	}
}

// isJSON reports whether the handler can read the body only as JSON in UTF-8.
func isJSON(r *http.Request) bool {
	if len(r.Header["Content-Type"]) != 1 || len(r.Header["Content-Encoding"]) != 0 {
		return false
	}
	if r.Header["Content-Type"][0] == "application/json" {
		return true
	}
	media, params, err := mime.ParseMediaType(r.Header["Content-Type"][0])
	if err != nil || media != "application/json" {
		return false
	}
	for k, v := range params {
		if k != "charset" || !strings.EqualFold(v, "utf-8") {
			return false
		}
	}
	return true
}

// mediaType returns the type of the body without its parameters, or "".
func mediaType(r *http.Request) string {
	if len(r.Header["Content-Type"]) == 0 {
		return ""
	}
	media, _, err := mime.ParseMediaType(r.Header["Content-Type"][0])
	if err != nil {
		return ""
	}
	return media
}

// isForm reports whether r.ParseForm or r.ParseMultipartForm could read the body. It
// also reports true for an invalid media type.
func isForm(r *http.Request) bool {
	for _, v := range r.Header["Content-Type"] {
		media, _, err := mime.ParseMediaType(v)
		if err != nil || media == "application/x-www-form-urlencoded" || strings.HasPrefix(media, "multipart/") {
			return true
		}
	}
	return false
}

// mayNameRequest reports whether the credential could hold a request caveat. If not,
// the body need not be buffered and hashed. Nothing here is authenticated: a false
// positive only costs the buffering, which is bounded.
func mayNameRequest(cred verify.Credential) bool {
	for _, text := range append([]string{cred.Token}, cred.Discharges...) {
		raw, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(text, capability.TextPrefix))
		if err != nil || bytes.Contains(raw, []byte("request ")) {
			return true
		}
	}
	return false
}

// path appends the segments of the request's resource. The router has checked each
// segment of the path, except for a trailing slash.
func (e *endpoint) path(out []string, r *http.Request) ([]string, error) {
	for _, s := range e.resource {
		text := s.text
		if s.wild {
			text = r.PathValue(s.text)
			if e.route.Spelling != nil {
				text = e.route.Spelling(s.text, text)
			}
		}
		if !s.multi {
			out = append(out, text)
			continue
		}
		for part := range strings.SplitSeq(text, "/") {
			out = append(out, part)
		}
	}
	if slices.Contains(out, "") {
		return nil, badRequest("an empty segment")
	}
	return out, nil
}

// value converts a query parameter to its declared type.
func value(kind capability.Kind, text string) (v capability.Value, ok bool) {
	switch kind {
	case capability.KindNumber:
		v = capability.NumberValue(text)
		return v, v.Kind() == capability.KindNumber
	case capability.KindBool:
		return capability.BoolValue(text == "true"), text == "true" || text == "false"
	}
	return capability.StringValue(text), true
}

// ClientAddr returns the caller's address. It is the address of the connection or, if
// that is a trusted proxy, the last address in X-Forwarded-For that is not a trusted
// proxy. It is invalid if the address is unknown: behind a proxy that is not configured
// as trusted, all callers would have the proxy's address. header returns the values of
// a header field, named in canonical form. The adapters use it.
func (j *judge) ClientAddr(remote string, header func(name string) []string) netip.Addr {
	addr := parseAddr(remote)
	lines := header("X-Forwarded-For")
	if !within(addr, j.proxies) {
		if len(lines) > 0 || len(header("Forwarded")) > 0 || len(header("X-Real-Ip")) > 0 {
			return netip.Addr{}
		}
		return addr
	}
	addr = netip.Addr{}
	for i := len(lines) - 1; i >= 0; i-- {
		for rest := lines[i]; ; {
			comma := strings.LastIndexByte(rest, ',')
			addr = parseAddr(strings.Trim(rest[comma+1:], " \t"))
			if !within(addr, j.proxies) {
				return addr
			}
			if comma < 0 {
				break
			}
			rest = rest[:comma]
		}
	}
	return addr
}

// parseAddr reads an address with or without a port.
func parseAddr(s string) netip.Addr {
	if ap, err := netip.ParseAddrPort(s); err == nil {
		return ap.Addr().Unmap()
	}
	if host, _, err := net.SplitHostPort(s); err == nil {
		s = host
	}
	a, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(s, "["), "]"))
	if err != nil {
		return netip.Addr{}
	}
	return a.Unmap()
}

func within(a netip.Addr, prefixes []netip.Prefix) bool {
	for _, p := range prefixes {
		if p.Contains(a) {
			return true
		}
	}
	return false
}

// checkResource checks segments that a route's function returned. A resource that no
// resource caveat could name is refused for every token, also for one without such a
// caveat.
func checkResource(segments []string) error {
	again, err := caveats.SplitResource(strings.Join(segments, "/"))
	if err != nil {
		return err
	}
	if len(again) != len(segments) {
		return errors.New("a resource segment that holds a slash")
	}
	return nil
}
