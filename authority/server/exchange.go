package server

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats/pop"
)

const (
	smallBody = 64 << 10 // fits every request of package api, except those below
	setBody   = 128 << 10
)

// exchange is one call in progress.
type exchange struct {
	s       *Server
	w       http.ResponseWriter
	r       *http.Request
	route   *route
	query   url.Values
	set     []byte // the credential's token set, with its MAC verified; nil: no credential
	token   *capability.Token
	grant   *capability.Inspection // the content of token, if it is a grant
	ofGrant *verify.Verifier       // the verifier for grant
	proof   verify.HolderProof     // the result of the proof of key possession
	body    []byte
	call    authority.Call // Caller is set once the credential is authorized
	subject string         // of the credential, for the log
	// The call uses caller's share of memory and connections, and party's share of the lanes.
	// They differ for a grant: an issuer can choose any number of subjects, so caller is the address.
	caller, party caller
	held          []func() // release functions of the memory held
	holding       int64    // its size in bytes

	status int // status of the leader's response; 0: the call was not forwarded
	start  time.Time
	span   trace.Span // a no-op span until the credential is authenticated
}

// ctx returns the call's context.
func (x *exchange) ctx() context.Context { return x.r.Context() }

// dispatch is the entry point of every request.
func (s *Server) dispatch(w http.ResponseWriter, r *http.Request) {
	s.underWay.Add(1)
	defer s.underWay.Add(-1)
	defer takeHeader(r)()
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if s.outdated(r.Context()) {
		h.Set("Connection", "close")
	}
	if !canonical(r.URL) {
		s.miss(w, r)
		return
	}
	s.mux.ServeHTTP(w, r) // requests without a route go to miss
}

// Memory that a call uses in addition to its header and body, in bytes.
const (
	callCost = 16 << 10
	pageCost = 4 << 20 // of a list response
)

// smallCall is the memory that each connection can use for one call when its caller has no room,
// in bytes. It is enough for a probe, a revocation or an exchange.
const smallCall = 32 << 10

// hold reserves n bytes of the caller's share of memory until the call is answered.
func (x *exchange) hold(n int64) error {
	leave, ok := x.s.memory.enter(x.ctx(), x.caller, n)
	if !ok && n <= smallCall {
		leave, ok = spare(x.ctx())
	}
	if !ok {
		x.s.hurry(x.w)
		return errOverloaded
	}
	x.held, x.holding = append(x.held, leave), x.holding+n
	return nil
}

func (x *exchange) release() {
	for _, leave := range x.held {
		leave()
	}
}

// hurry limits how long a refusal takes. While it waits for a caller that sends or reads
// nothing, it uses memory that counts for nobody.
func (s *Server) hurry(w http.ResponseWriter) {
	c, now := http.NewResponseController(w), time.Now()
	_ = c.SetReadDeadline(now.Add(time.Second)) // net/http first reads up to 256 KiB of the body
	_ = c.SetWriteDeadline(now.Add(2 * time.Second))
}

// valueCost is the memory that each header value takes besides its text, in bytes.
const valueCost = 32

// headerSize returns the size of a request's header in bytes.
func headerSize(r *http.Request) (n int64) {
	n = int64(len(r.RequestURI))
	for name, values := range r.Header {
		for _, v := range values {
			n += int64(len(name)+len(v)) + valueCost
		}
	}
	return n
}

// canonical reports whether ServeMux handles the path unchanged. ServeMux redirects
// other paths, or treats an escaped slash as part of a name.
func canonical(u *url.URL) bool {
	return path.Clean("/"+u.Path) == u.Path && !strings.Contains(strings.ToLower(u.EscapedPath()), "%2f")
}

// missPattern is the ServeMux pattern for unknown paths and methods. Without it,
// ServeMux answers them in plain text.
const missPattern = "/"

