package quorum

import (
	"fmt"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// settles is how long a jump of the clock does not affect expiry.
const settles = time.Hour

// Steady is the node's clock, checked against the time since boot.
type Steady struct {
	Wall    func() time.Time
	Boot    func() int64                  // nanoseconds since boot, suspend included
	MaxLeap time.Duration                 // the largest jump ahead that needs no operator
	Warn    func(msg string, args ...any) // logs that the clock is no longer trusted, or is trusted again

	mu      sync.Mutex
	stamped func() int64 // the clock of the last change, Unix milliseconds; guarded by mu
	last    time.Time    // the last trusted time; zero: none yet; guarded by mu
	at      int64        // time since boot at last; guarded by mu
	sure    bool         // last was read in this process, not taken from the last change; guarded by mu
	doubts  bool         // guarded by mu

	// The smallest difference between the clock and the time since boot, in this period and in
	// the previous one.
	least  [2]int64 // guarded by mu
	period int64    // start of this period, since boot; guarded by mu
}

// Begin starts the clock at the time of the last change, which an earlier process made.
func (c *Steady) Begin(stamped func() int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stamped = stamped
	c.last, c.at, c.period, c.sure = time.UnixMilli(stamped()), c.Boot(), c.Boot(), false
	c.least[0] = c.last.UnixNano() - c.at
	c.least[1] = c.least[0]
}

// Now returns the clock's time. If that is more than MaxLeap ahead of the last trusted time
// plus the time since then, it returns that sum.
func (c *Steady) Now() time.Time {
	wall, boot := c.Wall(), c.Boot()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stamped == nil { // no reference yet
		return wall
	}
	expected := c.last.Add(time.Duration(boot - c.at))
	doubts := wall.Sub(expected) > c.MaxLeap && wall.Sub(time.UnixMilli(c.stamped())) > c.MaxLeap
	if doubts != c.doubts {
		c.doubts = doubts
		c.Warn("the clock is far ahead of the last change and the time since", "believed", !doubts, "clock", wall, "expected", expected)
	}
	if doubts {
		return expected
	}
	c.last, c.at, c.sure = wall, boot, true
	if boot-c.period >= int64(settles) {
		c.least[1], c.least[0], c.period = c.least[0], wall.UnixNano()-boot, boot
	}
	c.least[0] = min(c.least[0], wall.UnixNano()-boot)
	return wall
}

// Settled returns the time since boot plus the smallest lead of the clock in the last hour. A
// clock that was ahead for less than an hour does not affect it.
func (c *Steady) Settled() time.Time {
	c.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Unix(0, min(c.least[0], c.least[1])+c.Boot())
}

// Unsure returns an error while it is unknown which time is right: that of the last change,
// made before this process started, or the clock's, which is far ahead of it.
func (c *Steady) Unsure() error {
	c.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.doubts || c.sure {
		return nil
	}
	return &api.Error{
		Code: capability.CodeUnavailable, Detail: fmt.Sprintf("the node's clock says %s, and the last change was made at %s", c.Wall().UTC().Format(time.RFC3339), c.last.UTC().Format(time.RFC3339)),
		Hint: "set the clock, or, if it is right, run writ keys root on a node's machine",
	}
}

// Believe accepts the clock's time, because an operator has confirmed it.
func (c *Steady) Believe() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last, c.at = c.Wall(), c.Boot()
}
