package approvals_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approve"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/internal/approval"
)

const trustFile = `person = "employee"
[role.dev]
groups = ["corp:staff"]
conditions = ["for corp resource files/**"]
[role.minter]
groups = ["corp:staff"]
operator = "issuer"
audiences = ["corp"]
[approvers.release]
groups = ["corp:staff"]
[approvers.board]
groups = ["corp:staff"]
need = 2
[approvers.pair]
subjects = ["corp:alice", "corp:bob"]
need = 2
`

const onWrites = "when action write approved release files are public"

var yes = api.ApprovalDecision{Approve: true}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errOf[T any](_ T, err error) error { return err }

func wantErr(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func want[T comparable](t testing.TB, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// rig is an authority, and a service of the audience corp.
type rig struct {
	*brokertest.Env
	t       *testing.T
	node    *authority.Authority
	config  func(token string) client.Config
	root    *operator.Client
	key     *pop.Key
	service string
	header  http.Header  // more fields of each call
	version atomic.Int32 // of every file
	ahead   atomic.Int64 // of the authority's clock, in nanoseconds
	waiting chan api.ApprovalStatus
}

func start(t *testing.T, changes ...func(*authority.Config)) *rig {
	t.Parallel()
	r := &rig{t: t}
	r.Env = brokertest.Start(t, trustFile, authoritytest.Options{Bound: time.Minute, Authority: func(c *authority.Config) {
		c.Clock = func() time.Time { return time.Now().Add(time.Duration(r.ahead.Load())) }
		for _, change := range changes {
			change(c)
		}
	}})
	r.node, r.config, r.root = r.Authority, r.Config, r.Root()
	r.serve(r.Replica(t, "files", "corp").Verifier())
	return r
}

func (r *rig) serve(v guard.Verifier) {
	r.key, r.waiting = must(pop.GenerateKey(pop.Ed25519)), make(chan api.ApprovalStatus, 16)
	r.t.Cleanup(r.root.Close)
	g := must(guard.New(v, guard.Possession(must(pop.New(pop.Config{UnsafeTrustHost: true}))), guard.Logger(slog.New(slog.DiscardHandler))))
	ok := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) }
	version := func(*http.Request) (capability.Fields, error) {
		return capability.Fields{{Name: "version", Value: capability.StringValue(string('1' + r.version.Load()))}}, nil
	}
	g.HandleFunc("GET /files/{name}", guard.Route{Action: "read", Resource: "files/{name}"}, ok)
	g.HandleFunc("PUT /files/{name}", guard.Route{Action: "write", Resource: "files/{name}", Context: version}, ok)
	g.HandleFunc("POST /files/{name}", guard.Route{Action: "write", Resource: "files/{name}", JSON: true}, ok)
	g.HandleFunc("POST /copy", guard.Route{Call: func(_ *http.Request, body []byte) (guard.Call, error) {
		return guard.Call{Action: "read", Resource: []string{"files", "a"}, Body: body, Also: []guard.Call{{Action: "write", Resource: []string{"files", "b"}}}}, nil
	}}, ok)
	g.HandleFunc("POST /rpc", guard.Route{Action: "write", ResourceFunc: func(r *http.Request) ([]string, error) {
		return []string{"files", r.Header.Get("File")}, nil
	}, ArgumentsFunc: func(r *http.Request) (capability.Fields, error) {
		return capability.Fields{{Name: "mode", Value: capability.StringValue(r.Header.Get("Mode"))}}, nil
	}}, ok)
	s := httptest.NewServer(must(g.Build()))
	r.t.Cleanup(s.Close)
	r.service = s.URL
}

func demand(conditions ...string) (all []api.ThirdPartyRequest) {
	for _, c := range conditions {
		all = append(all, api.ThirdPartyRequest{Discharger: authority.OwnDischarger, Condition: c})
	}
	return all
}

// mint returns a bearer token without a person.
func (r *rig) mint(conditions ...string) string {
	return must(r.root.Issue(r.t.Context(), api.IssueRequest{
		Audience: "corp", Subject: "agent", Owner: "owner", Purpose: "test", TTLSeconds: 900, Caveats: []string{"resource files/a files/b"}, ThirdParty: demand(conditions...),
	})).Token
}

// claims are those of an account. "bob" and "bob2" belong to one person.
func claims(name string) map[string]any {
	return map[string]any{"sub": name, "employee": strings.TrimSuffix(name, "2"), "groups": []any{"staff"}}
}

func (r *rig) admit(name string, req trust.Request, changes ...func(*trust.Identity)) *api.TokenResponse {
	req.Identity = must(r.node.Trust().Issuers["corp"].Identify(claims(name)))
	req.Identity.AuthTime, req.Holder, req.Flow, req.Purpose = r.node.Now().Unix(), r.key.HolderKey().String(), policy.FlowLogin, "test"
	for _, change := range changes {
		change(req.Identity)
	}
	return must(r.node.Admit(r.t.Context(), &req))
}

