package trust_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats/pop"
)

const roles = `
[role.writer]
groups = ["corp:dev"]
audiences = ["files", "mail", "wiki"]
conditions = ["for files action read write", "for mail action read"]
[role.guest]
groups = ["corp:dev", "corp:guests"]
conditions = ["for files action list"]
[role.viewer]
groups = ["corp:ops"]
[role.revoker]
groups = ["corp:ops"]
[role.issuer]
groups = ["corp:ops"]
audiences = ["files"]
[role.admin]
subjects = ["corp:olga"]
`

type claims = map[string]any

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errOf[T any](_ T, err error) error { return err }

// rig is an authority with the agents builder and helper.
type rig struct {
	*brokertest.Env
	t    testing.TB
	root *operator.Client
	key  *pop.Key
}

func newRig(t testing.TB, e *brokertest.Env) *rig {
	r := &rig{Env: e, t: t, key: must(pop.GenerateKey(pop.Ed25519))}
	if e.Cluster != nil {
		r.root = e.Cluster.Root()
	} else {
		r.root = e.Root()
	}
	t.Cleanup(r.root.Close)
	r.register("builder", "for files resource app/**", "for mail resource app/inbox")
	r.register("helper", "for files action read")
	return r
}

func (r *rig) register(name string, ceiling ...string) {
	must(r.root.RegisterAgent(r.t.Context(), &api.AgentRequest{Name: name, Owner: "corp:bob", Purpose: "test", Ceiling: ceiling, Replace: true}))
}

func (r *rig) want(err, want error) {
	r.t.Helper()
	if !errors.Is(err, want) {
		r.t.Errorf("got %v, want %v", err, want)
	}
}

// login admits a person of corp. The default is a grant.
func (r *rig) login(person claims, req trust.Request) (*api.TokenResponse, error) {
	if req.Kind == 0 {
		req.Kind, req.Holder = trust.Grant, r.key.HolderKey().String()
	}
	req.Identity, req.Flow = must(r.Authority.Trust().Issuers["corp"].Identify(person)), policy.FlowLogin
	return r.Authority.Admit(r.t.Context(), &req)
}

var (
	alice = claims{"sub": "alice", "groups": []any{"dev"}}
	olga  = claims{"sub": "olga", "groups": []any{"ops"}, "amr": []any{"pwd", "mfa"}}
)

func (r *rig) as(credential string) *operator.Client {
	cfg := r.Config(credential)
	cfg.Prover, cfg.Attempts = r.key, 1
	c := must(client.New(cfg))
	r.t.Cleanup(c.Close)
	return operator.New(c)
}

func (r *rig) exchange(grant, audience, agent string, conditions ...string) (*api.GrantExchangeResponse, error) {
	body := api.GrantExchangeRequest{Audience: audience, Agent: agent, Holder: r.key.HolderKey().String(), Caveats: conditions}
	return client.Do[api.GrantExchangeResponse](r.t.Context(), r.as(grant).Client, client.Call{Method: http.MethodPost, Path: "/v1/exchange", Body: body})
}

func (r *rig) info(token string) *api.TokenInfo {
	return must(r.root.Token(r.t.Context(), must(must(capability.Parse(token)).Inspect()).Identifier.ID))
}

// is checks a token's subject, agents and sorted conditions, apart from holder.
func (r *rig) is(token, want string) {
	r.t.Helper()
	info := r.info(token)
	conditions := slices.DeleteFunc(slices.Sorted(slices.Values(info.Caveats)), func(c string) bool { return strings.HasPrefix(c, "holder ") })
	if got := fmt.Sprint(info.Subject, " ", info.Act, " ", strings.Join(conditions, "; ")); got != want {
		r.t.Errorf("got  %s\nwant %s", got, want)
	}
}

func (r *rig) revoked(want bool, tokens ...string) {
	r.t.Helper()
	for i, token := range tokens {
		if r.info(token).Revoked != want {
			r.t.Errorf("token %d: revoked is not %v", i, want)
		}
	}
}

