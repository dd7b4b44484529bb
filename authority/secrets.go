package authority

import (
	"context"
	"encoding/json"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

func (a *Authority) changePool(ctx context.Context, c Call, kind state.Kind, body any) error {
	_, err := a.proposer.Propose(ctx, &propose.Change{Header: header(kind, c), Body: body})
	return err
}

// PutSecret stores a revision of a sealed secret.
func (a *Authority) PutSecret(ctx context.Context, c Call, s *api.SealedSecret) error {
	label, err := json.Marshal(s.Label)
	if err != nil {
		return serviceError(err)
	}
	body := &state.PutSecret{Label: label, Sealed: s.Sealed}
	if _, err := body.Check(); err != nil {
		return serviceError(err)
	}
	return a.changePool(ctx, c, state.KindPutSecret, body)
}

// RemoveSecret removes a secret. The pool's members stop using it within the bound.
func (a *Authority) RemoveSecret(ctx context.Context, c Call, pool, name string) error {
	return a.changePool(ctx, c, state.KindRemoveSecret, &state.RemoveSecret{Pool: pool, Name: name})
}

// RemovePoolMember removes a gateway's key. Later revisions are not sealed to it.
func (a *Authority) RemovePoolMember(ctx context.Context, c Call, pool, fingerprint string) error {
	return a.changePool(ctx, c, state.KindRemovePoolMember, &state.RemovePoolMember{Pool: pool, Fingerprint: fingerprint})
}

// Secrets lists the members of all pools, and the labels of their secrets.
func (a *Authority) Secrets(hold state.Hold) (*api.SecretList, error) {
	list, err := a.machine.Secrets(hold)
	if err != nil {
		return nil, serviceError(err)
	}
	return list, nil
}

// WasPool reports whether secrets or members were ever stored under a service's name. They outlive
// the service, and the next service of that name can change them. After an error it reports true.
func (a *Authority) WasPool(name string) bool { return a.machine.WasPool(name) }

// PoolOf returns the pool of a caller. Only a service has one.
func (a *Authority) PoolOf(c Caller) (string, error) {
	s, ok := a.service(c)
	if !ok {
		return "", &api.Error{Code: capability.CodeActionDenied, Detail: "only a service's own credential acts for a pool"}
	}
	return s.Name, nil
}

// Pool returns the caller's pool, with every change that was acknowledged before the call.
func (a *Authority) Pool(ctx context.Context, c Caller, known string, hold state.Hold) (*api.Pool, error) {
	if err := a.Barrier(ctx); err != nil {
		return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "no quorum answers", Err: err}
	}
	pool, err := a.PoolOf(c)
	if err != nil {
		return nil, err
	}
	if a.machine.IsRevoked(c.Token, c.Branches) {
		return nil, &api.Error{Code: capability.CodeRevoked}
	}
	p, err := a.machine.Pool(pool, known, hold)
	if err != nil {
		return nil, serviceError(err)
	}
	return p, nil
}

// AddPoolMember records a key for the caller's pool. No secret is sealed to the key before a
// person has confirmed it.
func (a *Authority) AddPoolMember(ctx context.Context, c Call, m *api.PoolMember) error {
	pool, err := a.PoolOf(c.Caller)
	if err != nil {
		return err
	}
	if m.Pool != pool {
		return &api.Error{Code: capability.CodeResourceDenied, Detail: "the member is of another pool"}
	}
	return a.changePool(ctx, c, state.KindAddPoolMember, (*state.AddPoolMember)(m))
}

// TakeTurn lets one member of the caller's pool replace a revision of a secret.
func (a *Authority) TakeTurn(ctx context.Context, c Call, name string, r *api.TurnRequest) (*api.Turn, error) {
	pool, err := a.PoolOf(c.Caller)
	if err != nil {
		return nil, err
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindTakeTurn, c),
		Body:   &state.TakeTurn{Pool: pool, Name: name, Member: r.Member, Revision: r.Revision, Hold: r.HoldMillis, Ended: r.Ended},
	})
	if err != nil {
		return nil, err
	}
	return value.(*api.Turn), nil
}
