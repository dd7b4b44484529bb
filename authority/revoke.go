package authority

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// Revoke makes a revocation. After it returns, every verifier refuses the revoked tokens within
// its bound.
func (a *Authority) Revoke(ctx context.Context, c Call, req *revocation.Revocation) (*api.RevokeResponse, error) {
	if req.Expires != 0 {
		return nil, invalid("expires: the authority sets it")
	}
	if req.Kind == revocation.Token && req.Token == c.Token && a.machine.OnlyHolds(c.Token) { // a person signs out
		return a.revokePaid(ctx, c, *req, c.Token)
	}
	resp, err := a.revoke(ctx, c, *req)
	if err != nil || req.Kind != revocation.Epoch {
		return resp, err
	}
	// At least one epoch must mint now or later. Otherwise no token could be issued.
	epochs := a.machine.Epochs()
	if len(epochs) > 0 && epochs[len(epochs)-1].Revoked {
		_, err := a.Rotate(ctx, system())
		a.report("rotating after the newest epoch was revoked", err)
	}
	return resp, nil
}

// CheckRevocation reports whether a revocation would end credentials of the audience writ. It
// refuses a revocation that matches no token, because a mistyped name would seem revoked. It
// also refuses an epoch that does not exist. A repeated request may name something that has gone
// since. It is still checked for credentials, because the state executes it again when the
// request id has expired.
func (a *Authority) CheckRevocation(c Call, req *revocation.Revocation) (credentials bool, err error) {
	made, err := a.machine.Remembers(c.Name, c.Request, c.Body)
	if err != nil {
		return false, err
	}
	known, credentials, err := a.machine.Matches(req)
	if err != nil {
		return false, serviceError(err)
	}
	if !known && !made {
		e := &api.Error{
			Code: api.CodeNotFound, Detail: "the authority knows no live token of this " + string(req.Kind) + "; nothing was revoked", Hint: "writ tokens list shows the tokens that live",
		}
		if req.Token != (capability.TokenID{}) {
			e.Hint = "if it was a credential that ended long ago, credentials issued with it may still be valid: revoke its subject"
		}
		return false, e
	}
	if !made && (req.Kind == revocation.Holder || req.Kind == revocation.Device) && !c.unlimited() && !a.unseen.may(c.Name, a.cfg.Clock()) {
		return false, &api.Error{
			Code: api.CodeOverloaded, Detail: "this caller has revoked too many keys and devices; nothing was done", Hint: "revoke the subjects or the audience",
		}
	}
	if !made && (req.Kind == revocation.Branch || req.Kind == revocation.Subject || req.Kind == revocation.Audience) && !a.mayRevokeMore(c, req.Kind) {
		return false, &api.Error{
			Code: api.CodeOverloaded, Detail: "this caller has made too many revocations of this kind; nothing was done", Hint: "revoke the tokens by id, or use the root token",
		}
	}
	return credentials, nil
}

// mayRevokeMore counts a revoked branch, subject or audience, each kind on its own. An operator can
// make up any number of them, and nodes keep each in memory for up to 30 days.
func (a *Authority) mayRevokeMore(c Call, kind revocation.Kind) bool {
	return c.unlimited() || a.unseen.may(string(kind)+" "+c.Name, a.cfg.Clock())
}

// unseen limits how many keys and devices an operator revokes. The authority cannot check that
// they exist, and every node and every service remembers each revocation for 30 days.
type unseen struct {
	mu sync.Mutex
	of map[string]*rate.Limiter // by operator; guarded by mu
}

const (
	unseenAtOnce = 10_000
	unseenEvery  = 10 * time.Second // interval for one more
	maxUnseen    = 4096             // operators
)

func (u *unseen) may(operator string, now time.Time) bool {
	operator = state.Account(operator)
	u.mu.Lock()
	defer u.mu.Unlock()
	l := u.of[operator]
	if l == nil {
		if u.of == nil || len(u.of) == maxUnseen {
			u.of = make(map[string]*rate.Limiter)
		}
		l = rate.NewLimiter(rate.Every(unseenEvery), unseenAtOnce)
		u.of[operator] = l
	}
	return l.AllowN(now, 1)
}

