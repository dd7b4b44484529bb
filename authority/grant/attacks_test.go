package grant_test

import (
	"crypto/rand"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats"
)

func exchangeCall(audience, holder string, conditions ...string) client.Call {
	return client.Call{Method: http.MethodPost, Path: "/v1/exchange", Body: api.GrantExchangeRequest{Audience: audience, Holder: holder, Caveats: conditions}}
}

// exchange calls the authority without the checks of package grant. The result keeps the key.
func (r *rig) exchange(text, audience string, conditions ...string) (*api.GrantExchangeResponse, error) {
	return client.Do[api.GrantExchangeResponse](r.t.Context(), r.client(text, r.key), exchangeCall(audience, r.key.HolderKey().String(), conditions...))
}

func narrow(text string, conditions ...string) string {
	return must(must(capability.Parse(text)).Attenuate(conditions...)).Text()
}

func TestGrantOpensNothing(t *testing.T) {
	t.Parallel()
	r, thief, ctx := start(t), newKey(), t.Context()
	g := r.issue(r.request())
	stolen := exchangeCall("corp", thief.HolderKey().String())
	wantErr(t, errOf(client.Do[struct{}](ctx, r.client(g.Token, nil), stolen)), capability.CodeHolderProof)
	wantErr(t, errOf(grant.Open(ctx, r.config(g.Token, thief))), capability.CodeHolderProof)
	wantErr(t, errOf(grant.Open(ctx, r.config(narrow(g.Token, "holder "+thief.HolderKey().String()), thief))), capability.CodeHolderProof)

	own := r.client(g.Token, r.key)
	wantErr(t, errOf(grant.New(ctx, own, r.request())), capability.CodeActionDenied)
	wantErr(t, errOf(operator.New(own).Token(ctx, g.ID)), capability.CodeActionDenied)
	author := client.Call{Method: http.MethodPost, Path: "/v1/revocations/self", Body: api.SelfRevokeRequest{Token: r.Mint(t, "corp", "x").Token, Reason: "r"}}
	wantErr(t, errOf(client.Do[struct{}](ctx, own, author)), capability.CodeActionDenied)
	for _, holder := range []string{"", thief.HolderKey().String() + " " + r.key.HolderKey().String()} {
		wantErr(t, errOf(client.Do[struct{}](ctx, own, exchangeCall("corp", holder))), api.CodeInvalid)
	}

	// Other credentials are no grants, even in the same form.
	fake := r.Mint(t, "writ", "agent", "action exchange", "resource audiences/corp/tokens", "holder "+r.key.HolderKey().String())
	for _, audience := range []string{"corp", "writ"} {
		wantErr(t, errOf(r.exchange(fake.Token, audience)), capability.CodeActionDenied)
		wantErr(t, errOf(r.exchange(r.RootToken, audience)), capability.CodeActionDenied)
	}
	wantErr(t, errOf(grant.Open(ctx, r.config(r.RootToken, r.key))), grant.ErrConfig)

	// A for condition denies everywhere else, also for an action of the same name.
	wantErr(t, errOf(operator.New(r.client(narrow(r.RootToken, "for corp action read"), nil)).Token(ctx, g.ID)), capability.CodeActionDenied)
	req := must(http.NewRequest(http.MethodGet, r.service().URL+"/exchange", nil))
	req.Header.Set("Authorization", narrow(r.Mint(t, "corp", "x").Token, "for corp action exchange"))
	resp, err := http.DefaultClient.Do(req)
	if err != nil || resp.StatusCode != http.StatusForbidden {
		t.Fatal(resp, err)
	}
	resp.Body.Close()
}

