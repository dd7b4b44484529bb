package approvals_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approve"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/authority/webhook"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

var pressApprove = url.Values{"answer": {"approve"}}

func sees(t *testing.T, p *brokertest.Page, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(p.Text(), text) {
			t.Fatalf("the page lacks %q: %s", text, p.Text())
		}
	}
}

func TestTwoOtherPeopleApprove(t *testing.T) {
	r := start(t)
	must(r.root.RegisterAgent(t.Context(), &api.AgentRequest{Name: "builder", Owner: "corp:olga", OwnerPerson: "olga", Purpose: "test", Audiences: []string{"corp"}}))
	done := r.begin(r.run(r.grantOf("builder", "approved board")), put)
	id := r.waits(done)
	for _, name := range []string{"alice", "alice2", "olga", "olga2"} {
		wantErr(t, r.decide(name, id, yes), api.CodeNotApprover)
	}
	wantErr(t, errOf(r.root.DecideApproval(t.Context(), id, yes)), api.CodeNotApprover)
	wantErr(t, errOf(r.person("bob", func(id *trust.Identity) { id.Person = "" }).DecideApproval(t.Context(), id, yes)), api.CodeNotApprover)
	wantErr(t, errOf(r.person("bob", func(id *trust.Identity) { id.AuthTime -= 3601 }).DecideApproval(t.Context(), id, yes)), api.CodeSignIn)
	wantErr(t, errOf(r.client(r.admit("bob", trust.Request{Kind: trust.Grant}).Token).DecideApproval(t.Context(), id, yes)), capability.CodeActionDenied)

	outsider := r.person("eve", func(id *trust.Identity) { id.Groups = nil })
	wantErr(t, errOf(outsider.DecideApproval(t.Context(), id, yes)), api.CodeNotFound)
	wantErr(t, errOf(outsider.Approval(t.Context(), id)), api.CodeNotFound)
	wantErr(t, errOf(outsider.RevokeApproval(t.Context(), id, api.ApprovalRevocation{})), api.CodeNotFound)
	want(t, len(must(outsider.Approvals(t.Context(), true, "")).Approvals), 0)

	wantErr(t, r.decide("bob", id, api.ApprovalDecision{Approve: true, Calls: 2}), nil)
	wantErr(t, r.decide("bob2", id, yes), api.CodeConflict)
	want(t, r.status(id), api.ApprovalPending)
	wantErr(t, r.decide("carol", id, wholeTask), nil)
	want(t, <-done, "ok")
	want(t, must(r.root.Approval(t.Context(), id)).Calls, 2)
	wantErr(t, r.decide("dave", id, api.ApprovalDecision{}), api.CodeConflict)
}

func TestNobodyCanDecide(t *testing.T) {
	r := start(t)
	for _, token := range []string{r.mint("approved nobody"), r.mint("approved self"), r.mint(onWrites, "approved nobody"), r.grantOf("", "approved pair")} {
		wantErr(t, errOf(approve.Get(t.Context(), r.root.Client, api.ApprovalRequest{Token: token}, func(api.ApprovalStatus) { t.Fatal("it waits") })), api.CodeNotRequestable)
	}
	want(t, len(must(r.root.Approvals(t.Context(), true, "")).Approvals), 0)
}

func TestVotesEndWithTheirAuthors(t *testing.T) {
	r := start(t)
	token := r.mint("approved board")
	id := r.ask(token, put).Approvals[0].ID
	stolen := r.admit("bob", trust.Request{Kind: trust.Operator, Role: trust.Approver})
	must(r.client(stolen.Token).DecideApproval(t.Context(), id, yes))
	must(r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: stolen.ID, Reason: "stolen"}))
	wantErr(t, r.decide("carol", id, yes), nil)
	want(t, r.status(id), api.ApprovalPending)
	wantErr(t, r.decide("dave", id, yes), nil)
	want(t, r.status(id), api.ApprovalApproved)
	must(r.root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "corp:dave", Reason: "left"}))
	want(t, r.status(id), api.ApprovalFailed)
	want(t, r.ask(token, put).Token, "")

	token = r.mint(onWrites)
	id = r.approved(token, put, yes)
	r.Push(strings.Replace(trustFile, "[approvers.release]", "[approvers.release]\nneed = 3", 1))
	want(t, r.status(id), api.ApprovalFailed)
	want(t, r.ask(token, put).Token, "")
}

