package wallet_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/wallet"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/attest/attesttest"
	"github.com/writ-dev/writ/caveats/attest/holder"
	"github.com/writ-dev/writ/caveats/pop"
)

// TestRevokedMeanwhile: a revoked token gets no discharge, even if its machine still
// satisfies the policy.
func TestRevokedMeanwhile(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, c := range []struct {
		what   string
		revoke func(token *capability.Token) revocation.Revocation
		told   string
	}{
		{"the token", func(token *capability.Token) revocation.Revocation {
			in, err := token.Inspect()
			if err != nil {
				t.Fatal(err)
			}
			return revocation.Revocation{Kind: revocation.Token, Token: in.Identifier.ID}
		}, "the token was revoked"},
		{"the holder key", func(*capability.Token) revocation.Revocation {
			return revocation.Revocation{Kind: revocation.Holder, Holder: r.machine.holder.HolderKey().String()}
		}, "the holder key was revoked"},
	} {
		r.discharge(r.machine, r.mint(nil))
		token := r.mint(nil)
		revoke := c.revoke(token)
		revoke.Reason = "leaked"
		if _, err := r.root.Revoke(t.Context(), revoke); err != nil {
			t.Fatal(err)
		}
		if _, _, err := r.machine.wallet.Discharge(t.Context(), token); code(err) != api.CodeAttestation {
			t.Errorf("%s: %v", c.what, err)
		}
		r.wantLogged(c.told)
	}
}

// TestRevokedBeforehand: a device can be revoked before its first contact. It then gets
// no challenge.
func TestRevokedBeforehand(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	if _, err := r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Device, Device: r.machine.holder.Device().String(), Reason: "stolen"}); err != nil {
		t.Fatal(err)
	}
	want := holder.Want{Caveat: r.mint(nil).Missing()[0].CaveatID, Audience: audience}
	if _, err := r.Client("").AttestBegin(t.Context(), r.machine.holder.Begin(want)); code(err) != api.CodeAttestation {
		t.Errorf("%v", err)
	}
	r.wantLogged("device_revoked: ")

	// No token is issued for a revoked key either, since the token would outlive the
	// revocation.
	key := r.machine.holder.HolderKey().String()
	if _, err := r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Holder, Holder: key, Reason: "leaked"}); err != nil {
		t.Fatal(err)
	}
	req := api.IssueRequest{Audience: audience, Subject: "a", Owner: "o", Purpose: "p", Caveats: []string{"holder " + key}}
	if _, err := r.root.Issue(t.Context(), req); code(err) != api.CodeInvalid || !strings.Contains(err.Error(), "was revoked") {
		t.Errorf("a token for a revoked key: %v", err)
	}
}

// TestOneKind: a TPM has a separate device id for each kind of endorsement key. If the
// policy allows only one kind, a revoked machine cannot return under another id.
func TestOneKind(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(p *attest.Policy) { p.EKKinds = []attest.Kind{attest.ECCP384} })
	r.discharge(r.machine, r.mint(nil))
	if _, err := r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Device, Device: r.machine.holder.Device().String(), Reason: "stolen"}); err != nil {
		t.Fatal(err)
	}
	h, err := holder.Open(holder.Config{TPM: r.machine.tpm.Address, Dir: t.TempDir(), Kind: attest.RSA2048})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.Close() })
	if h.Device() == r.machine.holder.Device() {
		t.Fatal("it is one device, so that this tests nothing")
	}
	want := holder.Want{Audience: audience, Caveat: r.mint(func(req *api.IssueRequest) {
		req.ThirdParty[0].Holder, req.ThirdParty[0].AnyMachine = "", true
	}).Missing()[0].CaveatID}
	if _, err := r.Client("").AttestBegin(t.Context(), h.Begin(want)); code(err) != api.CodeAttestation {
		t.Errorf("%v", err)
	}
	r.wantLogged("attestation refused: ek_type: ")
}