// revoke is for an operator whose permission has cleared, and for the node's own reasons.
func (a *Authority) revoke(ctx context.Context, c Call, body revocation.Revocation) (*api.RevokeResponse, error) {
	return a.revokePaid(ctx, c, body, capability.TokenID{})
}

func (a *Authority) revokePaid(ctx context.Context, c Call, body revocation.Revocation, payer capability.TokenID) (*api.RevokeResponse, error) {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Payer:  payer,
		Lane:   propose.LaneRevoke,
		Header: header(state.KindRevoke, c),
		Cutoff: slices.Contains([]revocation.Kind{revocation.Subject, revocation.Audience, revocation.Device}, body.Kind),
		Compose: func(at propose.Time) (any, error) {
			// If the registry knows the token, the state sets a better end. No token has a
			// later stamp, so none outlives this one.
			body.Expires = at.Stamp + state.MaxAdminTTL.Milliseconds()
			return &body, nil
		},
	})
	if err != nil {
		return nil, err
	}
	resp := revokeResponse(&body, value.(*state.RevokeResult))
	rest, err := a.reachRest(ctx, value)
	resp.Reached += rest
	return resp, err
}

// reachRest revokes the rest of the tokens that were derived from revoked ones, if the first
// command could not revoke them all. It returns their number. If the caller gives up, the
// leader continues.
func (a *Authority) reachRest(ctx context.Context, result any) (reached int, err error) {
	r, _ := result.(*state.RevokeResult)
	if r == nil || !r.More {
		return 0, nil
	}
	for more, last := true, a.machine.LastPass(); more; {
		value, err := a.proposer.Propose(ctx, &propose.Change{
			Lane:   propose.LaneRevoke,
			Header: header(state.KindReach, system()),
			Body:   &state.Reach{},
		})
		if err != nil {
			return reached, &api.Error{
				Code: api.CodeIndeterminate, Detail: "it is revoked; the tokens derived from it are still being revoked",
				Hint: "retry with the same request id", Err: err,
			}
		}
		step := value.(*state.ReachResult)
		reached, more = reached+step.Reached, step.More && step.Passes < last
	}
	return reached, nil
}

func revokeResponse(body *revocation.Revocation, r *state.RevokeResult) *api.RevokeResponse {
	return &api.RevokeResponse{Index: r.Index, Kind: body.Kind, Token: body.Token, Branch: body.Branch, Reached: r.Reached}
}

