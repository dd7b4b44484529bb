// Package server serves an authority over HTTPS: the JSON endpoints of package api, on
// net/http with HTTP/2 and TLS 1.3.
//
// Create a server with [New] for an [authority.Authority], then call [Server.Serve]
// with a listener. A request passes these steps in order: the validity of its credential; its
// caller's share of memory, and its body; its lane; the credential's permission for the
// endpoint's action and resource; and then the authority. A refusal is a problem document
// (RFC 9457) with a stable code and a random reference. The log line with the same
// reference gives the reason.
//
// A refusal of the caller's own credential has status 401 or 403. A refusal of a token
// in the body (to lease from, derive from or verify) has status 422, so that a verifier
// can tell the two apart.
package server

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/sync/semaphore"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats/pop"
)

// Config configures a Server.
type Config struct {
	// Authority is the node to serve. Required.
	Authority *authority.Authority
	// Logger receives failures, and refusals with their reasons. nil: none.
	Logger *slog.Logger
	// TLS replaces the authority's own TLS configuration, for example to use other
	// certificates. TLS 1.3 is always required. nil: Authority.TLSConfig.
	TLS *tls.Config
	// ClientSecrets is the directory of broker.Broker.ClientSecrets. Empty: none.
	ClientSecrets string
	// Limits limits the resources that callers can use. Zero values are the defaults.
	Limits Limits
	// HideMetrics removes /metrics from this listener. Server.ServeMetrics serves it
	// elsewhere.
	HideMetrics bool
	// TracerProvider receives a span for each call with a genuine credential, as a
	// child of the caller's span (W3C traceparent). Feeds, probes and calls by
	// strangers have no span. nil: none.
	TracerProvider trace.TracerProvider

	// Now is the clock for verifying credentials. nil: the authority's.
	Now func() time.Time
	// Rand is the source of random references. nil: crypto/rand.Reader.
	Rand io.Reader
}

// Limits limits the resources that callers can use. Zero values are the defaults.
type Limits struct {
	Connections int           // open connections; 0: 4096
	Issues      int           // concurrent issues and derivations, more are refused with 429; 0: 512
	Revocations int           // concurrent revocations; 0: 1024
	Leases      int           // concurrent lease requests and returns; 0: 1024
	Attest      int           // concurrent attestations, more are refused with 429; 0: 256
	Reads       int           // all other concurrent calls; 0: 1024
	Strangers   int           // concurrent calls without a credential; 0: 256
	Streams     int           // open feeds; 0: 2048
	PerCaller   int           // open feeds of one caller; 0: 64
	Memory      int           // bytes for requests in progress; 0: 256 MiB, or 64 KiB for each connection
	Timeout     time.Duration // of a call; 0: 15 s
	Grace       time.Duration // for calls in progress when Serve's context ends; 0: 10 s
}

const (
	maxHeader         = 96 << 10 // a token of MaxTextSize, plus discharges
	readHeaderTimeout = 5 * time.Second
	idleTimeout       = 2 * time.Minute
	feedWriteTimeout  = 10 * time.Second // a client that reads nothing for this long is disconnected
	metricsConns      = 64               // each can hold an unread answer
	maxProofs         = 1 << 17          // proofs of possession remembered at a time, against replay
)

func orInt(v *int, def int) {
	if *v <= 0 {
		*v = def
	}
}

func (l *Limits) complete() {
	orInt(&l.Connections, 4096)
	orInt(&l.Issues, 512)
	orInt(&l.Revocations, 1024)
	orInt(&l.Leases, 1024)
	orInt(&l.Attest, 256)
	orInt(&l.Reads, 1024)
	orInt(&l.Strangers, 256)
	orInt(&l.Streams, 2048)
	orInt(&l.PerCaller, 64)
	orInt(&l.Memory, max(256<<20, l.Connections*64<<10))
	if l.Timeout <= 0 {
		l.Timeout = 15 * time.Second
	}
	if l.Grace <= 0 {
		l.Grace = 10 * time.Second
	}
}