func TestSelfNeedsANewSignIn(t *testing.T) {
	r := start(t)
	alice := r.Browser(claims("alice"))
	alice.Claims["auth_time"] = r.node.Now().Unix() - 2
	sees(t, alice.Get("/approvals"), "Nothing waits for you")
	done := r.begin(r.run(r.grantOf("", "approved self")), put)
	id := r.waits(done)
	wantErr(t, r.decide("bob", id, yes), api.CodeNotFound)

	link := "/approvals/" + id.String()
	sees(t, alice.Post(link, pressApprove), "a new sign-in") // the provider did not check her again
	want(t, r.status(id), api.ApprovalPending)
	delete(alice.Claims, "auth_time")
	sees(t, alice.Submit(alice.Get(link), pressApprove), "Approved for one call", "of 50 calls spent")
	want(t, <-done, "ok")
}

func TestPageShowsHostileText(t *testing.T) {
	r := start(t)
	const markup, hidden = `<img src=x onerror=a>`, "\u202e\u200b"
	token := must(r.root.Issue(t.Context(), api.IssueRequest{
		Audience: "corp", Subject: "<img>", Owner: markup + hidden, Purpose: markup + hidden,
		Caveats: []string{`action write <img>`}, ThirdParty: demand("approved release " + markup),
	})).Token
	req := r.refused(token, "POST /files/"+url.PathEscape(markup+hidden)+" "+string(must(json.Marshal(map[string]any{
		markup + hidden: markup + hidden + "\x1b[2J\r\n", "nested": []string{"deep inside"},
	}))))
	req.Reason = markup + hidden + "\x1b[2J\r\nsays the agent"
	id := must(r.post(req)).Approvals[0].ID
	bob := r.Browser(claims("bob"))
	p := bob.Get("/approvals/" + id.String())
	for _, p := range []*brokertest.Page{p, bob.Get("/approvals")} {
		if sees(t, p, markup+"[U+202E][U+200B]"); strings.Contains(p.Body, "<img") || strings.ContainsAny(p.Body, hidden+"\x1b\r") {
			t.Errorf("the page has raw text: %q", p.Body)
		}
	}
	sees(t, p, "deep inside", "[U+001B][2J[U+000D][U+000A]says the agent not checked")

	bob.Origin = "https://evil.example"
	want(t, bob.Submit(p, pressApprove).Status, http.StatusForbidden)
	bob.Origin = r.URL
	sees(t, bob.Submit(p, url.Values{"answer": {"deny"}, "note": {"a secret note"}}), "Denied")
	told := must(json.Marshal([]any{must(r.post(req)), must(r.root.Approval(t.Context(), id))}))
	want(t, strings.Contains(string(told), "a secret note"), false)

	p = bob.Get(r.ask(token, "PUT /files/a "+strings.Repeat("padding ", 4000)+"rm -rf").Approvals[0].URL)
	sees(t, p, "is not shown", "32006 bytes")
	want(t, bob.Submit(p, pressApprove).Status, http.StatusBadRequest)
	p = bob.Submit(p, url.Values{"answer": {"approve"}, "incomplete": {"on"}, "scope": {"calls"}, "calls": {"7"}})
	sees(t, p, "Approved for 7 calls")
	sees(t, bob.Submit(p, url.Values{"answer": {"revoke"}}), "Cancelled")
}

func TestWebhookBringsTheLink(t *testing.T) {
	var attempts atomic.Int32
	got := make(chan string, 8)
	chat := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if attempts.Add(1) == 1 {
			w.WriteHeader(http.StatusBadGateway)
		}
		got <- r.Header.Get("Webhook-Id") + string(must(io.ReadAll(r.Body)))
	}))
	t.Cleanup(chat.Close)
	r := start(t, func(c *authority.Config) {
		c.ApprovalWebhook = must(webhook.New(chat.URL, "whsec_"+strings.Repeat("A", 32), netip.MustParsePrefix("127.0.0.1/32")))
	})
	expect := func(s api.ApprovalStatus) {
		t.Helper()
		if m := <-got; !strings.HasPrefix(m, s.ID.String()) || !strings.Contains(m, s.URL) || strings.Contains(m, "channel") {
			t.Errorf("the message for %s is %s", s.ID, m)
		}
	}
	ask := func() api.ApprovalStatus { return r.ask(r.mint(onWrites), "PUT /files/a <!channel>").Approvals[0] }
	first := ask()
	expect(first)
	second := ask()
	expect(first) // its first delivery failed
	expect(second)
	expect(ask())
}
