package state

import (
	"bytes"
	"errors"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

func TestGoldenRefresh(t *testing.T) {
	r := TokenRecord{ID: tokenID(epochStart, "next"), Audience: "corp", Subject: "alice", Unsigned: []byte{1}, Refreshes: tokenID(epochStart, "last")}
	golden(t, "testdata/commands-refresh.txt", []Header{{Kind: KindExchange, Stamp: epochStart, Actor: system}}, []any{&Issue{Record: r}})
}

func TestRotationLastsAsLongAsItsGrant(t *testing.T) {
	r := formed(t)
	grant := r.record("grant", api.AdminAudience, "alice")
	grant.SetGrant(&GrantRecord{Audiences: []string{"corp"}})
	r.must(KindIssue, &Issue{Record: grant})
	for i, name := range []string{"first", "second", "third"} {
		rec := r.record(name, "corp", "alice")
		rec.NotAfter, rec.Refreshes, rec.Parent = grant.NotAfter, grant.ID, &Parent{Token: grant.ID, Branches: []capability.BranchID{{1}}}
		_, err := r.as(Actor{Name: "alice", Token: grant.ID, Audience: api.AdminAudience}, capability.TokenID{}, Digest{}, KindExchange, &Issue{Record: rec})
		if want := []error{nil, nil, ErrRefreshReused}[i]; !errors.Is(err, want) {
			t.Errorf("%s use: %v, want %v", name, err, want)
		}
	}
	restored := openMachine(t, nil)
	must(0, restored.Restore(bytes.NewReader(persist(t, r.m))))
	if restored.MayRefresh(grant.ID, grant.ID, r.stamp) == nil {
		t.Error("the snapshot has lost the rotation")
	}
	r.stamp += 2 * MaxAdminTTL.Milliseconds()
	r.must(KindExpire, &Expire{T: r.stamp})
	if r.m.MayRefresh(grant.ID, grant.ID, r.stamp) != nil {
		t.Error("the rotation outlives its grant")
	}
}
