package authority

import (
	"context"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
)

// A node that is away keeps its name and its vote until an operator says that it will not come
// back. A timer would remove nodes for good that a network failure had only cut off. The leader
// measures how long each node has been away, so that the operator can clean up by that.

// CleanUp removes the nodes that have not answered for the time in the request, like RemoveNode
// without force. A leader knows only of absences since it began to lead. If CleanUp fails, the
// next call removes the rest.
func (a *Authority) CleanUp(ctx context.Context, c Call, req *api.CleanUpRequest) (*api.CleanUpResponse, error) {
	if a.peers == nil {
		return nil, errAlone
	}
	if req.AwaySeconds < 1 || req.AwaySeconds > maxAwaySeconds {
		return nil, invalid("away_seconds: 1 to 31536000, a year")
	}
	away := time.Duration(req.AwaySeconds) * time.Second
	answers := make(map[string]bool)
	for _, m := range a.store.Members(ctx) {
		answers[m.ID] = m.Err == nil
	}
	out := &api.CleanUpResponse{Removed: []string{}}
	for _, r := range a.machine.Members() {
		if r.State != state.MemberActive || answers[r.ID] || a.absences.Of(r.ID) < away {
			continue
		}
		if err := a.RemoveNode(ctx, c, r.ID, false); err != nil {
			return nil, err
		}
		out.Removed = append(out.Removed, r.ID)
	}
	return out, nil
}

const maxAwaySeconds = 365 * 24 * 60 * 60
