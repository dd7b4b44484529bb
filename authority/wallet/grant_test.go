package wallet_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/wallet"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/pop"
)

// TestAttestedGrant: each exchange needs an attestation, and nothing leaves the TPM's key.
func TestAttestedGrant(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	r, ctx := newRig(t, nil), t.Context()
	setPolicy := func(sessions bool, signature, host string) {
		_, err := r.root.SetPolicy(ctx, api.PolicyRequest{Document: policyOf(t, r.machine.holder, func(p *attest.Policy) {
			p.SessionKeys, p.Signatures, p.Hosts = sessions, []string{signature}, []string{host}
		})})
		check(err)
	}
	w, err := wallet.Open(wallet.Config{
		Attester: r.machine.holder, Dischargers: map[string]wallet.Discharger{wallet.OwnLocation: r.root.Client},
		Posture: attest.Posture{Agent: "agent", Signature: "apple:T/I", HostID: "desk"},
	})
	check(err)
	key := r.machine.key.HolderKey().String()
	g, err := grant.New(ctx, r.root.Client, api.GrantRequest{
		Audiences: []string{audience}, Subject: "agent", Owner: "o", Purpose: "p", Holder: key,
		ThirdParty: []api.ThirdPartyRequest{{Discharger: "authority", Condition: "attested prod", Holder: key}},
	})
	check(err)
	cfg := grant.Config{Authority: r.Config(g.Token), Discharge: w.Renew}
	cfg.Authority.Prover = r.machine.key
	open := func() *grant.Run {
		run, err := grant.Open(ctx, cfg)
		check(err)
		t.Cleanup(func() { check(run.Close(context.Background())) })
		return run
	}
	var run *grant.Run
	for _, sessions := range []bool{true, false} {
		setPolicy(sessions, "apple:T/I", "desk")
		run = open()
		session := strings.HasPrefix(fmt.Sprint(run.Signer()), "(session of ")
		if status, code, _ := r.answer(run.Client(audience).Get(r.url + "/files/q3")); status != 200 || session != sessions {
			t.Errorf("%d %s, with a session key: %v", status, code, session)
		}
	}
	token, err := run.Token(ctx, audience)
	if check(err); token.Left() > time.Minute {
		t.Error("the token outlives its discharge")
	}
	parsed, err := capability.Parse(token.Text)
	check(err)
	r.want(parsed, pop.NewSession(r.machine.key, 0, nil), 403, capability.CodeContextDenied)

	other, err := pop.GenerateKey(pop.Ed25519)
	check(err)
	cfg.TokenHolder = other.HolderKey().String()
	if _, err := run.Delegate(ctx, cfg.TokenHolder); code(err) != api.CodeInvalid {
		t.Errorf("a run grant for another key: %v", err)
	}
	if _, err := open().Token(ctx, audience); code(err) != api.CodeInvalid {
		t.Errorf("a token for another key: %v", err)
	}

	setPolicy(false, "apple:other", "desk")
	if _, err := run.Renew(ctx, audience, token); code(err) != api.CodeAttestation {
		t.Errorf("a renewal by a program that the policy refuses: %v", err)
	}
	setPolicy(false, "apple:T/I", "other")
	if _, err := grant.Open(ctx, cfg); code(err) != api.CodeAttestation {
		t.Errorf("a run on a host that the policy refuses: %v", err)
	}
}
