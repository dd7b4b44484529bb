package state

import (
	"fmt"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// OwnedBudget is a budget that a token has from one of its ancestors, the owner.
type OwnedBudget struct {
	Owner  capability.TokenID  `cbor:"1,keyasint"`
	Branch capability.BranchID `cbor:"2,keyasint"` // at the caveat in the owner's chain
	Limit  uint64              `cbor:"3,keyasint"`
	Unit   string              `cbor:"4,keyasint"` // empty for calls
}

// LimitBranch returns the branch of a budget or a rate from a role, a ceiling or a policy. Such a
// limit is at no point of its owner's chain. For a rate, limit is 0: its text keeps rates apart.
func LimitBranch(owner capability.TokenID, audience string, limit uint64, unit string) capability.BranchID {
	return capability.BranchID(nameHash(fmt.Sprintf("writ/v1/limit %s %s %d %s", owner, audience, limit, unit)))
}

// isLimit reports whether o has a LimitBranch, of the token's admission or its top grant.
func (a *applier) isLimit(r *TokenRecord, o OwnedBudget) bool {
	top, _ := a.tokens.origin(a.tokens.byID[r.Parent.Token])
	return (o.Owner == r.Source || o.Owner == a.tokens.slots[top].id) && a.tokens.find(o.Owner) != nil &&
		o.Branch == LimitBranch(o.Owner, r.Audience, o.Limit, o.Unit)
}

// checkOwned checks that each budget of a new token comes from its parent: it is at a point of
// the presented chain, or the parent has it from its own parent. A limit is the exception.
func (a *applier) checkOwned(r *TokenRecord) error {
	if len(r.Budgets) == 0 {
		return nil
	}
	parent, fresh := a.record(r.Parent.Token), 0
	for _, o := range r.Budgets {
		switch {
		case slices.Contains(parent.Budgets, o):
		case a.isLimit(r, o):
			if a.w.get(bucketBudgets, budgetKey(o.Owner, o.Branch)) != nil {
				continue
			}
			if err := a.checkRoom(a.tokens.find(o.Owner), nil, len(r.Budgets)); err != nil {
				return err
			}
		case o.Owner != parent.ID || !slices.Contains(r.Parent.Branches, o.Branch):
			return refuse(api.CodeInvalid, "a budget does not come from the token's parent")
		case a.w.get(bucketBudgets, budgetKey(o.Owner, o.Branch)) == nil:
			fresh++
		}
	}
	return a.checkRoom(a.tokens.find(parent.ID), r.Parent.Branches, fresh)
}

// openOwned creates the parent's budgets that a new token is the first to use.
func (a *applier) openOwned(r *TokenRecord) {
	for _, o := range r.Budgets {
		key := budgetKey(o.Owner, o.Branch)
		if o.Owner != r.Parent.Token && !a.isLimit(r, o) || a.w.get(bucketBudgets, key) != nil {
			continue
		}
		e := a.tokens.find(o.Owner)
		b := budget{limit: o.Limit, remaining: o.Limit, heir: heirOf(e, r.Parent.Branches), unit: o.Unit}
		a.w.add(bucketBudgets, key, b.encode())
		e.budgets++
		a.budgets++
	}
}

// checkOwners checks that a lease names exactly the owners and limits that the registry has for
// its token and unit. The macaroon does not prove them: a service has the key of its audience,
// and can write any caveat. If there are owners, checkOwners returns the token's audience.
func (a *applier) checkOwners(b *Lease) (audience string, err error) {
	var named, recorded []OwnedBudget
	for i, owner := range b.Owners {
		named = append(named, OwnedBudget{owner, b.Path[i].Branch, b.Path[i].Limit, b.Unit})
	}
	r := a.record(b.Token)
	for _, o := range r.Budgets {
		if o.Unit != b.Unit {
			continue
		}
		if a.tokens.find(o.Owner) == nil {
			return "", refuse(capability.CodeExpired, "the owner of a budget has expired")
		}
		recorded, audience = append(recorded, o), r.Audience
	}
	if !slices.Equal(named, recorded) {
		return "", refuse(capability.CodeUnregistered, "the token was not issued with these budgets")
	}
	return audience, nil
}
