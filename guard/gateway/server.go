package gateway

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/writ-dev/writ/guard/gateway/internal/batch"
	"github.com/writ-dev/writ/guard/internal/room"
	"github.com/writ-dev/writ/internal/share"
)

// maxStrangers is the most connections that have not carried an allowed call.
const maxStrangers = 2048

// Server returns a server for the gateway, with bounds on headers, idle time and connections.
// It has no timeout for a whole call, since calls end with their tokens.
func (g *Gateway) Server() *http.Server { return g.server(maxStrangers) }

// Listener wraps the listener below TLS, so that the server sends the frames of HTTP/2 in batches.
func Listener(l net.Listener) net.Listener { return batch.Listener{Listener: l} }

func (g *Gateway) server(strangers int) *http.Server {
	cs := &conns{size: strangers, known: room.Room{Size: maxCalls}, all: make(map[net.Conn]*conn)}
	return &http.Server{
		Handler: boundRefusals(g), ConnContext: cs.add, ConnState: cs.changed,
		ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: slog.NewLogLogger(g.log.Handler(), slog.LevelDebug),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: 128, MaxReadFrameSize: 64 << 10, SendPingTimeout: 30 * time.Second, WriteByteTimeout: time.Minute,
		},
	}
}

// maxRefusals is the size of the room for refusals that wait for their callers.
const maxRefusals = 4096

// boundRefusals resets a refused stream of HTTP/2 if its address has left too many refusals
// unread. Each holds its request in memory, and one connection can have 128.
func boundRefusals(next http.Handler) http.HandlerFunc {
	unread := &room.Room{Size: maxRefusals}
	return func(w http.ResponseWriter, r *http.Request) {
		growStack(0)
		next.ServeHTTP(w, r)
		if c, ok := r.Context().Value(connKey{}).(*conn); ok && r.ProtoMajor == 2 && w.Header().Get("Content-Type") == problemType {
			if !unread.Take(c.address, 1) {
				panic(http.ErrAbortHandler)
			}
			defer unread.Leave(c.address, 1)
			_ = http.NewResponseController(w).Flush()
		}
	}
}

// growStack gives a new goroutine the stack that a call needs, while there are few frames to
// move. Growing it later, step by step, took 3 % of the gateway's processor time.
//
//go:noinline
func growStack(i int) byte {
	var frame [8 << 10]byte
	return frame[i]
}

// conns bounds a server's connections. One counts for its address until it carries an allowed
// call, and then for the subject, within the subject's share. When strangers have too many,
// the address with the most loses its oldest.
type conns struct {
	size  int
	known room.Room

	mu        sync.Mutex
	all       map[net.Conn]*conn
	strangers share.Conns[string, *conn] // by address
}

type conn struct {
	of      *conns
	raw     net.Conn
	address string
	subject string // "" for a stranger; guarded by of.mu
}

type connKey struct{}

func (cs *conns) add(ctx context.Context, accepted net.Conn) context.Context {
	c := &conn{of: cs, raw: accepted, address: room.Stranger(share.IP(accepted.RemoteAddr()))}
	if t, ok := accepted.(*tls.Conn); ok {
		c.raw = t.NetConn() // closing it sends no alert, so it cannot block
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.strangers.Len() >= cs.size {
		_ = cs.strangers.Evict().raw.Close()
	}
	cs.all[accepted] = c
	cs.strangers.Add(c.address, c)
	return context.WithValue(ctx, connKey{}, c)
}

// changed forgets a connection that the server gives up. A WebSocket counts as a running call.
func (cs *conns) changed(accepted net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.all[accepted]; c != nil {
		delete(cs.all, accepted)
		if cs.strangers.Remove(c.address, c); c.subject != "" {
			cs.known.Leave(c.subject, 1)
		}
	}
}

// claimConn counts the connection of a request for a subject.
func claimConn(r *http.Request, subject string) {
	c, ok := r.Context().Value(connKey{}).(*conn)
	if !ok || subject == "" {
		return
	}
	cs := c.of
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c.subject == "" && cs.strangers.Has(c) && cs.known.Take(subject, 1) {
		cs.strangers.Remove(c.address, c)
		c.subject = subject
		if b, ok := c.raw.(*batch.Conn); ok && r.ProtoMajor == 2 {
			b.Start() // not before: a stranger gets no buffer
		}
	}
}
