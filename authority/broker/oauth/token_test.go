package oauth_test

import (
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/capability/revocation"
)

func TestCodeGivesACapability(t *testing.T) {
	t.Parallel()
	f := start(t)
	p := f.open("scope", "read write delete offline_access", "resource", "https://FILES.example:443/mcp/")
	expect(t, p, 200, "corp:alice", "App not checked", "Access goes to app.example", "read write only on", `everything below "docs"`, "1 day")
	o := f.redeem(f.allow(p), "resource", filesURL+"/", "redirect_uri", appCallback).ok()
	if o.Scope != "read write" || o.TokenType != "Bearer" || o.ExpiresIn > 900 || !strings.HasPrefix(o.RefreshToken, "writr_") {
		t.Errorf("%s", o.body)
	}
	if in := f.introspect(o).is("", `"act":{"sub":"client:app.example"}`); in.Sub != "corp:alice" || in.Client != f.client || in.Scope != o.Scope || in.Iss != f.URL {
		t.Errorf("%s", in.body)
	}
	for _, call := range [][]string{{"action", "delete"}, {"resource", "keys/a"}, {"service", "bank"}} {
		f.introspect(o, call...).is("", `{"active":false}`)
	}
	f.post("/oauth/introspect", "token="+o.AccessToken, nil).is("invalid_client", "")
	o = f.refresh(o, "scope", "read delete").is("", `"scope":"read"`)
	for range 3 { // a refusal does not spend the refresh token
		f.refresh(o, "scope", "delete").is("invalid_scope", "")
	}
	f.refresh(o).is("", `"scope":"read write"`)
}

func TestStolenCode(t *testing.T) {
	t.Parallel()
	f := start(t)
	other, code, late := f.register("Other", appCallback).Client, f.allow(f.open()), f.allow(f.open())
	thieves := func() {
		before := f.Authority.Metrics().AuditSize
		for _, change := range [][]string{
			{"code_verifier", ""}, {"code_verifier", pkceChallenge}, {"client_id", other}, {"client_id", ""}, {"client_id", "writ-cli"},
			{"redirect_uri", appCallback + "2"}, {"code", code[1:]}, {"grant_type", "refresh_token", "refresh_token", "writr_" + code},
		} {
			f.redeem(code, change...).is("invalid_grant", "")
		}
		f.redeem(code, "resource", "https://bank.example").is("invalid_target", "")
		f.redeem(code, "audience", "mail").is("invalid_target", "")
		f.redeem(code, "grant_type", "password").is("unsupported_grant_type", "")
		if f.Authority.Metrics().AuditSize != before {
			t.Error("a thief wrote to the log")
		}
	}
	thieves()
	o, apart := f.redeem(code).ok(), f.signIn()
	thieves()
	f.redeem(code).is("invalid_grant", "used twice")
	f.ended(o)
	f.refresh(apart).ok()
	f.ahead.Add(int64(61 * time.Second))
	f.redeem(late).is("invalid_grant", "expired")
}

func TestUsedFromManyPlacesAtOnce(t *testing.T) {
	t.Parallel()
	f := start(t)
	code, first := f.allow(f.open()), f.signIn()
	for most, call := range map[int]func() *outcome{1: func() *outcome { return f.redeem(code) }, 2: func() *outcome { return f.refresh(first) }} {
		var all [8]*outcome
		var wg sync.WaitGroup
		for i := range all {
			wg.Go(func() { all[i] = call() })
		}
		wg.Wait()
		for _, o := range all {
			if o.Error != "" {
				o.is("invalid_grant", "")
				continue
			}
			f.ended(o)
			if most--; most < 0 {
				t.Error("too many calls got a token")
			}
		}
	}
}

func TestRefreshTokensRotate(t *testing.T) {
	t.Parallel()
	f := start(t)
	apart := f.signIn()
	// Each digit uses that refresh token: 0 came with the code, and 1 with the first refresh.
	// + and - step the clock. The last use must end the grant.
	for _, script := range []string{"010", "000", "0012", "0021", "002231", "0+0", "0-0"} {
		got := []*outcome{f.signIn()}
		for i, step := range script {
			switch {
			case step == '+':
				f.ahead.Store(int64(5 * time.Minute))
			case step == '-':
				f.ahead.Store(0)
			case i < len(script)-1:
				got = append(got, f.refresh(got[step-'0']).ok())
			default:
				f.refresh(got[step-'0']).is("invalid_grant", "used twice")
			}
		}
		f.ended(got[len(got)-1])
	}
	f.refresh(apart, "client_id", f.register("Other", appCallback).Client).is("invalid_grant", "another client")
	f.refresh(apart, "resource", "https://bank.example").is("invalid_target", "")
	apart = f.refresh(apart).ok()
	f.ahead.Store(int64(25 * time.Hour))
	f.refresh(apart).is("invalid_grant", "")
}