func (r *rig) with(token string) client.Config {
	cfg := r.config(token)
	cfg.Prover = r.key
	return cfg
}

func (r *rig) client(token string) *operator.Client {
	c := operator.New(must(client.New(r.with(token))))
	r.t.Cleanup(c.Close)
	return c
}

// person returns the client of writ login --role approver.
func (r *rig) person(name string, changes ...func(*trust.Identity)) *operator.Client {
	return r.client(r.admit(name, trust.Request{Kind: trust.Operator, Role: trust.Approver}, changes...).Token)
}

func (r *rig) decide(name string, id capability.TokenID, d api.ApprovalDecision) error {
	return errOf(r.person(name).DecideApproval(r.t.Context(), id, d))
}

// grantOf returns a grant of alice.
func (r *rig) grantOf(agent, condition string) string {
	return r.admit("alice", trust.Request{Kind: trust.Grant, Agent: agent, Conditions: []string{"for corp max-calls 50"}, ThirdParty: demand(condition)}).Token
}

func (r *rig) run(text string) *grant.Run {
	run := must(grant.Open(r.t.Context(), grant.Config{Authority: r.with(text), Waiting: func(s api.ApprovalStatus) { r.waiting <- s }}))
	r.t.Cleanup(func() { _ = run.Close(context.Background()) })
	return run
}

// send makes the call "METHOD PATH [BODY]". It returns "ok" or a code, and the binding.
func (r *rig) send(c *http.Client, token, call string) (code, binding string) {
	words := append(strings.SplitN(call, " ", 3), "")
	req := must(http.NewRequestWithContext(r.t.Context(), words[0], r.service+words[1], io.NopCloser(strings.NewReader(words[2]))))
	req.Header = http.Header{"Authorization": {"Bearer " + token}, "Content-Type": {"application/json"}}
	maps.Copy(req.Header, r.header)
	req.ContentLength = int64(len(words[2]))
	req.Host = cmp.Or(r.header.Get("Host"), req.Host)
	resp, err := c.Do(req)
	if err != nil {
		return string(capability.CodeOf(err)), ""
	}
	defer resp.Body.Close()
	p := struct{ Code string }{"ok"}
	_ = json.NewDecoder(resp.Body).Decode(&p)
	return p.Code, resp.Header.Get(approval.Header)
}

func (r *rig) call(token, call string) string {
	code, _ := r.send(http.DefaultClient, token, call)
	return code
}

// begin makes a call of a run in the background.
func (r *rig) begin(run *grant.Run, call string) <-chan string {
	done := make(chan string, 1)
	go func() {
		code, _ := r.send(run.Client("corp"), "", call)
		done <- code
	}()
	return done
}

// waits returns the request for which a call waits.
func (r *rig) waits(done <-chan string) capability.TokenID {
	r.t.Helper()
	select {
	case s := <-r.waiting:
		return s.ID
	case code := <-done:
		r.t.Fatalf("the call did not wait: %s", code)
		return capability.TokenID{}
	}
}

// passes checks that a call of a run succeeds without waiting.
func (r *rig) passes(run *grant.Run, call string) {
	r.t.Helper()
	select {
	case <-r.waiting:
		r.t.Fatalf("%s waits", call)
	case code := <-r.begin(run, call):
		want(r.t, code, "ok")
	}
}

// refused returns the request for the approval of a call. The call "" stands for the task.
func (r *rig) refused(token, call string) api.ApprovalRequest {
	r.t.Helper()
	req := api.ApprovalRequest{Token: token}
	if call != "" {
		var code string
		if code, req.Binding = r.send(http.DefaultClient, token, call); code != "approval_required" || req.Binding == "" {
			r.t.Fatalf("%.40s: %s with the binding %.40q", call, code, req.Binding)
		}
	}
	return req
}

func (r *rig) post(req api.ApprovalRequest) (*api.ApprovalResponse, error) {
	return approve.Ask(r.t.Context(), r.root.Client, req)
}

func (r *rig) ask(token, call string) *api.ApprovalResponse {
	r.t.Helper()
	return must(r.post(r.refused(token, call)))
}

// approved lets bob answer the request for a call.
func (r *rig) approved(token, call string, d api.ApprovalDecision) capability.TokenID {
	r.t.Helper()
	id := r.ask(token, call).Approvals[0].ID
	wantErr(r.t, r.decide("bob", id, d), nil)
	return id
}

func (r *rig) status(id capability.TokenID) string {
	return must(r.node.Approvals().Await(r.t.Context(), id, 0)).Status
}
