package authority

import (
	"context"
	"slices"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/budget"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// MacaroonAudience reads the audience of a binary macaroon without verifying it. The server
// uses it to find out which permission the call needs.
func MacaroonAudience(macaroon []byte) (string, error) {
	t, err := capability.Decode(macaroon)
	if err != nil {
		return "", serviceError(err)
	}
	in, err := t.Inspect()
	if err != nil {
		return "", serviceError(err)
	}
	return in.Identifier.Audience, nil
}

// SetAudience reads the audience of a token set without verifying it.
func SetAudience(set []byte) (string, error) { return MacaroonAudience(set) }

// Lease leases calls, or an amount of one unit, from a token's budgets. It verifies the chain of
// the macaroon, because the token's own budgets come from it. Budgets with an owner must be those
// of the registry.
func (a *Authority) Lease(ctx context.Context, c Call, req *api.LeaseRequest) (*api.LeaseResponse, error) {
	body, err := a.prepareLease(c, req)
	if err != nil {
		return nil, err
	}
	r, err := a.lease(ctx, c, body)
	if err != nil {
		return nil, err
	}
	return &api.LeaseResponse{
		Lease: r.Lease.String(), Token: body.Token, Branch: body.Path[len(body.Path)-1].Branch,
		Granted: r.Granted, Expires: time.UnixMilli(r.Expires).UTC(), Index: r.Index,
	}, nil
}

func (a *Authority) prepareLease(c Call, req *api.LeaseRequest) (*state.Lease, error) {
	if req.Want == 0 {
		return nil, invalid("want: at least 1")
	}
	t, in, err := inspected(capability.Decode(req.Macaroon))
	if err != nil {
		return nil, err
	}
	id := &in.Identifier
	if len(in.Discharges) > 0 {
		return nil, invalid("macaroon: the root alone, without discharges")
	}
	if id.Audience == api.AdminAudience {
		return nil, &api.Error{Code: capability.CodeUnknownKey}
	}
	if err := a.Entitled(c.Caller, id.Audience); err != nil {
		return nil, err
	}
	branches, err := a.verifyChain(t, id)
	if err != nil {
		return nil, err
	}
	body := &state.Lease{Token: id.ID, Want: req.Want, Lessee: c.Name, Unspent: req.Unspent, Unit: req.Unit, Least: req.Least}
	for i, caveat := range in.Caveats {
		if caveat.ThirdParty {
			continue
		}
		l, err := budget.Parse(caveat.Condition)
		if err != nil {
			return nil, serviceError(err)
		}
		switch {
		case !l.IsBudget() || l.Audience != "" || l.Unit != req.Unit:
			continue
		case !l.Owned:
			l.Branch = branches[i+1]
		case i >= id.Issued || len(body.Owners) < len(body.Path):
			return nil, budget.OwnerError()
		default:
			body.Owners = append(body.Owners, l.Owner)
		}
		body.Path = append(body.Path, state.PathPoint{Branch: l.Branch, Limit: l.Limit})
		// A service without keys shows the whole macaroon. The caveats after the deepest budget
		// belong to one caller, and the lease is for all callers that share the budget.
		body.Chain = branches[:i+2]
	}
	switch {
	case len(body.Path) == 0:
		return nil, invalid("macaroon: no max-calls in it, or no max-units of the unit")
	case len(body.Path) > verify.MaxBudgets:
		return nil, budget.TooManyError()
	}
	// The token must be of this audience. If the chain continues beyond the issued token, it must
	// include the issued tail.
	r, err := a.machine.Token(id.ID)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil && len(body.Owners) > 0 || r != nil && (r.Audience != id.Audience || id.Issued < len(branches) && branches[id.Issued] != r.Tail) {
		return nil, &api.Error{Code: capability.CodeUnregistered, Detail: "the authority did not issue this token"}
	}
	if req.Lease != "" {
		if err := body.Close.UnmarshalText([]byte(req.Lease)); err != nil {
			return nil, invalid("lease: 32 hexadecimal digits in lower case")
		}
	} else if req.Unspent != 0 {
		return nil, invalid("unspent: of which lease?")
	}
	return body, a.random(body.ID[:])
}

// LeaseAudience returns the audience of a lease's token. The lease must be open, or closed by
// this same request, if the caller did not get the answer. For other leases ok is false:
// returning them credits nothing.
func (a *Authority) LeaseAudience(lease, caller string, request capability.TokenID) (audience string, ok bool, err error) {
	var id state.LeaseID
	if err := id.UnmarshalText([]byte(lease)); err != nil {
		return "", false, invalid("lease: 32 hexadecimal digits in lower case")
	}
	audience, err = a.machine.LeaseAudience(id, caller, request)
	return audience, audience != "", err
}

// Return closes a lease and credits the unspent calls once.
func (a *Authority) Return(ctx context.Context, c Call, lease string, req *api.ReturnRequest) (*api.ReturnResponse, error) {
	body := &state.Return{Lessee: c.Name, Unspent: req.Unspent}
	if err := body.ID.UnmarshalText([]byte(lease)); err != nil {
		return nil, invalid("lease: 32 hexadecimal digits in lower case")
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Lane:   propose.LaneLease,
		Header: header(state.KindReturn, c),
		Body:   body,
	})
	if err != nil {
		return nil, err
	}
	return &api.ReturnResponse{Credited: value.(*state.ReturnResult).Credited}, nil
}

// Registered reports whether a token of the audience is registered.
func (a *Authority) Registered(ctx context.Context, c Caller, req *api.RegisteredRequest) (*api.RegisteredResponse, error) {
	if err := a.Entitled(c, req.Audience); err != nil {
		return nil, err
	}
	r, err := a.machine.Token(req.Token)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil || r.Audience != req.Audience {
		return &api.RegisteredResponse{}, nil
	}
	return &api.RegisteredResponse{Registered: true, Branch: r.Tail, Expires: r.NotAfter}, nil
}

// Verify reports whether exactly this token set is genuine, for a caller that may use its
// audience. The answer names points of the chain by their branch ids, and never contains a
// signature.
func (a *Authority) Verify(ctx context.Context, c Caller, req *api.VerifyRequest) (*api.VerifyResponse, error) {
	_, in, err := inspected(capability.Decode(req.Set))
	if err != nil {
		return nil, err
	}
	if err := a.Entitled(c, in.Identifier.Audience); err != nil {
		return nil, &api.Error{Code: capability.CodeUnknownKey}
	}
	at := a.cursor()
	branches, err := a.authenticate(ctx, in.Identifier.Audience, req.Set)
	if err != nil {
		return nil, err
	}
	id := &in.Identifier
	identity := verify.Identity{
		Epoch: id.Epoch, Generation: id.Generation, ID: id.ID, NotAfter: id.NotAfter.UnixMilli(),
		Audience: []byte(id.Audience), Subject: []byte(id.Subject),
	}
	set := a.machine.Revocations()
	switch s := set.Token(&identity); {
	case s == verify.Revoked, s == verify.BranchesRevoked &&
		slices.ContainsFunc(branches, func(b capability.BranchID) bool { return set.Branch(id.ID, b) }):
		return nil, &api.Error{Code: capability.CodeRevoked}
	case s == verify.Forgotten, identity.NotAfter <= a.now():
		return nil, &api.Error{Code: capability.CodeExpired}
	}
	return &api.VerifyResponse{Branches: branches, NotAfter: id.NotAfter, AsOf: at}, nil
}
