package uses

import (
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// DropTokens makes the keeper see a registry from which all tokens have expired.
func (k *Keeper) DropTokens() {
	k.erasing <- struct{}{} // Run reads the registry, too
	defer func() { <-k.erasing }()
	k.cfg.Registry, k.tokens = expired{k.cfg.Registry}, recent[capability.TokenID, token]{}
}

type expired struct{ Registry }

func (expired) Token(capability.TokenID) (*state.TokenRecord, error) { return nil, nil }

func (expired) Registered(capability.TokenID) (capability.BranchID, int64, bool) {
	return capability.BranchID{}, 0, false
}
