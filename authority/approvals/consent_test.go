package approvals_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

var wholeTask = api.ApprovalDecision{Approve: true, Task: true}

// TestMain lets the test binary stand in for writ-policy. A file KIND.rego is the answer for that kind.
func TestMain(m *testing.M) {
	if len(os.Args) != 2 || os.Args[1] != "--protocol=1" {
		m.Run()
		return
	}
	var line struct {
		Files map[string]string
		Input struct{ Kind string }
	}
	for lines := json.NewDecoder(os.Stdin); lines.Decode(&line) == nil; {
		answer, ok := line.Files[line.Input.Kind+".rego"]
		if !ok {
			answer = `{"allow":true}`
		}
		fmt.Printf(`{"result":%s}`+"\n", answer)
	}
}

func fakePolicy(c *authority.Config) { c.PolicyProgram = os.Args[0] }

func (r *rig) policy(kind, answer string) {
	must(r.root.PushPolicy(r.t.Context(), api.PushPolicyRequest{Files: []api.PolicyFile{{Name: kind + ".rego", Text: answer}}}))
}

func TestPolicyJudgesDischarges(t *testing.T) {
	r := start(t, fakePolicy)
	text, token := r.grantOf("", onWrites), r.mint(onWrites)
	r.approved(text, "", wholeTask)
	r.approved(token, put, yes)
	r.policy("discharge", `{"allow":false}`)
	wantErr(t, errOf(r.post(r.refused(token, put))), api.CodePolicyDenied)
	want(t, <-r.begin(r.run(text), put), string(api.CodePolicyDenied))
	r.policy("discharge", `{"allow":true,"conditions":["client-ip 192.0.2.1"]}`)
	want(t, r.call(r.ask(token, put).Token, put), "client_denied")
}

func TestConsentWaits(t *testing.T) {
	r := start(t, fakePolicy)
	r.Push(trustFile + "[resource.files]\nurl = \"https://files.example\"\naudience = \"corp\"")
	post := func(path, kind, body string) (answer map[string]any) {
		resp, err := http.Post(r.URL+path, "application/"+kind, strings.NewReader(body))
		wantErr(t, err, nil)
		defer resp.Body.Close()
		wantErr(t, json.NewDecoder(resp.Body).Decode(&answer), nil)
		return answer
	}
	client := post("/oauth/register", "json", `{"redirect_uris":["https://app.example/back"]}`)["client_id"].(string)
	alice := r.Browser(claims("alice"))
	alice.Claims["auth_time"] = r.node.Now().Unix() - 2
	consent := func(scope string) *brokertest.Page {
		return alice.Submit(alice.Get("/oauth/authorize?"+url.Values{
			"client_id": {client}, "redirect_uri": {"https://app.example/back"}, "response_type": {"code"}, "scope": {scope}, "resource": {"https://files.example"},
			"code_challenge": {"E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM"}, "code_challenge_method": {"S256"}, // RFC 7636 appendix B
		}.Encode()), url.Values{"decision": {"allow"}})
	}
	reload := func(p *brokertest.Page) *brokertest.Page { return alice.Get(p.URL.String()) }
	var last string
	redeem := func(p *brokertest.Page) string {
		answer := post("/oauth/token", "x-www-form-urlencoded", url.Values{
			"grant_type": {"authorization_code"}, "client_id": {client}, "code": {p.URL.Query().Get("code")}, "code_verifier": {"dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk"},
		}.Encode())
		if token, ok := answer["access_token"].(string); ok {
			last = token
			return fmt.Sprint("approved: ", !approval.Open(token), ", missing: ", len(must(capability.Parse(token)).Missing()))
		}
		return fmt.Sprint(answer["error"])
	}
	pending := func() api.ApprovalInfo { return must(r.root.Approvals(t.Context(), false, "")).Approvals[0] }

	r.policy("exchange", `{"allow":true,"require":["`+onWrites+`"]}`)
	want(t, redeem(consent("read")), "approved: false, missing: 0")
	p := consent("read write")
	sees(t, reload(p), "0 of 1 approvers in release")
	sees(t, r.Browser(claims("bob")).Get(pending().URL), "client:app.example", `"read" or "write"`)
	sees(t, r.Browser(claims("bob")).Get(p.URL.String()), "another sign-in")
	wantErr(t, r.decide("alice2", pending().ID, wholeTask), api.CodeNotApprover)
	wantErr(t, r.decide("bob", pending().ID, wholeTask), nil)

	wider := consent("write delete")
	wantErr(t, r.decide("bob", pending().ID, api.ApprovalDecision{}), nil)
	sees(t, reload(wider), "a person denied")
	want(t, redeem(reload(p)), "approved: true, missing: 0")
	want(t, redeem(reload(p)), "invalid_grant")
	var story []string
	for _, s := range must(r.root.Trace(t.Context(), must(must(capability.Parse(last)).Inspect()).Identifier.ID)).Steps {
		story = append(story, fmt.Sprint(s.Kind, " by ", s.By, ", judged: ", s.Policy != ""))
		for _, e := range s.Events {
			story = append(story, e.Action+" by "+e.By)
		}
	}
	want(t, strings.Join(story, "; "), "session by corp:alice, judged: false; approval-ask by corp:alice; approval-approve by corp:bob; "+
		"approval-ask by corp:alice; approval-deny by corp:bob; grant by corp:alice, judged: true; approval-use by system; token by corp:alice, judged: true")

	r.policy("grant", `{"allow":true,"require":["approved nobody"]}`)
	sees(t, consent("read"), "nobody can decide this")

	r.policy("grant", `{"allow":true,"require":["approved self"]}`)
	p = consent("read")
	sees(t, p, "Confirm with a new sign-in")
	delete(alice.Claims, "auth_time")
	sees(t, alice.Submit(alice.Get(pending().URL), pressApprove), "Approved for the task")
	want(t, redeem(reload(p)), "approved: true, missing: 0")
}
