// Package room shares a bounded resource among callers.
package room

import (
	"net/netip"
	"sync"

	"github.com/writ-dev/writ/internal/share"
)

// Room bounds a resource in any unit. A caller may take a sixteenth of the free units. It can
// begin with one part of any size even if less is free, so that others cannot shut it out, until
// four times Size are taken. It is safe for concurrent use.
type Room struct {
	Size int64

	mu    sync.Mutex
	taken int64
	by    map[string]int64 // by caller
}

// Take takes n units for a caller, until Leave.
func (r *Room) Take(caller string, n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	has := r.by[caller]
	if has > 0 && has+n > (r.Size-r.taken+has)/16 || r.taken+n > 4*r.Size {
		return false
	}
	if r.by == nil {
		r.by = make(map[string]int64)
	}
	r.taken += n
	r.by[caller] += n
	return true
}

// Leave gives n units back.
func (r *Room) Leave(caller string, n int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.taken -= n
	if r.by[caller] -= n; r.by[caller] == 0 {
		delete(r.by, caller)
	}
}

// Stranger returns the caller for an address.
func Stranger(a netip.Addr) string { return share.Network(a).String() }
