package peers

import (
	"sync"
	"time"
)

// Absences records since when members have not answered the leader. It covers only the time since
// this node began to lead.
type Absences struct {
	boot func() int64 // nanoseconds since boot

	mu    sync.Mutex
	since map[string]int64 // by node, in nanoseconds since boot; guarded by mu
}

// NewAbsences returns an empty record.
func NewAbsences(boot func() int64) *Absences {
	return &Absences{boot: boot, since: make(map[string]int64)}
}

// Note records whether a node answers now.
func (a *Absences) Note(node string, answers bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if answers {
		delete(a.since, node)
	} else if _, away := a.since[node]; !away {
		a.since[node] = a.boot()
	}
}

// Forget clears the record. A node that does not lead asks no other node.
func (a *Absences) Forget() {
	a.mu.Lock()
	defer a.mu.Unlock()
	clear(a.since)
}

// Of returns for how long a node has not answered. 0: it answers, or this node cannot tell.
func (a *Absences) Of(node string) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	since, away := a.since[node]
	if !away {
		return 0
	}
	return max(1, time.Duration(a.boot()-since))
}
