package grant_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/internal/wait"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// errOf returns the error of a call with two results.
func errOf[T any](_ T, err error) error { return err }

func wantErr(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func newKey() *pop.Key { return must(pop.GenerateKey(pop.Ed25519)) }

// rig is an authority, and the key of its grants.
type rig struct {
	*authoritytest.Node
	t    testing.TB
	root *operator.Client
	key  *pop.Key
}

func start(t testing.TB, options ...authoritytest.Options) *rig {
	n := authoritytest.Start(t, options...)
	r := &rig{Node: n, t: t, root: n.Root(), key: newKey()}
	t.Cleanup(r.root.Close)
	return r
}

func (r *rig) request(conditions ...string) api.GrantRequest {
	return api.GrantRequest{
		Audiences: []string{"corp", "mail"}, Subject: "agent", Owner: "owner", Purpose: "test", Holder: r.key.HolderKey().String(), Caveats: conditions,
	}
}

func (r *rig) issue(req api.GrantRequest) *api.TokenResponse {
	return must(grant.New(r.t.Context(), r.root.Client, req))
}

func (r *rig) config(text string, key pop.Signer) grant.Config {
	cfg := r.Config(text)
	cfg.Prover, cfg.Attempts = key, 1
	return grant.Config{Authority: cfg}
}

func (r *rig) client(text string, key pop.Signer) *client.Client {
	c := must(client.New(r.config(text, key).Authority))
	r.t.Cleanup(c.Close)
	return c
}

func (r *rig) openWith(cfg grant.Config) *grant.Run {
	run := must(grant.Open(r.t.Context(), cfg))
	r.t.Cleanup(func() { wantErr(r.t, run.Close(context.Background()), nil) })
	return run
}

func (r *rig) open(g *api.TokenResponse) *grant.Run { return r.openWith(r.config(g.Token, r.key)) }

func (r *rig) token(run *grant.Run) *grant.Token { return must(run.Token(r.t.Context(), "corp")) }

func (r *rig) info(id capability.TokenID) *api.TokenInfo {
	return must(r.root.Token(r.t.Context(), id))
}

// service starts a service of the audience corp. The path of a call is its action. The answer is
// the code of the refusal, or else the request's body.
func (r *rig) service() *httptest.Server {
	v := r.Replica(r.t, "files", "corp").Verifier()
	proofs := must(pop.New(pop.Config{UnsafeTrustHost: true}))
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		text := strings.TrimPrefix(req.Header.Get("Authorization"), "DPoP ")
		proof := proofs.HTTP(req, text)
		call := &verify.Request{Now: time.Now(), Action: req.URL.Path[1:], Holder: proof, Context: pop.Facts(proof)}
		if err := v.VerifyText(req.Context(), new(verify.Grant), text, call); err != nil {
			w.WriteHeader(capability.CodeOf(err).Status())
			fmt.Fprint(w, string(capability.CodeOf(err)))
			return
		}
		_, _ = w.Write(must(io.ReadAll(req.Body)))
	}))
	r.t.Cleanup(s.Close)
	return s
}

// call returns "ok" or the code of the refusal.
func call(run *grant.Run, url string) string {
	resp, err := run.Client("corp").Post(url, "text/plain", strings.NewReader("ok"))
	if err != nil {
		return string(capability.CodeOf(err))
	}
	defer resp.Body.Close()
	return string(must(io.ReadAll(resp.Body)))
}

func wantCalls(t *testing.T, run *grant.Run, url string, want ...string) {
	t.Helper()
	for i := range want {
		if got := call(run, url); got != want[i] {
			t.Errorf("call %d to %s: %s, want %s", i+1, url, got, want[i])
		}
	}
}

