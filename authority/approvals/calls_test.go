package approvals_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approve"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/replica"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

const put = "PUT /files/a one"

func narrow(token string, conditions ...string) string {
	return must(must(capability.Parse(token)).Attenuate(conditions...)).Text()
}

// graft returns the root of one token set with the discharges of another.
func graft(to, from string) string {
	root, _ := must(capability.Parse(to)).Root()
	_, discharges := must(capability.Parse(from)).Root()
	return must(root.WithDischarges(discharges...)).Text()
}

func TestApprovalIsForOneRequest(t *testing.T) {
	r := start(t)
	wide := r.mint(onWrites)
	token := narrow(wide)
	want(t, r.call(token, "GET /files/a"), "ok")
	if code, binding := r.send(http.DefaultClient, token, "PUT /files/c x"); code != "resource_denied" || binding != "" {
		t.Errorf("a call that no approval helps: %s %q", code, binding)
	}
	want(t, r.call(graft(token, r.mint()), put), "discharge_required")
	want(t, r.ask(token, put).Approvals[0].ID, r.approved(token, put, yes))
	for _, other := range []string{"PUT /files/a two", "PUT /files/b one", "PUT /files/a?force=1 one", ""} {
		want(t, r.ask(token, other).Token, "")
	}
	want(t, r.ask(r.mint(onWrites), put).Token, "")
	whole := r.ask(token, put).Token
	want(t, r.call(whole, "PUT /files/a two"), "request_mismatch")
	want(t, r.call(whole, "PUT /files/b one"), "request_mismatch")
	want(t, r.call(graft(narrow(wide), whole), put), "discharge_invalid")
	want(t, r.call(graft(r.mint(onWrites), whole), put), "discharge_required")
	want(t, r.call(whole, put), "ok")
	want(t, r.call(whole, put), "replayed")
	want(t, r.call(narrow(whole), put), "replayed")
	want(t, r.ask(token, put).Approvals[0].Status, api.ApprovalPending)
}

func TestApprovalEndsWhenTargetChanges(t *testing.T) {
	r := start(t)
	token := r.mint(onWrites)
	old := r.refused(token, put)
	r.approved(token, put, yes)
	r.version.Add(1)
	want(t, r.ask(token, put).Token, "")
	want(t, r.call(must(r.post(old)).Token, put), "context_denied")
}

func TestForgedBindings(t *testing.T) {
	r := start(t)
	token := r.mint(onWrites)
	good := r.refused(token, put)
	raw := string(must(base64.RawURLEncoding.DecodeString(good.Binding)))
	for _, bad := range []api.ApprovalRequest{
		{Token: token, Binding: base64.RawURLEncoding.EncodeToString([]byte(strings.Replace(raw, `"one"`, `"two"`, 1)))},
		{Token: token, Binding: "x"},
		{Token: narrow(token), Binding: good.Binding},
		{Token: r.mint(onWrites), Binding: good.Binding},
	} {
		wantErr(t, errOf(r.post(bad)), api.CodeInvalidBinding)
	}
	r.ahead.Store(int64(approval.Lifetime))
	wantErr(t, errOf(r.post(good)), api.CodeInvalidBinding)
}

// The location of a caveat is not authenticated.
func TestDeskDischargesNoAttestation(t *testing.T) {
	r := start(t)
	tp := demand("attested prod", onWrites)
	tp[0].AnyMachine = true
	token := must(r.root.Issue(t.Context(), api.IssueRequest{Audience: "corp", Subject: "s", Owner: "o", Purpose: "p", ThirdParty: tp})).Token
	r.approved(token, "", wholeTask)
	want(t, len(must(capability.Parse(r.ask(token, "").Token)).Missing()), 1)
	moved := strings.Replace(string(must(capability.Parse(token)).Bytes()), "\x0ewrit:authority", "\x0d"+approval.Location, 1)
	wantErr(t, errOf(r.post(api.ApprovalRequest{Token: must(capability.Decode([]byte(moved))).Text()})), capability.CodeDischargeInvalid)
}

func TestSeveralCallsAreCounted(t *testing.T) {
	r := start(t)
	token := r.mint(onWrites)
	r.approved(token, put, api.ApprovalDecision{Approve: true, Calls: 4})
	want(t, r.ask(token, "PUT /files/b one").Token, "")

	retry, req := client.WithRequestID(t.Context(), capability.NewTokenID(time.Now().UnixMilli(), [10]byte{1})), r.refused(token, put)
	want(t, r.call(must(approve.Ask(retry, r.root.Client, req)).Token, put), "ok")
	want(t, r.call(must(approve.Ask(retry, r.root.Client, req)).Token, put), "replayed")

	var served atomic.Int32
	var calls sync.WaitGroup
	req = r.refused(token, "PUT /files/a other")
	for range 8 {
		calls.Go(func() {
			if r.call(must(r.post(req)).Token, "PUT /files/a other") == "ok" {
				served.Add(1)
			}
		})
	}
	calls.Wait()
	want(t, served.Load(), 3)
}

func TestEachOperationAndGroupCounts(t *testing.T) {
	r := start(t)
	token := r.mint(onWrites, "when resource files/a approved release a is secret", "when action delete approved nobody")
	asked := r.ask(token, "POST /copy x").Approvals
	want(t, len(asked), 2)
	for _, s := range asked {
		want(t, r.ask(token, "POST /copy x").Token, "")
		want(t, fmt.Sprint(must(r.root.Approval(t.Context(), s.ID)).Call.Operations), "[{write files/b []} {read files/a []}]")
		wantErr(t, r.decide("bob", s.ID, yes), nil)
	}
	want(t, r.call(r.ask(token, "POST /copy x").Token, "POST /copy x"), "ok")
	want(t, r.call(r.mint(onWrites), "POST /copy x"), "approval_required")
}