// miss answers requests for unknown endpoints.
func (s *Server) miss(w http.ResponseWriter, r *http.Request) {
	start := time.Now()
	s.hurry(w)
	var allow []string
	methods := []string{http.MethodGet, http.MethodPost, http.MethodDelete}
	if !canonical(r.URL) {
		methods = nil
	}
	for _, m := range methods {
		probe := &http.Request{Method: m, URL: r.URL, Host: r.Host}
		if _, pattern := s.mux.Handler(probe); pattern != missPattern && m != r.Method {
			allow = append(allow, m)
		}
	}
	err := errNotFound
	if len(allow) != 0 {
		w.Header().Set("Allow", strings.Join(allow, ", "))
		err = &api.Error{Status: http.StatusMethodNotAllowed, Code: api.CodeInvalid, Detail: "this endpoint knows " + strings.Join(allow, ", ")}
	}
	s.metrics.observe("none", s.writeProblem(w, r, "none", "", err).Status, time.Since(start))
}

// serve returns the handler of a route. All endpoints run through it.
func (s *Server) serve(rt *route) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		start := time.Now()
		if rt.stream == nil {
			ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Limits.Timeout)
			defer cancel()
			r = r.WithContext(authority.WithRemote(ctx, remote(r)))
		}
		x := &exchange{s: s, w: w, r: r, route: rt, start: start, span: noop.Span{}, caller: stranger(remote(r))}
		x.party = x.caller
		defer x.release()
		if rt.duplex() {
			defer x.duplex()()
		}
		status, code, reference := http.StatusOK, api.Code(""), ""
		if err := x.run(); err != nil {
			if status = refuse(err).Status; status == http.StatusUnauthorized {
				s.proofs.Answer(w.Header(), status, x.proof)
			}
			told := s.writeProblem(w, x.r, rt.name(), x.subject, err)
			code, reference = told.Code, told.Reference
		} else {
			if rt.status != 0 {
				status = rt.status
			}
			if x.status != 0 {
				status = x.status
			}
			x.logAnswer(status)
		}
		x.endSpan(status, code, reference)
		if rt.stream == nil {
			s.metrics.observe(rt.name(), status, time.Since(start))
		} else {
			s.metrics.count(rt.name(), status)
		}
	})
}

func (x *exchange) run() error {
	var err error
	if x.route.raw == nil {
		err = x.authenticate()
	}
	if err := x.hold(callCost + headerSize(x.r) + x.bodySize()); err != nil {
		return err
	}
	if err != nil {
		return err
	}
	if x.route.raw != nil { // probes and public information
		return x.route.raw(x)
	}
	if err := x.readQuery(); err != nil {
		return err
	}
	if err := x.readBody(); err != nil {
		return err
	}
	if err := x.readRequestID(); err != nil {
		return err
	}
	x.w.Header().Set(api.HeaderNode, x.s.a.NodeID())
	if x.route.method == http.MethodGet {
		x.w.Header().Set(api.HeaderAge, strconv.FormatInt(x.s.a.Age().Milliseconds(), 10))
	}
	if x.route.stream != nil {
		return x.route.stream(x)
	}
	out, answer, err := x.answer()
	switch {
	case err != nil:
		return err
	case answer != nil:
		x.passBack(answer)
		return nil
	}
	return x.write(out)
}

// answer runs the endpoint, here or at the leader. The call holds its place in the lane
// only after the request is read and before the response is written, so that a slow
// client does not block others.
func (x *exchange) answer() (out any, answer *authority.Answer, err error) {
	if x.route.param(paramLimit.name) != nil {
		if err := x.hold(pageCost); err != nil {
			return nil, nil, err
		}
	}
	leave, ok := x.s.lanes[x.lane()].enter(x.ctx(), x.party, 1)
	if !ok {
		return nil, nil, errOverloaded
	}
	defer leave()
	if answer, err = x.forward(); answer != nil || err != nil {
		return nil, answer, err
	}
	out, err = x.route.handle(x)
	return out, nil, err
}

func (x *exchange) write(out any) error {
	status := x.route.status
	if out == nil {
		x.w.WriteHeader(http.StatusNoContent)
		return nil
	}
	body, err := json.Marshal(out)
	if err != nil {
		return err
	}
	// The answer stays in memory until the client reads it. The answer to a change is small, and
	// must not be refused.
	if more := int64(len(body)) - x.holding; more > 0 && x.route.method == http.MethodGet {
		if err := x.hold(more); err != nil {
			return err
		}
	}
	if status == 0 {
		status = http.StatusOK
	}
	x.w.Header().Set("Content-Type", "application/json")
	x.w.WriteHeader(status)
	_, _ = x.w.Write(append(body, '\n'))
	return nil
}

