package approvals_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

func TestCallIsServedOnceOverAllInstances(t *testing.T) {
	r := start(t)
	r.header = http.Header{"Host": {"files.example"}}
	token := r.mint(onWrites)
	id := r.approved(token, put, api.ApprovalDecision{Approve: true, Calls: 2})
	first, second := r.ask(token, put).Token, r.ask(token, put).Token
	want(t, r.call(first, put), "ok")

	other := r.Service(t, api.ServiceRequest{Name: "other", Audiences: []string{"other"}})
	for audience, code := range map[string]error{"other": capability.CodeRevoked, "corp": capability.CodeResourceDenied} {
		body := map[string]any{"audience": audience, "call": 2, "nonce": "n"}
		wantErr(t, errOf(client.Do[struct{}](t.Context(), other, client.Call{Method: "POST", Path: "/v1/approvals/" + id.String() + "/calls", Body: body})), code)
	}
	r.serve(r.Replica(t, "twin", "corp").Verifier())
	want(t, r.call(narrow(first), put), "replayed")
	want(t, r.call(second, put), "ok")
}

func TestHeadersCannotChangeAnApprovedCall(t *testing.T) {
	r := start(t)
	const call = "POST /rpc"
	for _, name := range []string{"File", "Mode", "X-Amz-Acl", "If-Match"} {
		r.header = http.Header{"File": {"a"}, "If-Match": {"1"}, "X-Amz-Security-Token": {"secret"}}
		token := r.mint(onWrites)
		shown := fmt.Sprint(must(r.root.Approval(t.Context(), r.approved(token, call, yes))).Call)
		want(t, strings.Contains(shown, "If-Match") && !strings.Contains(shown, "secret"), true)
		seen := r.refused(token, call)
		r.header.Set(name, "b")
		want(t, r.call(must(r.post(seen)).Token, call), "request_mismatch")

		r.approved(token, call, yes)
		r.header.Set(name, "a")
		want(t, r.ask(token, call).Token == "", true)
		r.header.Set(name, "b")
		whole := r.ask(token, call).Token
		r.header.Set("X-Request-Id", "of a proxy")
		want(t, r.call(whole, call), "ok")
	}
	token := r.mint(onWrites)
	r.approved(token, call, yes)
	whole := r.ask(token, call).Token
	r.header.Set("Connection", "keep-alive, if-match")
	want(t, r.call(whole, call), "request_mismatch")
}

func TestDischargesOfTwoCallsDoNotMix(t *testing.T) {
	r := start(t)
	token := r.mint(onWrites, "approved release")
	var mixed []*capability.Token
	for i := range 2 {
		r.header = http.Header{"File": {"a"}, "Mode": {fmt.Sprint(i)}}
		for _, s := range r.ask(token, "POST /rpc").Approvals {
			wantErr(t, r.decide("bob", s.ID, yes), nil)
		}
		_, discharges := must(capability.Parse(r.ask(token, "POST /rpc").Token)).Root()
		mixed = append(mixed, discharges[i])
	}
	root, _ := must(capability.Parse(token)).Root()
	r.header.Set("File", "b")
	want(t, r.call(must(root.WithDischarges(mixed...)).Text(), "POST /rpc"), "request_mismatch")
}

// exchange returns a token of a grant.
func (r *rig) exchange(grant string, conditions ...string) string {
	return must(r.node.Exchange(r.t.Context(), must(r.node.AsHolder(must(must(capability.Parse(grant)).Inspect()).Identifier.ID)), netip.Addr{},
		&api.GrantExchangeRequest{Audience: "corp", Holder: r.key.HolderKey().String(), Caveats: conditions})).Token
}

// The agent gets a new budget with each token for which it asks for one.
func TestApproverSeesOnlyLimitsOfTheTask(t *testing.T) {
	r := start(t)
	token := r.exchange(r.grantOf("", onWrites), "max-calls 7", "max-rate 7/1s")
	info := must(r.root.Approval(t.Context(), r.ask(token, "").Approvals[0].ID))
	if shown := fmt.Sprint(info.Conditions); strings.Contains(shown, " 7") || !strings.Contains(shown, "max-calls 50") {
		t.Errorf("the approver sees %s", shown)
	}
	want(t, len(info.Budgets), 1)

	token = must(r.root.Issue(t.Context(), api.IssueRequest{
		Audience: "corp", Subject: "s", Owner: "o", Purpose: "p", Caveats: []string{"max-calls 90"}, ThirdParty: demand(onWrites),
	})).Token
	want(t, r.call(narrow(token, "max-calls 2"), "GET /files/a"), "ok")
	if all := must(r.root.Approval(t.Context(), r.ask(token, "").Approvals[0].ID)).Budgets; len(all) != 1 || all[0].Limit != 90 || all[0].Remaining == 90 {
		t.Errorf("the approver sees %v", all)
	}
}

func TestDerivedTokenTakesNothingFromAnApproval(t *testing.T) {
	r := start(t)
	service := r.Service(t, api.ServiceRequest{Name: "hop", Audiences: []string{"corp"}, Derive: []string{"next"}})
	token, grant := r.mint(onWrites), must(client.Do[api.TokenResponse](t.Context(), r.root.Client, client.Call{Method: "POST", Path: "/v1/grants", Body: api.GrantRequest{
		Audiences: []string{"corp"}, Subject: "s", Owner: "o", Purpose: "p", Holder: r.key.HolderKey().String(), ThirdParty: demand(onWrites),
	}})).Token
	r.approved(grant, "", wholeTask)
	r.approved(token, put, yes)
	parents := []string{must(r.run(grant).Token(t.Context(), "corp")).Text, r.ask(token, put).Token}
	r.serve(r.Replica(t, "next", "next").Verifier())
	for _, from := range parents {
		derived := must(service.Derive(t.Context(), api.DeriveRequest{Token: from, Audience: "next"})).Token
		want(t, r.call(derived, "GET /files/a"), "ok")
		want(t, r.call(derived, put), "approval_required")
	}
}

func TestIssuerAndOwnerCannotApprove(t *testing.T) {
	r := start(t)
	bob := r.client(r.admit("bob", trust.Request{Kind: trust.Operator, Role: "minter"}).Token)
	token := must(bob.Issue(t.Context(), api.IssueRequest{Audience: "corp", Subject: "s", Owner: "corp:olga", Purpose: "p", ThirdParty: demand(onWrites)})).Token
	for _, name := range []string{"bob", "bob2", "olga"} {
		wantErr(t, r.decide(name, r.ask(token, put+name).Approvals[0].ID, yes), api.CodeNotApprover)
	}
}
