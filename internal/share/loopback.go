package share

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
)

// maxUnclaimed is the most connections of a loopback server that have shown no secret.
const maxUnclaimed = 1024

type claimKey struct{}

// Loopback bounds the TCP connections of a server that other accounts on the machine can reach. When
// too many are unclaimed, the oldest is closed. Addresses do not count, since a local caller can
// choose its own. Loopback wraps ConnContext, sets ConnState, and returns s.
func Loopback(s *http.Server) *http.Server {
	var mu sync.Mutex
	var unclaimed []net.Conn // oldest first
	forget := func(c net.Conn) {
		mu.Lock()
		defer mu.Unlock()
		if i := slices.Index(unclaimed, c); i >= 0 {
			unclaimed = slices.Delete(unclaimed, i, i+1)
		}
	}
	inner := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if inner != nil {
			ctx = inner(ctx, c)
		}
		if _, ok := c.(*net.TCPConn); !ok {
			return ctx
		}
		mu.Lock()
		defer mu.Unlock()
		if unclaimed = append(unclaimed, c); len(unclaimed) > maxUnclaimed {
			_ = unclaimed[0].Close()
			unclaimed = slices.Delete(unclaimed, 0, 1)
		}
		return context.WithValue(ctx, claimKey{}, sync.OnceFunc(func() { forget(c) }))
	}
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			forget(c)
		}
	}
	return s
}

// Claim exempts a request's connection from the bound of Loopback. Call it when the request has
// shown the server's secret.
func Claim(r *http.Request) {
	if claim, ok := r.Context().Value(claimKey{}).(func()); ok {
		claim()
	}
}