func narrow(token, condition string) string {
	return must(must(capability.Parse(token)).Attenuate(condition)).Text()
}

// use reads app/x with a token, as a service would check it.
func (r *rig) use(v *verify.Verifier, token string) (*verify.Grant, error) {
	g := new(verify.Grant)
	return g, v.VerifyText(r.t.Context(), g, token, &verify.Request{Now: time.Now(), Action: "read", Resource: []string{"app", "x"}, Holder: proven{}})
}

type proven struct{}

func (proven) Prove(context.Context, capability.HolderKey, verify.Party) error { return nil }

func TestRightsAreAnIntersection(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	g := must(r.login(alice, trust.Request{Conditions: []string{"for files log minimal"}})).Token
	r.is(must(r.exchange(g, "wiki", "")).Token, "corp:alice [client:writ-cli] agent client:writ-cli")
	run := must(r.exchange(g, "writ", "builder")).Token
	r.is(must(r.exchange(run, "files", "", "service a")).Token, "corp:alice [builder] action read write; agent builder; log minimal; resource app/**; service a")
	r.is(must(r.exchange(run, "files", "helper")).Token, "corp:alice [builder helper] action read; action read write; agent builder; log minimal; resource app/**")
	r.want(errOf(r.exchange(run, "wiki", "")), capability.CodeResourceDenied)
	r.want(errOf(r.exchange(g, "files", "nobody")), api.CodeNotFound)
	r.want(errOf(r.exchange(g, "files", "client:bank.example")), api.CodeInvalid)
	r.want(errOf(r.login(alice, trust.Request{Role: "guest", Audiences: []string{"mail"}})), capability.CodeResourceDenied)
	r.want(errOf(r.login(claims{"sub": "eve", "groups": "guests"}, trust.Request{Role: "writer"})), capability.CodeActionDenied)
	r.want(errOf(r.login(alice, trust.Request{Kind: trust.Grant})), api.CodeInvalid) // no key

	// A derive is no way around role or ceiling.
	service := r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"mail", "wiki"}})
	token := must(r.exchange(run, "files", "")).Token
	r.want(errOf(service.Derive(t.Context(), api.DeriveRequest{Token: token, Audience: "wiki"})), capability.CodeResourceDenied)
	r.is(must(service.Derive(t.Context(), api.DeriveRequest{Token: token, Audience: "mail"})).Token,
		"corp:alice [builder] action read; action read write; agent builder; log minimal; resource app/**; resource app/inbox")

	// Each exchange reads role and ceiling again. A lost role is not replaced by the next.
	r.register("builder", "for files resource docs/**")
	r.Push(strings.Replace(roles, "read write", "read", 1))
	r.is(must(r.exchange(run, "files", "")).Token, "corp:alice [builder] action read; agent builder; log minimal; resource docs/**")
	r.Push(strings.Replace(roles, "corp:dev", "corp:others", 1))
	r.want(errOf(r.exchange(run, "files", "")), capability.CodeActionDenied)
}

func TestOnlyTheAuthorityNamesAnAgent(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	v, g := r.Replica(t, "reader", "files").Verifier(), must(r.login(alice, trust.Request{Agent: "builder"})).Token
	token := must(r.exchange(g, "files", "")).Token
	if agent, _ := must(r.use(v, token)).Declared("agent"); agent != "builder" {
		t.Errorf("the service sees the agent %q", agent)
	}
	service := r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"mail"}})
	for _, forged := range []string{narrow(token, "agent helper"), narrow(r.Mint(t, "files", "x").Token, "agent helper")} {
		r.want(errOf(r.use(v, forged)), capability.CodeUnknownCaveat)
		r.want(errOf(service.Derive(t.Context(), api.DeriveRequest{Token: forged, Audience: "mail"})), api.CodeInvalid)
	}
	r.want(errOf(r.exchange(narrow(g, "agent helper"), "writ", "")), capability.CodeUnknownCaveat)
	r.want(errOf(r.exchange(narrow(g, "for files agent helper"), "files", "")), capability.CodeUnknownCaveat)
	r.want(errOf(r.exchange(g, "files", "", "agent builder")), api.CodeInvalid)
	r.want(errOf(r.root.Issue(t.Context(), issue("files", "x", "agent builder"))), api.CodeInvalid)
}

