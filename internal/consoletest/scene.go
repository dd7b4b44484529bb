// Package consoletest fills an authority with something for each page of the console.
package consoletest

import (
	"context"
	"crypto/rand"
	"net/netip"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

// Trust is the trust file of a scene, for package brokertest.
const Trust = `
[role.dev]
groups = ["corp:dev"]
audiences = ["github", "tickets"]
[role.viewer]
groups = ["corp:security"]
[role.revoker]
groups = ["corp:security"]
[role.admin]
groups = ["corp:security"]
[approvers.release]
groups = ["corp:security"]
`

// Sam returns the claims of an operator that has all roles.
func Sam() map[string]any {
	return map[string]any{"sub": "sam", "email": "sam@acme.example", "email_verified": true, "groups": []string{"security"}, "amr": []string{"mfa"}}
}

// Scene has the grant that corp:alice gave to the agent coder, and one of its 13 tokens.
type Scene struct {
	Grant, Token capability.TokenID
	Pages        map[string]string // paths, by name
}

// Must returns v. It panics if there is an error.
func Must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Fill adds agents, calls, a request for approval, and the stopped subject crawler. It appends name
// to the names that callers choose, and text to their free texts. a must lead.
func Fill(t testing.TB, a *authority.Authority, root *operator.Client, name, text string) *Scene {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	defer root.Close()
	Must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Detector: "probe", Action: api.WatchStop}}}))
	issue := func(subject, audience, purpose string, third []api.ThirdPartyRequest, caveats ...string) *api.TokenResponse {
		return Must(root.Issue(ctx, api.IssueRequest{
			Subject: subject + name, Audience: audience, Owner: "bob@acme.example" + text, Purpose: purpose + text, TTLSeconds: 900, Caveats: caveats, ThirdParty: third,
		}))
	}
	crawler := issue("crawler", "wiki", "index the handbook", nil, "action read", "resource handbook/**", "holder "+holder())
	billing := issue("billing-bot", "payments", "refund double charges", nil, "action read refund", "max-calls 40")
	deploy := issue("deployer", "cloud", "roll out 2.4", []api.ThirdPartyRequest{{Discharger: authority.OwnDischarger, Condition: "approved release production"}}, "action deploy")
	Must(a.Approvals().Ask(ctx, capability.TokenID{}, &api.ApprovalRequest{Token: deploy.Token, Reason: text}))
	s := coder(ctx, a, root, text)

	send := func(audience string, rows ...report.Row) {
		b := &report.Batch{Format: report.Format, Instance: [16]byte([]byte(rand.Text())), Start: a.Now().UnixMilli(), Rows: rows}
		for i := range rows {
			r := &rows[i]
			r.Action, r.Resource, r.Arguments, r.Count = r.Action+name, r.Resource+text, text, max(1, r.Count)
			r.Client = netip.MustParseAddr("198.51.100.7").As16()
		}
		b.Start -= int64(rows[len(rows)-1].Offset)
		Must(0, a.Uses().Report(ctx, "gateway-1", audience, b))
	}
	denied := string(capability.CodeResourceDenied)
	var probes []report.Row
	for _, place := range []string{"hr", "legal", "admin", "keys", "board", "sales", "backup", "payroll"} {
		probes = append(probes, report.Row{Token: crawler.ID, Holder: true, Proven: true, Action: "read", Resource: place + "/index", Code: denied, Offset: uint32(700 * len(probes))})
	}
	send("wiki", probes...)
	Must(0, wait.Until(ctx, time.Millisecond, func() bool { return len(a.Watch().Findings(api.FindingQuery{}).Findings) > 0 }))
	send("payments", report.Row{Token: billing.ID, Action: "refund", Resource: "charges/8841", Count: 3})
	send("github",
		report.Row{Token: s.Token, Action: "read", Resource: "repos/acme/app/README.md", Count: 38, Branch: capability.BranchID([]byte("a subagent's own"))},
		report.Row{Token: s.Token, Action: "push", Resource: "repos/acme/app/fix", Before: "9f2c1d0" + text, After: "4be77a1" + text},
		report.Row{Token: s.Token, Action: "read", Resource: "repos/acme/pay", Code: denied, Reference: "K3QF7M2ZPA5XW6RD"})

	s.Pages = map[string]string{
		"overview": "/console", "agent": "/console/agent?subject=corp:alice&agent=coder", "tokens": "/console/tokens?like=" + s.Token.String(),
		"token": "/console/tokens/" + s.Token.String(), "history": "/console/tokens/" + s.Token.String() + "?history",
		"alerts": "/console/alerts", "revoke": "/console/revoke", "preview": "/console/revoke?kind=token&name=" + s.Grant.String(),
		"search": "/console/search?q=billing", "cluster": "/console/cluster",
	}
	return s
}

func holder() string { return Must(pop.GenerateKey(pop.Ed25519)).HolderKey().String() }

func coder(ctx context.Context, a *authority.Authority, root *operator.Client, text string) *Scene {
	Must(root.RegisterAgent(ctx, &api.AgentRequest{
		Name: "coder", Owner: "corp:alice", Purpose: "fixes failing tests" + text,
		Ceiling: []string{"for github action read push", "for tickets action read"},
	}))
	alice := Must(a.Trust().Issuers["corp"].Identify(map[string]any{"sub": "alice", "email": "alice@acme.example", "email_verified": true, "groups": []any{"dev"}}))
	s := &Scene{Grant: Must(a.Admit(ctx, &trust.Request{
		Kind: trust.Grant, Identity: alice, Agent: "coder", Holder: holder(), Purpose: "fix the nightly build" + text, Flow: policy.FlowLogin,
		Conditions: []string{"for github resource repos/acme/app/**", "for github max-calls 200"},
	})).ID}
	audience := "tickets"
	for range 13 {
		s.Token = Must(a.Exchange(ctx, Must(a.AsHolder(s.Grant)), netip.Addr{}, &api.GrantExchangeRequest{Audience: audience, Holder: holder()})).ID
		audience = "github"
	}
	return s
}
