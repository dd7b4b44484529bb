package oauth_test

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
)

const (
	filesURL    = "https://files.example/mcp"
	appCallback = "https://app.example/callback"
	// The example of RFC 7636 appendix B.
	pkceVerifier, pkceChallenge = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk", "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM"

	filesTrust = `
[role.dev]
groups = ["corp:dev"]
conditions = ["for corp action read write", "for corp resource docs/** src/**", "for mail action read"]
[role.viewer]
groups = ["corp:dev"]
[resource.files]
url = "` + filesURL + `"
audience = "corp"
[resource.bank]
url = "https://bank.example"
`
)

// flow is a registered client, and Alice's browser.
type flow struct {
	*brokertest.Env
	t      *testing.T
	alice  *brokertest.Browser
	client string
	key    *pop.Key      // proves each call to the token endpoint; nil: none
	ahead  *atomic.Int64 // how far the node's clock is ahead, in nanoseconds
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expect(t *testing.T, p *brokertest.Page, status int, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if p.Status != status || !strings.Contains(p.Text(), text) {
			t.Fatalf("%.80s: %d %q, want %d %q", p.URL, p.Status, p.Text(), status, text)
		}
	}
}

// start starts a node with the strict policy.
func start(t *testing.T) *flow {
	ahead := new(atomic.Int64)
	f := newFlow(t, brokertest.Start(t, filesTrust, authoritytest.Options{Authority: func(c *authority.Config) {
		c.LaxPolicy, c.Clock = false, func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	}}))
	f.ahead = ahead
	return f
}

func newFlow(t *testing.T, e *brokertest.Env) *flow {
	f := &flow{Env: e, t: t, alice: e.Browser(map[string]any{"sub": "alice", "groups": []string{"dev"}})}
	f.client = f.register("App", appCallback).ok().Client
	return f
}

// changed applies pairs of name and value to a form. An empty value removes the name.
func changed(form url.Values, pairs ...string) url.Values {
	for i := 0; i < len(pairs); i += 2 {
		if form.Set(pairs[i], pairs[i+1]); pairs[i+1] == "" {
			form.Del(pairs[i])
		}
	}
	return form
}

// outcome has the members of all answers in JSON.
type outcome struct {
	api.ExchangeResponse
	Error, Sub, Iss string
	Client          string `json:"client_id"`
	Active          bool

	t    *testing.T
	body string
}

func (o *outcome) ok() *outcome { o.t.Helper(); return o.is("", "") }

func (o *outcome) is(code, text string) *outcome {
	o.t.Helper()
	if o.Error != code || !strings.Contains(o.body, text) {
		o.t.Fatalf("%s, want the error %q and %q", o.body, code, text)
	}
	return o
}

// conditions returns those of the access token, each between bars.
func (o *outcome) conditions() string {
	token, err := capability.Parse(o.AccessToken)
	check(o.t, err)
	in, err := token.Inspect()
	check(o.t, err)
	all := "|"
	for _, c := range in.Caveats {
		all += c.Condition + "|"
	}
	return all
}

func (f *flow) post(path, body string, header http.Header) *outcome {
	r, err := http.NewRequestWithContext(f.t.Context(), http.MethodPost, f.URL+path, strings.NewReader(body))
	check(f.t, err)
	r.Close = true
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	maps.Copy(r.Header, header)
	resp, err := http.DefaultClient.Do(r)
	check(f.t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	check(f.t, err)
	o := &outcome{t: f.t, body: string(b)}
	if json.Unmarshal(b, o) != nil || (o.Error == "") != (resp.StatusCode < 300) {
		f.t.Errorf("%s: %d %s", path, resp.StatusCode, b)
	}
	return o
}

func (f *flow) register(name string, redirects ...string) *outcome {
	body, err := json.Marshal(map[string]any{"client_name": name, "redirect_uris": redirects})
	check(f.t, err)
	return f.post("/oauth/register", string(body), http.Header{"Content-Type": {"application/json"}})
}

func (f *flow) address(pairs ...string) string {
	return "/oauth/authorize?" + changed(url.Values{
		"client_id": {f.client}, "redirect_uri": {appCallback}, "response_type": {"code"}, "state": {"a&b"},
		"code_challenge": {pkceChallenge}, "code_challenge_method": {"S256"}, "resource": {filesURL},
	}, pairs...).Encode()
}

func (f *flow) open(pairs ...string) *brokertest.Page { return f.alice.Get(f.address(pairs...)) }

func (f *flow) press(p *brokertest.Page, pairs ...string) *brokertest.Page {
	f.t.Helper()
	expect(f.t, p, p.Status, "Allow Deny")
	action, form := p.Form()
	return f.alice.Post(action, changed(changed(form, "decision", "allow"), pairs...))
}

// allow answers a consent page, and returns the code.
func (f *flow) allow(p *brokertest.Page, pairs ...string) string {
	f.t.Helper()
	p = f.press(p, pairs...)
	q := p.URL.Query()
	if q.Get("code") == "" || q.Get("state") != "a&b" || q.Get("iss") != f.URL {
		f.t.Fatalf("the browser is at %s: %s", p.URL, p.Text())
	}
	return q.Get("code")
}

func (f *flow) newKey() (thumbprint string) {
	var err error
	f.key, err = pop.GenerateKey(pop.Ed25519)
	check(f.t, err)
	return strings.TrimPrefix(f.key.HolderKey().String(), "jkt:")
}

func (f *flow) proof(address string) http.Header {
	if f.key == nil {
		return nil
	}
	proof, err := f.key.Prove(f.t.Context(), pop.Call{Method: http.MethodPost, URI: address})
	check(f.t, err)
	return http.Header{"Dpop": {proof}}
}

func (f *flow) token(pairs ...string) *outcome {
	return f.post("/oauth/token", changed(url.Values{"client_id": {f.client}}, pairs...).Encode(), f.proof(f.URL+"/oauth/token"))
}

func (f *flow) redeem(code string, pairs ...string) *outcome {
	return f.token(append([]string{"grant_type", "authorization_code", "code", code, "code_verifier", pkceVerifier}, pairs...)...)
}

func (f *flow) refresh(o *outcome, pairs ...string) *outcome {
	return f.token(append([]string{"grant_type", "refresh_token", "refresh_token", o.RefreshToken}, pairs...)...)
}

func (f *flow) signIn() *outcome {
	f.t.Helper()
	return f.redeem(f.allow(f.open())).ok()
}

// introspect asks whether the access token allows a call: by default, to read docs/a at files.
func (f *flow) introspect(o *outcome, pairs ...string) *outcome {
	form := changed(url.Values{"token": {o.AccessToken}, "action": {"read"}, "resource": {"docs/a"}, "service": {"files"}}, pairs...)
	return f.post("/oauth/introspect", form.Encode(), http.Header{"Authorization": {"Bearer " + f.RootToken}}).ok()
}

// ended checks that neither of the two tokens works.
func (f *flow) ended(o *outcome) {
	f.t.Helper()
	f.introspect(o).is("", `{"active":false}`)
	f.refresh(o).is("invalid_grant", "revoked")
}