// authenticate reads the credential and verifies its MAC before the body is read, so
// that a stranger costs only a few microseconds. clear checks the permissions.
func (x *exchange) authenticate() error {
	authorization := x.r.Header["Authorization"]
	if x.route.action == "" || len(authorization) == 0 && x.route.anonymous {
		return nil
	}
	cred, err := verify.ReadCredential(authorization, x.r.Header[verify.DischargesHeader])
	if err != nil {
		return credentialRefusal(err)
	}
	if secret, basic := x.basic(); basic {
		cred.Token = secret
	}
	if cred.Token == "" {
		return errNoCredential
	}
	token, err := cred.Whole()
	if err != nil {
		return credentialRefusal(err)
	}
	set := token.Bytes()
	if _, err := x.s.verifier.Authenticate(x.ctx(), set, nil); err != nil {
		return credentialRefusal(err)
	}
	in, err := token.Inspect()
	if err != nil {
		return credentialRefusal(err)
	}
	proofs := x.s.proofs
	if terms.IsGrant(in) {
		if x.route.lane != laneExchanges {
			return errGrantElsewhere
		}
		if x.ofGrant, proofs, err = x.s.forGrant(in.Identifier.ID); err != nil {
			return err
		}
		x.grant = in
	}
	x.set, x.token, x.proof, x.subject = set, token, proofs.HTTP(x.r, cred.Token), in.Identifier.Subject
	x.startSpan()
	if x.subject == state.RootSubject {
		x.rootUsed()
	}
	if !x.usable() {
		return nil // clear gives the reason, at the leader if the call goes there
	}
	x.party = caller{subject: x.s.a.ShareName(x.subject), narrowed: len(in.Caveats) > in.Identifier.Issued}
	if x.grant == nil {
		x.caller = x.party
		claimConn(x.ctx(), x.caller)
	}
	return nil
}

// verifier returns the verifier for the call's credential.
func (x *exchange) verifier() *verify.Verifier {
	if x.grant != nil {
		return x.ofGrant
	}
	return x.s.verifier
}

// usable reports whether this node knows no reason to refuse every call of the credential. A
// credential that has ended, or that comes without its key, must not use its subject's shares.
func (x *exchange) usable() bool {
	g := x.s.grants.Get().(*verify.Grant)
	defer x.s.grants.Put(g)
	request := x.request(nil)
	request.AnyCall = true
	err := x.verifier().DryRun(x.ctx(), g, x.set, request)
	// These two are checked last, and mean only that this node is behind.
	return err == nil || errors.Is(err, capability.CodeUnregistered) || errors.Is(err, capability.CodeStaleRevocations)
}

// request returns the verification request for the credential.
func (x *exchange) request(resource []string) *verify.Request {
	return &verify.Request{
		Now: x.s.cfg.Now(), Service: api.AdminAudience, Action: x.route.action, Resource: resource,
		Client: remote(x.r), Holder: x.proof, Context: pop.Facts(x.proof),
	}
}

// clear verifies that the credential allows the route's action on every resource, and
// sets the caller. Only the first check spends call budget. A resource that the route
// does not declare is refused, which keeps the route table complete.
func (x *exchange) clear(resources ...[]string) error {
	if x.set == nil {
		return errNoCredential
	}
	if len(resources) == 0 {
		return errors.New("an endpoint without a resource")
	}
	g := x.s.grants.Get().(*verify.Grant)
	defer x.s.grants.Put(g)
	for i, res := range resources {
		if !slices.ContainsFunc(x.route.on, func(known []string) bool { return names(known, res) }) {
			return fmt.Errorf("%s is not about %q", x.route.name(), res)
		}
		verify := x.verifier().Verify
		if i > 0 {
			verify = x.verifier().DryRun
		}
		if err := x.caughtUp(func() error { return verify(x.ctx(), g, x.set, x.request(res)) }); err != nil {
			r := credentialRefusal(err)
			if r.Status == http.StatusForbidden {
				r.Hint = "this takes the action " + x.route.action + " on " + strings.Join(strings.Fields(x.route.needs)[1:], ", ") + ": writ help permissions"
				if res[0] == "audiences" && len(res) > 1 {
					other, _ := errors.AsType[*api.Error](x.s.a.Entitled(authority.Caller{Name: x.subject}, res[1]))
					if other != nil {
						r.Detail, r.Hint = other.Detail, "remove the service, and add it again with each audience: writ service add --help"
					}
				}
			}
			return r
		}
	}
	x.setCaller(g)
	return nil
}

