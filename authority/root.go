package authority

import (
	"context"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/rootsocket"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/raftstore"
)

// A new root token needs no credential: the key file of a node is the authorization. A running
// node answers through package rootsocket. For a stopped node, another member answers (see
// offline.RootToken).

// ResetRoot issues a new root token and revokes the earlier ones. Use endOthers after a root
// token was stolen. It ends every token, credential and join secret, and replaces every key,
// the CA's too, because a root token gives access to all of them. The nodes stay: check whether
// the thief added one.
func (a *Authority) ResetRoot(ctx context.Context, endOthers bool) (*Bootstrapped, error) {
	return a.resetRoot(ctx, "root reset", endOthers)
}

func (a *Authority) resetRoot(ctx context.Context, reason string, endOthers bool) (*Bootstrapped, error) {
	a.steady.Believe()
	var err error
	if endOthers {
		err = a.replaceKeys(ctx, system(), "", reason)
	} else {
		_, err = a.revoke(ctx, system(), revocation.Revocation{Kind: revocation.Subject, Subject: state.RootSubject, Reason: reason})
	}
	if err != nil {
		return nil, err
	}
	t, err := a.register(ctx, propose.LaneRevoke, system(), rootMinting())
	if err != nil {
		return nil, err
	}
	if err := a.mayDoAll(ctx, t.Token); err != nil {
		return nil, err
	}
	answer := &Bootstrapped{RootToken: t.Token, CAFingerprint: a.CAFingerprint()}
	if endOthers {
		answer.Kept = a.keptSettings()
	}
	return answer, nil
}

// mayDoAll checks that a root token works before it is handed out.
func (a *Authority) mayDoAll(ctx context.Context, token string) error {
	if err := a.Barrier(ctx); err != nil {
		return err
	}
	t, err := capability.Parse(token)
	if err != nil {
		return err
	}
	err = a.admin.DryRun(ctx, new(verify.Grant), t.Bytes(), &verify.Request{
		Now: a.cfg.Clock(), Service: api.AdminAudience, Action: "read", Resource: []string{"status"},
	})
	if err != nil {
		return &api.Error{Code: api.CodeInternal, Detail: "the new root token is refused", Err: err}
	}
	return nil
}

func rootMinting() *minting {
	return &minting{ttl: state.MaxAdminTTL, record: keyring.RootToken(), unjudged: true}
}

// listenHere answers callers on the same machine until ctx ends.
func (a *Authority) listenHere(ctx context.Context) error {
	s := &rootsocket.Server{Dir: a.cfg.Dir, Key: a.identity, Random: a.random, Report: a.report}
	s.Issue = func(ctx context.Context, endOthers bool) (*Bootstrapped, error) {
		root, err := a.answerRoot(ctx, a.cfg.NodeID, &peers.RootRequest{Node: a.cfg.NodeID, EndOthers: endOthers})
		if err != nil {
			return nil, serviceError(err)
		}
		return root, nil
	}
	return s.Listen(ctx, &a.work)
}

// answerRoot issues a root token for a caller that has proved a member's key.
func (a *Authority) answerRoot(ctx context.Context, from string, r *peers.RootRequest) (*Bootstrapped, error) {
	if !a.store.IsLeader() {
		if r.Node != from {
			return nil, raftstore.ErrNotLeader // one hop
		}
		if from == a.cfg.NodeID && a.peers != nil {
			a.peers.Sign(r)
		}
		answer := new(Bootstrapped)
		return answer, a.callLeader(ctx, peers.MethodRoot, r, answer)
	}
	allowed := func() bool {
		sender, _ := a.machine.Member(from)
		asking, _ := a.machine.Member(r.Node)
		return from == a.cfg.NodeID || sender.State == state.MemberActive && asking.State == state.MemberActive && r.SignedBy(asking.Key)
	}
	if !allowed() {
		return nil, raftstore.ErrUnknownMember
	}
	reason := "root reset, asked for with the key of " + r.Node
	if from != r.Node {
		reason += ", says " + from
	}
	answer, err := a.resetRoot(ctx, reason, r.EndOthers)
	if !allowed() { // removed meanwhile: the token may be of the next incarnation
		return nil, raftstore.ErrUnknownMember
	}
	return answer, err
}
