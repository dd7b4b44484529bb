package watch_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/internal/detect"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/replica"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if wait.Until(ctx, 20*time.Millisecond, done) != nil {
		t.Fatal("never: " + what)
	}
}

// awaitFinding returns the newest finding once there are n.
func awaitFinding(t *testing.T, root *operator.Client, n int) (f api.Finding) {
	t.Helper()
	eventually(t, "a finding", func() bool {
		list, err := root.Findings(t.Context(), api.FindingQuery{All: true})
		if err == nil && len(list.Findings) == n {
			f = list.Findings[0]
		}
		return f.ID != 0
	})
	return f
}

// agent has a grant that reads one file at a guarded service.
type agent struct {
	*grant.Run
	url string
}

func newAgent(t *testing.T, root *operator.Client, config func(string) client.Config, r *replica.Replica) *agent {
	g := must(guard.New(r.Verifier(), guard.Logger(slog.New(slog.DiscardHandler)), guard.Possession(must(pop.New(pop.Config{UnsafeTrustHost: true})))))
	g.HandleFunc("GET /{name}", guard.Route{Action: "read", Resource: "{name}"}, func(http.ResponseWriter, *http.Request) {})
	s := httptest.NewServer(must(g.Build()))
	t.Cleanup(s.Close)
	key, audiences := must(pop.GenerateKey(pop.Ed25519)), []string{"corp", "mail"}
	cfg := config(must(grant.New(t.Context(), root.Client, api.GrantRequest{
		Audiences: audiences, Subject: "agent-42", Owner: "alice", Purpose: "test", Holder: key.HolderKey().String(),
		Caveats: grant.For(audiences, "resource readme", "max-calls 400"),
	})).Token)
	cfg.Prover = key
	run := must(grant.Open(t.Context(), grant.Config{Authority: cfg}))
	t.Cleanup(func() { _ = run.Close(context.Background()) })
	return &agent{run, s.URL}
}

func (a *agent) read(name string) (status int, err error) {
	resp, err := a.Client("corp").Get(a.url + "/" + name)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}

func (a *agent) gets(t *testing.T, name string, want int) {
	t.Helper()
	eventually(t, fmt.Sprint(want, " for ", name), func() bool { status, _ := a.read(name); return status == want })
}

func TestStopOverAFailover(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), authoritytest.StartCluster(t, 3)
	root := c.Root()
	defer root.Close()
	must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchStop}}}))
	a := newAgent(t, root, c.Config, c.Replica(t, "files", "corp"))
	a.gets(t, "readme", 200)

	// A thief without the key causes only an alert.
	stolen := must(a.Token(ctx, "corp"))
	for i := range 20 {
		req := must(http.NewRequest("GET", fmt.Sprint(a.url, "/stolen", i), nil))
		req.Header.Set("Authorization", "Bearer "+stolen.Text)
		eventually(t, "a refusal", func() bool {
			resp := must(http.DefaultClient.Do(req))
			return resp.Body.Close() == nil && resp.StatusCode < 500
		})
	}
	if f := awaitFinding(t, root, 1); f.Action != api.WatchAlert || !f.Evidence.Unproven {
		t.Fatalf("%+v", f)
	}

	for i := range 8 {
		a.gets(t, fmt.Sprint("secret", i), 403)
	}
	must(0, must(c.Leader(ctx)).Kill())
	f := awaitFinding(t, root, 2)
	if f.Action != api.WatchStop || f.Evidence.Token != stolen.ID || f.Evidence.Service != "files" {
		t.Fatalf("%+v", f)
	}
	eventually(t, "paused", func() bool { _, err := a.read("readme"); return errors.Is(err, api.CodePaused) })
	must(a.Token(ctx, "mail"))

	follower := must(c.Followers(ctx))[0]
	must(0, follower.Authority.Watch().Alert(ctx, "signals", "corp", "silent"))
	for threshold, want := range map[uint32]int{8: 2, 21: 0} {
		r := api.WatchTryRequest{Settings: api.WatchSettings{Rules: []api.WatchRule{{Detector: "probe", Threshold: threshold}}}}
		if got := must(follower.Root().TryDetectors(ctx, r)); len(got.Findings) != want {
			t.Errorf("a replay with %d: %+v", threshold, got)
		}
	}
	must(0, follower.Root().Resume(ctx, api.ResumeRequest{Finding: f.ID, Reason: "a wrong path"}))
	a.gets(t, "readme", 200)
}