func issue(audience, subject string, conditions ...string) api.IssueRequest {
	return api.IssueRequest{Audience: audience, Subject: subject, Owner: "owner", Purpose: "test", Caveats: conditions}
}

func TestExchangeRenewsNoLimit(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	v := r.Replica(t, "files", "files").Verifier()
	for limit, refusal := range map[string]error{"max-calls 2": capability.CodeBudgetExhausted, "max-rate 2/24h": capability.CodeRateLimited} {
		r.register("builder", "for files "+limit)
		for range 2 { // each sign-in has its own
			g := must(r.login(alice, trust.Request{Conditions: []string{"for files max-calls 50"}})).Token
			for _, want := range []error{nil, nil, refusal} {
				run := must(r.exchange(g, "writ", "builder", "for files max-calls 20")).Token
				r.want(errOf(r.use(v, must(r.exchange(run, "files", "", "max-calls 1")).Token)), want)
			}
		}
	}
}

func TestDisableAgent(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	g := must(r.login(alice, trust.Request{})).Token
	run, other := must(r.exchange(g, "writ", "builder")).Token, must(r.exchange(g, "writ", "helper")).Token
	token, behind := must(r.exchange(run, "files", "")).Token, must(r.exchange(other, "files", "builder")).Token
	if n := must(r.root.DisableAgent(t.Context(), "builder", "spam")).Revoked; n != 3 {
		t.Errorf("%d were revoked", n)
	}
	r.revoked(true, run, token, behind)
	r.revoked(false, g, other)
	r.want(errOf(r.use(r.Replica(t, "files", "files").Verifier(), token)), capability.CodeRevoked)
	r.want(errOf(r.exchange(g, "files", "builder")), capability.CodeActionDenied)
	r.want(errOf(r.root.DisableAgent(t.Context(), "bilder", "spam")), api.CodeNotFound)
	again := &api.AgentRequest{Name: "builder", Owner: "corp:eve", Purpose: "test", Audiences: []string{"files"}}
	r.want(errOf(r.root.RegisterAgent(t.Context(), again)), api.CodeConflict)
	again.Name, again.Purpose = "other", "\x1b[2J"
	r.want(errOf(r.root.RegisterAgent(t.Context(), again)), api.CodeInvalid)
}

