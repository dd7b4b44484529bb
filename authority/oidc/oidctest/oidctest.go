// Package oidctest runs an OpenID provider on loopback for tests. It asks for no password.
package oidctest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// PersonHeader carries a person's claims in JSON to the authorization endpoint. It replaces
// those of SignInAs for one request.
const PersonHeader = "Test-Person"

// Provider is a running provider. It is safe for concurrent use.
type Provider struct {
	URL string           // its key set is at URL/keys
	Now func() time.Time // replace it before the first use

	server *httptest.Server
	mu     sync.Mutex        // guards the fields below
	keys   []jose.JSONWebKey // the first one signs
	person map[string]any
	codes  map[string]code
	asked  url.Values
}

type code struct {
	request url.Values
	claims  map[string]any
}

// New starts a provider that stops at the end of the test.
func New(t testing.TB) *Provider {
	p := Run()
	t.Cleanup(p.Close)
	return p
}

// Run starts a provider that runs until Close.
func Run() *Provider {
	p := &Provider{Now: time.Now, codes: make(map[string]code)}
	p.Rotate()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]any{
			"issuer": p.URL, "authorization_endpoint": p.URL + "/authorize", "token_endpoint": p.URL + "/token", "jwks_uri": p.URL + "/keys",
			"authorization_response_iss_parameter_supported": true,
		})
	})
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(p.Keys())) })
	mux.HandleFunc("GET /authorize", p.authorize)
	mux.HandleFunc("POST /token", p.token)
	p.server = httptest.NewUnstartedServer(mux)
	p.URL = "http://" + p.server.Listener.Addr().String()
	p.server.Start()
	return p
}

// Close stops the provider.
func (p *Provider) Close() { p.server.Close() }

func must[T any](v T, err error) T {
	if err != nil {
		panic("oidctest: " + err.Error())
	}
	return v
}

// Rotate signs with a new key from now on. Only the key before it stays published.
func (p *Provider) Rotate() {
	k := jose.JSONWebKey{Key: must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), KeyID: rand.Text(), Algorithm: "ES256", Use: "sig"}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys = append([]jose.JSONWebKey{k}, p.keys[:min(1, len(p.keys))]...)
}

// Keys returns the published key set.
func (p *Provider) Keys() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var set jose.JSONWebKeySet
	for _, k := range p.keys {
		set.Keys = append(set.Keys, k.Public())
	}
	return string(must(json.Marshal(set)))
}

// Sign returns a JWT. It fills in iss, iat and exp (in an hour). A claim that is nil is left out.
func (p *Provider) Sign(typ string, claims map[string]any) string {
	all := map[string]any{"iss": p.URL, "iat": p.Now().Unix(), "exp": p.Now().Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })
	options := new(jose.SignerOptions)
	if typ != "" {
		options.WithType(jose.ContentType(typ))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: p.keys[0]}, options))
	return must(must(signer.Sign(must(json.Marshal(all)))).CompactSerialize())
}

// SignInAs sets the claims of the next ID tokens. With nil, the provider refuses each sign-in.
func (p *Provider) SignInAs(claims map[string]any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.person = maps.Clone(claims)
}

// Asked returns the parameters of the last authorization request.
func (p *Provider) Asked() url.Values {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.asked
}

func (p *Provider) authorize(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := r.URL.Query()
	p.asked = q
	var person map[string]any
	if json.Unmarshal([]byte(r.Header.Get(PersonHeader)), &person) != nil {
		person = p.person
	}
	back := url.Values{"state": q["state"], "iss": {p.URL}}
	if person == nil {
		back.Set("error", "access_denied")
	} else {
		claims := map[string]any{"aud": q.Get("client_id"), "nonce": q.Get("nonce"), "auth_time": p.Now().Unix()}
		maps.Copy(claims, person)
		back.Set("code", rand.Text())
		p.codes[back.Get("code")] = code{q, claims}
	}
	http.Redirect(w, r, q.Get("redirect_uri")+"?"+back.Encode(), http.StatusFound)
}

func (p *Provider) token(w http.ResponseWriter, r *http.Request) {
	name := r.PostFormValue("code")
	p.mu.Lock()
	c := p.codes[name]
	delete(p.codes, name)
	p.mu.Unlock()
	sum := sha256.Sum256([]byte(r.PostFormValue("code_verifier")))
	if c.request.Get("code_challenge") != base64.RawURLEncoding.EncodeToString(sum[:]) || c.request.Get("redirect_uri") != r.PostFormValue("redirect_uri") {
		http.Error(w, `{"error":"invalid_grant"}`, http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(map[string]string{"id_token": p.Sign("JWT", c.claims), "access_token": "unused", "token_type": "Bearer"})
}