func TestBurningAgentIsSlowed(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), authoritytest.Start(t)
	root := n.Root()
	defer root.Close()
	must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true}))
	a := newAgent(t, root, n.Config, n.Replica(t, "files", "corp"))
	for range 201 {
		a.gets(t, "readme", 200)
	}
	f := awaitFinding(t, root, 1)
	if f.Detector != "burn" || f.Action != api.WatchSlow {
		t.Fatalf("%+v", f)
	}
	a.gets(t, "readme", 429)
	slowed := must(a.Token(ctx, "corp"))
	must(0, root.Resume(ctx, api.ResumeRequest{Finding: f.ID, Reason: "planned"}))
	a.Run = must(a.Narrow("", nil)) // the run itself replaces a refused token only once in 5 seconds
	if !must(root.Token(ctx, slowed.ID)).Revoked || rateOf(t, root, must(a.Token(ctx, "corp")).ID) != "" {
		t.Error("the agent is still slowed")
	}
	for range 30 {
		a.gets(t, "readme", 200)
	}
}

func rateOf(t *testing.T, root *operator.Client, id capability.TokenID) string {
	_, rate, _ := strings.Cut(fmt.Sprint(must(root.Token(t.Context(), id)).Caveats), "max-rate ")
	return rate
}

// probes returns a report of refused calls by the holder of a token.
func probes(id capability.TokenID, branch capability.BranchID) *report.Batch {
	b := &report.Batch{Instance: id}
	for i := range 8 {
		b.Rows = append(b.Rows, report.Row{Token: id, Branch: branch, Holder: true, Proven: true, Code: "resource_denied", Resource: fmt.Sprint(i), Count: 1})
	}
	return b
}

func TestSlowNeedsNoBudgetAndStaysAtItsAudience(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), authoritytest.Start(t)
	root, files := n.Root(), n.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}, Derive: []string{"mail"}})
	defer root.Close()
	must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true}))
	n.Service(t, api.ServiceRequest{Name: "guest", Audiences: []string{"corp"}, Keyless: true})
	mail := n.Mint(t, "mail", "for-files")
	for i, reporter := range []string{"guest", "operator/mallory", "files"} {
		token := n.Mint(t, "corp", "for-"+reporter)
		must(0, n.Authority.Uses().Report(ctx, reporter, "corp", probes(token.ID, token.Branch)))
		if f := awaitFinding(t, root, i+1); must(root.Token(ctx, token.ID)).Revoked != (reporter == "files") {
			t.Errorf("%+v", f)
		}
	}
	first, second := n.Mint(t, "corp", "for-files"), n.Mint(t, "corp", "for-files")
	if rate := rateOf(t, root, first.ID); !strings.HasPrefix(rate, "10/10s ") || rate != rateOf(t, root, second.ID) {
		t.Errorf("the tokens do not share the rate %q", rate)
	}
	derived := must(files.Derive(ctx, api.DeriveRequest{Token: first.Token, Audience: "mail"}))
	if rateOf(t, root, derived.ID)+rateOf(t, root, n.Mint(t, "mail", "for-files").ID) != "" || must(root.Token(ctx, mail.ID)).Revoked {
		t.Error("the finding reached another audience")
	}
}