// identify sets the caller if the credential is genuine: if it would allow some call now, from
// this client and with this proof.
func (x *exchange) identify() error {
	g := x.s.grants.Get().(*verify.Grant)
	defer x.s.grants.Put(g)
	request := x.request(nil)
	request.AnyCall = true
	if err := x.caughtUp(func() error { return x.verifier().DryRun(x.ctx(), g, x.set, request) }); err != nil {
		return credentialRefusal(err)
	}
	x.setCaller(g)
	return nil
}

func (x *exchange) setCaller(g *verify.Grant) {
	x.call.Caller = authority.Caller{Name: g.Subject(), Token: g.ID(), Branches: g.AppendBranches(nil), Audience: g.Audience(), Credential: x.token}
}

// caughtUp verifies a token. If this node does not know the token, it catches up and verifies
// again, since another node may have issued it a moment ago.
func (x *exchange) caughtUp(verify func() error) error {
	err := verify()
	if errors.Is(err, capability.CodeUnregistered) {
		if x.s.a.CatchUp(x.ctx()) {
			return verify()
		} else if !x.s.a.Leads() {
			return errCannotTell
		}
	}
	return err
}

// also verifies an authorized credential against the route's also permission, for calls
// with that additional effect.
func (x *exchange) also() error {
	action, resource, _ := strings.Cut(x.route.also, " ")
	return x.alsoFor("end credentials of operators or services", action, resource)
}

// alsoFor verifies an authorized credential against the permission that an effect of the call needs.
func (x *exchange) alsoFor(effect, action string, resource ...string) error {
	g := x.s.grants.Get().(*verify.Grant)
	defer x.s.grants.Put(g)
	request := x.request(resource)
	request.Action = action
	if err := x.verifier().DryRun(x.ctx(), g, x.set, request); err != nil {
		r := credentialRefusal(err)
		r.Hint = "it would " + effect + ", which also takes the action " + action + " on " + strings.Join(resource, "/")
		return r
	}
	return nil
}

// errCannotTell: this node has not seen the credential and cannot catch up to check.
// Another node may know it.
var errCannotTell = &capability.Refusal{Code: capability.CodeUnavailable, Detail: "the credential is not known here, and the node cannot catch up"}

func remote(r *http.Request) netip.Addr {
	ap, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return netip.Addr{}
	}
	return ap.Addr().Unmap()
}

// readQuery parses the query and refuses parameters that the route does not declare.
func (x *exchange) readQuery() error {
	q, err := url.ParseQuery(x.r.URL.RawQuery)
	if err != nil || len(x.r.URL.RawQuery) > 8<<10 {
		return invalid("the query cannot be read")
	}
	for name, values := range q {
		p := x.route.param(name)
		if p == nil {
			return invalid("query parameter " + strconv.QuoteToASCII(clip(name)) + " is unknown")
		}
		if len(values) > 1 && !p.many {
			return invalid("query parameter " + name + " is given twice")
		}
	}
	for _, p := range x.route.params {
		if p.required && !p.path && len(q[p.name]) == 0 {
			return invalid("query parameter " + p.name + " is missing")
		}
	}
	x.query = q
	return nil
}

func clip(s string) string { return s[:min(len(s), 64)] }

// number reads a query parameter as a non-negative decimal in canonical form.
func (x *exchange) number(name string, def uint64) (uint64, error) {
	v := x.query.Get(name)
	if v == "" {
		return def, nil
	}
	n, err := strconv.ParseUint(v, 10, 63)
	if err != nil || strconv.FormatUint(n, 10) != v {
		return 0, invalid("query parameter " + name + " is no number")
	}
	return n, nil
}

// duplex allows the response, or a refusal, to start before the request body ends. By
// default net/http first reads the whole body, which may never end. Call end after the
// call, when nothing reads the body any more.
func (x *exchange) duplex() (end func()) {
	c := http.NewResponseController(x.w)
	_ = c.EnableFullDuplex() // HTTP/2 is always full duplex
	if x.r.ProtoMajor == 1 {
		x.w.Header().Set("Connection", "close") // the rest of the body must not be read as a request
	}
	return func() { _ = c.SetReadDeadline(time.Unix(1, 0)) }
}

