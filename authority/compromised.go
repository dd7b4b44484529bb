package authority

import (
	"context"
	"fmt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// RemoveCompromised removes a node, or takes a removed one, and makes all its secrets useless.
// It begins a new incarnation with a new cluster key, CA, audit key, discharger key, master key
// and admin key (see state.RemoveCompromised). One change replaces them all, so that no old key
// outlives its replacement. A token that the node could forge is refused within the bound, or
// as soon as its verifier is stale.
//
// All earlier credentials and tokens end, the caller's credential too. Add the services again,
// and pin the new CA in the clients: nothing that the removed node knew may vouch for it. Call
// RemoveCompromised on a node other than the one to remove. If it does not finish, call it
// again.
func (a *Authority) RemoveCompromised(ctx context.Context, c Call, id string, req *api.RemoveCompromisedRequest) (*api.RemoveCompromisedResponse, error) {
	if a.peers == nil {
		return nil, errAlone
	}
	r, ok := a.machine.Member(id)
	switch {
	case !ok:
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such node"}
	case id == a.cfg.NodeID:
		return nil, &api.Error{Code: api.CodeConflict, Detail: "the node leads", Hint: "cut its machine off first, so that another leads, and ask that"}
	case req.Reason == "":
		return nil, invalid("reason: 1 to 500 bytes")
	}
	out := &api.RemoveCompromisedResponse{Node: id, Services: []string{}}
	for _, s := range a.machine.Services() {
		out.Services = append(out.Services, s.Name)
	}
	c.Request = capability.TokenID{} // it makes several changes, and all can be repeated safely
	if r.State != state.MemberRemoved {
		if err := a.RemoveNode(ctx, c, id, req.Force); err != nil {
			return nil, err
		}
	}
	if err := a.replaceKeys(ctx, c, id, req.Reason); err != nil {
		return nil, err
	}
	fingerprint := a.CAFingerprint()
	out.Incarnation, out.CAFingerprint = a.machine.Cluster().Incarnation, fmt.Sprintf("%x", fingerprint)
	return out, nil
}

// replaceKeys begins a new incarnation with new keys (see state.RemoveCompromised). The cause
// is a compromised node or, if node is empty, a stolen root token.
func (a *Authority) replaceKeys(ctx context.Context, c Call, node, reason string) error {
	_, err := a.proposer.Propose(ctx, &propose.Change{
		Header:  header(state.KindRemoveCompromised, c),
		Cutoff:  true,
		First:   true, // a thief who sets keys all the time must not hold it up
		Compose: func(propose.Time) (any, error) { return a.keys.ReplaceAll(node, reason) },
	})
	return err
}