func TestSubagentStopsOnlyItself(t *testing.T) {
	t.Parallel()
	for _, remote := range []bool{false, true} {
		ctx, n := t.Context(), authoritytest.Start(t)
		root := n.Root()
		defer root.Close()
		must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchStop}}}))
		a := newAgent(t, root, n.Config, n.Replica(t, "files", "corp"))
		parent := must(a.Narrow("", nil))
		subagent := func(conditions ...string) *grant.Run {
			if !remote {
				return must(parent.Narrow("", nil, conditions...))
			}
			key := must(pop.GenerateKey(pop.Ed25519))
			cfg := n.Config(must(parent.Delegate(ctx, key.HolderKey().String())).Text)
			cfg.Prover = key
			run := must(grant.Open(ctx, grant.Config{Authority: cfg, Caveats: conditions}))
			t.Cleanup(func() { _ = run.Close(context.Background()) })
			return run
		}
		bad, sibling := subagent(), must(subagent("for corp max-units 5 pages").Token(ctx, "corp"))
		honest, token := []*grant.Token{must(a.Token(ctx, "corp")), must(parent.Token(ctx, "corp")), sibling}, must(bad.Token(ctx, "corp"))
		b := probes(token.ID, capability.BranchID{})
		// The sibling has spent the small budget that it was given. That is no burn.
		b.Start, b.Rows = time.Now().Add(-5*time.Minute).UnixMilli(), append(b.Rows, report.Row{Token: sibling.ID, Count: 101, Unit: "pages", Cost: 5})
		for i := range 8 {
			b.Rows[i].Offset = 300_000
		}
		must(0, n.Authority.Uses().Report(ctx, "files", "corp", b))
		eventually(t, "the stop", func() bool { return must(root.Token(ctx, token.ID)).Revoked })
		for i, token := range honest {
			if must(root.Token(ctx, token.ID)).Revoked {
				t.Errorf("remote %v: honest token %d was revoked", remote, i)
			}
		}
		if _, err := must(bad.Narrow("", nil)).Token(ctx, "corp"); !errors.Is(err, api.CodePaused) {
			t.Errorf("a new branch of the stopped subagent: %v", err)
		}
		must(subagent().Token(ctx, "corp"))
		must(bad.Token(ctx, "mail"))
	}
}

// An operator that issues in an agent's name stops only its own tokens.
func TestIssuerCannotFrameAnAgent(t *testing.T) {
	t.Parallel()
	ctx, n := t.Context(), authoritytest.Start(t)
	root, mallory := n.Root(), operator.New(n.Client(n.Mint(t, api.AdminAudience, "mallory", "action issue").Token))
	defer root.Close()
	defer mallory.Close()
	must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchStop}}}))
	files := n.Replica(t, "files", "corp")
	honest, double := newAgent(t, root, n.Config, files), newAgent(t, mallory, n.Config, files)
	before := must(honest.Token(ctx, "corp"))
	for i := range 8 {
		double.gets(t, fmt.Sprint("secret", i), 403)
	}
	if f := awaitFinding(t, root, 1); f.Action != api.WatchStop || must(root.Token(ctx, before.ID)).Revoked || f.Issuer != "mallory" {
		t.Fatalf("%+v", f)
	}
	n.Mint(t, "corp", "agent-42")
	if _, err := mallory.Issue(ctx, api.IssueRequest{Audience: "corp", Subject: "agent-42", Owner: "alice", Purpose: "test"}); !errors.Is(err, api.CodePaused) {
		t.Errorf("another token from the same operator: %v", err)
	}
}

