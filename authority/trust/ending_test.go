package trust_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

func (w *world) grantFor(subject string, more ...string) string {
	w.t.Helper()
	return w.ok(w.swap(subject, append(more, "requested_token_type", api.TokenTypeGrant, "dpop", "yes")...))
}

func TestRevokedActor(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	pod, person := w.pod("ci", nil), w.person("", nil)
	g, other := w.grantFor(person, "actor_token", pod), w.grantFor(person, "actor_token", w.pod("ci", claims{"sub": "other"}))
	token, asserted := must(w.exchange(g, "files", "")).Token, w.ok(w.redeem(w.jag(nil), "client_assertion", pod))
	w.want(errOf(w.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: podSubject, Reason: "stolen"})), nil)
	w.revoked(true, g, token, asserted)
	w.revoked(false, other)
	w.refused(w.swap(person, "actor_token", pod), "revoked")
}

// A thief with an admin's credential changes an issuer, gets a grant, and the change is undone.
func TestUndonePushEndsItsGrants(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	keys := func(ids ...string) string {
		var set jose.JSONWebKeySet
		for _, id := range ids {
			set.Keys = append(set.Keys, jose.JSONWebKey{Key: rsaKey().Public(), KeyID: id})
		}
		return fmt.Sprintf("keys = '%s'", must(json.Marshal(set)))
	}
	push := func(line string) { w.Push(strings.Replace(w.file, "[issuer.k8s]", "[issuer.k8s]\n"+line, 1)) }
	for _, c := range []struct {
		before, after string
		ends          bool
	}{
		{keys("k1"), "", true},
		{keys("k0", "k1"), keys("k0"), true},
		{keys("k1"), keys("k2", "k1"), false},
		{"keys_url = '" + w.k8s.URL + "/openid/v1/jwks'", "", true},
		{"groups = 'nickname'", "", true},
	} {
		push(c.before)
		g := w.grantFor(w.pod("ci", nil))
		push(c.after)
		w.revoked(c.ends, g)
	}

	exchanged := w.grantFor(w.person("", nil), "actor_token", w.pod("ci", nil))
	signedIn := must(w.login(claims{"sub": "alice", "groups": "dev", "tenant": "acme"}, trust.Request{})).Token
	w.Push(strings.Replace(w.file, `audience = "exchange"`, "", 1))
	w.revoked(true, exchanged)
	w.revoked(false, signedIn)
}

func TestPushOvertakesVerification(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	id := must(w.Authority.Trust().Issuers["corp"].Identify(claims{"sub": "alice", "groups": "dev", "tenant": "acme"}))
	w.Push(strings.Replace(w.file, `tenant = "acme"`, `tenant = "other"`, 1))
	w.want(errOf(w.Authority.Admit(t.Context(), &trust.Request{Kind: trust.Token, Identity: id, Agent: "builder", Audiences: []string{"files"}})), capability.CodeRevoked)
}

func TestTokenExchangeRenewsNoRate(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	w.register("builder", "for files max-rate 2/24h", "for files max-calls 9")
	v := w.Replica(t, "files", "files").Verifier()
	for _, want := range []error{nil, capability.CodeRateLimited} {
		w.want(errOf(w.use(v, w.ok(w.swap(w.pod("ci", nil))))), want)
		w.want(errOf(w.use(v, must(w.exchange(w.grantFor(w.pod("ci", nil)), "files", "")).Token)), want)
	}
	w.want(errOf(w.use(v, w.ok(w.swap(w.pod("ci", claims{"sub": "other"}))))), nil)
}

// The policy has one workload in its input, so a second one could hide the first.
func TestWorkloadHasNoOtherActor(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	pod := w.pod("ci", nil)
	w.ok(w.swap(pod, "client_assertion", pod))
	w.refused(w.swap(pod, "actor_token", w.pod("ci", claims{"sub": "other"})), "invalid_grant")
}

func TestEndOthersSuspendsTrust(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	must(w.root.PushPolicy(t.Context(), api.PushPolicyRequest{BuiltIn: true}))
	must(0, w.root.SetDetectors(t.Context(), api.WatchSettings{DryRun: true}))
	for _, name := range strings.Fields("a b c d e f") {
		w.register(name, "for files action read")
	}
	kept := strings.Join(must(w.Authority.ResetRoot(t.Context(), true)).Kept, "\n")
	for _, want := range []string{"trust file version", "policy version 1: set by root at 20", "agent e: set by root", "older ones", "detectors"} {
		if !strings.Contains(kept, want) {
			t.Errorf("%q is missing in:\n%s", want, kept)
		}
	}
	w.refused(w.swap(w.pod("ci", nil)), "not trusted")
}

func TestResourceNamesTheNextService(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	w.Push(strings.Replace(w.file, "[resource.files]", "[resource.files]\nnext = ['mail']", 1))
	service := must(w.Join(t.Context(), api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"mail"}}))
	token := w.ok(w.swap(w.pod("ci", nil), "resource", "https://files.example/mcp"))
	w.is(w.ok(w.swap(token, "subject_token_type", api.TokenTypeAccessToken, "audience", "mail", "secret", service)),
		podSubject+" [builder] agent builder; resource app/**; resource app/inbox; service files mail")
}

func TestForbiddenScope(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	w.register("builder", "for files action read", "for mail action read")
	pod, jag := w.pod("ci", nil), w.jag(nil)
	w.refused(w.swap(pod, "scope", "delete"), "invalid_scope")
	w.refused(w.swap(pod, "scope", "delete", "requested_token_type", api.TokenTypeGrant, "dpop", "yes"), "invalid_scope")
	w.refused(w.redeem(jag, "client_assertion", pod, "scope", "delete"), "invalid_scope")
	w.ok(w.redeem(jag, "client_assertion", pod))
	service := must(w.Join(t.Context(), api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"mail"}}))
	w.refused(w.swap(w.ok(w.swap(pod)), "subject_token_type", api.TokenTypeAccessToken, "audience", "mail", "secret", service, "scope", "delete"), "invalid_scope")
}
