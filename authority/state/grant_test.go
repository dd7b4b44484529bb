package state

import (
	"bytes"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// TestGoldenExchange pins the encoding of an exchange, and of the grant in a record.
func TestGoldenExchange(t *testing.T) {
	run := TokenRecord{ID: tokenID(epochStart, "run"), Audience: "writ", Subject: "agent", Unsigned: []byte{1}, Address: "192.0.2.1"}
	run.SetGrant(&GrantRecord{Audiences: []string{"corp"}, Depth: 1, Single: true, ThirdParty: []byte("[]")})
	golden(t, "testdata/commands-grants.txt", []Header{{Kind: KindExchange, Stamp: epochStart, Actor: system}}, []any{&Issue{Record: run}})
}

func TestExchangesCountForTheIssuer(t *testing.T) {
	r := formed(t)
	before := r.m.IssuedBy(SystemActor)
	var ids []capability.TokenID
	for i, name := range []string{"grant", "run", "subagent"} {
		rec, actor, kind := r.record(name, api.AdminAudience, "victim"), system, KindIssue
		rec.SetGrant(&GrantRecord{Audiences: []string{"corp"}})
		rec.NotAfter = r.stamp + 100_000>>i
		if i > 0 {
			rec.Parent = &Parent{Token: ids[i-1], Branches: []capability.BranchID{{1}}}
			actor, kind = Actor{Name: "victim", Token: ids[i-1], Audience: api.AdminAudience}, KindExchange
		}
		must(r.as(actor, capability.TokenID{}, Digest{}, kind, &Issue{Record: rec}))
		ids = append(ids, rec.ID)
	}
	restored := openMachine(t, nil)
	must(0, restored.Restore(bytes.NewReader(persist(t, r.m))))
	for _, m := range []*Machine{r.m, restored} {
		if got := m.Origin(ids[2]); got != (Origin{Grant: ids[0], Payer: ids[0], Part: ids[1], Maker: IssuerID(issuerHash(SystemActor)), Run: ids[1], OfGrant: 2, OfIssuer: before + 3}) || m.IssuedBy("victim") != 0 {
			t.Errorf("%+v, and %d for the subject", got, m.IssuedBy("victim"))
		}
	}
	r.stamp += 60_000
	r.must(KindExpire, &Expire{T: r.stamp})
	if got := r.m.Origin(ids[0]); got.Grant != ids[0] || got.OfGrant != 0 {
		t.Errorf("after the runs have ended: %+v", got)
	}
}

// Only a person's own agents take the places of these agents, and only its sign-ins those of sign-ins.
func TestNobodyTakesAnothersPlaces(t *testing.T) {
	m := formed(t).m
	var all []capability.TokenID
	add := func(by string, parent capability.TokenID, grant bool, shown ...Shown) capability.TokenID {
		r := &TokenRecord{ID: capability.TokenID{1, byte(len(all))}, Audience: "files", Subject: "corp:alice", IssuedBy: by, Source: parent}
		if parent == (capability.TokenID{}) {
			r.SetAdmission(&Admission{Shown: shown})
		}
		if grant {
			r.Audience, r.Grant = api.AdminAudience, []byte{1}
		}
		m.read(func(mem *memory) {
			mem.tokens.add(r)
			mem.tokens.link(r.ID, parent)
			mem.tokens.countExchange(r.ID)
		})
		all = append(all, r.ID)
		return r.ID
	}
	var none capability.TokenID
	session, grant := add("corp:alice", none, false), add("corp:alice", none, true)
	derived := add(ServicePrefix+"files", add("corp:alice", grant, false), false)
	brought := add("corp:alice", none, true, Shown{Subject: "corp:alice"}, Shown{Subject: "k8s:pod"})
	add("corp:alice", add("corp:alice", brought, true), false)
	for id, want := range map[capability.TokenID]int{session: 2, grant: 1, derived: 1, brought: 3} {
		if got := m.Origin(id).OfGrant; got != want {
			t.Errorf("the payer of token %d has %d places, not %d", id[1], got, want)
		}
	}
	m.read(func(mem *memory) {
		for _, id := range all {
			mem.tokens.remove(id)
		}
		if len(mem.tokens.admitted) > 0 {
			t.Errorf("places stay taken: %v", mem.tokens.admitted)
		}
	})
}
