package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/approvalpage"
	"github.com/writ-dev/writ/authority/broker/console"
	"github.com/writ-dev/writ/authority/broker/oauth"
	"github.com/writ-dev/writ/internal/share"
)

// The public listener has its own connections, memory and forwarding lane. So a flood of it takes
// none of these from the API.
const (
	publicMemory = 64 << 20  // bytes for requests in progress
	publicBody   = 128 << 10 // bytes
	// leaderWait outlasts an election: some OAuth clients drop their tokens after any error.
	leaderWait = 10 * time.Second
)

// mount adds the routes of the public listener.
func (s *Server) mount() {
	b := broker.New(s.a, s.log, s.metrics.registry, s.forwardPublic)
	b.ClientSecrets = s.cfg.ClientSecrets
	b.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "writ_public_certificate_expiry_seconds", Help: "End of the public listener's certificate, in Unix seconds; 0 without one.",
	}, func() float64 {
		if c := s.certificate.Load(); c != nil {
			return float64(c.Current().Leaf.NotAfter.Unix())
		}
		return 0
	}))
	approvalpage.Mount(b)
	console.Mount(b, s.connectConsole)
	s.measureApprovals()
	mountEvents(b)
	oauth.Mount(b, s.mux)
	b.API("POST /oauth/introspect", s.mux.ServeHTTP)
	s.broker, s.public = b, newRoom(publicMemory, aQuarter(publicMemory), true)
}

// Broker returns the routes of the public listener.
func (s *Server) Broker() *broker.Broker { return s.broker }

// ServePublic is like Serve, for browsers and OAuth clients. Without a certificate,
// ln must be on a loopback address, and speaks plain HTTP.
func (s *Server) ServePublic(ctx context.Context, ln net.Listener, c *broker.Certificate) error {
	defer ln.Close()
	if err := broker.CheckURL(s.broker.Issuer); err != nil {
		return err
	}
	var cfg *tls.Config
	if s.certificate.Store(c); c != nil {
		cfg = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.Current(), nil }}
	} else if !share.IP(ln.Addr()).IsLoopback() {
		return errors.New("server: the public listener needs a certificate")
	}
	return s.listen(ctx, newConns(ln, s.cfg.Limits.Connections), cfg, http.HandlerFunc(s.dispatchPublic), func() {})
}

// dispatchPublic bounds a request, and reads its body before a handler runs.
func (s *Server) dispatchPublic(to http.ResponseWriter, r *http.Request) {
	s.underWay.Add(1)
	defer s.underWay.Add(-1)
	defer takeHeader(r)()
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Limits.Timeout)
	defer cancel()
	r = r.WithContext(authority.WithRemote(ctx, remote(r)))
	w, start := &statusWriter{to, http.StatusOK}, time.Now()
	defer func() { s.metrics.observe("public "+cmp.Or(r.Pattern, "none"), w.status, time.Since(start)) }()

	size := r.ContentLength
	if size < 0 || size > publicBody {
		size = publicBody
	}
	size += callCost + headerSize(r)
	leave, ok := s.public.enter(ctx, stranger(remote(r)), size)
	if !ok && size <= smallCall {
		leave, ok = spare(ctx)
	}
	if !ok {
		s.hurry(w)
		broker.Unavailable(w, "too many requests are under way")
		return
	}
	defer leave()
	body, err := io.ReadAll(http.MaxBytesReader(to, r.Body, publicBody))
	r.Body = io.NopCloser(bytes.NewReader(body))
	switch {
	case err != nil:
		http.Error(w, "the body is incomplete, or larger than 128 KiB", http.StatusRequestEntityTooLarge)
	case s.broker.Issuer == "":
		broker.Unavailable(w, "the leader has no public_url")
	case !canonical(r.URL):
		http.NotFound(w, r)
	default:
		s.broker.ServeHTTP(w, r)
	}
}

// forwardPublic implements broker.Forward.
func (s *Server) forwardPublic(w http.ResponseWriter, r *http.Request) (answered bool, err error) {
	if s.a.Leads() || r.Context().Value(forwardedKey{}) != nil {
		return false, nil
	}
	f := &authority.Forwarded{Public: true, Method: r.Method, URI: r.URL.RequestURI(), Host: r.Host, Remote: r.RemoteAddr, Header: r.Header.Clone()}
	http.Header(f.Header).Del(api.HeaderRequestID) // Forward would repeat the request
	if f.Body, err = io.ReadAll(r.Body); err != nil {
		return false, err
	}
	r.Body = io.NopCloser(bytes.NewReader(f.Body))
	start := time.Now()
	leave, ok := s.passing[lanePublic].enter(r.Context(), stranger(remote(r)), 1)
	if !ok {
		return false, errOverloaded
	}
	answer, err := s.a.Forward(r.Context(), f)
	for repeated := false; err != nil && r.Context().Err() == nil && time.Since(start) < leaderWait; {
		if !errors.Is(err, api.CodeNotLeader) { // a leader may have begun it
			if repeated || !oauth.IsRefresh(r.URL.Path, f.Body) {
				break
			}
			repeated = true
		}
		answer, err = s.a.Forward(r.Context(), f)
	}
	leave()
	if answer == nil {
		return false, err
	}
	for name, values := range answer.Header {
		if name == "Set-Cookie" {
			values = append(w.Header()[name], values...)
		}
		w.Header()[name] = values
	}
	w.WriteHeader(answer.Status)
	_, _ = w.Write(answer.Body)
	return true, nil
}

// statusWriter remembers the status of a response.
type statusWriter struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (w *statusWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap is for http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
