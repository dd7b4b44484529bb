package policy_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/authority/wallet"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/attest/attesttest"
	"github.com/writ-dev/writ/caveats/attest/holder"
	"github.com/writ-dev/writ/caveats/pop"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errOf[T any](_ T, err error) error { return err }

func want(t *testing.T, err error, code api.Code, text string) {
	t.Helper()
	if !errors.Is(err, code) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %s with %q", err, code, text)
	}
}

var strict = authoritytest.Options{Bound: time.Minute, Authority: func(c *authority.Config) { c.LaxPolicy, c.PolicyProgram = false, os.Args[0] }}

// rig is a node with the strict policy, and a script that has an operator's credential.
type rig struct {
	*authoritytest.Node
	t      *testing.T
	root   *operator.Client
	script *client.Client
	key    *pop.Key
}

func start(t *testing.T) *rig {
	t.Parallel()
	n := authoritytest.Start(t, strict)
	r := &rig{n, t, n.Root(), n.Client(n.Mint(t, "writ", "script").Token), must(pop.GenerateKey(pop.Ed25519))}
	t.Cleanup(r.root.Close)
	t.Cleanup(r.script.Close)
	return r
}

// answers returns a policy for the fake program.
func answers(text string) api.PushPolicyRequest {
	return api.PushPolicyRequest{Files: []api.PolicyFile{{Name: "p.rego", Text: text}}}
}

func (r *rig) push(text string) { must(r.root.PushPolicy(r.t.Context(), answers(text))) }

func request(subject string, conditions ...string) api.IssueRequest {
	return api.IssueRequest{Audience: "corp", Subject: subject, Owner: "o", Purpose: "p", Caveats: conditions}
}

func (r *rig) issue(subject string, conditions ...string) (*api.TokenResponse, error) {
	return r.script.Issue(r.t.Context(), request(subject, conditions...))
}

func (r *rig) grant(conditions ...string) (*api.TokenResponse, error) {
	return grant.New(r.t.Context(), r.script, api.GrantRequest{
		Audiences: []string{"corp", "mail"}, Subject: "agent", Owner: "o", Purpose: "p", Holder: r.key.HolderKey().String(), Caveats: conditions,
	})
}

// exchange begins a run, and returns its first token.
func (r *rig) exchange(g *api.TokenResponse, cfg grant.Config) (*api.TokenInfo, error) {
	cfg.Authority = r.Config(g.Token)
	cfg.Authority.Prover = r.key
	run, err := grant.Open(r.t.Context(), cfg)
	if err != nil {
		return nil, err
	}
	defer func() { _ = run.Close(context.Background()) }()
	token, err := run.Token(r.t.Context(), "corp")
	if err != nil {
		return nil, err
	}
	return r.root.Token(r.t.Context(), token.ID)
}

func (r *rig) last() (e policy.Entry, in policy.Input) {
	all := must(r.root.Decisions(r.t.Context(), 0)).Decisions
	must(0, json.Unmarshal([]byte(all[len(all)-1]), &e))
	must(0, json.Unmarshal(e.Input, &in))
	return e, in
}

func (r *rig) audit() string {
	return fmt.Sprintf("%s", must(r.root.AuditRecords(r.t.Context(), 0, 100)).Records)
}

func TestStrictDefault(t *testing.T) {
	r, ctx := start(t), t.Context()
	must(r.issue("s", "action read"))
	must(r.exchange(must(r.grant("for corp action read", "for mail action list")), grant.Config{}))
	must(r.root.Issue(ctx, request("s")))

	narrowed := r.Client(must(must(capability.Parse(r.RootToken)).Attenuate("action issue")).Text())
	defer narrowed.Close()
	with := func(condition string) error {
		req := request("s")
		req.ThirdParty = []api.ThirdPartyRequest{{Discharger: "authority", Condition: condition, AnyMachine: strings.HasPrefix(condition, "attested")}}
		return errOf(r.script.Issue(ctx, req))
	}
	must(0, errors.Join(with("attested prod"), with("approved release why")))
	for _, err := range []error{
		errOf(r.issue("s")), errOf(r.issue("s", "action read write")), errOf(r.grant("for corp action read")),
		errOf(narrowed.Issue(ctx, request("s"))), with("when action nothing approved release why"),
	} {
		want(t, err, api.CodePolicyDenied, "More than reading")
	}
}

