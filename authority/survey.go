package authority

import (
	"cmp"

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
