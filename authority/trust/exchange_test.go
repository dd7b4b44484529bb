package trust_test

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats/pop"
)

const podSubject = "k8s:system%3Aserviceaccount%3Aci%3Abuild"

var rsaKey = sync.OnceValue(func() *rsa.PrivateKey { return must(rsa.GenerateKey(rand.Reader, 2048)) })

// world adds a Kubernetes cluster and a SPIFFE trust domain to a rig.
type world struct {
	*rig
	k8s  *httptest.Server
	file string
}

var strict = authoritytest.Options{Authority: func(c *authority.Config) { c.LaxPolicy, c.PolicyProgram = false, "../../bin/writ-policy" }}

// newWorld serves the documents of kube-apiserver under a private CA, and a SPIFFE bundle.
func newWorld(t testing.TB, e *brokertest.Env) *world {
	w := &world{rig: newRig(t, e)}
	w.k8s = httptest.NewTLSServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		key := jose.JSONWebKey{Key: rsaKey().Public(), KeyID: "k1", Use: "jwt-svid"}
		document := claims{"keys": []any{&key}}
		switch r.URL.Path {
		case "/.well-known/openid-configuration":
			document = claims{
				"issuer": "https://" + r.Host, "jwks_uri": "https://" + r.Host + "/openid/v1/jwks", "response_types_supported": []string{"id_token"},
				"subject_types_supported": []string{"public"}, "id_token_signing_alg_values_supported": []string{"RS256"},
			}
		case "/openid/v1/jwks":
			key.Use, key.Algorithm = "sig", "RS256"
			out.Header().Set("Content-Type", "application/jwk-set+json")
		case "/bundle":
			document["spiffe_sequence"] = 1
		default:
			out.WriteHeader(http.StatusForbidden)
		}
		_ = json.NewEncoder(out).Encode(document)
	}))
	t.Cleanup(w.k8s.Close)
	w.file = fmt.Sprintf(`audience = "exchange"
when = { tenant = "acme" }
id_jag = true
agents = ["builder", "helper"]
agent_names = { 0oa1 = "builder" }
[issuer.k8s]
url = %[1]q
ca = %[2]q
audience = "writ"
when = { "/kubernetes.io/namespace" = "ci" }
agents = ["builder"]
[issuer.lab]
url = %[1]q
ca = %[2]q
audience = "writ"
when = { "/kubernetes.io/namespace" = "lab" }
agents = ["builder", "helper"]
audiences = ["files"]
grant_lifetime = "3h"
[issuer.spire]
url = "spiffe://acme"
keys_url = "%[1]s/bundle"
ca = %[2]q
audience = "writ"
when = { sub = "spiffe://acme/x" }
agents = ["helper"]
[issuer.gone]
url = "%[1]s/gone"
ca = %[2]q
audience = "writ"
when = { a = "b" }
agents = ["helper"]
[resource.files]
url = "https://files.example/mcp"
audience = "files"
service = "files"
`, w.k8s.URL, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: w.k8s.Certificate().Raw})) + roles
	e.Push(w.file)
	return w
}

// with changes claims. nil removes one.
func with(base, changes claims) claims {
	maps.Copy(base, changes)
	maps.DeleteFunc(base, func(_ string, v any) bool { return v == nil })
	return base
}

func in(d time.Duration) int64 { return time.Now().Add(d).Unix() }

func (w *world) podClaims(namespace string) claims {
	return claims{
		"iss": w.k8s.URL, "sub": "system:serviceaccount:" + namespace + ":build", "aud": []string{"writ"}, "iat": in(0), "nbf": in(0), "exp": in(time.Hour), "jti": rand.Text(),
		"kubernetes.io": claims{
			"namespace": namespace, "node": claims{"name": "n1", "uid": rand.Text()},
			"pod": claims{"name": "build-x7", "uid": rand.Text()}, "serviceaccount": claims{"name": "build", "uid": rand.Text()},
		},
	}
}

func signRSA(c claims) string {
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: jose.RS256, Key: jose.JSONWebKey{Key: rsaKey(), KeyID: "k1"}}, nil))
	return must(must(signer.Sign(must(json.Marshal(c)))).CompactSerialize())
}

func (w *world) pod(namespace string, changes claims) string {
	return signRSA(with(w.podClaims(namespace), changes))
}

func svid(id string) string {
	return signRSA(claims{"sub": id, "aud": "writ", "exp": in(5 * time.Minute)})
}

func (w *world) person(typ string, changes claims) string {
	return w.Provider.Sign(typ, with(claims{"sub": "alice", "aud": "exchange", "tenant": "acme", "groups": []string{"dev"}}, changes))
}

