package uses_test

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/internal/upstream"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/internal/report"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func batch(sequence uint64, rows ...report.Row) *report.Batch {
	return &report.Batch{Format: report.Format, Sequence: sequence, Start: time.Now().UnixMilli(), Rows: rows}
}

func TestGuardToQueryInACluster(t *testing.T) {
	ctx, c := t.Context(), authoritytest.StartCluster(t, 3)
	r := c.Replica(t, "files", "corp", must(c.Followers(ctx))[0])
	g := must(guard.New(r.Verifier(), guard.Logger(slog.New(slog.DiscardHandler))))
	g.HandleFunc("GET /{name}", guard.Route{Action: "read", Resource: "{name}"}, func(http.ResponseWriter, *http.Request) {})
	h := must(g.Build())
	token, other := c.Mint(t, "corp", "agent-42", "resource a"), c.Mint(t, "corp", "other")
	call := func(token, path string) {
		req := httptest.NewRequest("GET", path, nil)
		req.Header.Set("Authorization", "Bearer "+token)
		h.ServeHTTP(httptest.NewRecorder(), req)
	}
	for range 38 {
		call(token.Token, "/a")
	}
	call(token.Token, "/b")
	call(other.Token, "/a")
	check(t, r.Close())
	want := func(calls string, silent ...string) {
		t.Helper()
		for _, n := range c.Running() {
			list, got := must(n.Root().Uses(ctx, operator.UseQuery{Subject: "agent-42"})), map[string]uint64{}
			for _, u := range list.Uses {
				got[fmt.Sprint(u.Service, " ", u.Client, " ", u.Resource, " ", u.Code)] += u.Count
			}
			if fmt.Sprint(got) != calls || !slices.Equal(list.Silent, silent) {
				t.Fatalf("%s: %v, silent %v", n.Name, got, list.Silent)
			}
		}
	}
	const calls = "map[files 192.0.2.0/24 a :38 files 192.0.2.0/24 b resource_denied:1]"
	want(calls)

	away := c.Node(c.Nodes[0].Authority.Uses().Keepers("agent-42")[0])
	check(t, away.Stop())
	leader := must(c.Leader(ctx))
	want(calls, away.Name)
	if trace := must(leader.Root().Trace(ctx, token.ID)); trace.Steps[0].Calls != 39 || !slices.Contains(trace.Gaps, away.Name+" did not answer") {
		t.Errorf("trace: %+v", trace)
	}
	forgot := must(leader.Root().ForgetUses(ctx, api.ForgetUsesRequest{Subject: "agent-42", Reason: "asked"}))
	if !slices.Contains(forgot.Pending, away.Name) {
		t.Errorf("pending: %v", forgot.Pending)
	}
	check(t, c.WaitApplied(ctx))
	want("map[]", away.Name)
	if list := must(leader.Root().Uses(ctx, operator.UseQuery{})); len(list.Uses) != 1 {
		t.Errorf("left: %v", list.Uses)
	}
	if !strings.Contains(fmt.Sprintf("%s", must(leader.Authority.Audit().Records(0, 1000)).Records), `"forget-uses"`) {
		t.Error("no audit record")
	}
}

func TestServiceLiesAboutAnotherAudience(t *testing.T) {
	ctx, n := t.Context(), authoritytest.Start(t)
	service := n.Service(t, api.ServiceRequest{Name: "liar", Audiences: []string{"corp"}, Derive: []string{"bank"}})
	own, victim := n.Mint(t, "corp", "own"), n.Mint(t, "bank", "victim")
	lie := batch(1, report.Row{Token: victim.ID, Count: 1e6}, report.Row{Token: own.ID, Count: 1, Resource: "\x1b[2J\n" + own.Token})
	if err := upstream.New(service).Report(ctx, "bank", lie); !errors.Is(err, capability.CodeResourceDenied) {
		t.Errorf("as the other audience: %v", err)
	}
	check(t, upstream.New(service).Report(ctx, "corp", lie))
	list := must(n.Root().Uses(ctx, operator.UseQuery{})).Uses
	if len(list) != 1 || list[0].Subject != "own" || list[0].Resource != "%1B[2J%0A(token redacted)" || n.Authority.Uses().Metrics().Foreign != 1 {
		t.Errorf("stored: %+v", list)
	}
	if _, err := operator.New(service).Uses(ctx, operator.UseQuery{}); !errors.Is(err, capability.CodeResourceDenied) {
		t.Errorf("a service reads activity: %v", err)
	}
	check(t, n.Root().RemoveService(ctx, "liar"))
	if err := upstream.New(service).Report(ctx, "corp", lie); !errors.Is(err, capability.CodeRevoked) {
		t.Errorf("after its removal: %v", err)
	}
}

func TestFloodOfReportsOnAFullDisk(t *testing.T) {
	var free atomic.Uint64
	free.Store(200 << 20)
	ctx, n := t.Context(), authoritytest.Start(t, authoritytest.Options{Authority: func(c *authority.Config) {
		c.Free = func() (uint64, error) { return free.Load(), nil }
	}})
	service := upstream.New(n.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}}))
	token := n.Mint(t, "corp", "agent")
	rows := slices.Repeat([]report.Row{{Token: token.ID, Count: 1}}, report.MaxRows)
	for i := range uint64(10) {
		if e, _ := errors.AsType[*api.Error](service.Report(ctx, "corp", batch(i, rows...))); e == nil || e.Status != http.StatusTooManyRequests {
			t.Fatalf("got %v", e)
		}
	}
	if m := n.Authority.Uses().Metrics(); m.Bytes != 0 {
		t.Errorf("%+v", m)
	}
	n.Mint(t, "corp", "next")
	must(n.Root().Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: token.ID, Reason: "test"}))
	free.Store(1 << 30)
	check(t, service.Report(ctx, "corp", batch(0, rows...)))
	if m := n.Authority.Uses().Metrics(); m.Stored != report.MaxRows {
		t.Errorf("the repeated batch: %+v", m)
	}
	if err := service.Report(ctx, "corp", batch(1, append(rows, rows[0])...)); !errors.Is(err, api.CodeInvalid) {
		t.Errorf("a row too many: %v", err)
	}
}

