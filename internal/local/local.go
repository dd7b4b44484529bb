// Package local is the local side of writ run: the server on loopback that a command calls in
// place of its upstreams. It checks the run's password, adds token and proof, and sends each
// call to the gateway. The command never gets a key, an upstream's credential, or a token that it
// can use elsewhere (see proofsPath).
//
// Start it, give the command Environ, and Close it when the command ends. A process inside a
// run calls Join to get a narrower branch for a subagent.
//
// The local side does not judge calls: the gateway does. docs/design/run.md has the design.
package local

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/internal/share"
)

// Config configures a Side. Gateway, Run and Upstreams are required.
type Config struct {
	Gateway   *Gateway
	Run       *grant.Run
	Upstreams []*description.Summary
	// Open lists further hosts that the proxy tunnels to, without a credential. See CheckOpen.
	Open []string
	// Learn receives each call of the run and its subagents. Calls to it may be concurrent.
	Learn func(Call)
	// Refused receives each HOST:PORT that the proxy refuses, once, and maxReported in all.
	// Most clients do not show a proxy's answer.
	Refused func(target string)
}

// Side is a running local side.
type Side struct {
	cfg      Config
	addr     *net.TCPAddr
	dir      *runDir
	password string // of the root branch
	open     openHosts
	caPEM    []byte
	tls      *tls.Config
	server   *http.Server
	tunnels  *handover
	root     *branch

	mu       sync.Mutex
	branches map[[sha256.Size]byte]*branch // by the hash of the password; guarded by mu
	reported map[string]bool               // guarded by mu
}

const maxReported = 20

// quiet drops the messages of net/http: standard error belongs to the command.
var quiet = log.New(io.Discard, "", 0)

// Start serves on a free port of 127.0.0.1, and on a Unix socket in a new temporary directory.
func Start(cfg Config) (_ *Side, err error) {
	s := &Side{cfg: cfg, branches: map[[sha256.Size]byte]*branch{}, reported: map[string]bool{}}
	if s.open, err = parseOpen(cfg.Open); err != nil {
		return nil, err
	}
	if s.caPEM, s.tls, err = newCertificates(cfg.Upstreams); err != nil {
		return nil, err
	}
	if s.dir, err = newRunDir(); err != nil {
		return nil, err
	}
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(err, s.dir.remove())
	}
	socket, err := net.Listen("unix", filepath.Join(s.dir.path, socketName))
	if err != nil {
		return nil, errors.Join(err, port.Close(), s.dir.remove())
	}
	s.addr = port.Addr().(*net.TCPAddr)
	s.tunnels = &handover{addr: s.addr, conns: make(chan net.Conn), closed: make(chan struct{})}
	s.root = &branch{run: cfg.Run, upstreams: cfg.Upstreams, learn: cfg.Learn}
	s.root.ctx, s.root.cancel = context.WithCancel(context.Background())
	s.password, _ = s.add(s.root) // the table is empty
	s.server = share.Loopback(&http.Server{
		Handler: http.HandlerFunc(s.serve), ErrorLog: quiet,
		ReadHeaderTimeout: 30 * time.Second, IdleTimeout: 10 * time.Minute, MaxHeaderBytes: 64 << 10,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
	})
	s.Serve(port)
	s.Serve(socket)
	s.Serve(s.tunnels)
	return s, nil
}

type connKey struct{}

// Serve serves on one more listener, in the background, until Close.
func (s *Side) Serve(ln net.Listener) { go func() { _ = s.server.Serve(ln) }() }

// Port returns the port on 127.0.0.1.
func (s *Side) Port() int { return s.addr.Port }

// Dir returns the directory with the files that Environ names. It holds no secret.
func (s *Side) Dir() string { return s.dir.path }

// Close ends all calls and removes the directory. It does not close the run.
func (s *Side) Close() error {
	s.root.cancel()
	_ = s.server.Close() // a listener of Serve may be closed already
	return s.dir.remove()
}

func (s *Side) serve(w http.ResponseWriter, r *http.Request) {
	conn := r.Context().Value(connKey{})
	b := s.find(takePassword(r.Header))
	var in *tunnel
	if c, ok := conn.(*tls.Conn); ok {
		in = c.NetConn().(*tunnel)
		b = in.branch
	}
	if b == nil || b.ctx.Err() != nil {
		status := http.StatusForbidden // after 401, tools ask for a password or log out
		if r.Method == http.MethodConnect {
			status = http.StatusProxyAuthRequired
			w.Header().Set("Proxy-Authenticate", `Basic realm="writ"`)
		}
		w.Header().Set("Connection", "close")
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(time.Second)) // net/http reads the rest of the body
		refuse(w, r, status, "wrong_password", "the call does not have the password of this run: send "+EnvPassword+" in place of a key")
		return
	}
	share.Claim(r)
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(b.ctx, cancel)()
	r = r.WithContext(ctx)
	_, socket := conn.(*net.UnixConn)
	switch {
	case in != nil && !in.agrees(r):
		s.deny(w, r, b, plainHost(r.Host), http.StatusMisdirectedRequest, "misdirected", "CONNECT, the TLS server name and Host must name the same host")
	case r.Method == http.MethodConnect:
		s.connect(w, r, b)
	case in != nil, socket, r.URL.IsAbs():
		s.forwardByHost(w, r, b)
	case r.URL.Path == proofsPath && r.Method == http.MethodPost:
		s.serveProof(w, r, b)
	case r.URL.Path == branchesPath && r.Method == http.MethodPost:
		s.serveBranch(w, r, b)
	case r.URL.Path == branchesPath && r.Method == http.MethodDelete && b != s.root:
		b.cancel()
		w.WriteHeader(http.StatusNoContent)
	default:
		s.forwardByPath(w, r, b)
	}
}