// TestPolicyChanges: a new policy applies from the next challenge on.
func TestPolicyChanges(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	set := func(change func(*attest.Policy)) *api.PolicyInfo {
		t.Helper()
		info, err := r.root.SetPolicy(t.Context(), api.PolicyRequest{Document: policyOf(t, r.machine.holder, change)})
		if err != nil {
			t.Fatal(err)
		}
		return info
	}
	refused := func(what, told string) {
		t.Helper()
		before := len(r.log.String())
		if _, _, err := r.machine.wallet.Discharge(t.Context(), r.mint(nil)); code(err) != api.CodeAttestation {
			t.Errorf("%s: %v", what, err)
		}
		if !strings.Contains(r.log.String()[before:], told) {
			t.Errorf("%s: the operator is not told %q", what, told)
		}
	}
	accepted := func(policy string) {
		t.Helper()
		if status, _, body := r.call(r.discharge(r.machine, r.mint(nil)), r.machine.key); status != 200 || body != policy+" true" {
			t.Errorf("%d %s, want %s", status, body, policy)
		}
	}
	accepted("prod@1")
	r.machine.tpm.Extend(t, 7)
	refused("it boots something else", "attestation refused: pcrs: ")
	set(nil) // accept the new boot state
	accepted("prod@2")
	set(func(p *attest.Policy) { p.EKDeny = []attest.Digest{attest.Digest(r.machine.holder.Device())} })
	refused("it is on the deny list", "attestation refused: ek_denied: ")
	set(func(p *attest.Policy) { p.Agents = []attest.Software{{Name: "agent", Minimum: "1.1"}} })
	refused("its agent is old", "attestation refused: posture: ")
	set(func(p *attest.Policy) { p.MinFirmware = 1<<64 - 1 })
	refused("its firmware is old", "attestation refused: firmware: ")
	set(func(p *attest.Policy) { p.Agents = []attest.Software{{Name: "agent", Minimum: "1.0"}} })
	accepted("prod@6")

	// The manufacturer is no longer trusted: first the bundle is replaced, then
	// removed.
	stranger := attesttest.Start(t)
	if _, err := r.root.SetRoots(t.Context(), "factory", api.RootsRequest{PEM: string(stranger.Roots)}); err != nil {
		t.Fatal(err)
	}
	refused("another maker", "attestation refused: ek_untrusted: ")
	if err := r.root.RemoveRoots(t.Context(), "factory"); err != nil {
		t.Fatal(err)
	}
	refused("no maker", "attestation refused: policy: ")
	if _, err := r.root.SetRoots(t.Context(), "factory", api.RootsRequest{PEM: string(r.machine.tpm.Roots)}); err != nil {
		t.Fatal(err)
	}
	accepted("prod@6")
	if err := r.root.RemovePolicy(t.Context(), "prod"); err != nil {
		t.Fatal(err)
	}
	refused("no policy", "attestation refused: policy: ")

	// The authority assigns the versions and never reuses them.
	document := policyOf(t, r.machine.holder, func(p *attest.Policy) { p.Version = 1 })
	if _, err := r.root.SetPolicy(t.Context(), api.PolicyRequest{Document: document}); code(err) != api.CodeInvalid || !strings.Contains(err.Error(), "version") {
		t.Errorf("a version of the operator's own: %v", err)
	}
	if info := set(nil); info.Version != 8 {
		t.Errorf("version %d after six, and a removal", info.Version)
	}
}

// TestEndedCaveat: a caveat can expire before its token. It then gets no discharge.
func TestEndedCaveat(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	list, err := r.root.Dischargers(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	own := list.Dischargers[0]
	plain := r.mint(func(req *api.IssueRequest) { req.ThirdParty = nil })
	hung := func(ends time.Time) *capability.Token {
		token, err := minter.AddThirdParty(plain, minter.DischargerPublicKey(own.PublicKey), own.Location,
			minter.ThirdParty{Condition: "attested prod", AnyMachine: true, Expires: ends})
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	if _, _, err := r.machine.wallet.Discharge(t.Context(), hung(time.Now().Add(-time.Second))); code(err) != api.CodeAttestation {
		t.Errorf("%v", err)
	}
	r.wantLogged("the caveat ended at")
	r.discharge(r.machine, r.mint(nil)) // enrolls the machine
	// A discharge never outlives its caveat.
	ends := time.Now().Add(30 * time.Second)
	whole, until, err := r.machine.wallet.Discharge(t.Context(), hung(ends))
	if err != nil || until.After(ends) {
		t.Fatalf("until %v, %v", until, err)
	}
	_, discharges := whole.Root()
	in, err := discharges[0].Inspect()
	if err != nil {
		t.Fatal(err)
	}
	if got, want := in.Caveats[0].Condition, "time-before "+ends.UTC().Truncate(time.Millisecond).Format(time.RFC3339Nano); got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// TestAttestedOperator: the authority can require attestation from its own callers,
// with the same caveat and the same proof.
func TestAttestedOperator(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	token := r.mint(func(req *api.IssueRequest) { req.Audience, req.Caveats = api.AdminAudience, []string{"action read"} })
	as := func(token *capability.Token, key pop.Signer) error {
		t.Helper()
		cfg := r.Config(token.Text())
		cfg.Prover = key
		c, err := client.New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_, err = operator.New(c).Devices(t.Context(), "", 0)
		return err
	}
	if err := as(token, r.machine.key); code(err) != capability.CodeDischargeRequired {
		t.Errorf("without a discharge: %v", err)
	}
	whole := r.discharge(r.machine, token)
	if err := as(whole, r.machine.key); err != nil {
		t.Fatal(err)
	}
	thief, err := pop.GenerateKey(pop.ES256)
	if err != nil {
		t.Fatal(err)
	}
	if err := as(whole, thief); code(err) != capability.CodeHolderProof {
		t.Errorf("with another key: %v", err)
	}
	if _, err := r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Device, Device: r.machine.holder.Device().String(), Reason: "stolen"}); err != nil {
		t.Fatal(err)
	}
	if err := as(whole, r.machine.key); code(err) != capability.CodeRevoked {
		t.Errorf("with a revoked device: %v", err)
	}
}

// TestSessionsAllowed: a policy can allow an in-memory session key to sign proofs
// instead of the TPM's key. The discharge records this.
func TestSessionsAllowed(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(p *attest.Policy) { p.SessionKeys = true })
	whole := r.discharge(r.machine, r.mint(nil))
	r.want(whole, pop.NewSession(r.machine.key, 0, nil), 200, "")
	r.want(whole, r.machine.key, 200, "")
	stranger, err := pop.GenerateKey(pop.ES256)
	if err != nil {
		t.Fatal(err)
	}
	r.want(whole, pop.NewSession(stranger, 0, nil), 401, capability.CodeHolderProof)
}