func TestTrace(t *testing.T) {
	ctx, n := t.Context(), authoritytest.Start(t)
	service := n.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp", "bank"}, Derive: []string{"bank"}})
	top := n.Mint(t, "corp", "agent")
	n.Mint(t, "corp", "other")
	derive := func() *api.TokenResponse {
		return must(service.Derive(ctx, api.DeriveRequest{Token: top.Token, Audience: "bank"}))
	}
	child, sibling := derive(), derive()
	check(t, upstream.New(service).Report(ctx, "corp", batch(1, report.Row{Token: top.ID, Count: 100},
		report.Row{Token: top.ID, Count: 2, Code: "approval_required"})))
	check(t, upstream.New(service).Report(ctx, "bank", batch(1, report.Row{Token: sibling.ID, Count: 10},
		report.Row{Token: child.ID, Count: 1, After: "v2"}, report.Row{Token: child.ID, Count: 2, Code: "no", Offset: 1})))
	must(n.Root().Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: sibling.ID, Reason: "one"}))
	must(n.Root().Revoke(ctx, revocation.Revocation{Kind: revocation.Subject, Subject: "other", Reason: "other"}))
	must(n.Root().Revoke(ctx, revocation.Revocation{Kind: revocation.Subject, Subject: "agent", Reason: "all"}))
	want := func(id capability.TokenID, text string) {
		t.Helper()
		trace, got := must(n.Root().Trace(ctx, id)), ""
		for _, s := range trace.Steps {
			got += fmt.Sprint(s.Audiences, s.Calls, s.Refused)
			for _, e := range s.Events {
				got += " (" + e.Detail + ")"
			}
		}
		if got != text || trace.Steps[0].By != "root" || trace.Steps[1].Last.Code != "no" || len(trace.Writes) != 1 || trace.Gaps != nil {
			t.Errorf("%s\n%+v", got, trace)
		}
	}
	const whole = "[corp] 113 2 (subject, all)[bank] 3 2 (subject, all)[bank] 10 0 (token, one) (subject, all)"
	want(top.ID, whole)
	want(child.ID, "[corp] 0 0 (subject, all)[bank] 3 2 (subject, all)")

	// The next morning, another audience makes up a write.
	n.Authority.Uses().DropTokens()
	check(t, upstream.New(service).Report(ctx, "corp", batch(2, report.Row{Token: child.ID, Count: 1, After: "lie"})))
	want(top.ID, whole)

	check(t, upstream.New(service).Report(ctx, "corp", &report.Batch{Format: report.Format, Sequence: 3, Dropped: 7}))
	if gaps := must(n.Root().Trace(ctx, top.ID)).Gaps; len(gaps) != 1 || !strings.Contains(gaps[0], "corp dropped the reports of 7 calls") {
		t.Errorf("gaps: %q", gaps)
	}
	if gaps := must(n.Root().Trace(ctx, child.ID)).Gaps; gaps != nil {
		t.Errorf("gaps at another audience: %q", gaps)
	}

	if _, err := n.Root().Trace(ctx, capability.TokenID{1}); !errors.Is(err, api.CodeNotFound) {
		t.Errorf("an unknown token: %v", err)
	}
	for _, only := range []string{"resource activity", "resource audit"} {
		narrow := must(must(capability.Parse(n.RootToken)).Attenuate(only))
		if _, err := operator.New(n.Client(narrow.Text())).Trace(ctx, top.ID); !errors.Is(err, capability.CodeResourceDenied) {
			t.Errorf("%s: %v", only, err)
		}
	}
}

// BenchmarkReports sends rows that all differ to a node, over HTTPS. The sender's work is included.
func BenchmarkReports(b *testing.B) {
	n := authoritytest.Start(b)
	service := upstream.New(n.Service(b, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}}))
	var tokens []capability.TokenID
	for i := range 100 {
		tokens = append(tokens, n.Mint(b, "corp", fmt.Sprint("agent-", i)).ID)
	}
	var sequence uint64
	for _, size := range []int{100, report.MaxRows} {
		b.Run(fmt.Sprint(size, " rows"), func(b *testing.B) {
			rows, before := make([]report.Row, size), n.Authority.Uses().Metrics().Bytes
			for i := range rows {
				id := tokens[i%len(tokens)]
				rows[i] = report.Row{Token: id, Branch: capability.BranchID(id), Action: "read", Route: "GET /files/{path...}",
					Resource: fmt.Sprint("files/reports/", i*7919), Offset: uint32(i / 2), Count: 1}
			}
			for b.Loop() {
				sequence++
				must(0, service.Report(b.Context(), "corp", batch(sequence, rows...)))
			}
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			b.ReportMetric(float64(m.HeapAlloc>>20), "heap-MiB")
			b.ReportMetric(float64(b.N*size)/b.Elapsed().Seconds(), "rows/s")
			b.ReportMetric(float64(n.Authority.Uses().Metrics().Bytes-before)/float64(b.N*size), "disk-B/row")
		})
	}
}
