package authority

import (
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// TestBranchesThatHoldersRevoke: the holder of a branch needs no credential to revoke narrower
// branches that it makes. It can add only a limited number of records. Further or repeated
// revocations write nothing. They do not prevent others from revoking their branch or the
// token, or an operator from revoking any branch.
func TestBranchesThatHoldersRevoke(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	issued, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest())
	if err != nil {
		t.Fatal(err)
	}
	narrow := func(token *capability.Token, caveat string) *capability.Token {
		t.Helper()
		narrowed, err := token.Attenuate(caveat)
		if err != nil {
			t.Fatal(err)
		}
		return narrowed
	}
	revoke := func(token *capability.Token) error {
		_, err := a.RevokeSelf(t.Context(), Call{}, false, &api.SelfRevokeRequest{Token: token.Text(), Reason: "done"})
		return err
	}
	whole := parse(t, issued.Token)
	thief, sibling := narrow(whole, "action read"), narrow(whole, "action write")
	var last *capability.Token
	n := 0
	for ; err == nil; n++ {
		last = narrow(thief, "resource x/"+strconv.Itoa(n))
		err = revoke(last)
	}
	wantCode(t, err, api.CodeBranches)
	if n > state.MaxRevokedBranches {
		t.Errorf("%d branches of one token were revoked", n)
	}
	before := a.machine.AppliedIndex()
	wantCode(t, revoke(last), api.CodeBranches)
	_, err = a.RevokeSelf(t.Context(), Call{Caller: root}, false, &api.SelfRevokeRequest{Token: last.Text(), Reason: "done"})
	wantCode(t, err, api.CodeBranches) // with a credential that does not allow it
	if a.machine.AppliedIndex() != before {
		t.Error("a revocation that is refused takes a log entry")
	}
	if err := errors.Join(revoke(thief), revoke(sibling)); err != nil {
		t.Errorf("a wider branch, once the narrow ones are many: %v", err)
	}
	before = a.machine.AppliedIndex()
	if err := errors.Join(revoke(thief), revoke(last)); err != nil {
		t.Errorf("what is revoked already: %v", err)
	}
	if a.machine.AppliedIndex() != before {
		t.Error("a revocation of what is revoked takes a log entry")
	}
	_, err = a.Revoke(t.Context(), Call{Caller: root}, &revocation.Revocation{
		Kind: revocation.Branch, Token: issued.ID, Branch: narrow(whole, "action list").Branch(), Reason: "left",
	})
	if err := errors.Join(err, revoke(whole)); err != nil {
		t.Errorf("an operator, and the whole token: %v", err)
	}
}

// TestReserveOfTheDisk: on a nearly full disk, the node writes only operators' revocations.
func TestReserveOfTheDisk(t *testing.T) {
	cfg := testConfig(t)
	var free atomic.Uint64
	free.Store(propose.MinFree)
	cfg.Free = func() (uint64, error) { return free.Load(), nil }
	a, root := openNode(t, cfg)
	issued, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest())
	if err != nil {
		t.Fatal(err)
	}
	free.Store(propose.MinFree - 1)
	_, err = a.RevokeSelf(t.Context(), Call{}, false, &api.SelfRevokeRequest{Token: issued.Token, Reason: "done"})
	wantCode(t, err, api.CodeDiskFull)
	_, err = a.AddService(t.Context(), Call{Caller: root}, &api.ServiceRequest{Name: "files", Audiences: []string{"corp"}})
	wantCode(t, err, api.CodeDiskFull)
}

// TestRevokingALargeTree: a token has more derived tokens than one command revokes. The caller
// gets its answer once all are revoked. If it gives up, a retry finishes the work.
func TestRevokingALargeTree(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	svc := joined(t, a, root, &api.ServiceRequest{Name: "files", Audiences: []string{"corp"}, Derive: []string{"next"}})
	parent, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest())
	if err != nil {
		t.Fatal(err)
	}
	const derived, workers = 2100, 100
	var all sync.WaitGroup
	for range workers {
		all.Go(func() {
			for range derived / workers {
				if _, err := a.Derive(t.Context(), Call{Caller: svc}, &api.DeriveRequest{Token: parent.Token, Audience: "next"}); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	resp, err := a.RevokeSelf(t.Context(), Call{}, false, &api.SelfRevokeRequest{Token: parent.Token, Reason: "stolen"})
	if err != nil || resp.Reached != derived || a.machine.Reaching() {
		t.Errorf("%+v, %v; more to do: %v", resp, err, a.machine.Reaching())
	}
	if n := a.Metrics().Revocations; n != derived+1 {
		t.Errorf("%d revocations, not %d", n, derived+1)
	}
}

// TestRenewingFillsNoRegistry: a service cannot fill the registry by renewing its credential.
func TestRenewingFillsNoRegistry(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	greedy := joined(t, a, root, &api.ServiceRequest{Name: "greedy", Audiences: []string{"corp"}})
	modest := joined(t, a, root, &api.ServiceRequest{Name: "modest", Audiences: []string{"corp"}})
	if _, err := a.Renew(t.Context(), Call{Caller: greedy}); err != nil {
		t.Fatal(err)
	}
	for later := time.Now().Add(time.Hour); a.renewals.may(greedy.Name, later); {
	}
	_, err := a.Renew(t.Context(), Call{Caller: greedy})
	wantCode(t, err, api.CodeOverloaded)
	if _, err := a.Renew(t.Context(), Call{Caller: modest}); err != nil {
		t.Errorf("another service: %v", err)
	}
}

// TestFullRegistry: no issuer can fill the nodes' memory or take the places of others. A full
// registry still accepts revocations.
func TestFullRegistry(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	callers := make(map[string]Caller)
	for _, name := range []string{"greedy", "greedy:again", "modest"} {
		credential, err := a.Issue(t.Context(), Call{Caller: root}, &api.IssueRequest{Audience: api.AdminAudience, Subject: name, Owner: name, Purpose: "issue"})
		if err != nil {
			t.Fatal(err)
		}
		callers[name] = callerOf(t, a, credential.Token)
	}
	a.proposer.Close()
	proposing := a.proposing()
	proposing.MaxTokens = 12 // including the root token and the callers' credentials
	a.proposer = propose.Start(proposing)
	issue := func(name string) (*api.TokenResponse, error) {
		return a.Issue(t.Context(), Call{Caller: callers[name]}, issueRequest())
	}
	var last *api.TokenResponse
	for range 4 {
		issued, err := issue("greedy")
		if err != nil {
			t.Fatal(err)
		}
		last = issued
	}
	for _, name := range []string{"greedy", "greedy:again"} {
		_, err := issue(name)
		wantCode(t, err, api.CodeOverloaded)
	}
	if _, err := issue("modest"); err != nil {
		t.Errorf("another issuer: %v", err)
	}
	if _, err := a.RevokeSelf(t.Context(), Call{}, false, &api.SelfRevokeRequest{Token: last.Token, Reason: "done"}); err != nil {
		t.Error(err)
	}
}

func TestNewPayersBringAnIssuerNoNewBranches(t *testing.T) {
	cfg := testConfig(t)
	cfg.Boot = func() int64 { return 1e9 }
	a, root := openNode(t, cfg)
	branches := -1
	for range 66 {
		issued, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest())
		if err != nil {
			t.Fatal(err)
		}
		for branches = -1; err == nil && branches < 2000; branches++ {
			_, err = a.allowances.RevokeBranch(&capability.Identifier{ID: issued.ID}, 0)
		}
	}
	if branches != 0 {
		t.Errorf("the last token brought %d branches", branches)
	}
}