func TestDecisionIsAppliedAndRecorded(t *testing.T) {
	r := start(t)
	r.push(`{"*": {"allow": true, "ttl_seconds": 60, "conditions": ["resource a/**", "for corp action read", "for mail action send"]},
		"long": {"allow": true, "ttl_seconds": 900}, "bound": {"allow": true, "require": ["holder"]},
		"risky": {"allow": true, "require": ["approved release why"]}}`)
	info := must(r.root.Token(t.Context(), must(r.issue("s")).ID))
	if !slices.Equal(info.Caveats, []string{"resource a/**", "action read"}) || info.NotAfter.Sub(info.Issued) > time.Minute {
		t.Errorf("%+v", info)
	}
	e, in := r.last()
	if info.Decision != e.ID() || info.PolicyVersion != 1 || !strings.Contains(r.audit(), `"decision":`+string(e.Record())) {
		t.Errorf("the token or the audit log lacks %s", e.Record())
	}
	if in.Kind != "issue" || in.Caller != "script" || in.Origin.Address != "127.0.0.1" || in.Request.TTLSeconds != 300 || in.Now == 0 {
		t.Errorf("%s", e.Input)
	}
	if long := must(r.issue("long")); long.NotAfter.Sub(long.ID.Time()) > authority.DefaultTTL {
		t.Error("the policy made a token live longer")
	}
	want(t, errOf(r.issue("bound")), api.CodePolicyDenied, "proves a key")
	if risky := must(r.root.Token(t.Context(), must(r.issue("risky")).ID)); len(risky.Caveats) != 1 || !strings.HasPrefix(risky.Caveats[0], "third-party") {
		t.Errorf("no approval is demanded: %v", risky.Caveats)
	}
	g := must(r.grant())
	r.push(`{"*": {"allow": true}}`)
	if c := must(r.exchange(g, grant.Config{})).Caveats; !slices.Contains(c, "resource a/**") || !slices.Contains(c, "action read") || slices.Contains(c, "action send") {
		t.Errorf("a token of the grant has %v", c)
	}
}

func TestEveryWayIsJudged(t *testing.T) {
	r, ctx := start(t), t.Context()
	g := must(r.grant("for corp action read", "for mail action read"))
	r.push(`{"*": {"allow": false, "reason": "closed"}, "grant": {"allow": true}}`)
	want(t, errOf(r.exchange(g, grant.Config{})), api.CodePolicyDenied, "closed")
	r.push(`{"*": {"allow": false, "reason": "closed"}}`)
	service := r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}, Derive: []string{"db"}})
	token := r.Mint(t, "corp", "s").Token
	for _, err := range []error{
		errOf(r.issue("s")), errOf(r.grant()), errOf(r.exchange(g, grant.Config{})), errOf(service.Derive(ctx, api.DeriveRequest{Token: token, Audience: "db"})),
	} {
		want(t, err, api.CodePolicyDenied, "closed")
	}
	if all := fmt.Sprint(must(r.root.Decisions(ctx, 0))); strings.Contains(all, capability.TextPrefix) {
		t.Error("the decisions have a token")
	}
	// Nobody is locked out.
	must(r.script.RevokeSelf(ctx, api.SelfRevokeRequest{Token: token, Reason: "r", Whole: true}))
	must(operator.New(r.script).PushPolicy(ctx, api.PushPolicyRequest{BuiltIn: true}))
	must(r.issue("s", "action read"))
}

// TestPolicyBudgetIsNotRenewed: all runs and tokens of a grant spend from the same budget.
func TestPolicyBudgetIsNotRenewed(t *testing.T) {
	r := start(t)
	older := must(r.grant("for corp action read", "for mail action read"))
	r.push(`{"*": {"allow": true, "conditions": ["max-calls 5", "max-units 9 usd"]}}`)
	for _, g := range []*api.TokenResponse{older, must(r.grant())} {
		budgets := func() []string {
			return slices.DeleteFunc(must(r.exchange(g, grant.Config{})).Caveats, func(c string) bool { return !strings.HasPrefix(c, "max-calls 5 "+g.ID.String()) })
		}
		if first, second := budgets(), budgets(); len(first) == 0 || !slices.Equal(first, second) {
			t.Errorf("%v, then %v", first, second)
		}
	}
}

func TestFailureDenies(t *testing.T) {
	r := start(t)
	r.push(`{"*": {"allow": true}, "grows": "exit", "misspelt": {"allow": true, "ttl": 1}, "forges": {"allow": true, "conditions": ["agent other"]}}`)
	for subject, cause := range map[string]string{"grows": "memory", "misspelt": `"ttl" is unknown`, "forges": "agent"} {
		want(t, errOf(r.issue(subject)), api.CodePolicyFailed, "")
		if e, _ := r.last(); !strings.Contains(e.Failure, cause) {
			t.Errorf("%s: the operator reads %q", subject, e.Failure)
		}
		must(r.issue("s"))
	}
	if c := r.Authority.Metrics().Policy; c != (policy.Counts{Version: 1, Allowed: 3, Failed: 3}) {
		t.Errorf("%+v", c)
	}
}