func TestOperators(t *testing.T) {
	r, ctx := newRig(t, brokertest.Start(t, roles)), t.Context()
	credentials := make(map[string]string)
	for role, may := range map[string]string{"approver": "", "viewer": "read", "revoker": "read revoke", "issuer": "files", "admin": "read revoke files mail trust"} {
		credentials[role] = must(r.login(olga, trust.Request{Role: role})).Token
		must(r.login(alice, trust.Request{Kind: trust.Session}))
		must(r.login(alice, trust.Request{Role: "approver"})) // must not shield her from a revoker
		c := r.as(credentials[role])
		for call, err := range map[string]error{
			"read":   errOf(c.Agents(ctx, "")),
			"revoke": errOf(c.Revoke(ctx, revocation.Revocation{Kind: revocation.Subject, Subject: "corp:alice", Reason: "left"})),
			"files":  errOf(c.Issue(ctx, issue("files", "bot"))),
			"mail":   errOf(c.Issue(ctx, issue("mail", "bot"))),
			"trust":  errOf(c.PushTrust(ctx, r.Authority.TrustInfo().Text)),
			"pose":   errOf(c.Issue(ctx, issue("files", "corp:alice"))),
		} {
			if (err == nil) != strings.Contains(may, call) {
				t.Errorf("%s, %s: %v", role, call, err)
			}
		}
	}
	revokeByID := func(role string) error {
		id := must(r.login(olga, trust.Request{Role: role})).ID
		return errOf(r.as(credentials["revoker"]).Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: id, Reason: "left"}))
	}
	must(0, revokeByID("approver"))
	r.want(revokeByID("admin"), capability.CodeActionDenied)
	if admin := r.info(must(r.login(olga, trust.Request{Role: "admin", TTL: 9 * time.Hour})).Token); admin.NotAfter.Sub(admin.Issued) > time.Hour {
		t.Errorf("an admin until %s", admin.NotAfter)
	}
	r.want(errOf(r.login(claims{"sub": "olga", "amr": []any{"pwd"}}, trust.Request{Role: "admin"})), trust.ErrSecondFactor)
	r.want(errOf(r.login(olga, trust.Request{Role: "admin", Client: "https://mcp.example/c"})), capability.CodeActionDenied)
	r.want(errOf(r.login(olga, trust.Request{Role: "admin", Agent: "builder"})), capability.CodeActionDenied)
	r.want(errOf(r.login(olga, trust.Request{Kind: trust.Operator})), api.CodeInvalid) // no key
	r.want(errOf(r.login(alice, trust.Request{Audiences: []string{"writ"}})), capability.CodeActionDenied)

	admin, text := r.as(credentials["admin"]), r.Authority.TrustInfo().Text
	made := must(grant.New(ctx, r.as(credentials["issuer"]).Client, api.GrantRequest{
		Audiences: []string{"files"}, Subject: "bot", Owner: "owner", Purpose: "test", Holder: r.key.HolderKey().String(),
	})).Token
	r.want(errOf(r.exchange(made, "files", "builder")), api.CodeInvalid) // olga is not behind its subject
	r.want(errOf(admin.PushTrust(ctx, strings.Replace(text, "corp:olga", "corp:eve", 1))), api.CodeConflict)
	r.want(errOf(admin.PushTrust(ctx, text+`conditions = ["action raed"]`)), api.CodeInvalid)
	must(admin.PushTrust(ctx, strings.Replace(text, `audiences = ["files"]`, `audiences = ["mail"]`, 1)))
	r.revoked(true, credentials["issuer"], made)
	r.revoked(false, credentials["viewer"], credentials["admin"])
}

func TestRemovedIssuer(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	session, g := must(r.login(alice, trust.Request{Kind: trust.Session})), must(r.login(alice, trust.Request{})).Token
	token := must(r.exchange(g, "files", "")).Token
	must(r.root.PushTrust(t.Context(), "# nobody"))
	r.want(errOf(r.root.PushTrust(t.Context(), "[issuer.corp]\nurl = 'http://127.0.0.1:1'\nclient_id = 'writ'")), api.CodeConflict)
	r.Push(roles)
	r.revoked(true, g, token)
	r.want(errOf(r.login(alice, trust.Request{Session: session.ID})), capability.CodeRevoked)
}

func TestEachSubjectHasItsOwnShare(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	account := func(subject string) string { return state.Account(r.Authority.ShareName(subject)) }
	if account("corp:alice") == account("corp:olga") || account("corp:olga") != account("corp:olga:x") || account("ops:a") != account("ops:b") {
		t.Error("lanes are shared out by person, with the credentials that the person issues")
	}
}

func TestEmptyBodyReplacesNoSettings(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	for _, path := range strings.Fields("trust policy detectors agents attest/policies attest/roots/a keys/recovery secrets uses/forget") {
		if _, err := client.Do[any](t.Context(), r.root.Client, client.Call{Method: "POST", Path: "/v1/" + path, Body: struct{}{}}); !errors.Is(err, api.CodeInvalid) {
			t.Errorf("%s: %v", path, err)
		}
	}
	r.want(errOf(r.root.PushTrust(t.Context(), " \n")), api.CodeInvalid)
	must(0, r.root.SetDetectors(t.Context(), api.WatchSettings{}))
}