// flag reads a boolean query parameter.
func (x *exchange) flag(name string) (bool, error) {
	switch x.query.Get(name) {
	case "true":
		return true, nil
	case "", "false":
		return false, nil
	}
	return false, invalid(name + " is true or false")
}

// readBody reads the body up to the route's limit. It does not read the body of a
// duplex route.
func (x *exchange) readBody() error {
	if x.route.request == nil {
		// Refuse an unexpected body instead of ignoring it.
		if x.r.ContentLength > 0 || x.r.ContentLength < 0 && !empty(x.r.Body) {
			return invalid("this endpoint takes no body")
		}
		return nil
	}
	if x.route.duplex() && x.r.ContentLength == 0 {
		return nil
	}
	want := x.route.contentType
	if want == "" {
		want = "application/json"
	}
	if t, params, err := mime.ParseMediaType(x.r.Header.Get("Content-Type")); err != nil || t != want ||
		len(params) > 1 || len(params) == 1 && !strings.EqualFold(params["charset"], "utf-8") {
		return &api.Error{Status: http.StatusUnsupportedMediaType, Code: api.CodeInvalid, Detail: "Content-Type must be " + want}
	}
	if x.r.Header.Get("Content-Encoding") != "" {
		return &api.Error{Status: http.StatusUnsupportedMediaType, Code: api.CodeInvalid, Detail: "the body must not be encoded"}
	}
	if x.route.duplex() {
		return nil
	}
	limit := x.route.maxBody()
	if x.r.ContentLength > limit {
		return bodyTooLarge(limit)
	}
	body, err := io.ReadAll(http.MaxBytesReader(x.w, x.r.Body, limit))
	if err != nil {
		if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
			return bodyTooLarge(limit)
		}
		return &api.Error{Code: api.CodeInvalid, Detail: "the body cannot be read", Err: err}
	}
	x.body = body
	return nil
}

// maxBody returns the largest body that the route accepts, in bytes.
func (rt *route) maxBody() int64 {
	switch {
	case rt.request == nil || rt.duplex():
		return 0
	case rt.limit == 0:
		return smallBody
	}
	return rt.limit
}

// bodySize returns the memory to reserve for the body, in bytes, based on
// Content-Length.
func (x *exchange) bodySize() int64 {
	if n := x.r.ContentLength; n >= 0 {
		return min(n, x.route.maxBody())
	}
	return x.route.maxBody()
}

func bodyTooLarge(limit int64) error {
	return &api.Error{Code: api.CodeBodyTooLarge, Detail: "the body is over " + strconv.FormatInt(limit, 10) + " bytes"}
}

func empty(r io.Reader) bool {
	var b [1]byte
	n, _ := io.ReadFull(r, b[:])
	return n == 0
}

// decode parses the body as strict JSON.
func (x *exchange) decode(into any) error {
	if err := api.Decode(x.body, into); err != nil {
		return invalid(err.Error())
	}
	return nil
}

// readRequestID reads the request id of a change. It hashes the request and the
// credential's caveats: a retry has the same hash.
func (x *exchange) readRequestID() error {
	values := x.r.Header.Values(api.HeaderRequestID)
	if len(values) == 0 {
		return nil
	}
	id, err := capability.ParseTokenID(values[0])
	if err != nil || len(values) > 1 || id[6]>>4 != 7 || id[8]>>6 != 2 {
		return invalid(api.HeaderRequestID + " is not one UUIDv7")
	}
	x.call.Request = id
	h := sha256.New()
	io.WriteString(h, x.r.Method+"\n"+x.r.URL.RequestURI()+"\n")
	h.Write(x.body)
	if x.token != nil {
		// A narrower or shorter credential of the same subject must not get the response
		// made for a broader one.
		in, err := x.token.Inspect()
		if err != nil {
			return credentialRefusal(err)
		}
		// A service may renew its credential between two attempts.
		if !strings.HasPrefix(in.Identifier.Subject, api.ServicePrefix) {
			h.Write(in.Identifier.ID[:])
		}
		for _, c := range in.Caveats {
			fmt.Fprintf(h, "\n%q %x", c.Condition, c.CaveatID)
		}
	}
	h.Sum(x.call.Body[:0])
	return nil
}
