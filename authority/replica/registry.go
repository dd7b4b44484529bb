package replica

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

const askTimeout = time.Second // for authority calls that a decision waits for

// Registered implements verify.Registry. For an unknown token, it asks the authority
// once.
func (r view) Registered(ctx context.Context, id *verify.Identity, tail capability.BranchID) (bool, error) {
	if r.data.Load().issued.has(tail) {
		return true, nil
	}
	done, err := r.ask(&ctx, &r.verified)
	if err != nil {
		return false, err
	}
	defer done()
	d := r.data.Load()
	answer, err := r.client.Registered(ctx, api.RegisteredRequest{Audience: string(id.Audience), Token: id.ID})
	if err != nil {
		return false, decisive(err)
	}
	if !answer.Registered {
		return false, nil
	}
	// Use the dataset from before the call: an answer from an old incarnation must not
	// enter the new one.
	if r.cfg.Registered {
		d.issued.put(answer.Branch, answer.Expires)
	}
	return answer.Branch == tail, nil
}

// answers caches the authority's confirmations that token sets are genuine, by the
// SHA-256 of the exact bytes. Known holders are then served even when strangers use up
// all places for authority calls. The cache is emptied when keys may have changed.
type answers struct {
	mu sync.Mutex
	of map[[32]byte][]capability.BranchID // guarded by mu
}

// maxAnswers limits the cache. An answer takes 16 bytes for each caveat.
const maxAnswers = 1 << 14

func (a *answers) get(sum [32]byte) []capability.BranchID {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.of[sum]
}

func (a *answers) put(sum [32]byte, branches []capability.BranchID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.of == nil {
		a.of = make(map[[32]byte][]capability.BranchID)
	}
	for old := range a.of { // in any order
		if len(a.of) < maxAnswers {
			break
		}
		delete(a.of, old)
	}
	a.of[sum] = branches
}

// Authenticate implements verify.Authenticator.
func (r view) Authenticate(ctx context.Context, set []byte, branches []capability.BranchID) ([]capability.BranchID, error) {
	known, sum := r.answers.Load(), sha256.Sum256(set)
	if got := known.get(sum); got != nil && !r.closed.Load() {
		return append(branches, got...), nil
	}
	done, err := r.ask(&ctx, &r.unverified)
	if err != nil {
		return branches, err
	}
	defer done()
	answer, err := r.client.Verify(ctx, set)
	if err != nil {
		return branches, decisive(err)
	}
	if err := r.sameIncarnation(answer.AsOf); err != nil {
		return branches, fmt.Errorf("%w: %w", err, capability.CodeUnavailable)
	}
	known.put(sum, answer.Branches)
	return append(branches, answer.Branches...), nil
}

// SignBinding lets the authority sign for a service without keys: see verify.Unapproved.Sign.
func (r view) SignBinding(ctx context.Context, id *capability.Identifier, binding []byte) ([]byte, error) {
	done, err := r.ask(&ctx, &r.verified)
	if err != nil {
		return nil, err
	}
	defer done()
	answer, err := r.client.SignBinding(ctx, api.BindingRequest{Audience: id.Audience, Epoch: id.Epoch, Generation: id.Generation, Binding: binding})
	if err != nil {
		return nil, err
	}
	return answer.MAC, nil
}

// ClaimApproval takes one approved call for this process. Errors: CodeReplayed, CodeRevoked,
// CodeUnavailable.
func (r view) ClaimApproval(ctx context.Context, audience string, id capability.TokenID, call int) error {
	done, err := r.ask(&ctx, &r.verified)
	if err != nil {
		return err
	}
	defer done()
	if err := r.client.ClaimApproval(ctx, id, api.ApprovalClaim{Audience: audience, Call: call, Nonce: rand.Text()}); err != nil {
		return decisive(err)
	}
	return nil
}

// queue limits the calls to the authority for one kind of caller.
type queue struct {
	asking  chan struct{} // an element for each running call
	waiting atomic.Int64
}

// Limits of each queue.
const (
	maxAsking  = 64   // concurrent calls to the authority
	maxWaiting = 1024 // callers waiting for such a call
)

var errTooManyAsking = fmt.Errorf("too many questions to the authority are under way: %w", capability.CodeUnavailable)

// ask waits for a place to call the authority. It gives ctx a timeout for the wait and
// the call together. If too many callers wait already, ask fails at once, so that
// forged tokens cannot pile up.
func (r *Replica) ask(ctx *context.Context, q *queue) (done func(), err error) {
	if r.closed.Load() {
		return nil, ErrClosed
	}
	defer q.waiting.Add(-1)
	if q.waiting.Add(1) > maxWaiting {
		return nil, errTooManyAsking
	}
	c, cancel := context.WithTimeout(*ctx, askTimeout)
	select {
	case q.asking <- struct{}{}:
	case <-c.Done():
		cancel()
		return nil, errTooManyAsking
	}
	*ctx = c
	return func() {
		cancel()
		<-q.asking
	}, nil
}

// decisive keeps a code about the presented token (status 422). For the service's
// caller, every other error, such as a refused service credential or a node that is
// down, becomes CodeUnavailable.
func decisive(err error) error {
	if e, ok := errors.AsType[*api.Error](err); ok && e.Status == http.StatusUnprocessableEntity {
		return &capability.Refusal{Code: e.Code, Detail: "the authority refused the call, with the reference " + strconv.Quote(e.Reference)}
	}
	return &capability.Refusal{Code: capability.CodeUnavailable, Detail: err.Error()}
}