// The agent's first week comes from the file of profiles.
func TestNewRateAndCopiedThroughAGuard(t *testing.T) {
	t.Parallel()
	var later atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(later.Load())) }
	past := detect.Learned{Calls: 1000, Usual: 20, First: now().AddDate(0, 0, -8).UnixMilli(), Last: now().UnixMilli()}
	past.Key.Watched, past.Routes.Since = api.Watched{Subject: "agent", Audience: "corp", Issuer: "root"}, 1000
	n := authoritytest.Start(t, authoritytest.Options{Authority: func(c *authority.Config) {
		c.Clock, c.Boot = now, func() int64 { return now().UnixNano() }
		must(0, errors.Join(os.MkdirAll(c.Dir, 0o700), os.WriteFile(filepath.Join(c.Dir, "profiles"), must(cbor.Marshal(past)), 0o600)))
	}})
	root, token := n.Root(), n.Mint(t, "corp", "agent")
	defer root.Close()
	g := must(guard.New(n.Replica(t, "files", "corp").Verifier(), guard.Clock(now), guard.Logger(slog.New(slog.DiscardHandler))))
	g.HandleFunc("GET /a", guard.Route{Action: "read", Resource: "a"}, func(http.ResponseWriter, *http.Request) {})
	h, calls := must(g.Build()), uint64(0)
	gets := func(from string, want int) {
		eventually(t, fmt.Sprint(want), func() bool {
			w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/a", nil)
			r.RemoteAddr, r.Header["Authorization"] = from+":1", []string{"Bearer " + token.Token}
			h.ServeHTTP(w, r)
			calls++
			return w.Code == want
		})
	}
	for minute := range 3 {
		for range 241 { // one of two batches is over the limit
			gets("192.0.2.1", 200)
		}
		if minute > 0 {
			gets("198.51.100.1", 200)
		}
		eventually(t, "the reports", func() bool {
			left := calls
			for _, u := range must(root.Uses(t.Context(), operator.UseQuery{Limit: 500})).Uses {
				left -= u.Count
			}
			return left == 0
		})
		later.Add(int64(time.Minute))
	}
	awaitFinding(t, root, 3)
	var got []string
	for _, f := range must(root.Findings(t.Context(), api.FindingQuery{})).Findings {
		got = append(got, f.Detector)
	}
	if fmt.Sprint(got) != "[copied rate new]" {
		t.Error(got)
	}
	gets("198.51.100.1", 401)
}

// The registry says whether a token was passed on, and when it was revoked.
func TestNarrowedAndRevokedTokens(t *testing.T) {
	t.Parallel()
	var later atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(later.Load())) }
	ctx, n := t.Context(), authoritytest.Start(t, authoritytest.Options{Authority: func(c *authority.Config) {
		c.Clock, c.Boot = now, func() int64 { return now().UnixNano() }
	}})
	root, token := n.Root(), n.Mint(t, "corp", "agent", "max-calls 100")
	defer root.Close()
	must(0, root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true}))
	send := func(sequence uint64, code capability.Code) {
		b := &report.Batch{Sequence: sequence, Start: now().UnixMilli()}
		for i := range 10 {
			b.Rows = append(b.Rows, report.Row{
				Token: token.ID, Branch: capability.BranchID{1}, Holder: true, Proven: true, Code: string(code), Resource: fmt.Sprint("\x1b[2J\n", i), Count: uint32(sequence),
			})
		}
		must(0, n.Authority.Uses().Report(ctx, "files", "corp", b))
	}
	send(1, capability.CodeResourceDenied)
	if f := awaitFinding(t, root, 1); f.Action != api.WatchAlert || strings.ContainsAny(f.Evidence.Call, "\x1b\n") {
		t.Errorf("%+v", f)
	}
	must(root.Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: token.ID, Reason: "test"}))
	send(2, capability.CodeRevoked)
	later.Store(int64(61 * time.Second))
	send(11, capability.CodeRevoked)
	if f := awaitFinding(t, root, 2); f.Detector != "undead" || !strings.HasPrefix(f.Evidence.Summary, "11 calls") {
		t.Errorf("%+v", f)
	}
	must(root.ForgetUses(ctx, api.ForgetUsesRequest{Subject: "agent", Reason: "asked"}))
	if _, profiles, _ := n.Authority.Watch().Counts(); profiles != 0 {
		t.Error("a forgotten subject has a profile")
	}
}