func TestFromGrantToService(t *testing.T) {
	r := start(t)
	s, dir := r.service(), t.TempDir()
	g := r.issue(r.request("for corp action read", "for mail action send"))
	t.Setenv(client.EnvAddr, r.Addr)
	t.Setenv(client.EnvFingerprint, r.CAFingerprint)
	t.Setenv(client.EnvKeyFile, filepath.Join(dir, "key"))
	t.Setenv(grant.EnvFile, filepath.Join(dir, "grant"))
	wantErr(t, errOf(grant.FromEnv(t.Context())), grant.ErrConfig)
	wantErr(t, errors.Join(pop.WriteKeyFile(filepath.Join(dir, "key"), r.key), os.WriteFile(filepath.Join(dir, "grant"), []byte(g.Token+"\n"), 0o600)), nil)
	run := must(grant.FromEnv(t.Context()))

	wantCalls(t, run, s.URL+"/read", "ok", "ok")
	wantCalls(t, run, s.URL+"/send", "action_denied")
	wantErr(t, errOf(run.Token(t.Context(), "bank")), capability.CodeResourceDenied)
	token, key := r.token(run), run.Signer().HolderKey()
	if got := r.info(token.ID).Caveats; key == r.key.HolderKey() || !slices.Equal(got, []string{"action read", "holder " + key.String()}) {
		t.Errorf("the token has %q", got)
	}
	if shown := fmt.Sprintf("%v %+v %#v %#v %+v", token, *token, token, run, r.config(g.Token, r.key)); strings.Contains(shown, capability.TextPrefix) {
		t.Error("a credential is printed")
	}

	must(r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: g.ID, Reason: "done"}))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	wantErr(t, wait.Until(ctx, 10*time.Millisecond, func() bool { return call(run, s.URL+"/read") == "revoked" }), nil)
	wantErr(t, errOf(run.Token(t.Context(), "mail")), capability.CodeRevoked)
	wantErr(t, run.Close(t.Context()), nil)
	wantErr(t, errOf(run.Token(t.Context(), "corp")), grant.ErrClosed)
}

func TestBudgetsCountOverRenewalsRunsAndBranches(t *testing.T) {
	t.Parallel()
	r := start(t)
	url := r.service().URL + "/read"
	g := r.issue(r.request("for corp max-calls 5"))
	run := r.open(g)
	one, two := must(run.Narrow("helper", nil, "for corp max-calls 1")), must(run.Narrow("helper", nil, "for corp max-calls 1"))
	wantCalls(t, one, url, "ok", "budget_exhausted")
	if old := r.token(one); must(one.Renew(t.Context(), "corp", old)).ID == old.ID {
		t.Fatal("the token was not renewed")
	}
	wantCalls(t, one, url, "budget_exhausted")

	// A sibling cannot name the budget of another.
	stolen := r.info(r.token(two).ID).Caveats[1]
	wantErr(t, errOf(must(run.Narrow("", nil, "for corp "+stolen)).Token(t.Context(), "corp")), api.CodeInvalid)
	wantErr(t, errOf(r.exchange(g.Token, "corp", stolen)), api.CodeInvalid)
	wantErr(t, errOf(r.exchange(g.Token, "writ", "for corp "+stolen)), api.CodeInvalid)

	wantCalls(t, two, url, "ok", "budget_exhausted")
	wantCalls(t, run, url, "ok")
	wantErr(t, run.Close(t.Context()), nil)
	wantCalls(t, r.open(g), url, "ok", "ok", "budget_exhausted")
}

