package state

import (
	"bytes"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

var builder = AgentRecord{Name: "builder", Owner: "corp:bob", Purpose: "test", Audiences: []string{"files"}}

func TestGoldenTrustCommands(t *testing.T) {
	bodies := []any{&SetTrust{"#", []IssuerPin{{"corp", "url sub"}}, []string{"tie"}}, &PutAgent{builder, true}, &DisableAgent{"builder", "spam"}}
	golden(t, "testdata/commands-trust.txt", numbered(Header{Kind: KindSetTrust, Stamp: epochStart, Actor: system}, len(bodies)), bodies)
}

func trusting(t *testing.T) *rig {
	r := formed(t)
	r.must(KindSetTrust, &SetTrust{Ties: []string{"tie"}})
	r.must(KindPutAgent, &PutAgent{Agent: builder})
	return r
}

// admit registers a token for alice and the agent builder.
func (r *rig) admit(name string, ad Admission) (capability.TokenID, error) {
	record := r.record(name, "files", "corp:alice")
	ad.Ties, record.Agents = []string{"tie"}, []string{"builder"}
	record.SetAdmission(&ad)
	_, err := r.as(Actor{Name: record.Subject, Audience: Admitted}, capability.TokenID{}, Digest{}, KindIssue, &Issue{Record: record})
	return record.ID, err
}

// The proposer has checked each admission, and then a change overtakes it in the log.
func TestAdmissionIsCheckedWhenApplied(t *testing.T) {
	for name, overtake := range map[string]func(*rig, *Admission){
		"issuer removed": func(r *rig, _ *Admission) { r.must(KindSetTrust, &SetTrust{}) },
		"agent disabled": func(r *rig, _ *Admission) { r.must(KindDisableAgent, &DisableAgent{"builder", "spam"}) },
		"session revoked": func(r *rig, ad *Admission) {
			ad.Session = must(r.admit("session", Admission{}))
			r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Token, Token: ad.Session, Reason: "test", Expires: epochStart + 1e6})
		},
		"another's session": func(r *rig, ad *Admission) { ad.Session = r.issue("session", api.AdminAudience, "corp:bob") },
		"actor revoked": func(r *rig, ad *Admission) {
			ad.Shown = []Shown{{"corp:alice", epochStart}, {"k8s:pod", epochStart}}
			r.must(KindRevoke, &revocation.Revocation{Kind: revocation.Subject, Subject: "k8s:pod", Reason: "test", Expires: epochStart + 1e6})
		},
	} {
		r, ad := trusting(t), Admission{}
		overtake(r, &ad)
		if _, err := r.admit("late", ad); !errors.Is(err, capability.CodeRevoked) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestTieReturnsOnlyAfterThePass(t *testing.T) {
	r := trusting(t)
	r.must(KindSetTrust, &SetTrust{})
	r.refused(api.CodeOverloaded, KindSetTrust, &SetTrust{Ties: []string{"tie"}})
	r.must(KindReach, &Reach{})
	r.must(KindSetTrust, &SetTrust{Ties: []string{"tie"}})
}

func TestNamesOfIssuersAreBounded(t *testing.T) {
	r, pins := formed(t), make([]IssuerPin, 4097)
	for i := range pins {
		pins[i] = IssuerPin{strconv.Itoa(i), "url sub"}
	}
	for file := range slices.Chunk(pins[:4096], 64) {
		r.must(KindSetTrust, &SetTrust{Pins: file})
	}
	r.refused(capability.CodeTooLarge, KindSetTrust, &SetTrust{Pins: pins[4096:]})
	r.must(KindSetTrust, &SetTrust{Pins: pins[:1]})
}

func TestAgentsAreBounded(t *testing.T) {
	r, agent := trusting(t), builder
	for i := range 8190 {
		r.m.mem.agents[strconv.Itoa(i)] = r.m.mem.agents["builder"]
	}
	agent.Name, agent.Ceiling = "last", []string{strings.Repeat("x", 8000)}
	agent.Ceiling[0] += strings.Repeat("x", 8<<10+1-len(encoded(&agent)))
	r.refused(capability.CodeTooLarge, KindPutAgent, &PutAgent{Agent: agent})
	agent.Ceiling[0] = agent.Ceiling[0][1:]
	r.must(KindPutAgent, &PutAgent{Agent: agent}) // 8 KiB, and number 8,192
	agent.Name = "more"
	r.refused(capability.CodeTooLarge, KindPutAgent, &PutAgent{Agent: agent})
	other := Actor{Name: "other", Audience: api.AdminAudience, Token: r.issue("other", api.AdminAudience, "other")}
	must(r.as(other, capability.TokenID{}, Digest{}, KindPutAgent, &PutAgent{Agent: agent}))
}

func TestAssertionStaysUsed(t *testing.T) {
	r := trusting(t)
	ad := Admission{Shown: []Shown{{"corp:alice", epochStart}}, Once: Digest{1}, OnceUntil: epochStart + 1}
	must(r.admit("first", ad))
	for _, when := range []string{"at once", "after its record has expired"} {
		if _, err := r.admit(when, ad); !errors.Is(err, capability.CodeReplayed) {
			t.Errorf("%s: %v", when, err)
		}
		r.must(KindExpire, &Expire{T: epochStart + 2})
	}
}

func TestDisablingOutlastsSnapshotAndEnabling(t *testing.T) {
	r := trusting(t)
	old := must(r.admit("old", Admission{}))
	r.must(KindDisableAgent, &DisableAgent{"builder", "spam"})
	r.must(KindPutAgent, &PutAgent{builder, true})
	saved := persist(t, r.m)
	r.m = openMachine(t, nil)
	if err := r.m.Restore(bytes.NewReader(saved)); err != nil {
		t.Fatal(err)
	}
	fresh := must(r.admit("new", Admission{}))
	r.must(KindReach, &Reach{})
	if !r.m.IsRevoked(old, nil) || r.m.IsRevoked(fresh, nil) {
		t.Error("exactly the token from before must be revoked")
	}
	alice, bob := new(Admission).Payer("corp:alice"), new(Admission).Payer("corp:bob")
	if p := r.m.Places("corp:alice", alice); p.OfGrant != 2 || p.OfIssuer != 2 || r.m.Places("corp:bob", bob).OfGrant != 0 || r.m.Origin(fresh).Payer != alice {
		t.Errorf("places: %+v", p)
	}
}
