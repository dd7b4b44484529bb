package server_test

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/internal/upstream"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/caveats/pop"
)

func attenuate(t *testing.T, text string, conditions ...string) string {
	t.Helper()
	token, err := capability.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	if token, err = token.Attenuate(conditions...); err != nil {
		t.Fatal(err)
	}
	return token.Text()
}

func asJSON(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func newHolder(t *testing.T) (*pop.Key, string) {
	t.Helper()
	k, err := pop.GenerateKey(pop.Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	condition, err := caveats.Holder(k.HolderKey())
	if err != nil {
		t.Fatal(err)
	}
	return k, condition
}

// TestEveryEndpointIsNarrowed sends a valid call to each endpoint that needs a
// credential, with three credentials that must fail: one that allows every other
// action, one that allows the action on other resources, and one bound to a key without
// a proof. A new endpoint needs a line here.
func TestEveryEndpointIsNarrowed(t *testing.T) {
	r := start(t, server.Limits{})
	corp := r.Mint(t, "corp", "agent-42", "max-calls 9")
	token, err := capability.Parse(corp.Token)
	if err != nil {
		t.Fatal(err)
	}
	lease, err := upstream.New(r.Root().Client).Lease(t.Context(), api.LeaseRequest{Macaroon: token.Bytes(), Want: 1})
	if err != nil {
		t.Fatal(err)
	}
	device := strings.Repeat("0a", 32)
	reason := `{"reason":"r"}`
	form := func(pairs ...string) string {
		v := url.Values{}
		for i := 0; i < len(pairs); i += 2 {
			v.Set(pairs[i], pairs[i+1])
		}
		return v.Encode()
	}
	calls := map[string]struct{ path, body string }{ // path: if it differs from the pattern
		"issueToken":        {"", asJSON(t, api.IssueRequest{Audience: "writ", Subject: "s", Owner: "o", Purpose: "p"})},
		"deriveToken":       {"", asJSON(t, api.DeriveRequest{Token: corp.Token, Audience: "next"})},
		"issueGrant":        {"", asJSON(t, api.GrantRequest{Audiences: []string{"corp"}})},
		"exchangeGrant":     {"", asJSON(t, api.GrantExchangeRequest{Audience: "corp"})},
		"listTokens":        {},
		"tokenTree":         {},
		"previewRevocation": {"/v1/revocations/preview?subject=agent-42", ""},
		"searchAudit":       {},
		"getToken":          {"/v1/tokens/" + corp.ID.String(), ""},
		"revoke":            {"", `{"kind":"subject","subject":"agent-42","reason":"r"}`},
		"revokeSelf":        {"", asJSON(t, api.SelfRevokeRequest{Token: corp.Token, Reason: "r", Whole: true})},
		"listRevocations":   {},
		"feed":              {"/v1/feed?audience=corp", ""},
		"lease":             {"", asJSON(t, api.LeaseRequest{Macaroon: token.Bytes(), Want: 1})},
		"returnLease":       {"/v1/leases/" + lease.Lease + "/return", `{"unspent":1}`},
		"registered":        {"", asJSON(t, api.RegisteredRequest{Audience: "corp", Token: corp.ID})},
		"getKeys":           {"/v1/keys?audience=corp", ""},
		"listEpochs":        {},
		"rotateKeys":        {"", `{}`},
		"rekeyAudience":     {"", `{"audience":"corp","reason":"r"}`},
		"verify":            {"", asJSON(t, api.VerifyRequest{Set: token.Bytes()})},
		"addService":        {"", `{"name":"files","audiences":["corp"]}`},
		"listServices":      {},
		"removeService":     {"/v1/services/files", ""},
		"renewService":      {"", `{}`},
		"listDischargers":   {},
		"auditCheckpoint":   {},
		"auditRecords":      {},
		"auditInclusion":    {"/v1/audit/inclusion?size=1&record=0", ""},
		"auditConsistency":  {"/v1/audit/consistency?old=1&new=1", ""},
		"status":            {},
		"oauthToken":        {"", form("grant_type", api.GrantTokenExchange, "subject_token_type", api.TokenTypeAccessToken, "audience", "next", "subject_token", corp.Token)},
		"oauthIntrospect":   {"", form("token", corp.Token)},
		"clusterStatus":     {},
		"addNode":           {"", `{}`},
		"cleanUpNodes":      {"", `{"away_seconds":60}`},
		"promoteNode":       {"/v1/cluster/nodes/n2/promote", `{}`},
		"demoteNode":        {"/v1/cluster/nodes/n2/demote", `{}`},
		"leadNode":          {"/v1/cluster/nodes/n2/lead", `{}`},
		"removeNode":        {"/v1/cluster/nodes/n2", ""},
		"removeCompromised": {"/v1/cluster/nodes/n2/remove-compromised", reason},
		"saveBackup":        {},
		"listRecipients":    {},
		"setRecovery":       {"", `{"recipient":"writ-recipient-x"}`},
		"rotateClusterKey":  {"", `{}`},
		"showCA":            {},
		"rotateCA":          {"", `{}`},
		"retireCA":          {"", `{}`},
		"beginAttestation":  {"", `{}`},
		"listDevices":       {},
		"getDevice":         {"/v1/devices/" + device, ""},
		"forgetDevice":      {"/v1/devices/" + device + "/forget", reason},
		"setPolicy":         {"", `{"document":"{}"}`},
		"pushPolicy":        {"", `{"built_in":true}`},
		"showPolicy":        {},
		"listDecisions":     {},
		"listPolicies":      {},
		"getPolicy":         {"/v1/attest/policies/p", ""},
		"removePolicy":      {"/v1/attest/policies/p", ""},
		"setRoots":          {"/v1/attest/roots/p", `{"pem":"x"}`},
		"putSecret":         {"", `{"label":{"pool":"p","name":"n","revision":1}}`},
		"listFindings":      {},
		"resume":            {"", `{"finding":1,"reason":"x"}`},
		"getDetectors":      {},
		"setDetectors":      {"", `{"rules":[]}`},
		"tryDetectors":      {"", `{}`},
		"reportUses":        {"/v1/uses?audience=corp", "\xa1\x01\x01"},
		"listUses":          {},
		"forgetUses":        {"", `{"subject":"a","reason":"x"}`},
		"traceToken":        {"/v1/tokens/" + corp.ID.String() + "/trace", ""},
		"listSecrets":       {},
		"removeSecret":      {"/v1/pools/p/secrets/n", ""},
		"removePoolMember":  {"/v1/pools/p/members/n", ""},
		"getPool":           {},
		"addPoolMember":     {"", `{}`},
		"takeTurn":          {"/v1/secrets/n/turn", `{}`},
		"storeRevision":     {"", `{}`},
		"listApprovals":     {},
		"getApproval":       {"/v1/approvals/" + corp.ID.String(), ""},
		"decideApproval":    {"/v1/approvals/" + corp.ID.String() + "/decision", `{}`},
		"revokeApproval":    {"/v1/approvals/" + corp.ID.String() + "/revocation", `{}`},
		"claimApproval":     {"/v1/approvals/" + corp.ID.String() + "/calls", `{"audience":"corp"}`},
		"signBinding":       {"", `{"audience":"corp"}`},
		"pushTrust":         {"", `{"text":""}`},
		"getTrust":          {},
		"registerAgent":     {"", `{"name":"a","audiences":["corp"]}`},
		"listAgents":        {},
		"getAgent":          {"/v1/agents/a", ""},
		"disableAgent":      {"/v1/agents/a/disable", reason},
		"listRoots":         {},
		"getRoots":          {"/v1/attest/roots/p", ""},
		"removeRoots":       {"/v1/attest/roots/p", ""},
	}
	var doc struct {
		Paths map[string]map[string]struct {
			OperationID string `json:"operationId"`
			Action      string `json:"x-writ-action"`
		}
	}
	if err := json.Unmarshal(r.do("GET", "/v1/openapi.json", "", "").body, &doc); err != nil {
		t.Fatal(err)
	}
	actions := map[string]bool{}
	for _, p := range server.Permissions() {
		actions[p.Action] = true
	}
	_, bound := newHolder(t)
	for path, methods := range doc.Paths {
		for method, op := range methods {
			call, ok := calls[op.OperationID]
			if op.Action == "" {
				continue
			}
			if !ok {
				t.Errorf("no call to %s is tried", op.OperationID)
				continue
			}
			delete(calls, op.OperationID)
			if call.path == "" {
				call.path = path
			}
			headers := []string{}
			if strings.HasPrefix(path, "/oauth/") {
				headers = []string{"Content-Type", "application/x-www-form-urlencoded"}
			} else if op.OperationID == "reportUses" {
				headers = []string{"Content-Type", "application/cbor"}
			}
			var others []string
			for a := range actions {
				if a != op.Action && (a != "approve" || !strings.HasPrefix(path, "/v1/approvals")) { // approvers see their own requests
					others = append(others, a)
				}
			}
			t.Run(op.OperationID, func(t *testing.T) {
				r := &rig{Node: r.Node, t: t, hc: r.hc}
				try := func(conditions ...string) answer {
					return r.do(strings.ToUpper(method), call.path, attenuate(t, r.RootToken, conditions...), call.body, headers...)
				}
				if op.OperationID == "renewService" {
					r.refused(try(bound), 403, capability.CodeActionDenied) // it refuses every narrowed credential
					return
				}
				r.refused(try(bound), 401, capability.CodeHolderProof)
				r.refused(try("action "+strings.Join(others, " ")), 403, capability.CodeActionDenied)
				elsewhere := try("action "+op.Action, "resource elsewhere/**")
				if op.OperationID == "oauthIntrospect" {
					if elsewhere.status != 200 || string(elsewhere.body) != `{"active":false}`+"\n" {
						t.Errorf("%d %s", elsewhere.status, elsewhere.body)
					}
					return
				}
				r.refused(elsewhere, 403, capability.CodeResourceDenied)
			})
		}
	}
	for id := range calls {
		t.Errorf("%s is no endpoint that wants a credential", id)
	}
}

// TestNothingBroaderIsMade: no credential can create one with more permissions, or
// anything equivalent. It covers each way to create one.
func TestNothingBroaderIsMade(t *testing.T) {
	r := start(t, server.Limits{})
	issue := func(subject string, conditions ...string) string {
		return asJSON(t, api.IssueRequest{Audience: "writ", Subject: subject, Owner: "o", Purpose: "p", Caveats: conditions})
	}
	t.Run("a service has no audience that its operator has not", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		operator := r.Mint(t, "writ", "registrar", "action services", "resource services/* audiences/corp audiences/next/tokens").Token
		for _, body := range []string{
			`{"name":"files","audiences":["payroll"]}`,
			`{"name":"files","audiences":["corp","payroll"]}`,
			`{"name":"files","audiences":["payroll"],"keyless":true}`,
			`{"name":"files","audiences":["next"]}`,
			`{"name":"files","audiences":["corp"],"derive":["payroll"]}`,
			`{"name":"files","audiences":["corp"],"derive":["corp"]}`,
		} {
			r.refused(r.do("POST", "/v1/services", operator, body), 403, capability.CodeResourceDenied)
		}
		if a := r.do("POST", "/v1/services", operator, `{"name":"files","audiences":["corp"],"derive":["next"]}`); a.status != 200 {
			t.Errorf("%d %s", a.status, a.body)
		}
		r.refused(r.do("POST", "/v1/services", r.RootToken, `{"name":"other","audiences":["corp"],"derive":["writ"]}`), 400, api.CodeInvalid)
	})
	t.Run("what a bound credential issues is bound to its key", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		k, condition := newHolder(t)
		cfg := r.Config(r.Mint(t, "writ", "alice", condition).Token)
		cfg.Prover = k
		c, err := client.New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		made, err := c.Issue(t.Context(), api.IssueRequest{Audience: "writ", Subject: "alice", Owner: "o", Purpose: "p"})
		if err != nil {
			t.Fatal(err)
		}
		r.refused(r.do("GET", "/v1/status", made.Token, ""), 401, capability.CodeHolderProof)
		_, other := newHolder(t)
		if _, err := c.Issue(t.Context(), api.IssueRequest{Audience: "writ", Subject: "alice", Owner: "o", Purpose: "p", Caveats: []string{other}}); err == nil {
			t.Error("a credential that needs two keys was issued")
		}
	})
	t.Run("a narrow credential issues in its own name", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		mallory := r.Mint(t, "writ", "mallory", "action issue revoke").Token
		for _, subject := range []string{"alice", "mallory2", "service:mallory"} {
			if a := r.do("POST", "/v1/tokens", mallory, issue(subject)); a.status < 400 {
				t.Errorf("%s: %d", subject, a.status)
			}
		}
		for _, subject := range []string{"mallory", "mallory:script"} {
			if a := r.do("POST", "/v1/tokens", mallory, issue(subject)); a.status != 200 {
				t.Errorf("%s: %d %s", subject, a.status, a.body)
			}
		}
	})
	t.Run("an hour stays an hour", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		short, err := r.Root().Issue(t.Context(), api.IssueRequest{Audience: "writ", Subject: "temp", Owner: "o", Purpose: "p", TTLSeconds: 3600})
		if err != nil {
			t.Fatal(err)
		}
		made, err := r.Client(short.Token).Issue(t.Context(), api.IssueRequest{Audience: "writ", Subject: "temp", Owner: "o", Purpose: "p", TTLSeconds: 30 * 24 * 3600})
		if err != nil {
			t.Fatal(err)
		}
		if made.NotAfter.After(short.NotAfter) {
			t.Errorf("it ends %s, and what it issued %s", short.NotAfter, made.NotAfter)
		}
		if _, err := r.Root().Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: short.ID, Reason: "over"}); err != nil {
			t.Fatal(err)
		}
		r.refused(r.do("GET", "/v1/status", made.Token, ""), 401, capability.CodeRevoked)
	})
	t.Run("a rate is not multiplied", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		r.refused(r.do("POST", "/v1/tokens", r.Mint(t, "writ", "slow", "max-rate 5/1m").Token, issue("slow")), 422, capability.CodeNotForwardable)
	})
	t.Run("another's request is not repeated", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		const subject = "ops"
		broad := r.Mint(t, "writ", subject).Token
		for i, call := range []struct{ path, body string }{{"/v1/tokens", issue(subject)}, {"/v1/services", `{"name":"mail","audiences":["corp"]}`}} {
			id := capability.NewTokenID(time.Now().UnixMilli(), [10]byte{byte(i)}).String()
			if a := r.do("POST", call.path, broad, call.body, api.HeaderRequestID, id); a.status != 200 {
				t.Fatalf("%d %s", a.status, a.body)
			}
			narrow := attenuate(t, broad, "action issue services")
			r.refused(r.do("POST", call.path, narrow, call.body, api.HeaderRequestID, id), 409, api.CodeConflict)
		}
	})
	t.Run("a node holds every key", func(t *testing.T) {
		r := &rig{Node: r.Node, t: t, hc: r.hc}
		r.refused(r.do("POST", "/v1/cluster/tokens", r.Mint(t, "writ", "n", "action cluster").Token, `{}`), 403, capability.CodeActionDenied)
	})
}