func TestNoExchangeWidens(t *testing.T) {
	t.Parallel()
	r := start(t)
	device, soon := "device "+strings.Repeat("0a", 32), time.Now().Add(10*time.Minute).Truncate(time.Second)
	g := r.issue(r.request("for corp action read write", device)).Token
	wantErr(t, errOf(r.exchange(g, "bank")), capability.CodeResourceDenied)
	wantErr(t, errOf(r.exchange(narrow(g, "client-ip 192.0.2.1"), "writ")), capability.CodeClientDenied)
	wantErr(t, errOf(r.exchange(narrow(g, "action read"), "writ")), capability.CodeActionDenied)
	wantErr(t, errOf(r.exchange(narrow(g, "for corp time-before 1970-01-01T00:00:00Z"), "corp")), capability.CodeExpired)
	wantErr(t, errOf(r.exchange(g, "corp", "for corp action read")), api.CodeInvalid)
	wantErr(t, errOf(r.exchange(g, "writ", "for crop action read")), api.CodeInvalid)

	// A new run does not refill the rate of exchanges.
	slow := must(r.exchange(narrow(g, "max-rate 2/24h"), "writ")).Token
	must(r.exchange(slow, "corp"))
	slow = must(r.exchange(slow, "writ")).Token
	wantErr(t, errOf(r.exchange(slow, "corp")), capability.CodeRateLimited)

	g = narrow(g, "for corp action read", "resource audiences/corp/tokens", caveats.TimeBefore(soon))
	for range 8 {
		g = must(r.exchange(g, "writ")).Token
	}
	wantErr(t, errOf(r.exchange(g, "writ")), capability.CodeTooLarge)
	wantErr(t, errOf(r.exchange(g, "mail")), capability.CodeResourceDenied)
	token := must(r.exchange(g, "corp", "resource files/q3"))
	want := []string{"action read write", "action read", device, "holder " + r.key.HolderKey().String(), "resource files/q3"}
	if got := r.info(token.ID).Caveats; !slices.Equal(got, want) || !token.NotAfter.Equal(soon) || token.ExpiresIn > 600 {
		t.Errorf("%q until %v, for %d s", got, token.NotAfter, token.ExpiresIn)
	}
}

func TestBadGrantRequests(t *testing.T) {
	t.Parallel()
	r := start(t)
	for name, change := range map[string]func(*api.GrantRequest){
		"no holder":           func(g *api.GrantRequest) { g.Holder = "" },
		"a certificate":       func(g *api.GrantRequest) { g.Holder = "x5t" + g.Holder[3:] },
		"no audience":         func(g *api.GrantRequest) { g.Audiences = nil },
		"17 audiences":        func(g *api.GrantRequest) { g.Audiences = slices.Repeat([]string{"a"}, 17) },
		"every audience":      func(g *api.GrantRequest) { g.Audiences = []string{"*"} },
		"the authority":       func(g *api.GrantRequest) { g.Audiences = []string{"writ"} },
		"root":                func(g *api.GrantRequest) { g.Subject = "root" },
		"a service":           func(g *api.GrantRequest) { g.Subject = "service:files" },
		"31 days":             func(g *api.GrantRequest) { g.TTLSeconds = 31 * 24 * 3600 },
		"a misspelt audience": func(g *api.GrantRequest) { g.Caveats = []string{"for crop action read"} },
		"a limit without for": func(g *api.GrantRequest) { g.Caveats = []string{"when action pay argument amount < 9"} },
		"a holder within for": func(g *api.GrantRequest) { g.Caveats = []string{"for corp holder " + g.Holder} },
	} {
		req := r.request()
		change(&req)
		t.Run(name, func(t *testing.T) { wantErr(t, errOf(grant.New(t.Context(), r.root.Client, req)), api.CodeInvalid) })
	}
}

func TestGrantStaysWithinItsIssuer(t *testing.T) {
	t.Parallel()
	r, ctx := start(t), t.Context()
	device := "device " + strings.Repeat("0a", 32)
	starter := r.Mint(t, "writ", "starter", "action issue revoke", "resource audiences/corp/tokens subjects/agent holders/*", device)
	c, req := r.client(starter.Token, nil), r.request()
	wantErr(t, errOf(grant.New(ctx, c, req)), capability.CodeResourceDenied)
	wantErr(t, errOf(c.Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: r.issue(req).ID, Reason: "r"})), capability.CodeResourceDenied)

	added := newKey()
	req.Audiences = []string{"corp"}
	byKey := must(grant.New(ctx, r.client(narrow(starter.Token, "holder "+added.HolderKey().String()), added), req))
	must(r.root.Revoke(ctx, revocation.Revocation{Kind: revocation.Holder, Holder: added.HolderKey().String(), Reason: "r"}))
	wantErr(t, errOf(r.exchange(byKey.Token, "corp")), capability.CodeRevoked)

	// The starter needs no permission to end the credentials of operators.
	for _, by := range []string{"grant", "agent", "key", "issuer"} {
		r.key = newKey()
		req.Holder = r.key.HolderKey().String()
		g := must(grant.New(ctx, c, req))
		token := r.token(r.open(g))
		if !g.NotAfter.Equal(starter.NotAfter) || !slices.Contains(r.info(token.ID).Caveats, device) {
			t.Error("the grant lacks a limit of its issuer")
		}
		if by == "issuer" {
			c = r.root.Client
		}
		must(c.Revoke(ctx, map[string]revocation.Revocation{
			"grant":  {Kind: revocation.Token, Token: g.ID, Reason: "r"},
			"agent":  {Kind: revocation.Subject, Subject: "agent", Reason: "r"},
			"key":    {Kind: revocation.Holder, Holder: req.Holder, Reason: "r"},
			"issuer": {Kind: revocation.Subject, Subject: "starter", Reason: "r"},
		}[by]))
		if !r.info(token.ID).Revoked {
			t.Errorf("the token survives its %s", by)
		}
		wantErr(t, errOf(r.exchange(g.Token, "corp")), capability.CodeRevoked)
	}
}

