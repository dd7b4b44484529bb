package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// TestReachInSteps: a token with many derived tokens is revoked at once. Its descendants are
// revoked in steps of limited size. Every node gets the same result.
func TestReachInSteps(t *testing.T) {
	r := formed(t)
	parent, other := r.issue("parent", "corp", "agent"), r.issue("other", "corp", "agent")
	var derived []capability.TokenID
	for i := range 2*maxReach + 10 {
		derived = append(derived, r.derive(fmt.Sprint("child", i), parent, "chain"))
	}
	unrelated := r.derive("unrelated", other, "chain")
	for i := range 8 { // in one millisecond, so that some ids are lower than their parents'
		rec := r.record(fmt.Sprint("descendant", i), "next", "someone")
		rec.NotAfter -= int64(20_000 + i)
		rec.Parent = &Parent{Token: derived[len(derived)-1], Branches: []capability.BranchID{bits("chain")}}
		r.must(KindIssue, &Issue{Record: rec})
		derived = append(derived, rec.ID)
		r.stamp--
	}
	r.stamp++
	dead := func() (n int) {
		for _, id := range derived {
			if r.m.IsRevoked(id, nil) {
				n++
			}
		}
		return n
	}
	rec := r.record("parent", "corp", "agent")
	revoked := r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Token, Token: parent, Reason: "stolen", Expires: rec.NotAfter}).(*RevokeResult)
	if !r.m.IsRevoked(parent, nil) || !revoked.More || !r.m.Reaching() {
		t.Fatalf("%+v", revoked)
	}
	before, steps := dead(), 0
	for more := true; more; steps++ {
		step := r.must(KindReach, &Reach{}).(*ReachResult)
		if now := dead(); now-before != step.Reached || step.Reached > maxReach {
			t.Fatalf("step %d: %d more are revoked, of %d", steps, now-before, step.Reached)
		}
		before, more = dead(), step.More
	}
	if before != len(derived) || steps < 3 || r.m.Reaching() || r.m.IsRevoked(unrelated, nil) {
		t.Errorf("%d of %d are revoked after %d steps", before, len(derived), steps)
	}
	if again := r.must(KindReach, &Reach{}).(*ReachResult); *again != (ReachResult{}) {
		t.Errorf("with nothing to do: %+v", again)
	}
	for _, batch := range []int{1, 7} {
		if m, _ := r.replay(batch); hashOf(m) != hashOf(r.m) {
			t.Errorf("in batches of %d another state", batch)
		}
	}
}

// TestReachByKind: every kind of revocation that affects derived tokens works in steps if they
// are many.
func TestReachByKind(t *testing.T) {
	holder := "jkt:0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I"
	for _, b := range []revocation.Revocation{
		{Kind: revocation.Subject, Subject: "agent"}, {Kind: revocation.Audience, Audience: "corp"},
		{Kind: revocation.Branch, Branch: bits("chain")}, {Kind: revocation.Holder, Holder: holder}, {Kind: revocation.Epoch, Epoch: 1},
	} {
		t.Run(string(b.Kind), func(t *testing.T) {
			r := formed(t)
			rec := r.record("parent", "corp", "agent")
			rec.Holders = []string{holder}
			r.must(KindIssue, &Issue{Record: rec})
			aside := r.derive("aside", rec.ID, "another chain")
			var derived []capability.TokenID
			for i := range maxReach + 1 {
				derived = append(derived, r.derive(fmt.Sprint("child", i), rec.ID, "chain"))
			}
			b.Reason, b.Expires = "stolen", r.stamp+200_000
			if b.Kind == revocation.Branch {
				b.Token = rec.ID
			}
			if revoked := r.must(KindRevoke, &b).(*RevokeResult); !revoked.More {
				t.Fatalf("%+v", revoked)
			}
			for r.must(KindReach, &Reach{}).(*ReachResult).More {
			}
			if i := slices.IndexFunc(derived, func(id capability.TokenID) bool { return !r.m.IsRevoked(id, nil) }); i >= 0 {
				t.Errorf("child %d lives", i)
			}
			if whole := b.Kind != revocation.Branch; r.m.IsRevoked(aside, nil) != whole {
				t.Errorf("what was derived from another branch: revoked %v", !whole)
			}
		})
	}
}

// A revocation that finds its work begun by another must not be acknowledged before that is done.
func TestSecondRevocationWaitsForTheSteps(t *testing.T) {
	r := formed(t)
	top, other := r.issue("top", "corp", "agent"), r.issue("other", "corp", "agent")
	rec := r.record("parent", "corp", "agent")
	rec.NotAfter -= 100
	rec.Parent = &Parent{Token: top, Branches: []capability.BranchID{bits("chain")}}
	r.must(KindIssue, &Issue{Record: rec})
	for i := range maxReach + 1 {
		r.derive(fmt.Sprint("child", i), rec.ID, "chain")
	}
	for i, b := range []revocation.Revocation{
		{Kind: revocation.Token, Token: rec.ID}, {Kind: revocation.Token, Token: rec.ID},
		{Kind: revocation.Branch, Token: rec.ID, Branch: bits("chain")},
		{Kind: revocation.Token, Token: top}, {Kind: revocation.Token, Token: other},
	} {
		b.Reason, b.Expires = "stolen", rec.NotAfter
		if more := r.must(KindRevoke, &b).(*RevokeResult).More; more != (b.Token != other) {
			t.Errorf("revocation %d: more to do: %v", i, more)
		}
	}
}