func (w *world) jag(changes claims) string {
	return w.person("oauth-id-jag+jwt", with(claims{
		"aud": w.URL, "client_id": "0oa1", "jti": rand.Text(), "iat": in(0), "exp": in(5 * time.Minute), "resource": "https://files.example/mcp", "scope": "read",
	}, changes))
}

type answer struct {
	Token   string `json:"access_token"`
	Type    string `json:"issued_token_type"`
	Refresh string `json:"refresh_token"`
	Expires int64  `json:"expires_in"`
	Error   string `json:"error"`
	Why     string `json:"error_description"`
	Act     json.RawMessage
}

// post sends a form of names and values. An empty value removes a parameter. Tokens get their
// type, and "dpop" and "secret" become headers.
func (w *world) post(path string, pairs ...string) (a answer) {
	form := url.Values{}
	for ; len(pairs) > 0; pairs = pairs[2:] {
		switch form.Set(pairs[0], pairs[1]); {
		case pairs[1] == "":
			form.Del(pairs[0])
		case pairs[0] == "client_assertion":
			form.Set("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer")
		case strings.HasSuffix(pairs[0], "_token"):
			form.Set(pairs[0]+"_type", api.TokenTypeJWT)
		}
	}
	r := must(http.NewRequestWithContext(w.t.Context(), http.MethodPost, w.URL+path, strings.NewReader(form.Encode())))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if form.Has("dpop") {
		r.Header.Set(pop.Header, must(w.key.Prove(r.Context(), pop.Call{Method: r.Method, URI: w.URL + path})))
	}
	if form.Has("secret") {
		r.SetBasicAuth("service", form.Get("secret"))
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		panic(err)
	}
	defer resp.Body.Close()
	w.want(json.NewDecoder(resp.Body).Decode(&a), nil)
	return a
}

func (w *world) swap(subject string, more ...string) answer {
	return w.post("/oauth/token", append([]string{"grant_type", api.GrantTokenExchange, "subject_token", subject, "audience", "files"}, more...)...)
}

func (w *world) redeem(jag string, more ...string) answer {
	return w.post("/oauth/token", append([]string{"grant_type", api.GrantJWTBearer, "assertion", jag}, more...)...)
}

func (w *world) ok(a answer) string {
	w.t.Helper()
	if a.Token == "" || a.Refresh != "" {
		w.t.Fatalf("%+v", a)
	}
	return a.Token
}

func (w *world) refused(a answer, why string) {
	w.t.Helper()
	if got := a.Error + ": " + a.Why; a.Token != "" || !strings.Contains(got, why) {
		w.t.Errorf("got %q, want a refusal with %q", got, why)
	}
}

func TestWorkloads(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, "", strict))
	pod, lab := w.pod("ci", nil), w.pod("lab", nil)
	token := w.ok(w.swap(pod, "scope", "read write"))
	w.is(token, podSubject+" [builder] action read write; agent builder; resource app/**")
	w.want(errOf(w.use(w.Replica(t, "reader", "files").Verifier(), token)), nil)
	w.is(w.ok(w.swap(svid("spiffe://acme/x"))), "spire:spiffe%3A%2F%2Facme%2Fx [helper] action read; agent helper")
	w.is(w.ok(w.swap(lab, "agent", "helper")), "lab:system%3Aserviceaccount%3Alab%3Abuild [helper] action read; agent helper")
	w.refused(w.swap(lab), "agent is one of")
	w.refused(w.swap(pod, "agent", "helper"), "agent is one of")
	w.refused(w.swap(lab, "agent", "builder", "audience", "mail"), "the issuer lab has")
	w.refused(w.swap(pod, "audience", "wiki"), "the agent builder has")
	w.refused(w.swap(pod, "audience", "writ"), "")
	w.refused(w.swap(pod, "audience", ""), "invalid_target")
	w.refused(w.swap(pod, "requested_token_type", api.TokenTypeGrant), "DPoP")

	short := w.swap(pod, "requested_token_type", api.TokenTypeGrant, "dpop", "yes", "scope", "read")
	long := w.swap(lab, "requested_token_type", api.TokenTypeGrant, "dpop", "yes", "audience", "", "agent", "helper")
	if short.Type != api.TokenTypeGrant || short.Expires > 3600 || long.Expires < 7200 {
		t.Errorf("grants: %+v, %+v", short, long)
	}
	w.is(must(w.exchange(w.ok(short), "files", "")).Token, podSubject+" [builder] action read; agent builder; resource app/**")
	if _, err := w.exchange(short.Token, "files", "helper"); err == nil {
		t.Error("a grant names an agent that its issuer may not speak for")
	}

	service := must(w.Join(t.Context(), api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"mail"}}))
	next := []string{"subject_token_type", api.TokenTypeAccessToken, "audience", "mail", "scope", "read"}
	w.refused(w.swap(token, next...), "invalid_client")
	derived := w.ok(w.swap(token, append(next, "secret", service)...))
	w.is(derived, podSubject+" [builder] action read; action read write; agent builder; resource app/**; resource app/inbox")

	must(w.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: podSubject, Reason: "stolen"}))
	w.revoked(true, token, derived, short.Token)
	w.refused(w.swap(pod), "revoked")
}

