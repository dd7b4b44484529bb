package server

import (
	"context"
	"crypto/tls"
	"net"
	"sync"

	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/internal/share"
)

// conns is a listener with a limit on open connections. When the limit is reached, it
// accepts the new connection and closes the oldest connection of the caller with the
// most. A connection counts for its IP address until a request carries a genuine
// credential, and then for the credential's subject. Connections without a credential
// are closed first, except for the last sixteenth of the limit, which is reserved for
// them. So neither strangers nor a single credential can keep others out.
type conns struct {
	net.Listener
	size    int
	headers *room // memory for incomplete headers

	mu               sync.Mutex
	strangers, known share.Conns[caller, *conn] // guarded by mu
}

// conn is one connection.
type conn struct {
	net.Conn
	of     *conns
	header header
	spare  sync.Mutex // held by the call that uses the memory of smallCall
	caller caller     // guarded by of.mu
}

func newConns(ln net.Listener, size int) *conns {
	return &conns{Listener: ln, size: size, headers: newRoom(headerMemory, aQuarter(headerMemory), true)}
}

// Accept implements net.Listener.
func (cs *conns) Accept() (net.Conn, error) {
	raw, err := cs.Listener.Accept()
	if err != nil {
		return nil, err
	}
	from := stranger(share.IP(raw.RemoteAddr()))
	c := &conn{Conn: raw, of: cs, caller: from, header: header{room: cs.headers, from: from}}
	cs.mu.Lock()
	var loses *conn
	switch {
	case cs.strangers.Len()+cs.known.Len() < cs.size:
	case cs.strangers.Len() <= cs.size/16 && cs.known.Len() > 0:
		loses = cs.known.Evict()
	default:
		loses = cs.strangers.Evict()
	}
	cs.strangers.Add(from, c)
	cs.mu.Unlock()
	if loses != nil {
		loses.Conn.Close()
	}
	return c, nil
}

// listOf returns the list for a caller's connections.
func (cs *conns) listOf(c caller) *share.Conns[caller, *conn] {
	if c.subject == "" {
		return &cs.strangers
	}
	return &cs.known
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if over := c.header.add(n); over != nil {
		return 0, over
	}
	return n, err
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.header.close()
	c.of.mu.Lock()
	c.of.listOf(c.caller).Remove(c.caller, c)
	c.of.mu.Unlock()
	return c.Conn.Close()
}

type connKey struct{}

// withConn stores the connection in the context of its requests.
func withConn(ctx context.Context, c net.Conn) context.Context {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	return context.WithValue(ctx, connKey{}, c)
}

// spare takes the connection's room for one small call. The peers' port already limits the
// number of forwarded calls.
func spare(ctx context.Context) (leave func(), ok bool) {
	if c, ok := ctx.Value(connKey{}).(*conn); ok {
		return c.spare.Unlock, c.spare.TryLock()
	}
	return func() {}, ctx.Value(forwardedKey{}) != nil
}

type pinsKey struct{}

// withPins stores the CAs that the client of a new connection may pin.
func (s *Server) withPins(ctx context.Context) context.Context {
	return context.WithValue(ctx, pinsKey{}, s.a.Pins())
}

// outdated reports whether the CA has changed since the request's connection began. The client
// then has to connect again: only a new handshake shows it whether the CA that it pins is good.
func (s *Server) outdated(ctx context.Context) bool {
	pins, ok := ctx.Value(pinsKey{}).([32]byte)
	return ok && pins != s.a.Pins() // not ok: forwarded by another node
}

// claimConn counts the request's connection for a caller that has presented a genuine
// credential.
func claimConn(ctx context.Context, who caller) {
	c, ok := ctx.Value(connKey{}).(*conn)
	if !ok {
		return // forwarded by another node
	}
	who = caller{subject: state.Account(who.subject)}
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	if c.caller != who && c.of.listOf(c.caller).Remove(c.caller, c) {
		c.caller = who
		c.of.listOf(who).Add(who, c)
	}
}
