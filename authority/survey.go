package authority

import (
	"cmp"
	"context"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// TokenTree returns the live tokens in groups. It reads the whole index.
func (a *Authority) TokenTree(q state.TreeQuery) (*api.TokenTree, error) {
	lines, total, next := a.machine.Tree(q, a.now())
	tree := &api.TokenTree{Tokens: total, Lines: []api.TokenLine{}}
	if next != (capability.TokenID{}) {
		tree.Next = next.String()
	}
	for _, l := range lines {
		r, err := a.machine.Token(l.Newest)
		top, topErr := a.machine.Top(l.Newest)
		if err := cmp.Or(err, topErr); err != nil {
			return nil, serviceError(err)
		}
		if r == nil || top == nil {
			continue // it has just been added or deleted
		}
		info, err := a.tokenInfo(r)
		if err != nil {
			return nil, serviceError(err)
		}
		tree.Lines = append(tree.Lines, api.TokenLine{Depth: l.Depth, Count: l.Count, Newest: *info, AllowedBy: top.IssuedBy, More: l.More})
	}
	return tree, nil
}

// Impact counts the tokens that a revocation would end: see [state.Machine.Impact].
func (a *Authority) Impact(r *revocation.Revocation, agent string, recent []api.Use) (*api.Impact, error) {
	return a.machine.Impact(r, agent, recent, a.now())
}

// SearchAudit returns up to limit audit records that contain a text. It reads at most within
// records, with numbers below before (0: any).
func (a *Authority) SearchAudit(ctx context.Context, text string, before, within int64, limit int) (*api.AuditMatches, error) {
	limit, err := pageSize(limit)
	if err != nil {
		return nil, err
	}
	log, err := a.trail.Log()
	if err != nil {
		return nil, serviceError(err)
	}
	if before == 0 || before > log.Size() {
		before = log.Size()
	}
	found, bytes, first := &api.AuditMatches{Matches: []api.AuditMatch{}}, 0, log.First()
	found.Next = max(first, before-within)
	for e, err := range log.Search(ctx, []byte(text), found.Next, before) {
		if err != nil {
			return nil, serviceError(err)
		}
		found.Matches = append(found.Matches, api.AuditMatch{Number: e.N, Record: e.Record})
		if bytes += len(e.Record); len(found.Matches) == limit || bytes > maxRecordBytes/2 {
			found.Next = e.N
			break
		}
	}
	if found.Next == first {
		found.Next, found.Archived = 0, first > 0
	}
	return found, nil
}
