package authority

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/quorum"
	"github.com/writ-dev/writ/authority/state"
)

// helloRequest is the body of a hello to another node.
type helloRequest struct {
	Beside uint64 `json:"beside,omitempty"` // see peers.File
}

// askHellos sends a hello to all members in parallel.
func (a *Authority) askHellos(ctx context.Context, each func(node string, h quorum.Hello, sent, received int64)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	status := a.store.Status()
	for _, node := range slices.Concat(status.Voters, status.Nonvoters) {
		if node == a.cfg.NodeID {
			continue
		}
		wg.Go(func() {
			var h quorum.Hello
			sent := a.cfg.Boot()
			if err := a.call(ctx, node, peers.MethodHello, helloRequest{a.peers.Beside()}, &h); err == nil {
				each(node, h, sent, a.cfg.Boot())
			}
		})
	}
}

func (a *Authority) answerHello(_ context.Context, _ string, r *helloRequest) (*quorum.Hello, error) {
	a.peers.GoOnBeside(r.Beside)
	return &quorum.Hello{Now: a.steady.Wall().UnixNano(), Version: state.Version, Space: int(a.proposer.Space())}, nil
}

// mayPropose returns the time for stamps, if this node leads and its clock may be trusted. If
// it returns an error, the time is good for revocations only: no clock may delay them.
func (a *Authority) mayPropose(now time.Time) (time.Time, error) {
	if a.peers != nil {
		if !a.store.IsLeader() {
			return time.Time{}, errNotLeading
		}
		if err := a.clocks.InTerm(context.Background(), a.store.Term()); err != nil {
			return time.Time{}, err
		}
		if err := a.clocks.Trusted(); err != nil {
			return a.clocks.Now(), err
		}
	}
	return now, a.steady.Unsure()
}

var errNotLeading = &api.Error{Code: api.CodeNotLeader, Detail: "this node does not lead; nothing was done", Hint: "try another node"}

// watchClock makes a leader sample the clocks of the other nodes. The leader hands over when
// its own clock cannot be trusted, or when its disk is short of space.
func (a *Authority) watchClock(ctx context.Context) {
	tick := time.NewTicker(quorum.SampleEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if !a.store.IsLeader() {
			continue
		}
		if err := a.clocks.Round(ctx, a.store.Term()); err != nil {
			continue // a leader without a majority will soon lose the leadership
		}
		clock, space := a.clocks.Trusted(), a.proposer.Space()
		if clock == nil && space == propose.SpaceAll {
			continue
		}
		least := int(space)
		if clock == nil {
			least++ // only a node with more space is better
		}
		to := a.clocks.Successor(least)
		a.cfg.Logger.Error("this node should not lead: its clock is off the quorum's median, or its disk is short of space", "skew", a.clocks.Skew(), "disk_full", space < propose.SpaceAll, "to", to)
		if to != "" {
			a.report("handing over", a.store.TransferLeadership(ctx, to))
		}
	}
}