// TestNewVersionOvertakes pushes a policy while the old one decides.
func TestNewVersionOvertakes(t *testing.T) {
	r := start(t)
	ln := must(net.Listen("tcp", "127.0.0.1:0"))
	defer ln.Close()
	r.push(fmt.Sprintf(`{"*": %q}`, ln.Addr()))
	result := make(chan error)
	go func() { result <- errOf(r.issue("s")) }()
	conn := must(ln.Accept())
	must(r.root.PushPolicy(t.Context(), api.PushPolicyRequest{BuiltIn: true}))
	must(io.WriteString(conn, `{"allow": true}`))
	conn.Close()
	want(t, <-result, api.CodePolicyDenied, "More than reading")
}

func TestPush(t *testing.T) {
	r, ctx := start(t), t.Context()
	for text, cause := range map[string]string{"{": "parse error", `{"test": false}`: "test_one fails", strings.Repeat(" ", policy.MaxSize+1): "larger"} {
		want(t, errOf(r.root.PushPolicy(ctx, answers(text))), api.CodeInvalid, cause)
	}
	want(t, errOf(r.root.PushPolicy(ctx, api.PushPolicyRequest{})), api.CodeInvalid, "either")
	r.push(`{}`)
	for range 16 {
		if v := must(r.root.ShowPolicy(ctx, 1)); v.By != "root" || v.Files[0].Text != `{}` {
			t.Fatalf("%+v", v)
		}
		must(r.root.PushPolicy(ctx, api.PushPolicyRequest{BuiltIn: true}))
	}
	want(t, errOf(r.root.ShowPolicy(ctx, 1)), api.CodeNotFound, "")
	if v := must(r.root.ShowPolicy(ctx, -1)); v.Version != 17 || v.BuiltIn != "strict" || len(v.Files) == 0 {
		t.Errorf("%+v", v)
	}
}

func TestPeople(t *testing.T) {
	r, ctx := start(t), t.Context()
	must(r.root.PushTrust(ctx, `
		[issuer.corp]
		url = "https://127.0.0.1:1"
		client_id = "writ"
		[role.dev]
		groups = ["corp:dev"]
		conditions = ["for corp action read write"]
		[role.admin]
		groups = ["corp:dev"]`))
	login := func(role string) (*api.TokenResponse, error) {
		id := &trust.Identity{Issuer: "corp", Subject: "corp:ann", Groups: []string{"corp:dev"}, AMR: []string{"mfa"}, AuthTime: time.Now().Unix() - 600}
		return r.Authority.Admit(ctx, &trust.Request{Kind: trust.Grant, Identity: id, Role: role, Holder: r.key.HolderKey().String(), Flow: policy.FlowLogin})
	}
	g := must(login("dev"))
	if e, in := r.last(); !slices.Equal(in.Request.Actions, []string{"read", "write"}) || e.TTLSeconds != 86400 {
		t.Errorf("the grant: %s", e.Input)
	}
	must(r.exchange(g, grant.Config{}))
	if e, in := r.last(); in.Person.Subject != "corp:ann" || in.Person.Role != "dev" || in.Kind != "exchange" {
		t.Errorf("the exchange: %s", e.Input)
	}

	cfg := r.Config(must(login("admin")).Token)
	cfg.Prover = r.key
	admin := operator.New(must(client.New(cfg)))
	defer admin.Close()
	must(admin.Issue(ctx, request("s", "action write")))
	for _, answer := range []string{`{"allow": false}`, `{}`, `{"allow": true, "conditions": ["action read"]}`, `{"allow": true, "sign_in": {"amr": ["hwk"]}}`} {
		want(t, errOf(admin.PushPolicy(ctx, answers(`{"*": `+answer+`}`))), api.CodeInvalid, "your next sign-in")
	}
	must(admin.PushPolicy(ctx, answers(`{"*": {"allow": true, "sign_in": {"max_age": 300}}}`)))
	want(t, errOf(login("dev")), api.CodeSignIn, "300 seconds")
	want(t, errOf(r.exchange(g, grant.Config{})), api.CodeSignIn, "300 seconds")
}

