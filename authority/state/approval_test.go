package state

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

func askFor(task capability.TokenID, subject string, n int) *AskApproval {
	return &AskApproval{Details: []byte(`{}`), Summary: "s", Record: ApprovalRecord{
		ID: tokenID(epochStart, fmt.Sprint(task, n)), Task: task, Condition: "approved release", Audience: "corp", Limits: []Digest{{1}},
		Call: Digest{2, byte(n)}, Like: Digest{3}, Rule: Digest{4}, Need: 1, Askers: []string{subject}, Subject: subject, Issuer: "root",
	}}
}

func useOf(id capability.TokenID, request byte) *UseApprovals {
	return &UseApprovals{IDs: []capability.TokenID{id}, Decisions: [][]byte{[]byte(`{"version":0,"allow":true}`)}, Request: Digest{request}, Summary: "s"}
}

func TestGoldenApprovalCommands(t *testing.T) {
	id := tokenID(epochStart, "t")
	bodies := []any{askFor(id, "agent", 0), &DecideApproval{id, "p", true, 2, "n"}, useOf(id, 1), &RevokeApproval{id, "n"}, &AttachApproval{id, id},
		&ClaimApproval{id, "corp", 1, Digest{1}}}
	golden(t, "testdata/commands-approvals.txt", numbered(Header{Kind: KindAskApproval, Stamp: epochStart, Actor: system}, len(bodies)), bodies)
}

// The proposer makes these checks too, but cannot see an earlier command of the same entry.
func TestApprovalsAreCheckedWhenApplied(t *testing.T) {
	r := lived(t)
	r.must(KindSetMember, &SetMember{Member: testMember("n1")})
	task := r.issue("task", "corp", "asker")
	approved := func(n int) capability.TokenID {
		id := r.must(KindAskApproval, askFor(task, "asker", n)).(*ApprovalRecord).ID
		r.refused(api.CodeConflict, KindUseApprovals, useOf(id, 1))
		r.must(KindDecideApproval, &DecideApproval{ID: id, Person: "bob", Approve: true, Calls: 1})
		return id
	}
	used, revoked, orphan := approved(0), approved(1), approved(2)
	r.must(KindUseApprovals, useOf(used, 1))
	r.must(KindUseApprovals, useOf(used, 1))
	r.refused(api.CodeConflict, KindUseApprovals, useOf(used, 2))
	r.must(KindClaimApproval, &ClaimApproval{used, "corp", 1, Digest{1}})
	r.must(KindClaimApproval, &ClaimApproval{used, "corp", 1, Digest{1}})
	r.refused(capability.CodeReplayed, KindClaimApproval, &ClaimApproval{used, "corp", 1, Digest{2}})
	r.refused(capability.CodeRevoked, KindClaimApproval, &ClaimApproval{used, "corp", 2, Digest{2}})
	r.must(KindRevokeApproval, &RevokeApproval{ID: revoked})
	r.refused(api.CodeConflict, KindUseApprovals, useOf(revoked, 1))
	r.refused(api.CodeConflict, KindDecideApproval, &DecideApproval{ID: revoked, Person: "carol", Approve: true})

	two := askFor(task, "asker", 3)
	two.Record.Need = 2
	r.must(KindAskApproval, two)
	r.must(KindDecideApproval, &DecideApproval{ID: two.Record.ID, Person: "bob", Approve: true})
	r.refused(api.CodeConflict, KindDecideApproval, &DecideApproval{ID: two.Record.ID, Person: "bob", Approve: true})

	r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Token, Token: task, Reason: "r", Expires: r.stamp + 1})
	r.refused(api.CodeConflict, KindUseApprovals, useOf(orphan, 1))

	m := openMachine(t, nil)
	if err := m.Restore(bytes.NewReader(persist(t, r.m))); err != nil || len(must(m.Approvals(task, r.stamp))) != 4 {
		t.Fatal("a snapshot does not keep the approvals", err)
	}
	if r.must(KindRevive, revival(r, 1)); len(must(r.m.Approvals(task, r.stamp))) != 0 {
		t.Error("approvals outlive a restore")
	}
}

func TestApprovalShares(t *testing.T) {
	r := lived(t)
	var task capability.TokenID
	for n := 0; ; n++ {
		if n%MaxPending == 0 {
			task = r.issue(fmt.Sprint("task", n), "corp", "greedy")
		}
		if _, err := r.do(KindAskApproval, askFor(task, "greedy", n)); err != nil || n > maxApprovals/16 {
			if capability.CodeOf(err) != capability.CodeRateLimited || n < maxApprovals/17 {
				t.Fatalf("request %d: %v", n, err)
			}
			break
		}
	}
	r.must(KindAskApproval, askFor(r.issue("other", "corp", "other"), "other", 0))
	r.stamp += (ApprovalWait + MaxTTL).Milliseconds() + 1000
	if r.must(KindExpire, &Expire{T: r.stamp}); len(must(r.m.Approvals(capability.TokenID{}, r.stamp))) != 0 {
		t.Error("ended requests stay")
	}
}
