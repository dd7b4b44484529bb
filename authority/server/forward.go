package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"net/http"
	"net/url"
	"slices"

	"go.opentelemetry.io/otel/propagation"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats/pop"
)

// The leader answers calls that change state. A follower forwards such a call once,
// complete with its credential. The leader runs it as if it had received it directly,
// and verifies everything again.

// forwardedHeaders are the request headers that the leader needs.
var forwardedHeaders = []string{"Authorization", "Content-Type", "Content-Encoding", "Traceparent", "Tracestate",
	pop.Header, api.HeaderRequestID, verify.DischargesHeader}

// answeredHeaders are the headers of the leader's response that the client gets.
var answeredHeaders = []string{"Content-Type", "Retry-After", "Www-Authenticate", "Dpop-Nonce"}

type forwardedKey struct{}

// local reports whether any node can answer the call.
func (rt *route) local() bool {
	return rt.method == http.MethodGet || slices.Contains([]string{"registered", "reportUses", "tryDetectors", "verify", "signBinding", "oauthIntrospect"}, rt.id)
}

// forward sends the call to the leader. It returns nil if this node answers the call
// itself.
func (x *exchange) forward() (*authority.Answer, error) {
	if x.route.local() || x.s.a.Leads() || x.ctx().Value(forwardedKey{}) != nil {
		return nil, nil
	}
	// The removal closes this node's connection to the leader, and the answer cannot be fetched again.
	if x.route.id == "removeCompromised" && x.r.PathValue("node") == x.s.a.NodeID() {
		return nil, &api.Error{Code: api.CodeNotLeader, Detail: "a node does not forward its own removal; nothing was done", Hint: "ask another node"}
	}
	f := &authority.Forwarded{
		Method: x.r.Method, URI: x.r.URL.RequestURI(), Host: x.r.Host, Remote: x.r.RemoteAddr,
		Header: make(map[string][]string), Body: x.body,
	}
	for _, name := range forwardedHeaders {
		if v := x.r.Header.Values(name); len(v) > 0 {
			f.Header[http.CanonicalHeaderKey(name)] = v // http.Header spells DPoP as Dpop
		}
	}
	propagation.TraceContext{}.Inject(x.ctx(), propagation.HeaderCarrier(f.Header)) // parent of the leader's span
	leave, ok := x.s.passing[x.lane()].enter(x.ctx(), x.party, 1)
	if !ok {
		return nil, errOverloaded
	}
	defer leave()
	return x.s.a.Forward(x.ctx(), f)
}

// passBack sends the leader's response to the client.
func (x *exchange) passBack(answer *authority.Answer) {
	h := x.w.Header()
	for _, name := range answeredHeaders {
		if v := answer.Header[name]; len(v) > 0 {
			h[name] = v
		}
	}
	h.Set(api.HeaderLeader, answer.Node)
	x.status = answer.Status
	x.w.WriteHeader(answer.Status)
	_, _ = x.w.Write(answer.Body)
}

// answerForwarded runs a call that another node has forwarded.
func (s *Server) answerForwarded(ctx context.Context, f *authority.Forwarded) *authority.Answer {
	w := &recorder{header: make(http.Header), status: http.StatusOK}
	u, err := url.ParseRequestURI(f.URI)
	if err != nil {
		return &authority.Answer{Status: http.StatusBadRequest}
	}
	r := &http.Request{
		Method: f.Method, URL: u, RequestURI: f.URI, Host: f.Host, RemoteAddr: f.Remote, Header: f.Header,
		Proto: "HTTP/2.0", ProtoMajor: 2, TLS: &tls.ConnectionState{HandshakeComplete: true},
		Body: http.NoBody, ContentLength: int64(len(f.Body)),
	}
	if len(f.Body) > 0 {
		r.Body = readCloser{bytes.NewReader(f.Body)}
	}
	dispatch := s.dispatch
	if f.Public {
		dispatch = s.dispatchPublic
	}
	dispatch(w, r.WithContext(context.WithValue(ctx, forwardedKey{}, true)))
	return &authority.Answer{Status: w.status, Header: w.header, Body: w.body.Bytes()}
}

type readCloser struct{ *bytes.Reader }

func (readCloser) Close() error { return nil }

// recorder records a response for the forwarding node.
type recorder struct {
	header http.Header
	status int
	wrote  bool
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (w *recorder) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *recorder) WriteHeader(status int) {
	if !w.wrote {
		w.status, w.wrote = status, true
	}
}

// Write implements http.ResponseWriter.
func (w *recorder) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	return w.body.Write(b)
}
