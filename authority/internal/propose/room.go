package propose

import (
	"math"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// Minimum free space on the data directory's file system for proposing a change, in bytes.
// The log itself refuses entries for which it has no space. But an entry that is in the log
// must be applied to the state file and the audit trail and can no longer be refused.
//
// The space between the two limits is a reserve for revocations by operators. So an attacker
// who fills the disk cannot keep a stolen token alive.
const (
	MinFree       = 32 << 20
	MinFreeRevoke = 8 << 20

	// maxTokens limits the registry. Every node keeps an index of it in memory, which then
	// takes about a gigabyte.
	maxTokens = 4 << 20

	// maxFromReserve is how many revocations of one operator may use the reserve.
	maxFromReserve = 1000
)

// Space says which changes the disk has space for.
type Space int

// The values of Space.
const (
	SpaceNone        Space = iota
	SpaceRevocations       // the reserve is left
	SpaceAll
)

// Space returns which changes the disk has space for.
func (p *Proposer) Space() Space {
	switch free := p.space(); {
	case free >= MinFree:
		return SpaceAll
	case free >= MinFreeRevoke:
		return SpaceRevocations
	}
	return SpaceNone
}

// space returns the number of free bytes. If the system cannot tell, it returns the maximum,
// and the log decides.
func (p *Proposer) space() uint64 {
	free, err := p.cfg.Free()
	if err != nil {
		return math.MaxUint64
	}
	return free
}

var errRegistry = &api.Error{Code: api.CodeOverloaded, Detail: "the registry has no more places for this caller's tokens; nothing was done", Hint: "try again soon: tokens leave it when they end, after 15 minutes at most"}

var errSpace = &api.Error{Code: api.CodeDiskFull, Detail: "the authority is short of disk space; nothing was done", Hint: "free some space in its data directory"}

// roomFor returns nil if there is room for a change. free is the free space in bytes. Only
// the proposing goroutine calls it.
func (p *Proposer) roomFor(free uint64, h *state.Header) error {
	switch {
	case h.Actor.Audience == state.Admitted && !p.registryHasShare(p.cfg.State.Places(h.Actor.Name)):
		return errRegistry
	case h.Kind == state.KindIssue && h.Actor.Audience != state.Admitted && !p.registryTakes(h.Actor.Name), h.Kind == state.KindExchange && !p.registryTakesExchange(h.Actor.Token):
		return errRegistry
	case free >= MinFree:
		clear(p.fromReserve)
		return nil
	case free < MinFreeRevoke || !mayUseReserve(h):
		return errSpace
	case h.Actor.Token == (capability.TokenID{}):
		return nil // the node itself
	case p.fromReserve[state.Account(h.Actor.Name)] >= maxFromReserve:
		return errSpace
	}
	p.fromReserve[state.Account(h.Actor.Name)]++
	return nil
}

// registryTakes reports whether the registry has room for another token of an issuer. An
// issuer may use at most as many places as it leaves free, so that no single issuer can fill
// the registry.
func (p *Proposer) registryTakes(issuer string) bool {
	free := p.cfg.MaxTokens - p.cfg.State.Counts().Tokens
	return free > 0 && (issuer == state.SystemActor || p.cfg.State.IssuedBy(issuer) < free)
}

// registryTakesExchange is registryTakes for a grant. Exchanges count for the grant's issuer, and
// stop at half of the free places, so that the issuer can still issue. One grant gets a sixteenth
// of the places that are left below that limit.
func (p *Proposer) registryTakesExchange(grant capability.TokenID) bool {
	return p.registryHasShare(p.cfg.State.Origin(grant))
}

func (p *Proposer) registryHasShare(o state.Origin) bool {
	return 16*o.OfGrant < (p.cfg.MaxTokens-p.cfg.State.Counts().Tokens)/2-o.OfIssuer
}

// mayUseReserve reports whether a change is a revocation by an operator, or frees space.
func mayUseReserve(h *state.Header) bool {
	switch h.Kind {
	case state.KindRevoke, state.KindRevokeApproval, state.KindRemoveService, state.KindRemoveMember, state.KindRemoveCompromised, state.KindRemoveSecret, state.KindRemovePoolMember,
		state.KindDisableAgent, state.KindSignal:
		return h.Actor.Audience == api.AdminAudience || h.Actor.Name == state.SystemActor
	case state.KindIssue:
		return h.Actor.Name == state.SystemActor // a root token for an operator who has none
	case state.KindExpire, state.KindReach:
		return true
	}
	return false
}