// TestOtherDischarger: a caveat's location is not authenticated. The wallet asks only
// configured dischargers, and never one in place of another.
func TestOtherDischarger(t *testing.T) {
	a := &fake{life: time.Minute}
	w, err := wallet.Open(wallet.Config{Attester: a, Dischargers: map[string]wallet.Discharger{"elsewhere": a}})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := w.Discharge(t.Context(), a.token(t)); !errors.Is(err, wallet.ErrDischarger) || a.asked != 0 {
		t.Errorf("%v, asked %d times", err, a.asked)
	}
}

// TestSeveralDischarges: a token can need several discharges, and a discharge can need
// others. If there are more than a request can carry, the wallet does not ask for them.
func TestSeveralDischarges(t *testing.T) {
	const most = capability.MaxDischarges
	for _, c := range []struct {
		caveats, nested, asked int
		whole                  bool
	}{{1, 0, 1, true}, {3, 0, 3, true}, {1, 1, 2, true}, {2, 1, 3, true}, {1, most - 1, most, true}, {1, most, most, false}, {most + 1, 0, 0, false}} {
		a := &fake{life: time.Minute, caveats: c.caveats, nested: c.nested}
		w, err := wallet.Open(wallet.Config{Attester: a, Dischargers: map[string]wallet.Discharger{"here": a}})
		if err != nil {
			t.Fatal(err)
		}
		whole, _, err := w.Discharge(t.Context(), a.token(t))
		if a.asked != c.asked || (err == nil) != c.whole || c.whole && len(whole.Missing()) != 0 || !c.whole && !errors.Is(err, wallet.ErrTooMany) {
			t.Errorf("%+v: %v, asked %d times", c, err, a.asked)
		}
	}
}

// TestKeptToTheEnd: a discharge is reused while it is valid for long enough, and
// replaced before it expires.
func TestKeptToTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fake{life: time.Minute}
		w, err := wallet.Open(wallet.Config{Attester: a, Dischargers: map[string]wallet.Discharger{"here": a}})
		if err != nil {
			t.Fatal(err)
		}
		token := a.token(t)
		for _, c := range []struct {
			after time.Duration // since the previous step
			asked int
		}{{0, 1}, {45 * time.Second, 1}, {10 * time.Second, 2}} {
			time.Sleep(c.after)
			whole, ends, err := w.Discharge(t.Context(), token)
			if err != nil || len(whole.Missing()) != 0 || !ends.After(time.Now()) {
				t.Errorf("%v, ends in %v", err, time.Until(ends))
			}
			if a.asked != c.asked {
				t.Errorf("asked %d times, want %d", a.asked, c.asked)
			}
		}
	})
}

