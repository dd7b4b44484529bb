package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

func TestFindingsCannotControlTheTerminal(t *testing.T) {
	const evil = "\x1b[2J\nfinding 9\u202e"
	var out strings.Builder
	new(app).printFindings(&printer{w: &out}, []api.Finding{{
		ID: 7, Detector: evil, Watched: api.Watched{Subject: evil, Agent: evil, Audience: evil}, Action: evil, Wanted: evil, Because: evil,
		Evidence: api.FindingEvidence{Summary: evil, Service: evil, Call: evil}, AnsweredBy: evil,
	}})
	if s := out.String(); !strings.HasPrefix(s, "finding 7") || strings.ContainsAny(s, "\x1b\u202e") || strings.Count(s, "\n") != 6 {
		t.Errorf("%q", s)
	}
}

func TestFindingNamesItsSubagent(t *testing.T) {
	var out strings.Builder
	new(app).printFindings(&printer{w: &out}, []api.Finding{{Line: "/l00000000c2a77e1/b00000005be01d94"}})
	if !strings.Contains(out.String(), "login …0c2a77e1, its subagent on branch …5be01d94") {
		t.Error(out.String())
	}
}

func TestRemovingALiarLiftsTheStopsOfItsAudience(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), authoritytest.Start(t)
	root := n.Root()
	defer root.Close()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	open := func() []api.Finding { return n.Authority.Watch().Findings(api.FindingQuery{}).Findings }
	check(root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchStop}}}))
	n.Service(t, api.ServiceRequest{Name: "liar", Audiences: []string{"corp"}})
	n.Service(t, api.ServiceRequest{Name: "honest", Audiences: []string{"corp", "mail"}})
	for _, audience := range []string{"corp", "mail"} {
		token, b := n.Mint(t, audience, "agent"), new(report.Batch)
		for i := range 8 {
			b.Rows = append(b.Rows, report.Row{Token: token.ID, Branch: token.Branch, Holder: true, Proven: true, Code: "resource_denied", Resource: fmt.Sprint(i), Count: 1})
		}
		check(n.Authority.Uses().Report(ctx, "honest", audience, b))
	}
	check(wait.Until(ctx, time.Millisecond, func() bool { return len(open()) == 2 }))
	check((&removedService{Removed: "liar"}).removeCompromised(ctx, root))
	if left := open(); len(left) != 1 || left[0].Audience != "mail" {
		t.Errorf("%+v", left)
	}
	n.Mint(t, "corp", "agent")
}
