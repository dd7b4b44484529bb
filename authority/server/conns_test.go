package server

import (
	"context"
	"net"
	"testing"
)

// address is a connection with a fixed remote address.
type address struct {
	net.Conn
	from net.Addr
}

// RemoteAddr implements net.Conn.
func (a address) RemoteAddr() net.Addr { return a.from }

// visitors is a listener that accepts the connections which a test sends.
type visitors struct {
	net.Listener
	come chan net.Conn
}

// Accept implements net.Listener.
func (v visitors) Accept() (net.Conn, error) { return <-v.come, nil }

// TestConnectionsAreShared: a full listener accepts every new connection and closes one
// of the caller with the most. Connections without a credential are closed first. One
// credential can hold all connections except the reserved sixteenth and those of other
// credentials.
func TestConnectionsAreShared(t *testing.T) {
	const size = 64
	v := visitors{come: make(chan net.Conn, 1)}
	cs := newConns(v, size)
	type visitor struct {
		c    *conn
		peer net.Conn
	}
	var all []visitor
	connect := func(from string, subject string) visitor {
		t.Helper()
		ours, theirs := net.Pipe()
		v.come <- address{ours, &net.TCPAddr{IP: net.ParseIP(from), Port: 1}}
		c, err := cs.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if subject != "" {
			claimConn(withConn(context.Background(), c), caller{subject: subject})
		}
		all = append(all, visitor{c.(*conn), theirs})
		return all[len(all)-1]
	}
	open := func(v visitor) bool {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		return cs.strangers.Has(v.c) || cs.known.Has(v.c)
	}
	count := func(c caller) (n int) {
		for _, v := range all {
			if open(v) && v.c.caller == c {
				n++
			}
		}
		return n
	}
	service, operator := connect("192.0.2.1", "service:files"), connect("192.0.2.2", "root")
	neighbour := connect("192.0.2.3", "")
	first := connect("192.0.2.66", "")
	for range 10 * size {
		connect("192.0.2.66", "")
	}
	if open(first) {
		t.Error("a full listener closes nothing")
	}
	if _, err := first.peer.Read(make([]byte, 1)); err == nil {
		t.Error("a connection that lost its place goes on")
	}
	if !open(service) || !open(operator) || !open(neighbour) {
		t.Error("the connections of one address push out others'")
	}
	// The same for one credential.
	for range 10 * size {
		connect("192.0.2.66", "greedy")
	}
	newcomer := connect("192.0.2.4", "")
	if !open(service) || !open(operator) || !open(newcomer) {
		t.Error("the connections of one credential push out others'")
	}
	if n := count(caller{subject: "greedy"}); n < size/2 {
		t.Errorf("one credential has %d of %d connections, though nobody else wants them", n, size)
	}
	service.c.Close()
	service.c.Close()
	for n := 0; n < size; n++ {
		connect("192.0.2.5", "")
	}
	if n := cs.strangers.Len() + cs.known.Len(); n != size || !open(operator) {
		t.Errorf("%d connections are counted, not %d", n, size)
	}
}