// TestUnknownPermissions: a credential that would allow nothing is not issued.
func TestUnknownPermissions(t *testing.T) {
	r := start(t, server.Limits{})
	for _, c := range []struct {
		conditions []string
		ok         bool
	}{
		{[]string{"action issue", "resource audiences/corp/tokens"}, true},
		{[]string{"resource audiences/*/tokens", "action issue read"}, true},
		{[]string{"resource **"}, true},
		{[]string{"client-ip 10.0.0.0/8", "time-before 2099-01-02T15:04:05Z"}, true},
		{[]string{"action mint"}, false},
		{[]string{"action issue mint"}, false},
		{[]string{"action issue", "resource audiences/corp"}, false},
		{[]string{"action issue", "resource audience/corp/tokens"}, false},
		{[]string{"action issue", "resource audiences/corp/tokens/**"}, false},
		{[]string{"action revoke", "action issue", "resource subjects/bob"}, false},
		{[]string{"max-calls 3"}, false},
		{[]string{"argument amount < 5"}, false},
	} {
		a := r.do("POST", "/v1/tokens", r.RootToken, asJSON(t, api.IssueRequest{Audience: "writ", Subject: "s", Owner: "o", Purpose: "p", Caveats: c.conditions}))
		if !c.ok {
			r.refused(a, 400, api.CodeInvalid)
			if !strings.Contains(a.problem.Hint, "writ help permissions") {
				t.Errorf("%q: hint %q", c.conditions, a.problem.Hint)
			}
		} else if a.status != 200 {
			t.Errorf("%q: %d %s", c.conditions, a.status, a.body)
		}
	}
}