// A thief issues credentials that end at once, and makes join secrets with the last one.
func TestJoinsEndWithAncestorOfEndedMaker(t *testing.T) {
	r := formed(t)
	stolen, chain := r.issue("stolen", "writ", "ops"), []capability.BranchID{bits("chain")}
	by := Actor{Name: "ops", Audience: "writ", Token: stolen, Branches: chain}
	for i, ends := 0, r.stamp+1000; i < 2; i++ {
		rec := r.record(fmt.Sprint("short", i), "writ", "ops")
		rec.NotAfter, rec.Parent = ends, by.credential()
		r.must(KindIssue, &Issue{Record: rec})
		by.Token = rec.ID
	}
	until := r.stamp + 3_600_000
	for kind, b := range map[Kind]any{
		KindAddJoinToken: &AddJoinToken{Hash: Digest{1}, Until: until},
		KindAddService:   &AddService{Name: "back", Audiences: []string{"corp"}, JoinHash: Digest{2}, JoinUntil: until},
	} {
		if _, err := r.as(by, capability.TokenID{}, Digest{}, kind, b); err != nil {
			t.Fatal(err)
		}
	}
	r.stamp += 2000
	if n := r.must(KindExpire, &Expire{T: r.stamp}).(*ExpireResult).Tokens; n != 0 {
		t.Fatalf("%d records were deleted", n)
	}
	for _, branch := range []string{"another", "chain"} {
		r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Branch, Token: stolen, Branch: bits(branch), Reason: "stolen", Expires: until})
		node, service := len(r.m.mem.cluster.joins) > 0, r.m.mem.services["back"].joinsWith(Digest{2}, r.stamp)
		if want := branch == "another"; node != want || service != want {
			t.Errorf("branch %s: a node can join: %v; a service: %v", branch, node, service)
		}
	}
}

// A holder revokes one more branch of a large tree before each step. Another revocation is still
// complete after two passes.
func TestNoRevocationSetsAnotherBack(t *testing.T) {
	r := formed(t)
	r.m.step = stepSize{reach: 4, scan: 4}
	var tops []capability.TokenID
	var leaf capability.TokenID
	for i := range 2 {
		tops = append(tops, r.issue("top", "corp", "agent"))
		for range 19 {
			leaf = r.derive("child", tops[i], "chain")
		}
	}
	revoke := func(id capability.TokenID, branch string) {
		r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Branch, Token: id, Branch: bits(branch), Reason: "stolen"})
	}
	revoke(tops[0], "first")
	revoke(tops[1], "chain")
	last, passes := r.m.LastPass(), uint64(0)
	for i := range 2 * 40 / 4 {
		revoke(tops[0], fmt.Sprint(i))
		passes = r.must(KindReach, &Reach{}).(*ReachResult).Passes
	}
	if passes < last || !r.m.IsRevoked(leaf, nil) {
		t.Errorf("%d of %d passes are complete; the last token is revoked: %v", passes, last, r.m.IsRevoked(leaf, nil))
	}
}

// The cluster stops before the steps of a revocation, for longer than the revoked credential
// lives. The credentials that were renewed from it live longer.
func TestExpiryWaitsForTheSteps(t *testing.T) {
	r := formed(t)
	r.m.step.reach = 1
	r.must(KindAddService, &AddService{Name: "s", Audiences: []string{"corp"}, JoinHash: Digest{1}, JoinUntil: r.stamp + 1000})
	stolen := r.record("stolen", "writ", "service:s")
	r.must(KindJoinService, &JoinService{Name: "s", Hash: Digest{1}, Record: stolen})
	var renewed TokenRecord
	for range 2 {
		renewed = r.record("renewed", "writ", "service:s")
		renewed.NotAfter += 3_600_000
		must(r.as(Actor{Name: "service:s", Audience: "writ", Token: stolen.ID}, capability.TokenID{}, Digest{}, KindJoinService, &JoinService{Name: "s", Record: renewed}))
	}
	r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Token, Token: stolen.ID, Reason: "stolen"})
	r.stamp = stolen.NotAfter + 1
	r.must(KindExpire, &Expire{T: r.stamp})
	for r.must(KindReach, &Reach{}).(*ReachResult).More {
	}
	if !r.m.IsRevoked(renewed.ID, nil) {
		t.Error("the renewed credential lives")
	}
}

// A pass has checked two tokens whose parent has a higher id. Then another command revokes that parent.
func TestPassRevisitsItsMillisecond(t *testing.T) {
	r := formed(t)
	r.m.step = stepSize{reach: 1, scan: 3}
	top := r.issue("top", "corp", "agent")
	r.stamp++
	child := func(n byte, parent capability.TokenID) capability.TokenID {
		rec := r.record("child", "next", "agent")
		rec.ID, rec.NotAfter = capability.NewTokenID(r.stamp, [10]byte{9: n}), r.stamp+1000
		rec.Parent = &Parent{Token: parent, Branches: []capability.BranchID{bits("chain")}}
		must(r.now(system, capability.TokenID{}, Digest{}, KindIssue, &Issue{Record: rec}))
		return rec.ID
	}
	middle, _ := child(3, top), child(4, top)
	leaf, _ := child(1, middle), child(2, middle)
	r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Token, Token: top, Reason: "stolen"})
	r.must(KindReach, &Reach{})
	r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Token, Token: middle, Reason: "stolen"})
	for r.must(KindReach, &Reach{}).(*ReachResult).Passes == 0 {
	}
	if !r.m.IsRevoked(leaf, nil) {
		t.Error("the first revocation is acknowledged, and a descendant lives")
	}
}
