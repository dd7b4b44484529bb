package console_test

import (
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/internal/consoletest"
	"github.com/writ-dev/writ/internal/report"
)

// BenchmarkConsole loads each page from a node with a million live tokens. One subject has half of
// them, and 50,000 subjects share the rest. There are 100,000 reports and 1,000 revocations.
func BenchmarkConsole(b *testing.B) {
	issuers, each := 500, 2002
	if testing.Short() {
		each = 202 // a tenth of the tokens
	}
	e := brokertest.Start(b, consoletest.Trust)
	a, c := e.Authority, authority.Call{Caller: authority.Caller{Name: state.SystemActor}}
	var wg sync.WaitGroup
	batches := make([]report.Batch, issuers)
	for n := range batches {
		wg.Go(func() {
			for i := range each {
				r := &api.IssueRequest{Audience: "files", Subject: "busy", Owner: "o", Purpose: "p", TTLSeconds: 900, Caveats: []string{"action read"}}
				if i%2 == 1 {
					r.Subject = fmt.Sprint("agent-", n, "-", i%200)
				}
				if id := must(a.Issue(b.Context(), c, r)).ID; i < 2 {
					must(a.Revoke(b.Context(), c, &revocation.Revocation{Kind: revocation.Token, Token: id, Reason: "r"}))
				} else if i >= each-200 {
					batches[n].Rows = append(batches[n].Rows, report.Row{Token: id, Action: "read", Resource: fmt.Sprint("reports/", i), Count: 1})
				}
			}
		})
	}
	wg.Wait()
	for _, batch := range batches {
		batch.Format, batch.Instance, batch.Start = report.Format, [16]byte([]byte(rand.Text())), a.Now().UnixMilli()
		must(0, a.Uses().Report(b.Context(), "files", "files", &batch))
	}
	pages, browser := consoletest.Fill(b, a, e.Root(), "", "").Pages, signIn(b, e, "viewer")
	pages["agent-busy"], pages["preview-busy"] = "/console/agent?subject=busy", "/console/revoke?kind=subject&name=busy"
	expect(b, browser.Get("/console"), 200, "00,016 live tokens")
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		b.Run(name, func(b *testing.B) {
			expect(b, browser.Get(pages[name]), 200, "!cannot be shown")
			for b.Loop() {
				browser.Get(pages[name])
			}
		})
	}
}