func TestRevocationAllowsForTheIssuersClock(t *testing.T) {
	var ahead atomic.Int64
	w := newWorld(t, brokertest.Start(t, "", authoritytest.Options{Authority: func(c *authority.Config) {
		c.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	}}))
	pod, person := w.pod("ci", claims{"iat": in(oidc.Skew - time.Second)}), w.person("", nil)
	w.ok(w.swap(pod))
	w.ok(w.swap(person, "actor_token", pod))
	must(w.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: podSubject, Reason: "stolen"}))
	w.refused(w.swap(pod), "revoked")
	w.refused(w.swap(person, "actor_token", pod), "revoked")
	ahead.Store(int64(3 * time.Second))
	w.ok(w.swap(w.pod("ci", claims{"iat": in(oidc.Skew + 2*time.Second)})))
}

func TestRefusedTokens(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	unsigned := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + strings.Split(w.pod("ci", nil), ".")[1] + "."
	for token, why := range map[string]string{
		unsigned:            "invalid_grant",
		w.pod("other", nil): "conditions of the issuer",
		w.pod("ci", claims{"kubernetes.io": claims{"namespace": []string{"ci"}}}): "conditions of the issuer",
		w.pod("ci", claims{"aud": "vault"}):                                       "another audience",
		w.pod("ci", claims{"exp": in(-time.Second)}):                              "expired",
		w.pod("ci", claims{"nbf": in(time.Hour)}):                                 "future",
		w.pod("ci", claims{"iat": in(-26 * time.Hour)}):                           "older than",
		w.pod("ci", claims{"iat": nil, "exp": in(1000 * time.Hour)}):              "older than",
		w.pod("ci", claims{"iss": w.k8s.URL + "/"}):                               "not trusted",
		w.pod("ci", claims{"iss": w.k8s.URL + "/gone"}):                           "temporarily_unavailable",
		w.pod("ci", claims{"events": claims{}}):                                   "event",
		w.pod("ci", claims{"cnf": claims{"x5t#S256": "x"}}):                       "cnf",
		w.pod("ci", claims{"big": strings.Repeat("x", 17<<10)}):                   "bytes",
		w.Provider.Sign("", w.podClaims("ci")):                                    "",                 // signed by another trusted issuer
		w.person("", claims{"aud": "writ"}):                                       "another audience", // of a sign-in
		w.jag(claims{"aud": "exchange"}):                                          "typ",
		svid("spiffe://acme.evil/x"):                                              "not trusted",
	} {
		w.refused(w.swap(token), why)
	}
}

func TestDelegationCannotBeDropped(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, ""))
	pod, plain, marked := w.pod("ci", nil), w.person("", nil), w.person("", claims{"act": claims{"sub": "helper"}})
	const byBuilder = "corp:alice [builder] action read write; agent builder; resource app/**"
	w.is(w.ok(w.swap(plain, "actor_token", pod)), byBuilder)
	w.is(w.ok(w.swap(w.person("at+jwt", nil), "subject_token_type", api.TokenTypeAccessToken, "client_assertion", pod)), byBuilder)
	w.refused(w.swap(plain), "needs an actor")
	w.refused(w.swap(plain, "agent", "builder", "client_id", "builder"), "needs an actor")
	w.refused(w.swap(plain, "actor_token", plain), "workload's own")
	w.refused(w.swap(plain, "actor_token", w.pod("ci", claims{"act": claims{"sub": "builder"}})), "workload's own")
	w.refused(w.swap(marked, "actor_token", pod, "actor_token_type", ""), "invalid_request")
	w.refused(w.swap(marked, "client_assertion", w.pod("other", nil)), "invalid_client")
	w.refused(w.swap(marked, "agent", "builder"), "agent is one of")
	w.refused(w.swap(w.person("", olga), "actor_token", pod, "role", "admin", "dpop", "yes", "audience", "", "requested_token_type", api.TokenTypeGrant), "operator")
	for _, act := range []any{"helper", claims{}, claims{"sub": "stranger"}, claims{"sub": "helper", "iss": claims{}}} {
		w.refused(w.swap(w.person("", claims{"act": act}), "actor_token", pod), "invalid_grant")
		w.refused(w.swap(w.person("", claims{"may_act": act}), "actor_token", pod), "may_act")
	}
	w.ok(w.swap(w.person("", claims{"may_act": claims{"sub": "0oa1"}}), "actor_token", pod))
	w.ok(w.swap(w.person("", claims{"may_act": claims{"iss": w.k8s.URL, "sub": "system:serviceaccount:ci:build"}}), "actor_token", pod))

	alone, both := w.ok(w.swap(marked)), w.ok(w.swap(marked, "actor_token", pod))
	w.is(alone, "corp:alice [helper] action read; action read write; agent helper")
	w.is(both, "corp:alice [helper builder] action read; action read write; agent helper; resource app/**")
	service := must(w.Join(t.Context(), api.ServiceRequest{Name: "files", Audiences: []string{"files"}}))
	if a := w.post("/oauth/introspect", "secret", service, "token", both, "action", "read", "resource", "app/x"); string(a.Act) != `{"sub":"builder","act":{"sub":"helper"}}` {
		t.Errorf("introspection: %s %s", a.Act, a.Why)
	}
	want := `"act":["helper","builder"],"role":"writer","flow":"token-exchange","workload":"` + podSubject
	if log := fmt.Sprintf("%s", must(w.root.AuditRecords(t.Context(), 0, 100)).Records); !strings.Contains(log, want) {
		t.Errorf("the audit log lacks %s: %s", want, log)
	}
	w.Push(strings.Replace(w.file, `= "ci"`, `= "cd"`, 1)) // the actor is no longer trusted
	w.revoked(true, both)
	w.revoked(false, alone)
}

