package authority

import (
	"context"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
)

// Barrier waits until this node has applied all changes that were acknowledged before the call,
// on any node. Reads after it are linearizable. Unlike CatchUp, it also asks a quorum on the
// leader: another node may have become the leader without this one knowing. ctx bounds the
// wait.
func (a *Authority) Barrier(ctx context.Context) error { return a.fresh.Wait(ctx) }

// StateHash returns the hash of the applied state, and its index. Two nodes with different
// hashes at one index have diverged.
func (a *Authority) StateHash() (index uint64, hash state.Digest) { return a.machine.StateHash() }

// registry implements verify.Registry with the state.
type registry struct{ machine *state.Machine }

// Registered implements verify.Registry.
func (r registry) Registered(_ context.Context, id *verify.Identity, tail capability.BranchID) (bool, error) {
	registered, _, ok := r.machine.Registered(id.ID)
	return ok && registered == tail, nil
}

// Verifier returns a verifier for the registered tokens of an audience that the caller may use.
// It counts no budgets.
func (a *Authority) Verifier(c Caller, audience string) (*verify.Verifier, error) {
	if err := a.Entitled(c, audience); err != nil {
		return nil, err
	}
	return a.verifier(a.keys.For(false), audience, a.checker)
}

// credentialVerifier returns a verifier for the audience "writ", with its own table of rates.
func (a *Authority) credentialVerifier() (*verify.Verifier, error) {
	checker, err := caveats.Standard()
	if err != nil {
		return nil, err
	}
	return a.verifier(a.keys.For(true), api.AdminAudience, checker)
}

func (a *Authority) verifier(keys verify.Keys, audience string, checker *caveats.Checker) (*verify.Verifier, error) {
	return verify.New(keys, []string{audience}, checker,
		verify.WithRevocations(a.fresh.Revocations(a.machine.Revocations()), 0), verify.WithRegistry(registry{a.machine}))
}

// inspected takes the result of capability.Parse or Decode, and adds the token's unverified content.
func inspected(t *capability.Token, err error) (*capability.Token, *capability.Inspection, error) {
	var in *capability.Inspection
	if err == nil {
		in, err = t.Inspect()
	}
	if err != nil {
		return nil, nil, serviceError(err)
	}
	return t, in, nil
}