// RevokeSelf revokes the branch of the token in the request, or the whole token if it is
// unchanged since it was issued. Its holder may do so. If the caller has a genuine credential, c
// names that caller, and permitted says whether the credential may revoke the token. Otherwise c
// has no Token, and the token's subject is recorded as the caller. The request id counts only if
// permitted is set. Whole is refused here: a caller that may revoke the whole token calls Revoke
// with its id.
//
// The token alone is enough for this call, so its cost is bounded. Revoking a revoked token
// writes nothing, and a token's holders can revoke at most state.MaxRevokedBranches of its
// branches ([api.CodeBranches]). With other credentials, calls at the same moment can exceed that
// by their number.
func (a *Authority) RevokeSelf(ctx context.Context, c Call, permitted bool, req *api.SelfRevokeRequest) (*api.RevokeResponse, error) {
	if req.Whole {
		return nil, invalid("whole: needs a credential that may revoke the token")
	}
	t, in, err := inspected(capability.Parse(req.Token))
	if err != nil {
		return nil, err
	}
	id := &in.Identifier
	branches, err := a.verifyChain(t, id)
	if err != nil {
		return nil, err
	}
	record, err := a.registered(id, branches)
	if err != nil {
		return nil, err
	}
	// Credentials issued with an ended one may still be valid, and a stranger who finds it must not
	// end them. Other tokens can be revoked after their end: this node's clock may be ahead.
	if !permitted && id.Audience == api.AdminAudience && id.NotAfter.UnixMilli() <= a.now() {
		return nil, &api.Error{Code: capability.CodeExpired, Detail: "the credential has ended; nothing was done", Hint: "an operator can revoke the credentials issued with it"}
	}
	if c.Token == (capability.TokenID{}) || c.Token == id.ID {
		c.Caller = Caller{Name: id.Subject, Token: id.ID, Branches: branches, Audience: id.Audience}
	}
	body := revocation.Revocation{Kind: revocation.Branch, Token: id.ID, Branch: t.Branch(), Reason: req.Reason}
	if body.Branch == record.Tail {
		body.Kind, body.Branch = revocation.Token, capability.BranchID{}
	}
	if a.machine.IsRevoked(id.ID, branches) {
		reached, err := a.reachRest(ctx, &state.RevokeResult{More: a.machine.ReachingBelow(id.ID)})
		return revokeResponse(&body, &state.RevokeResult{Index: a.machine.Through(), Reached: reached}), err
	}
	// A command that the state refuses is written to the log too, and uses none of the holder's places.
	if err := state.CheckRevoke(&body); err != nil {
		return nil, serviceError(err)
	}
	if !permitted {
		c.Request = capability.TokenID{} // a used id would be refused; a retry finds the token revoked
	}
	if permitted && (body.Kind == revocation.Token || a.mayRevokeMore(c, body.Kind)) {
		return a.revoke(ctx, c, body)
	}
	payer := id.ID // a token ends once, so its issue has paid for its end
	if body.Kind == revocation.Branch {
		err := a.machine.MayRevokeBranch(id.ID, branches)
		if err == nil {
			payer, err = a.allowances.RevokeBranch(id, len(in.Caveats)-id.Issued)
		}
		if err != nil {
			return nil, &api.Error{
				Code: capability.CodeOf(err), Detail: "the holders of this token have revoked as many of its branches as they may; nothing was done",
				Hint: "revoke the whole token, or a wider branch of it, or ask an operator to",
			}
		}
	}
	return a.revokePaid(ctx, c, body, payer)
}

// TokenIdentity verifies the MAC chain of a token and returns its identifier, for a caller that
// names a token by presenting it. The token must be registered: a service can write the id of any
// token into one of its own audience.
func (a *Authority) TokenIdentity(text string) (*capability.Identifier, error) {
	t, in, err := inspected(capability.Parse(text))
	if err != nil {
		return nil, err
	}
	branches, err := a.verifyChain(t, &in.Identifier)
	if err != nil {
		return nil, err
	}
	if _, err := a.registered(&in.Identifier, branches); err != nil {
		return nil, err
	}
	return &in.Identifier, nil
}

// errForgotten refuses a genuine token that ended so long ago that its record is gone. The
// authority can no longer tell which credentials came from it.
func errForgotten(id *capability.Identifier) error {
	e := &api.Error{Code: capability.CodeExpired, Detail: "the token has ended, and its record is gone; nothing was done"}
	if id.Audience == api.AdminAudience {
		e.Hint = "credentials issued with it may still be valid; to end them: writ revoke --subject " + id.Subject
	}
	return e
}

// RevocationQuery selects revocations; an empty Kind selects all.
type RevocationQuery struct {
	Kind   revocation.Kind
	Cursor string
	Limit  int // 1 to 500; 0: 100
}

// RevocationList lists the revocations in force.
func (a *Authority) RevocationList(ctx context.Context, q RevocationQuery) (*api.RevocationList, error) {
	limit, err := state.PageSize(q.Limit)
	if err != nil {
		return nil, err
	}
	cursor, err := decodeCursor(q.Cursor)
	if err != nil {
		return nil, err
	}
	asOf := a.machine.AppliedIndex()
	page, next, err := a.machine.RevocationList(q.Kind, cursor, limit)
	if err != nil {
		return nil, serviceError(err)
	}
	list := &api.RevocationList{Revocations: make([]api.RevocationInfo, len(page)), Next: encodeCursor(next), AsOf: asOf}
	for i := range page {
		r := &page[i]
		info := api.RevocationInfo{
			Revocation: r.Revocation,
			By:         r.By, At: time.UnixMilli(r.At).UTC(), Expires: time.UnixMilli(r.Expires).UTC(), Index: r.Index,
		}
		info.Until, info.Generation = 0, 0 // only services need these
		list.Revocations[i] = info
	}
	return list, nil
}