func TestIDJAG(t *testing.T) {
	w := newWorld(t, brokertest.Start(t, "", strict))
	pod, jag := w.pod("ci", nil), w.jag(nil)
	w.refused(w.redeem(jag, "client_id", "0oa1", "dpop", "yes"), "invalid_client")
	w.refused(w.redeem(jag, "client_assertion", svid("spiffe://acme/x")), "another client")
	w.refused(w.redeem(jag, "client_assertion", pod, "client_id", "helper"), "another client")
	w.refused(w.redeem(jag, "client_assertion", pod, "audience", "mail"), "invalid_target")
	w.is(w.ok(w.redeem(jag, "client_assertion", pod, "scope", "read delete")),
		"corp:alice [builder] action read; action read delete; action read write; agent builder; resource app/**; service files")
	w.refused(w.redeem(jag, "client_assertion", pod), "used before")
	for _, bad := range []claims{
		{"jti": nil}, {"client_id": nil}, {"client_id": "stranger"}, {"aud": "exchange"}, {"aud": []string{w.URL, "other"}}, {"exp": in(2 * time.Hour)},
		{"scope": ""}, {"scope": []string{"read"}}, {"resource": 1}, {"authorization_details": []any{claims{"type": "payment"}}}, {"cnf": claims{"jkt": "other"}},
	} {
		w.refused(w.redeem(w.jag(bad), "client_assertion", pod, "dpop", "yes", "audience", "files"), "invalid_")
	}
	w.refused(w.redeem(w.person("", claims{"aud": w.URL, "jti": "1", "client_id": "0oa1"}), "client_assertion", pod), "typ")
	bound := w.jag(claims{"cnf": claims{"jkt": strings.TrimPrefix(w.key.HolderKey().String(), "jkt:")}})
	w.refused(w.redeem(bound), "cnf")
	if got := fmt.Sprint(w.info(w.ok(w.redeem(bound, "dpop", "yes"))).Caveats); !strings.Contains(got, w.key.HolderKey().String()) {
		t.Errorf("the token has no key: %s", got)
	}
}

func TestExchangeInACluster(t *testing.T) {
	w, ctx := newWorld(t, brokertest.StartCluster(t, "")), t.Context()
	pod, jag, tokens := w.pod("ci", nil), w.jag(nil), make(chan string)
	for range 2 {
		go func() { tokens <- w.redeem(jag, "client_assertion", pod).Token }()
	}
	if a, b := <-tokens, <-tokens; (a == "") == (b == "") {
		t.Error("exactly one of two callers gets a token for an ID-JAG")
	}
	old := must(w.Cluster.Leader(ctx))
	w.want(old.Stop(), nil)
	leader := must(w.Cluster.Leader(ctx))
	w.Use(leader.Server)
	http.DefaultClient.CloseIdleConnections()
	w.refused(w.redeem(jag, "client_assertion", pod), "used before")
	w.ok(w.swap(pod))

	system := authority.Call{Caller: authority.Caller{Name: state.SystemActor}}
	must(leader.Authority.RemoveCompromised(ctx, system, old.Name, &api.RemoveCompromisedRequest{Reason: "stolen", Force: true}))
	w.refused(w.swap(pod), "not trusted")
	w.Push(w.file)
	w.ok(w.swap(pod))
}
