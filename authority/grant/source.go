package grant

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

const (
	minPause   = time.Second      // between two exchanges
	maxPause   = 30 * time.Second // after repeated failures
	forcePause = 5 * time.Second  // between two renewals that a service's refusal causes
	margin     = 5 * time.Second  // a token with less time left may expire on its way
	// poll is the longest wait of a timer. Timers stop while the machine is suspended.
	poll = 30 * time.Second
	// exchangeTimeout limits one exchange, with its attestation and its retries.
	exchangeTimeout = time.Minute
)

// Token is the result of an exchange. It prints redacted.
type Token struct {
	Text string // the credential
	ID   capability.TokenID

	waits    bool      // some of its calls need an approval
	notAfter time.Time // by the authority's clock
	clock    func() int64
	life     time.Duration
	ends     time.Duration // by clock
}

// newToken counts the token's life from the time at which it was requested, so that this
// machine's date does not matter.
func newToken(r *api.GrantExchangeResponse, clock func() int64, asked int64) *Token {
	life := time.Duration(r.ExpiresIn) * time.Second
	return &Token{Text: r.Token, ID: r.ID, waits: approval.Open(r.Token), notAfter: r.NotAfter, clock: clock, life: life, ends: time.Duration(asked) + life}
}

// Left returns the time until the token expires. Time in suspension counts.
func (t *Token) Left() time.Duration { return t.ends - time.Duration(t.clock()) }

// String, Format and MarshalText show only the id.
func (t Token) String() string               { return "(token " + t.ID.String() + ")" }
func (t Token) Format(f fmt.State, _ rune)   { _, _ = io.WriteString(f, t.String()) }
func (t Token) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// source keeps the token of one audience fresh, with one exchange at a time.
type source struct {
	ctx      context.Context // of the run
	clock    func() int64    // nanoseconds since boot
	exchange func(context.Context) (*Token, error)

	mu       sync.Mutex
	token    *Token        // nil: none yet, or the grant has ended or is paused
	err      error         // of the last exchange
	failures int           // in a row
	busy     bool          // an exchange is in progress
	done     chan struct{} // closed and replaced after each exchange
	timer    *time.Timer
	// Times by clock:
	due      time.Duration // of the next exchange in the background
	mayAsk   time.Duration // of the next exchange for a caller without a token
	mayForce time.Duration // of the next exchange for a caller with a refused token
}

func newSource(ctx context.Context, clock func() int64, exchange func(context.Context) (*Token, error)) *source {
	return &source{ctx: ctx, clock: clock, exchange: exchange, done: make(chan struct{})}
}

func (s *source) now() time.Duration { return time.Duration(s.clock()) }

// get implements Run.Renew. refused may be nil.
func (s *source) get(ctx context.Context, refused *Token) (*Token, error) {
	if s.ctx.Err() != nil {
		return nil, ErrClosed
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch t, now := s.token, s.now(); {
	case t != nil && t == refused && (s.busy || now >= s.mayForce):
		s.mayForce = now + forcePause
		s.start()
	case t != nil && t.ends-now > min(margin, t.life/10):
		if now >= s.due {
			s.start()
		}
		return t, nil
	case now >= s.mayAsk:
		s.start()
	}
	if s.busy {
		if err := s.await(ctx); err != nil {
			return nil, err
		}
	}
	if s.err != nil && (s.token == nil || s.token == refused || s.token.Left() <= 0) {
		return nil, s.err
	}
	return s.token, nil
}

// next implements Run.Next.
func (s *source) next(ctx context.Context, old *Token) (*Token, error) {
	s.mu.Lock()
	for s.token == old {
		if err := s.await(ctx); err != nil {
			s.mu.Unlock()
			return nil, err
		}
	}
	s.mu.Unlock()
	return s.get(ctx, nil)
}

// await waits for the end of an exchange. It releases mu meanwhile.
func (s *source) await(ctx context.Context) error {
	done := s.done
	s.mu.Unlock()
	defer s.mu.Lock()
	select {
	case <-done:
	case <-s.ctx.Done():
	case <-ctx.Done():
		return ctx.Err()
	}
	if s.ctx.Err() != nil {
		return ErrClosed
	}
	return nil
}

// start begins an exchange, unless one is in progress. The caller holds mu.
func (s *source) start() {
	if s.busy {
		return
	}
	s.busy = true
	go func() {
		ctx, cancel := context.WithTimeout(s.ctx, exchangeTimeout)
		defer cancel()
		s.finish(s.exchange(ctx))
	}()
}

// finish stores the result of an exchange, and plans the next one.
func (s *source) finish(t *Token, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	s.busy, s.err, s.mayAsk = false, err, now+minPause
	close(s.done)
	s.done = make(chan struct{})
	switch {
	case err == nil:
		s.mayAsk = now + min(minPause, max(t.life, minPause)/2)
		s.due = t.ends - t.life/2
		if s.token != nil && t.notAfter.Equal(s.token.notAfter) && t.life < s.token.life {
			s.due = t.ends // the grant ends then, so no token would last longer
		}
		s.token, s.failures, s.due = t, 0, max(s.due, s.mayAsk)
	case ended(err), errors.Is(err, api.CodePaused): // a stop has revoked the token; the next caller asks again
		s.token = nil
	default:
		s.failures++
		pause := min(minPause<<min(s.failures, 8), maxPause)
		s.due = now + pause/2 + rand.N(pause/2)
	}
	s.plan()
}

// plan starts the next exchange when it is due. The caller holds mu.
func (s *source) plan() {
	if s.timer != nil {
		s.timer.Stop()
	}
	switch wait := s.due - s.now(); {
	case s.token == nil || s.ctx.Err() != nil:
	case wait <= 0:
		s.start()
	default:
		s.timer = time.AfterFunc(min(wait, poll), func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.plan()
		})
	}
}

// ended reports whether the authority will never accept the grant again.
func ended(err error) bool {
	for _, code := range []api.Code{capability.CodeRevoked, capability.CodeExpired, capability.CodeUnregistered, capability.CodeUnknownKey, capability.CodeBadSignature} {
		if errors.Is(err, code) {
			return true
		}
	}
	return false
}