func TestAttestationOnDemand(t *testing.T) {
	r, ctx := start(t), t.Context()
	tpm := attesttest.Start(t)
	h := must(holder.Open(holder.Config{TPM: tpm.Address, Dir: t.TempDir()}))
	defer h.Close()
	r.key = must(pop.NewKey(h.Key()))
	must(r.root.SetRoots(ctx, "factory", api.RootsRequest{PEM: string(tpm.Roots)}))
	must(r.root.SetPolicy(ctx, api.PolicyRequest{Document: string(must(json.Marshal(&attest.Policy{
		Format: 1, Name: "prod", EKRoots: []string{"factory"}, EKKinds: attest.Kinds(), PCRs: []int{0, 7},
		PCRSets: []attest.PCRSet{must(h.CapturePCRs("golden", []int{0, 7}))}, Lifetime: attest.Duration(5 * time.Minute),
	})))}))
	cfg := grant.Config{Discharge: must(wallet.Open(wallet.Config{
		Attester: h, Dischargers: map[string]wallet.Discharger{wallet.OwnLocation: r.script}, Posture: attest.Posture{Agent: "agent"},
	})).Renew}

	older := must(r.grant("for corp action read", "for mail action read"))
	const demand = `{"*": {"allow": true, "require": ["attested prod"]}, "discharge": `
	r.push(demand + `{"allow": true, "ttl_seconds": 60, "conditions": ["client-ip 127.0.0.0/8"]}}`)
	want(t, errOf(r.exchange(older, cfg)), api.CodePolicyDenied, "attested prod")
	g := must(r.grant())
	if _, err := r.exchange(g, grant.Config{}); err == nil {
		t.Error("the grant works without attestation")
	}
	info := must(r.exchange(g, cfg))
	if info.NotAfter.Sub(info.Issued) > time.Minute || !slices.Contains(info.Caveats, "client-ip 127.0.0.0/8") || !strings.Contains(r.audit(), `"ttl_seconds":60`) {
		t.Errorf("the decision about the discharge is missing: %+v", info)
	}
	if e, in := r.last(); !slices.Equal(in.Evidence.Attested, []string{"prod"}) {
		t.Errorf("%s", e.Input)
	}
	r.push(demand + `{"allow": false, "reason": "not today"}}`)
	want(t, errOf(r.exchange(g, cfg)), api.CodePolicyDenied, "not today")
}

// TestFailover: followers evaluate nothing, and a leader without the program denies.
func TestFailover(t *testing.T) {
	t.Parallel()
	ctx, dir := t.Context(), t.TempDir()
	c := authoritytest.StartCluster(t, 3, authoritytest.Options{Authority: func(c *authority.Config) { c.PolicyProgram = dir + "/writ-policy" }})
	install := func() { must(0, os.Symlink(must(os.Executable()), dir+"/writ-policy")) }
	root, script := must(c.Followers(ctx))[0].Root(), c.Client(c.Mint(t, "writ", "script").Token)
	defer root.Close()
	defer script.Close()
	text := `{"*": {"allow": true}, "no": {"allow": false}}`
	largest := answers(text + strings.Repeat(" ", policy.MaxSize-len(text)))
	want(t, errOf(root.PushPolicy(ctx, largest)), api.CodeInvalid, "writ-policy")
	install()
	must(root.PushPolicy(ctx, largest))
	must(script.Issue(ctx, request("s")))
	must(0, c.WaitApplied(ctx))
	must(0, os.Remove(dir+"/writ-policy"))
	for _, n := range c.Running() {
		if counts := n.Authority.Metrics().Policy; counts.Version != 1 || !counts.NoProgram {
			t.Errorf("%+v", counts)
		} else if counts.Allowed > 0 && len(c.Running()) == 3 {
			must(0, n.Stop())
		}
	}
	must(c.Leader(ctx))
	want(t, errOf(script.Issue(ctx, request("s"))), api.CodePolicyFailed, "")
	install()
	must(script.Issue(ctx, request("s")))
	want(t, errOf(script.Issue(ctx, request("no"))), api.CodePolicyDenied, "")
}

// Any key of a list can use the token, so a list is evidence of none.
func TestListOfHoldersIsNoEvidence(t *testing.T) {
	r := start(t)
	own, other := r.key.HolderKey().String(), must(pop.GenerateKey(pop.Ed25519)).HolderKey().String()
	for keys, evidence := range map[string]string{own: own, other + " " + own: ""} {
		must(r.issue("agent", "action read", "holder "+keys))
		if _, in := r.last(); in.Evidence.Holder != evidence {
			t.Errorf("holder %s: the evidence is %q", keys, in.Evidence.Holder)
		}
	}
}