func TestBranchesAndRunsEndAlone(t *testing.T) {
	t.Parallel()
	r := start(t)
	g := r.issue(r.request())
	run, other, far := r.open(g), r.open(g), newKey()
	label := strings.Repeat("0", 24) // it looks like a nonce
	branch, sibling := must(run.Narrow(label, []string{"corp"}, "for corp action read")), must(run.Narrow(label, []string{"corp"}, "for corp action read"))
	remote := r.openWith(r.config(must(branch.Delegate(t.Context(), far.HolderKey().String())).Text, far))
	if !slices.Equal(remote.Audiences(), []string{"corp"}) || r.info(r.token(remote).ID).Caveats[0] != "action read" {
		t.Error("the subagent on another machine has lost its limits")
	}
	wantErr(t, errOf(branch.Narrow("", []string{"mail"})), capability.CodeResourceDenied)
	wantErr(t, errOf(branch.Narrow("", []string{})), api.CodeInvalid)
	wantErr(t, errOf(branch.Narrow("", nil, "for crop action read")), api.CodeInvalid)
	wantErr(t, errOf(branch.Narrow("", nil, "for corp acton read")), caveats.ErrCondition)

	below := must(branch.Narrow("", nil))
	tokens := []*grant.Token{r.token(branch), r.token(below), r.token(remote), r.token(sibling), r.token(run), r.token(other)}
	wantRevoked := func(n int) {
		t.Helper()
		for i, token := range tokens {
			if got := r.info(token.ID).Revoked; got != (i < n) {
				t.Errorf("token %d: revoked is %v", i, got)
			}
		}
	}
	wantErr(t, branch.Close(t.Context()), nil)
	wantRevoked(3)
	wantErr(t, errOf(below.Token(t.Context(), "corp")), grant.ErrClosed)

	// A run can revoke only so many branches. Close still ends the tokens of one more.
	for range 256 {
		wantErr(t, must(run.Narrow("", nil)).Close(t.Context()), nil)
	}
	wantErr(t, sibling.Close(t.Context()), nil)
	wantRevoked(4)
	wantErr(t, run.Close(t.Context()), nil)
	wantRevoked(5)
}

func TestProgramIsRecorded(t *testing.T) {
	t.Parallel()
	r := start(t)
	cfg := r.config(r.issue(r.request()).Token, r.key)
	cfg.Program = &api.Agent{Name: "coder", Version: "1.2", Host: "desk", ProcessHash: strings.Repeat("ab", 32), Signature: "apple:T/I"}
	run := r.openWith(cfg)
	for _, id := range []capability.TokenID{run.ID(), r.token(run).ID} {
		if info := r.info(id); *info.Agent != *cfg.Program || info.Address != "127.0.0.1" {
			t.Errorf("%+v from %s", info.Agent, info.Address)
		}
	}
	records := must(r.Authority.Audit().Records(0, 0)).Records
	if !slices.ContainsFunc(records, func(b []byte) bool {
		return strings.Contains(string(b), `"action":"exchange","actor":"agent","actor_audience":"a grant"`) &&
			strings.Contains(string(b), "apple:T/I") && strings.Contains(string(b), `"address":"127.0.0.1"`)
	}) {
		t.Errorf("the audit log has %s", records)
	}
	cfg.Program = &api.Agent{Name: "\x1b[2J"}
	wantErr(t, errOf(grant.Open(t.Context(), cfg)), api.CodeInvalid)
}

type roundTrip func(*http.Request) *http.Response

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r), nil }

func TestTransport(t *testing.T) {
	t.Parallel()
	r := start(t)
	run := r.open(r.issue(r.request()))
	var seen []string
	c := &http.Client{Transport: run.Transport("corp", roundTrip(func(req *http.Request) *http.Response {
		seen = append(seen, fmt.Sprintf("%s %v %s", req.URL.Host, req.Header.Get("Authorization")+req.Header.Get("DPoP") != "", must(io.ReadAll(req.Body))))
		resp := &http.Response{StatusCode: http.StatusUnauthorized, Header: http.Header{}, Body: http.NoBody, Request: req}
		if to := req.URL.RawQuery; to != "" {
			resp.StatusCode, resp.Header["Location"] = http.StatusTemporaryRedirect, []string{to}
		}
		return resp
	}))}
	for _, tc := range []struct {
		url  string
		want []string
	}{
		{"https://a/", []string{"a true body", "a true body"}}, // repeated once, with a new token
		{"https://a/?https://a/?https://b/?https://a/", []string{"a true body", "a true body", "b false body", "a false body"}},
		{"https://a/?http://a/", []string{"a true body", "a false body"}},
		{"http://a/", nil},
	} {
		seen = nil
		if resp, err := c.Post(tc.url, "text/plain", strings.NewReader("body")); err == nil {
			resp.Body.Close()
		}
		if !slices.Equal(seen, tc.want) {
			t.Errorf("%s: %q", tc.url, seen)
		}
	}
}