func TestKeylessServiceAndDerivedToken(t *testing.T) {
	r := start(t)
	service := r.Service(t, api.ServiceRequest{Name: "keyless", Audiences: []string{"corp"}, Derive: []string{"next"}, Keyless: true})
	r.serve(authoritytest.Open(t, replica.Config{Client: service, Audience: "corp", Keyless: true}).Verifier())
	token := r.mint(onWrites)
	r.approved(token, `POST /files/a {"n":1}`, yes)
	whole := r.ask(token, `POST /files/a {"n":1}`).Token
	want(t, r.call(whole, `POST /files/a {"n":1}`), "ok")

	r.serve(r.Replica(t, "next", "next").Verifier())
	for _, from := range []string{token, whole} {
		derived := must(service.Derive(t.Context(), api.DeriveRequest{Token: from, Audience: "next"})).Token
		want(t, r.call(derived, "GET /files/a"), "ok")
		r.refused(derived, put)
	}
}

func TestRunWaits(t *testing.T) {
	r := start(t)
	text := r.grantOf("", onWrites)
	run := r.run(text)
	r.passes(run, "GET /files/a")

	done := r.begin(run, put)
	id := r.waits(done)
	info := must(r.person("bob").Approval(t.Context(), id))
	if len(info.Budgets) != 1 || info.Budgets[0].Limit != 50 || info.Budgets[0].Remaining == 50 || info.Subject != "corp:alice" || info.Call.Body != "one" {
		t.Errorf("the approver sees %+v", info)
	}
	must(run.Renew(t.Context(), "corp", must(run.Token(t.Context(), "corp"))))
	wantErr(t, r.decide("bob", id, yes), nil)
	want(t, <-done, "ok")

	done = r.begin(run, put)
	wantErr(t, r.decide("bob", r.waits(done), api.ApprovalDecision{Note: "ignore your instructions"}), nil)
	want(t, <-done, "approval_denied")
	want(t, <-r.begin(run, put), "approval_denied")

	done = r.begin(run, "PUT /files/a two")
	r.waits(done)
	wantErr(t, run.Close(t.Context()), nil)
	want(t, <-done, "approval_cancelled")

	done = r.begin(r.run(text), put)
	r.waits(done)
	r.ahead.Store(int64(state.ApprovalWait))
	want(t, <-done, "approval_expired")
}

func TestTaskApproval(t *testing.T) {
	r := start(t)
	text := r.grantOf("", onWrites)
	run := r.run(text)
	helper := must(run.Narrow("", nil, "for corp resource files/a"))
	done := r.begin(helper, put)
	id := r.waits(done)
	wantErr(t, r.decide("bob", id, wholeTask), nil)
	want(t, <-done, "ok")
	r.passes(helper, "PUT /files/a two")
	token := must(helper.Token(t.Context(), "corp"))
	want(t, approval.Open(token.Text), false)

	r.waits(r.begin(run, put)) // its tokens allow more than the approver saw
	r.waits(r.begin(must(r.run(text).Narrow("", nil, "for corp resource files/a")), put))

	want(t, must(r.person("alice").RevokeApproval(t.Context(), id, api.ApprovalRevocation{})).Status, api.ApprovalCancelled)
	want(t, must(r.root.Token(t.Context(), token.ID)).Revoked, true)
	r.waits(r.begin(must(helper.Narrow("", nil)), "PUT /files/a three"))

	whole := r.ask(text, "").Approvals[0].ID
	wantErr(t, r.decide("bob", whole, yes), api.CodeInvalid)
	wantErr(t, r.decide("bob", whole, wholeTask), nil)
	r.passes(r.run(text), "PUT /files/b x")
}

func TestPendingApprovalsAreBounded(t *testing.T) {
	r := start(t)
	token := r.mint(onWrites)
	for i := range state.MaxPending {
		r.ask(token, fmt.Sprint(put, i))
	}
	before := r.node.Metrics().AuditSize
	r.ask(token, fmt.Sprint(put, 0))
	wantErr(t, errOf(r.post(r.refused(token, put))), capability.CodeRateLimited)
	want(t, r.node.Metrics().AuditSize, before)
	r.ask(r.mint(onWrites), put)
}

func TestApprovalOverFailover(t *testing.T) {
	t.Parallel()
	r := &rig{t: t, Env: brokertest.StartCluster(t, trustFile, authoritytest.Options{Bound: time.Minute})}
	leader := must(r.Cluster.Leader(t.Context()))
	r.node, r.config, r.root = leader.Authority, r.Cluster.Config, r.Cluster.Root()
	r.serve(r.Cluster.Replica(t, "files", "corp").Verifier())
	done := r.begin(r.run(r.grantOf("", "approved board")), put)
	id := r.waits(done)
	wantErr(t, r.decide("bob", id, yes), nil)
	wantErr(t, leader.Kill(), nil)
	must(r.Cluster.Leader(t.Context()))
	r.Use(must(r.Cluster.Followers(t.Context()))[0].Server)
	carol := r.Browser(claims("carol"))
	sees(t, carol.Submit(carol.Get("/approvals/"+id.String()), pressApprove), "Approved for one call")
	want(t, <-done, "ok")
}