func TestRefreshTokenWithAKey(t *testing.T) {
	t.Parallel()
	f := start(t)
	code := f.allow(f.open("dpop_jkt", f.newKey()))
	withoutTheKey := func(call func(*flow) *outcome) {
		thief := *f
		thief.key = nil
		call(&thief).is("invalid_grant", "")
		thief.newKey()
		call(&thief).is("invalid_grant", "")
	}
	withoutTheKey(func(f *flow) *outcome { return f.redeem(code) })
	first := f.redeem(code).ok()
	withoutTheKey(func(f *flow) *outcome { return f.refresh(first) })
	for range 3 {
		o := f.refresh(first).ok()
		if o.RefreshToken != first.RefreshToken || o.TokenType != "DPoP" || !strings.Contains(o.conditions(), "|holder "+f.key.HolderKey().String()+"|") {
			t.Fatalf("%s", o.body)
		}
	}
	form := url.Values{"grant_type": {"refresh_token"}, "client_id": {f.client}, "refresh_token": {first.RefreshToken}}.Encode()
	used, forged := f.proof(f.URL+"/oauth/token"), f.proof(f.URL+"/oauth/token")
	forged["Dpop"][0] = forged["Dpop"][0][:len(forged["Dpop"][0])-86] + strings.Repeat("A", 86)
	f.post("/oauth/token", form, used).ok()
	for _, h := range []http.Header{used, forged, f.proof("https://other.example/oauth/token"), f.proof(f.URL + "/other"), {"Dpop": {"x"}}} {
		f.post("/oauth/token", form, h).is("invalid_dpop_proof", "")
	}
	f.post("/oauth/token", form+"&client_id=x", nil).is("invalid_request", "twice")
}

func TestAccessEnds(t *testing.T) {
	t.Parallel()
	f := start(t)
	root := f.Root()
	defer root.Close()
	revoke := func(token string) { f.post("/oauth/revoke", "token="+token, nil).ok() }
	o := f.signIn()
	revoke(o.AccessToken)
	f.introspect(o).is("", `{"active":false}`)
	o = f.refresh(o).ok()
	revoke(o.RefreshToken)
	f.ended(o)
	before := f.Authority.Metrics().AuditSize
	for _, token := range []string{o.RefreshToken, o.AccessToken, "writr_x", "writ_x", "x"} {
		revoke(token)
	}
	if f.Authority.Metrics().AuditSize != before {
		t.Error("dead tokens wrote to the log")
	}

	o, code := f.signIn(), f.allow(f.open())
	_, err := root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "corp:alice", Reason: "test"})
	check(t, err)
	f.ended(o)
	f.redeem(code).is("invalid_grant", "revoked")

	o = f.signIn()
	_, err = f.Authority.ResetRoot(t.Context(), true)
	check(t, err)
	f.Push(filesTrust)
	f.refresh(o).is("invalid_grant", "")
	f.signIn() // the registration outlives the keys
}

func TestRoleShrinksButDoesNotGrow(t *testing.T) {
	t.Parallel()
	f := start(t)
	o := f.signIn()
	f.Push(strings.NewReplacer("read write", "read delete", "docs/** src/**", "**").Replace(filesTrust))
	o = f.refresh(o).is("", `"scope":"read"`)
	f.introspect(o, "resource", "keys/a").is("", `{"active":false}`)
	f.Push("")
	f.refresh(o).is("invalid_grant", "role")
}

func TestCodeFlowOverAFailover(t *testing.T) {
	t.Parallel()
	f := newFlow(t, brokertest.StartCluster(t, filesTrust))
	first, page := f.signIn(), f.open()
	second, code := f.refresh(first).ok(), f.allow(f.open())
	f.redeem(code).ok()
	leader, err := f.Cluster.Leader(t.Context())
	check(t, err)
	check(t, leader.Kill())
	third := f.refresh(second).ok()
	f.Use(f.Cluster.Running()[1].Server)
	f.redeem(code).is("invalid_grant", "used twice")
	f.redeem(f.allow(page)).ok()
	f.refresh(first).is("invalid_grant", "used twice")
	f.refresh(third).is("invalid_grant", "revoked")
}
