package verify

import (
	"context"
	"strconv"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/internal/wire"
)

// Unapproved is the refusal of a call that lacks only people's approval. All other caveats and
// the holder's proof have held, and no budget was spent. Its code is CodeApprovalRequired.
type Unapproved struct {
	Token      capability.Identifier
	Branch     capability.BranchID // of the token as presented
	Conditions []string            // the unapproved conditions that apply to the call

	verifier *Verifier
}

// Error returns the refusal on one line.
func (u *Unapproved) Error() string { return u.Unwrap().Error() }

// Unwrap returns a *capability.Refusal.
func (u *Unapproved) Unwrap() error {
	return &capability.Refusal{Code: capability.CodeApprovalRequired, Caveat: u.Conditions[0], Detail: "a person must approve this call"}
}

// Sign returns the MAC of the service's description of the call, for the authority. A keyless
// verifier asks its Authenticator, which then needs the method SignBinding.
func (u *Unapproved) Sign(ctx context.Context, binding []byte) ([]byte, error) {
	v, id := u.verifier, &u.Token
	if remote, ok := v.auth.(interface {
		SignBinding(ctx context.Context, id *capability.Identifier, binding []byte) ([]byte, error)
	}); ok {
		return remote.SignBinding(ctx, id, binding)
	}
	if v.keys != nil {
		if key := v.keys.Key([]byte(id.Audience), id.Epoch, id.Generation); key != nil {
			return wire.BindingMAC(key, binding), nil
		}
	}
	return nil, capability.CodeUnknownKey
}

// NeedApproval records at StageClear that c refuses the call until people have approved it. The
// verifier reports this last, so that people are not asked about a call that would fail anyway.
func (cl *Clearance) NeedApproval(c Caveat) {
	cl.unapproved = append(cl.unapproved, string(c.Condition))
}

// claimApprovals tells the authority that this verifier serves an approved call. Only the first
// verifier succeeds. The verifier's Budgets need the method ClaimApproval.
func (v *Verifier) claimApprovals(cl *Clearance) (blocked bool, err error) {
	g := cl.grant
	for _, d := range g.declared {
		if string(g.facts[d.key:d.value]) != "approval" {
			continue
		}
		name, number, _ := strings.Cut(string(g.facts[d.value:d.end]), "/")
		id, badID := capability.ParseTokenID(name)
		call, badNumber := strconv.Atoi(number)
		if badID != nil || badNumber != nil {
			continue // of a task, or of another discharger
		}
		// The guard compares this fact with the call. Two values would hide it from the guard.
		if _, ok := g.Declared("approved-meaning"); !ok {
			return blocked, &capability.Refusal{Code: capability.CodeRequestMismatch, Detail: "the approvals are for different calls"}
		}
		remote, ok := v.budgets.(interface {
			ClaimApproval(ctx context.Context, audience string, id capability.TokenID, call int) error
		})
		if !ok {
			return blocked, &capability.Refusal{Code: capability.CodeUnavailable, Detail: "the approval of a call needs an authority that counts it"}
		}
		blocked = true
		if err := remote.ClaimApproval(cl.ctx, string(g.id.Audience), id, call); err != nil {
			return blocked, err
		}
	}
	return blocked, nil
}
