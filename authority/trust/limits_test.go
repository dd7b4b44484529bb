package trust_test

import (
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// noRefill stops the clock of the allowances.
var noRefill = authoritytest.Options{Authority: func(c *authority.Config) { c.Boot = func() int64 { return int64(time.Hour) } }}

// flood makes up to 1,280 calls, and returns their errors.
func flood(call func(worker int) error) error {
	var all sync.WaitGroup
	errs := make([]error, 256)
	for w := range errs {
		all.Go(func() {
			for i := 0; i < 5 && errs[w] == nil; i++ {
				errs[w] = call(w)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (r *rig) revokeSelf(token string) error {
	return errOf(r.Authority.RevokeSelf(r.t.Context(), authority.Call{}, false, &api.SelfRevokeRequest{Token: token, Reason: "done"}))
}

func TestEveryRevokedBranchIsCounted(t *testing.T) {
	r, ctx := newRig(t, brokertest.Start(t, roles, noRefill)), t.Context()
	service := r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"mail"}})
	renewer := r.Service(t, api.ServiceRequest{Name: "mail", Audiences: []string{"mail"}})
	seen := r.Mint(t, "files", "bot").Token
	for name, next := range map[string]func() string{
		"grants":   func() string { return must(r.login(alice, trust.Request{})).Token },
		"renewals": func() string { return must(renewer.Renew(ctx)).Token },
		"derived": func() string {
			return must(service.Derive(ctx, api.DeriveRequest{Token: seen, Audience: "mail"})).Token
		},
	} {
		var tokens [8]string
		for i := range tokens {
			tokens[i] = next()
		}
		err := flood(func(w int) error { return r.revokeSelf(narrow(tokens[w%8], "action a"+rand.Text())) })
		if !errors.Is(err, api.CodeBranches) {
			t.Errorf("%s: %v", name, err)
		}
		r.want(r.revokeSelf(tokens[0]), nil)
	}
	r.want(r.revokeSelf(narrow(r.Mint(t, "files", "bot").Token, "action read")), nil)
}

func TestOnlyPermissionOpensTheReserve(t *testing.T) {
	var free atomic.Uint64
	free.Store(1 << 40)
	r, ctx := newRig(t, brokertest.Start(t, roles, authoritytest.Options{Authority: func(c *authority.Config) {
		c.Free = func() (uint64, error) { return free.Load(), nil }
	}})), t.Context()
	role := func(name string) string { return must(r.login(olga, trust.Request{Role: name})).Token }
	approver, viewer, revoker := role("approver"), role("viewer"), role("revoker")
	g, session := must(r.login(alice, trust.Request{})), must(r.login(alice, trust.Request{Kind: trust.Session})).ID
	end := api.SelfRevokeRequest{Token: g.Token, Reason: "done"}
	free.Store(propose.MinFree - 1)
	r.want(r.revokeSelf(narrow(approver, "action read")), api.CodeDiskFull)
	r.want(r.revokeSelf(approver), api.CodeDiskFull)
	r.want(errOf(r.as(viewer).RevokeSelf(ctx, api.SelfRevokeRequest{Token: narrow(g.Token, "action read"), Reason: "done"})), api.CodeDiskFull)
	r.want(r.Authority.EndGrant(ctx, g.ID, "the client asked"), api.CodeDiskFull)
	signOut := &revocation.Revocation{Kind: revocation.Token, Token: session, Reason: "signed out"}
	r.want(errOf(r.Authority.Revoke(ctx, must(r.Authority.AsHolder(session)), signOut)), api.CodeDiskFull)
	r.want(errOf(r.as(revoker).RevokeSelf(ctx, end)), nil)
}

func TestRevokerEndsNoOperatorsSession(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	revoker := r.as(must(r.login(claims{"sub": "rita", "groups": "ops"}, trust.Request{Role: "revoker"})).Token)
	for want, person := range map[error]claims{nil: alice, capability.CodeActionDenied: olga} {
		id := must(r.login(person, trust.Request{Kind: trust.Session})).ID
		r.want(errOf(revoker.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: id, Reason: "left"})), want)
		r.want(errOf(revoker.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "corp:" + person["sub"].(string), Reason: "left"})), want)
	}
}

func TestWorkloadLocksNoPersonOut(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, roles, noRefill))
	issuers := w.Authority.Trust().Issuers
	actFor := func(workload string, padding int) error {
		id := must(issuers["corp"].Identify(claims{"sub": "alice", "groups": "dev", "tenant": "acme"}))
		id.Actor = must(issuers["k8s"].Identify(claims{"sub": workload, "kubernetes.io": claims{"namespace": "ci"}}))
		// A long purpose is refused after it was counted.
		return errOf(w.Authority.Admit(t.Context(), &trust.Request{
			Kind: trust.Token, Identity: id, Agent: "builder", Audiences: []string{"files"}, Purpose: strings.Repeat("x", padding),
			Evidence: trust.Evidence{Issued: time.Now(), ActorIssued: time.Now()},
		}))
	}
	for padding := 8 << 20; padding > 0; {
		if errors.Is(actFor("greedy", padding), capability.CodeRateLimited) {
			padding /= 2
		}
	}
	w.want(actFor("modest", 1), nil)
	for range 3 {
		g, err := w.login(claims{"sub": "alice", "groups": "dev", "tenant": "acme"}, trust.Request{})
		if w.want(err, nil); err == nil {
			w.want(errOf(w.exchange(g.Token, "files", "")), nil)
		}
	}
}