func TestSingleRun(t *testing.T) {
	t.Parallel()
	r := start(t)
	req := r.request()
	req.Single = true
	g := r.issue(req)
	wantErr(t, errOf(r.exchange(g.Token, "corp")), capability.CodeResourceDenied) // a thief would go unnoticed

	same := client.WithRequestID(t.Context(), capability.NewTokenID(time.Now().UnixMilli(), [10]byte{1}))
	begin := func() *api.GrantExchangeResponse {
		return must(client.Do[api.GrantExchangeResponse](same, r.client(g.Token, r.key), exchangeCall("writ", req.Holder)))
	}
	first := begin()
	token := must(r.exchange(first.Token, "corp"))
	must(r.exchange(first.Token, "writ")) // a subagent
	if begin().Token != first.Token || r.info(token.ID).Revoked {
		t.Error("a retry or a subagent ended the run")
	}
	second := r.open(g)
	if !r.info(token.ID).Revoked {
		t.Error("the first run's token lives")
	}
	wantErr(t, errOf(r.exchange(first.Token, "corp")), capability.CodeRevoked)
	begin() // a late retry
	r.token(second)
}

func TestRunsLeaveTheReserveOfTheDisk(t *testing.T) {
	t.Parallel()
	var free atomic.Uint64
	free.Store(1 << 40)
	r := start(t, authoritytest.Options{Authority: func(cfg *authority.Config) {
		cfg.Free = func() (uint64, error) { return free.Load(), nil }
	}})
	run := r.open(r.issue(r.request()))
	free.Store(propose.MinFree - 1)
	wantErr(t, errOf(run.Token(t.Context(), "corp")), api.CodeDiskFull)
	wantErr(t, run.Close(t.Context()), api.CodeDiskFull)
	must(r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: run.ID(), Reason: "r"}))
}

// TestHoldersThirdPartyCaveatIsKept: a run grant cannot have the caveat, so none is made.
func TestHoldersThirdPartyCaveatIsKept(t *testing.T) {
	t.Parallel()
	r, approver := start(t), must(minter.GenerateDischargerKey(rand.Reader))
	g := must(minter.AddThirdParty(must(capability.Parse(r.issue(r.request()).Token)), approver.Public(), "desk", minter.ThirdParty{Condition: "approved"}))
	wantErr(t, errOf(r.exchange(g.Text(), "corp")), capability.CodeDischargeRequired)
	g = must(g.WithDischarges(must(must(approver.OpenCaveat(g.Missing()[0].CaveatID)).Discharge("client-ip 127.0.0.1"))))
	wantErr(t, errOf(r.exchange(g.Text(), "writ")), capability.CodeNotForwardable)
	if got := r.info(must(r.exchange(g.Text(), "corp")).ID).Caveats; got[0] != "client-ip 127.0.0.1" {
		t.Errorf("the token has %q", got)
	}
}

// Verifiers count a max-rate with an owner by its text, so these tokens share one rate.
func TestRateOfDischargeCountsOverExchanges(t *testing.T) {
	t.Parallel()
	r, approver := start(t), must(minter.GenerateDischargerKey(rand.Reader))
	issued := r.issue(r.request())
	g := must(minter.AddThirdParty(must(capability.Parse(issued.Token)), approver.Public(), "desk", minter.ThirdParty{Condition: "approved"}))
	g = must(g.WithDischarges(must(must(approver.OpenCaveat(g.Missing()[0].CaveatID)).Discharge("max-rate 5/1h"))))
	rate := func(text string) string { return r.info(must(r.exchange(text, "corp")).ID).Caveats[0] }
	if one, two := rate(g.Text()), rate(narrow(g.Text(), "branch helper")); one != two || !strings.HasPrefix(one, "max-rate 5/1h "+issued.ID.String()) {
		t.Errorf("%q and %q", one, two)
	}
}