// TestWatchOutlivesRefusals: Watch continues when the policy changes, when the machine
// is refused for a while, and when the authority is unreachable for longer than a
// discharge is valid. It ends when the token expires.
func TestWatchOutlivesRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fake{life: time.Minute, refuse: map[int]bool{2: true, 3: true, 4: true}, fail: map[int]bool{5: true}}
		failed := 0
		w, err := wallet.Open(wallet.Config{
			Attester: a, Dischargers: map[string]wallet.Discharger{"here": a}, Failed: func(error, time.Duration) { failed++ },
		})
		if err != nil {
			t.Fatal(err)
		}
		token := a.token(t)
		var got []time.Duration
		began := time.Now()
		err = w.Watch(t.Context(), token, func(_ *capability.Token, ends time.Time) error {
			if !ends.After(time.Now()) {
				t.Error("a discharge that has ended")
			}
			got = append(got, time.Since(began))
			return nil
		})
		if err != nil || failed != 4 || len(got) < 3 || got[1] < time.Minute {
			t.Errorf("%v, %d failures, renewed at %v", err, failed, got)
		}
		if lived := time.Since(began); lived < 4*time.Minute || lived > 5*time.Minute {
			t.Errorf("ended after %v, the token after 5m", lived)
		}
	})
}

// changing stores the policy again while the first evidence is being submitted.
type changing struct {
	wallet.Discharger
	once   sync.Once
	change func()
}

func (c *changing) AttestFinish(ctx context.Context, r *attest.FinishRequest) (*api.AttestResponse, error) {
	c.once.Do(c.change)
	return c.Discharger.AttestFinish(ctx, r)
}

// TestPolicyChangesMeanwhile: a challenge from before a policy change is started again.
func TestPolicyChangesMeanwhile(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	w, err := wallet.Open(wallet.Config{
		Attester: r.machine.holder, Posture: attest.Posture{Agent: "agent"},
		Dischargers: map[string]wallet.Discharger{wallet.OwnLocation: &changing{Discharger: r.Client(""), change: func() {
			if _, err := r.root.SetPolicy(t.Context(), api.PolicyRequest{Document: policyOf(t, r.machine.holder, nil)}); err != nil {
				t.Error(err)
			}
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	whole, _, err := w.Discharge(t.Context(), r.mint(nil))
	if err != nil {
		t.Fatal(err)
	}
	if status, _, body := r.call(whole, r.machine.key); status != 200 || body != "prod@2 true" {
		t.Errorf("%d %s", status, body)
	}
}

// TestAttestedOperatorIsNotLockedOut: the device and its key both belong to the credential,
// though it names only one of them.
func TestAttestedOperatorIsNotLockedOut(t *testing.T) {
	t.Parallel()
	for _, kind := range []revocation.Kind{revocation.Device, revocation.Holder} {
		r := newRig(t, nil)
		r.discharge(r.machine, r.mint(nil))
		device, key := r.machine.holder.Device().String(), r.machine.holder.HolderKey().String()
		req, named := revocation.Revocation{Kind: kind, Device: device, Reason: "r"}, "holder "+key
		if kind == revocation.Holder {
			req.Device, req.Holder, named = "", key, "device "+device
		}
		r.Mint(t, "writ", "admin", named)
		desk := r.Client(r.Mint(t, "writ", "desk", "action revoke").Token)
		defer desk.Close()
		if _, err := desk.Revoke(t.Context(), req); code(err) != capability.CodeActionDenied {
			t.Errorf("by %s: %v", kind, err)
		}
	}
}

// A stranger with a good TPM seals its own caveat, with a made-up token id or with a real one.
func TestStrangerEnrollsNothing(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	r := newRig(t, nil)
	list, err := r.root.Dischargers(t.Context())
	check(err)
	in, err := r.mint(nil).Inspect()
	check(err)
	for _, id := range []capability.TokenID{in.Identifier.ID, capability.NewTokenID(time.Now().UnixMilli(), [10]byte{})} {
		in.Identifier.ID = id
		forged, err := minter.Mint(capability.NewRootKey([32]byte{1}), in.Identifier, minter.Caveat{
			ThirdParty: &minter.ThirdParty{Condition: "attested prod", AnyMachine: true},
			To:         minter.DischargerPublicKey(list.Dischargers[0].PublicKey), Location: wallet.OwnLocation,
		})
		check(err)
		if _, _, err := r.machine.wallet.Discharge(t.Context(), forged); code(err) != api.CodeAttestation {
			t.Error(err)
		}
	}
	r.wantLogged("did not issue the caveat")
	devices, err := r.root.Devices(t.Context(), "", 0)
	if check(err); len(devices.Devices) != 0 {
		t.Errorf("%+v", devices)
	}
}
