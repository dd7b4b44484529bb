package authority

import (
	"context"
	"time"

	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability/revocation"
)

const (
	driveEvery = 10 * time.Second
	// expireMargin delays expiry, in addition to the bound. It covers the allowed clock skew,
	// and the time in which a token may still be in use.
	expireMargin = 30 * time.Second
	hashEvery    = 10 * time.Minute
	// maxLeap is how far a clock may jump ahead of the elapsed time without an operator. It
	// equals the lifetime of a service's credential: after a longer absence, an operator has to
	// act anyway.
	maxLeap = ServiceTTL
)

// drive does the leader's periodic work: it drops expired records, rotates the master key,
// signs checkpoints, and makes the nodes compare their states. On a node without peers it also
// raises the version. With peers, reconcile does that.
func (a *Authority) drive(ctx context.Context) {
	tick := time.NewTicker(driveEvery)
	defer tick.Stop()
	compared := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if !a.store.IsLeader() {
			continue
		}
		if a.peers == nil {
			a.raiseVersion(ctx, nil)
		}
		a.report("expiring", a.expire(ctx))
		if a.machine.Reaching() { // the caller that revoked no longer waits
			_, err := a.reachRest(ctx, &state.RevokeResult{More: true})
			a.report("revoking the descendants of revoked tokens", err)
		}
		a.report("ending tokens of a clock that was ahead", a.endOverlong(ctx))
		a.report("rotating the master key", a.rotateIfDue(ctx))
		a.report("saving a checkpoint", a.audit.SaveCheckpoint())
		if time.Since(compared) >= hashEvery {
			compared = time.Now()
			a.report("comparing states", a.compareHash(ctx))
		}
	}
}

func (a *Authority) report(what string, err error) {
	if err != nil {
		a.cfg.Logger.Warn(what+" failed", "error", err)
	}
}

// expire drops the records that ended longer ago than the bound and a margin. One command drops
// a limited number, and waiting changes go before the next command. If nothing has ended, it
// proposes nothing: a cluster at rest used to write an entry every ten seconds. Stamps still
// rise, because the nodes compare their states.
func (a *Authority) expire(ctx context.Context) error { return a.expireBy(ctx, a.clocks.Now()) }

func (a *Authority) expireBy(ctx context.Context, now time.Time) error {
	if settled := a.steady.Settled(); settled.Before(now) {
		now = settled // records dropped by a clock that is ahead would not come back
	}
	t := now.UnixMilli() - a.machine.Cluster().BoundMillis - expireMargin.Milliseconds()
	if t <= 0 {
		return nil
	}
	for {
		if due, err := a.machine.Due(t); !due || err != nil {
			return err
		}
		value, err := a.proposer.Propose(ctx, &propose.Change{
			Header:  header(state.KindExpire, system()),
			Compose: func(at propose.Time) (any, error) { return &state.Expire{T: min(t, at.Now)}, nil },
		})
		if err != nil {
			return err
		}
		if r, ok := value.(*state.ExpireResult); !ok || *r == (state.ExpireResult{}) {
			return nil
		}
	}
}

// maxOverlong is the number of tokens that endOverlong revokes at a time.
const maxOverlong = 1000

// endOverlong revokes the tokens that were issued while a clock was ahead, once the clock is
// right again. Otherwise a token of five minutes would live for as long as the clock was ahead.
func (a *Authority) endOverlong(ctx context.Context) error {
	now := a.clocks.Now().UnixMilli()
	if _, ahead := state.StampAt(a.machine.Stamp(), now); ahead == 0 {
		return nil
	}
	for _, id := range a.machine.Overlong(now+state.MaxAhead.Milliseconds(), maxLeap.Milliseconds(), maxOverlong) {
		_, err := a.revoke(ctx, system(), revocation.Revocation{
			Kind: revocation.Token, Token: id, Reason: "issued by a clock that was ahead",
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// rotateIfDue publishes the next master key when the newest one has minted long enough.
func (a *Authority) rotateIfDue(ctx context.Context) error {
	epochs := a.machine.Epochs()
	if a.cfg.RotateEvery < 0 || len(epochs) == 0 {
		return nil
	}
	since, now := epochs[len(epochs)-1].MintsFrom, a.now()
	// If a clock that was ahead published the newest master key, the next one is due now.
	if now < since+a.cfg.RotateEvery.Milliseconds() && since < now+state.MaxAhead.Milliseconds()+2*a.machine.Cluster().BoundMillis {
		return nil
	}
	_, err := a.Rotate(ctx, system())
	return err
}

// compareHash makes every node compare its state with this node's.
func (a *Authority) compareHash(ctx context.Context) error {
	index, hash := a.machine.StateHash()
	_, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindCheckHash, system()),
		Body:   &state.CheckHash{Index: index, Hash: hash},
	})
	return err
}
