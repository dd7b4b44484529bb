// Package share has the rules by which the authority and the gateway share connections among callers.
package share

import (
	"container/list"
	"net"
	"net/netip"
)

// Network returns the caller for an address without a credential. An IPv6 /64 is one caller, since
// any host can use all of its addresses. All invalid addresses are one caller.
func Network(a netip.Addr) netip.Prefix {
	bits := 32
	if a.Is6() {
		bits = 64
	}
	p, _ := a.Prefix(bits)
	return p
}

// IP returns the IP address in a socket's address.
func IP(a net.Addr) netip.Addr {
	from, _ := netip.ParseAddrPort(a.String())
	return from.Addr().Unmap()
}

// Conns lists open connections by caller. The zero value is empty. It is not safe for concurrent use.
type Conns[Caller, Conn comparable] struct {
	of     map[Caller]*list.List // of Conn, oldest first
	places map[Conn]*list.Element
}

// Len returns the number of connections.
func (cs *Conns[Caller, Conn]) Len() int { return len(cs.places) }

// Has reports whether a connection is listed.
func (cs *Conns[Caller, Conn]) Has(c Conn) bool { return cs.places[c] != nil }

// Add lists a connection as the caller's newest.
func (cs *Conns[Caller, Conn]) Add(caller Caller, c Conn) {
	if cs.of == nil {
		cs.of, cs.places = make(map[Caller]*list.List), make(map[Conn]*list.Element)
	}
	if cs.of[caller] == nil {
		cs.of[caller] = list.New()
	}
	cs.places[c] = cs.of[caller].PushBack(c)
}

// Remove undoes Add. It reports whether the connection was listed.
func (cs *Conns[Caller, Conn]) Remove(caller Caller, c Conn) bool {
	if !cs.Has(c) {
		return false
	}
	cs.of[caller].Remove(cs.places[c])
	if delete(cs.places, c); cs.of[caller].Len() == 0 {
		delete(cs.of, caller)
	}
	return true
}

// Evict removes and returns the oldest connection of the caller with the most. Len must not be 0.
func (cs *Conns[Caller, Conn]) Evict() Conn {
	var caller Caller
	var most *list.List
	for k, l := range cs.of {
		if most == nil || l.Len() > most.Len() {
			caller, most = k, l
		}
	}
	c := most.Front().Value.(Conn)
	cs.Remove(caller, c)
	return c
}