// Server serves one authority. It is safe for concurrent use.
type Server struct {
	cfg         Config
	a           *authority.Authority
	log         *slog.Logger
	verifier    *verify.Verifier
	proofs      *pop.Verifier
	grantProofs sync.Map // a *pop.Verifier for each result of Authority.GrantVerifier
	mux         *http.ServeMux
	broker      *broker.Broker
	certificate atomic.Pointer[broker.Certificate] // of the public listener
	public      *room                              // bytes for requests of the public listener
	memory      *room                              // bytes for requests in progress
	streams     *room                              // open feeds
	snapshots   *room                              // feeds that send a snapshot
	surveys     *room                              // see inTurn
	root        rootAlarm
	refusals    *refusals
	lanes       lanes
	passing     lanes // calls that this node forwards to the leader
	metrics     *metrics
	spans       trace.Tracer
	grants      sync.Pool

	underWay atomic.Int64 // requests with a running handler
	backup   sync.Mutex   // held during a backup: only one runs at a time

	told     atomic.Pointer[toldLine]
	feeds    context.Context // ends when the feeds must end
	endFeeds context.CancelFunc
}

// New returns a server that does not listen yet.
func New(cfg Config) (*Server, error) {
	if cfg.Authority == nil {
		return nil, errors.New("server: no authority")
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Now == nil {
		cfg.Now = cfg.Authority.Now
	}
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	cfg.Limits.complete()
	s := &Server{
		cfg: cfg, a: cfg.Authority, log: cfg.Logger, verifier: cfg.Authority.AdminVerifier(),
		mux:    http.NewServeMux(),
		spans:  tracer(cfg.TracerProvider),
		grants: sync.Pool{New: func() any { return new(verify.Grant) }},
	}
	if s.verifier == nil {
		return nil, errors.New("server: the authority has no verifier")
	}
	// Credentials of the audience writ are sent only to nodes of this cluster, under
	// any of their addresses. So the Host header can be trusted here.
	var err error
	if s.proofs, err = s.newProofs(); err != nil {
		return nil, fmt.Errorf("server: %w", err)
	}
	s.feeds, s.endFeeds = context.WithCancel(context.Background())
	s.lanes, s.passing = newLanes(&cfg.Limits), newPassing()
	s.memory = newRoom(cfg.Limits.Memory, aQuarter(cfg.Limits.Memory), true)
	s.memory.strangers = semaphore.NewWeighted(int64(cfg.Limits.Memory / 2))
	s.refusals = newRefusals()
	s.streams = newRoom(cfg.Limits.Streams, cfg.Limits.PerCaller, true)
	s.snapshots = newRoom(cfg.Limits.Streams, snapshotsPerCaller, false)
	s.surveys = newRoom(surveysAtOnce, 1, false)
	s.metrics = newMetrics(s)
	for _, rt := range routes() {
		s.mux.Handle(rt.method+" "+rt.pattern, s.serve(rt))
	}
	s.mux.HandleFunc(missPattern, s.miss)
	s.root = newRootAlarm(s.metrics.registry)
	s.mount()
	// Keep this last: forwarded calls can arrive from here on, and need everything
	// above.
	s.a.HandleForwarded(s.answerForwarded)
	return s, nil
}

// Handler returns the API as an http.Handler. Serve it only over TLS.
func (s *Server) Handler() http.Handler { return http.HandlerFunc(s.dispatch) }

// Metrics returns a handler for the metrics alone, for a separate listener.
func (s *Server) Metrics() http.Handler { return s.metrics.handler() }

// ServeMetrics is like Serve, for the metrics alone, in plain HTTP.
func (s *Server) ServeMetrics(ctx context.Context, ln net.Listener) error {
	metrics := s.Metrics()
	return s.listen(ctx, newConns(ln, metricsConns), nil, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer takeHeader(r)()
		metrics.ServeHTTP(w, r)
	}), func() {})
}

// Registry returns the registry of the server's metrics.
func (s *Server) Registry() *prometheus.Registry { return s.metrics.registry }

// Serve serves ln until ctx ends. It then ends the feeds, lets calls in progress finish
// within the grace period, and returns nil. It closes ln.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	cfg := s.cfg.TLS
	if cfg == nil {
		cfg = s.a.TLSConfig()
	}
	if cfg == nil {
		ln.Close()
		return errors.New("server: no TLS configuration")
	}
	cfg = cfg.Clone()
	cfg.MinVersion = tls.VersionTLS13
	return s.listen(ctx, newConns(ln, s.cfg.Limits.Connections), cfg, s.Handler(), s.endFeeds)
}

// listen serves ln until ctx ends, without TLS if cfg is nil. It calls ending before it waits for
// calls in progress.
func (s *Server) listen(ctx context.Context, ln *conns, cfg *tls.Config, h http.Handler, ending func()) error {
	if cfg != nil {
		cfg = limitHandshakes(cfg, handshakesAtATime())
	}
	srv := &http.Server{
		Handler:           h,
		TLSConfig:         cfg,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       s.cfg.Limits.Timeout,
		WriteTimeout:      s.cfg.Limits.Timeout + 5*time.Second,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		ConnContext:       func(ctx context.Context, c net.Conn) context.Context { return withConn(s.withPins(ctx), c) },
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: 256,
			// Data that a handler has not read yet uses memory. A feed's request body
			// is an endless series of pings.
			MaxReceiveBufferPerConnection: 64 << 10,
			MaxReceiveBufferPerStream:     64 << 10,
			SendPingTimeout:               15 * time.Second,
			PingTimeout:                   10 * time.Second,
			WriteByteTimeout:              feedWriteTimeout,
		},
	}
	served := make(chan error, 1)
	go func() {
		if cfg == nil {
			served <- srv.Serve(ln)
		} else {
			served <- srv.ServeTLS(ln, "", "")
		}
	}()
	select {
	case err := <-served:
		ending()
		return fmt.Errorf("server: %w", err)
	case <-ctx.Done():
	}
	ending()
	return s.shutDown(ctx, srv, served)
}

// goAway is how long clients have to notice that their idle connection is closing.
// http.Server.Shutdown alone would wait for the whole grace period if a connection
// opened while it started.
const goAway = 1500 * time.Millisecond

// shutDown lets calls in progress finish within the grace period.
func (s *Server) shutDown(ctx context.Context, srv *http.Server, served <-chan error) error {
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.cfg.Limits.Grace)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- srv.Shutdown(grace) }()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	begun := time.Now()
	for {
		select {
		case err := <-done:
			if err != nil {
				srv.Close()
			}
			if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
				err = nil // the grace period is over, or no longer needed
			}
			if end := <-served; err == nil && !errors.Is(end, http.ErrServerClosed) {
				err = end
			}
			if err != nil {
				return fmt.Errorf("server: %w", err)
			}
			return nil
		case <-tick.C:
			if s.underWay.Load() == 0 && time.Since(begun) > goAway {
				cancel() // Shutdown returns, and Close closes the remaining connections
				srv.Close()
			}
		}
	}
}

func (s *Server) newProofs() (*pop.Verifier, error) {
	return pop.New(pop.Config{UnsafeTrustHost: true, RefuseCertificates: true, MaxReplays: maxProofs, Now: s.cfg.Now})
}

// forGrant returns the verifiers of a grant and of its proofs.
func (s *Server) forGrant(id capability.TokenID) (*verify.Verifier, *pop.Verifier, error) {
	v, err := s.a.GrantVerifier(id)
	if err != nil {
		return nil, nil, err
	}
	proofs, ok := s.grantProofs.Load(v)
	if !ok {
		fresh, err := s.newProofs()
		if err != nil {
			return nil, nil, err
		}
		proofs, _ = s.grantProofs.LoadOrStore(v, fresh)
	}
	return v, proofs.(*pop.Verifier), nil
}
