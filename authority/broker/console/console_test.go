package console_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/internal/consoletest"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

func must[T any](v T, err error) T { return consoletest.Must(v, err) }

func start(t *testing.T, roles string) (*brokertest.Env, *consoletest.Scene) {
	e := brokertest.Start(t, consoletest.Trust+roles)
	return e, consoletest.Fill(t, e.Authority, e.Root(), "", "")
}

func signIn(t testing.TB, e *brokertest.Env, role string) *brokertest.Browser {
	t.Helper()
	b := e.Browser(consoletest.Sam())
	expect(t, b.Submit(b.Get("/console/revoke"), url.Values{"role": {role}}), 200, "as "+role, "Show what would end")
	return b
}

// expect checks a page's text. A text that begins with "!" must be absent.
func expect(t testing.TB, p *brokertest.Page, status int, texts ...string) {
	t.Helper()
	if p.Status != status {
		t.Fatalf("%s has status %d, want %d: %s", p.URL, p.Status, status, p.Text())
	}
	for _, want := range texts {
		if text, absent := strings.CutPrefix(want, "!"); strings.Contains(p.Text(), text) == absent {
			t.Errorf("%s: want %q in: %s", p.URL, want, p.Text())
		}
	}
}

func stop(kind, name string) url.Values {
	return url.Values{"kind": {kind}, "name": {name}, "reason": {"it misbehaves"}}
}

func TestPages(t *testing.T) {
	e, s := start(t, "")
	b := signIn(t, e, "viewer")
	for path, texts := range map[string][]string{
		s.Pages["overview"]: {"deployer asks for a whole task", "probe: stop", "16 live tokens", "coder for corp:alice14 tokens", `everything below "repos/acme/app"`,
			"alice@acme.example", "40 calls 1 refused", "K3QF7M2ZPA5XW6RD", "!index the handbook", "!corp:sam"},
		s.Pages["agent"]:   {"fixes failing tests", "12 tokens at github", "at tickets", "9f2c1d0 to 4be77a1", "exchange", "!billing-bot", "!probe"},
		s.Pages["tokens"]:  {s.Token.String()[28:], "!12 tokens", "!tickets"},
		s.Pages["token"]:   {"corp:alice allowed it for fix the nightly build", s.Grant.String()[28:], "38 calls", "Stop this branch"},
		s.Pages["history"]: {"by corp:alice as dev", "40 calls, 1 refused", "--undo"},
		s.Pages["alerts"]:  {"crawler at wiki", "8 different calls"},
		s.Pages["preview"]: {"14 tokens at 2 services, 1 used in the last minute", "includes 1 grant", "End 14 tokens"},
		s.Pages["search"]:  {"charges/8841", "refund double charges", "!coder"},
		s.Pages["cluster"]: {"The cluster is well"},

		"/console/search?q=K3QF7M2ZPA5XW6RD":    {"repos/acme/pay", "!README"},
		"/console/search?q=corp:alice":          {"has live tokens", "!registered agent"},
		"/console/search?q=coder":               {"registered agent", "!has live tokens"},
		"/console/search?q=" + s.Grant.String(): {"Who allowed it", "12 tokens at github"},
	} {
		expect(t, b.Get(path), 200, append(texts, "!cannot be shown")...)
	}
	for _, path := range []string{"agent", "tokens", "tokens/..%5cx", "revoke?kind=audience&name=writ", "revoke?kind=agent&name=../trust", "revoke?kind=branch&name=1"} {
		expect(t, b.Get("/console/"+path), 400)
	}
	expect(t, b.Get("/console/tokens/"+capability.NewTokenID(1, [10]byte{}).String()), 404)
}

func TestFiguresAreWhole(t *testing.T) {
	e, s := start(t, "")
	// These calls trip burn, whose default act would end the token.
	must(0, e.Root().SetDetectors(t.Context(), api.WatchSettings{Rules: []api.WatchRule{{Detector: "burn", Action: api.WatchAlert}}}))
	rows := append(slices.Repeat([]report.Row{{Token: s.Token, Count: 1}}, 600), report.Row{Token: s.Token, Count: 2, Code: "approval_required", Offset: 1})
	must(0, e.Authority.Uses().Report(t.Context(), "gateway-1", "github", &report.Batch{Start: e.Authority.Now().UnixMilli(), Rows: rows}))
	b, first, second := signIn(t, e, "revoker"), strings.Repeat("0a", 32), strings.Repeat("0b", 32)
	expect(t, b.Get("/console"), 200, "640 calls 1 refused", "3 calls", "!approval_required", "!too low")
	expect(t, b.Get(s.Pages["agent"]), 200, "needed approval")
	expect(t, b.Get(s.Pages["preview"]), 200, "at least 1 used")

	e.Mint(t, "files", "laptop", "device "+first, "device "+second)
	expect(t, b.Get("/console/revoke?kind=device&name="+second), 200, "End 1 token")
	expect(t, b.Post("/console/revoke", stop("device", second)), 200)
	expect(t, b.Get("/console/revoke?kind=device&name="+first), 200, "0 tokens")
}

func TestStop(t *testing.T) {
	e, s := start(t, "")
	b, device := signIn(t, e, "revoker"), strings.Repeat("0a", 32)
	e.Mint(t, "files", "laptop", "device "+device)
	whole := e.Mint(t, "files", "parent")
	narrowed := must(must(capability.Parse(whole.Token)).Attenuate("time-after 2020-01-01T00:00:00Z"))
	service := e.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"files"}, Derive: []string{"next"}})
	for _, token := range []string{whole.Token, narrowed.Text()} {
		must(service.Derive(t.Context(), api.DeriveRequest{Token: token, Audience: "next"}))
	}
	branch := stop("branch", narrowed.Branch().String())
	branch.Set("token", whole.ID.String())
	for _, c := range []struct {
		form       url.Values
		ends, left string
	}{
		{stop("token", s.Token.String()), "End 1 token", "19"},
		{branch, "This branch and 1 token", "18"},
		{stop("subject", "parent"), "End 2 tokens", "16"},
		{stop("device", device), "End 1 token", "15"},
		{stop("agent", "coder"), "End 13 tokens", "2"},
	} {
		expect(t, b.Get("/console/revoke?"+c.form.Encode()), 200, c.ends)
		expect(t, b.Post("/console/revoke", c.form), 200, "is stopped")
		expect(t, b.Get("/console"), 200, " "+c.left+" live tokens")
	}
	expect(t, b.Get(s.Pages["token"]), 200, "It is revoked", "corp:sam", "it misbehaves")

	goOn := url.Values{"finding": {findingOf(e)}, "reason": {"a test of ours"}}
	expect(t, signIn(t, e, "viewer").Post("/console/alerts", goOn), 403)
	expect(t, signIn(t, e, "admin").Post("/console/alerts", goOn), 200, "by corp:sam", "!Let it go on")
	e.Mint(t, "wiki", "crawler")
}

func TestPagesObeyTheRole(t *testing.T) {
	role := func(name, condition string) string {
		return "[role." + name + "]\noperator = 'viewer'\ngroups = ['corp:security']\nconditions = ['" + condition + "']\n"
	}
	e, s := start(t, role("health", "resource cluster")+role("office", "client-ip 192.0.2.0/24")+role("registry", "resource tokens"))
	for _, name := range []string{"health", "office"} {
		b := signIn(t, e, name)
		for _, path := range s.Pages {
			p := b.Get(path)
			expect(t, p, p.Status, "!github", "!crawler", "!deployer", "!billing-bot", "!Nothing waits", "!No agent", "!No call", "!No live")
		}
	}
	registry := signIn(t, e, "registry")
	expect(t, registry.Get("/console"), 200, "not known", "!1 refused", "!last:")
	expect(t, registry.Get(s.Pages["preview"]), 200, "14 tokens", "!last minute")
	expect(t, signIn(t, e, "viewer").Post("/console/revoke", stop("subject", "billing-bot")), 403, "action revoke")
	expect(t, signIn(t, e, "revoker").Post("/console/revoke", stop("subject", "corp:sam")), 403, "revoke-credentials")

	dev := e.Browser(map[string]any{"sub": "alice", "groups": []string{"dev"}})
	expect(t, dev.Get("/console"), 403, "for operators")
	for _, name := range []string{"admin", "dev", ""} {
		expect(t, dev.Post("/console/role", url.Values{"role": {name}}), 403)
	}
	weak := e.Browser(consoletest.Sam())
	delete(weak.Claims, "amr")
	expect(t, weak.Submit(weak.Get("/console"), url.Values{"role": {"admin"}}), 403, "amr")
}

func TestAccessEnds(t *testing.T) {
	e := brokertest.Start(t, consoletest.Trust, authoritytest.Options{Authority: func(c *authority.Config) { c.LaxPolicy = false }})
	b := signIn(t, e, "viewer")
	b.Post("/signout", nil)
	b.Claims = map[string]any{"sub": "mallory"} // the next person at this browser still has the role's cookie
	expect(t, b.Get("/console"), 403, "for operators")

	b, root := signIn(t, e, "viewer"), e.Root()
	defer root.Close()
	must(root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "corp:sam", Reason: "left"}))
	b.Stop = func(u *url.URL) bool { return strings.HasPrefix(u.String(), e.Provider.URL) }
	expect(t, b.Get("/console"), 0)

	b = signIn(t, e, "viewer")
	e.Push("")
	expect(t, b.Get("/console"), 403, "for operators")
}

func TestAnotherSiteCannotPost(t *testing.T) {
	e, _ := start(t, "")
	b := signIn(t, e, "admin")
	form := stop("subject", "billing-bot")
	maps.Copy(form, url.Values{"role": {"viewer"}, "finding": {findingOf(e)}, "back": {"@evil.example"}})
	for _, b.Origin = range []string{"https://evil.example", "http://127.0.0.1:1", "null", ""} {
		for _, path := range []string{"revoke", "alerts", "role"} {
			expect(t, b.Post("/console/"+path, form), 403, "another site")
		}
	}
	b.Origin = e.URL
	expect(t, b.Post("/console/role", form), 200, "16 live tokens", "Open alerts")
}

// TestHostileText follows the links of all pages, after an agent wrote into each field.
func TestHostileText(t *testing.T) {
	const name = `"'><evil/onx=1></head>`
	e := brokertest.Start(t, consoletest.Trust)
	s := consoletest.Fill(t, e.Authority, e.Root(), name, name+"\u202e\u009b31m\u2028")
	b, seen := signIn(t, e, "viewer"), map[string]bool{}
	hostile := url.QueryEscape(name + "\x1b[2J\r\nlevel=INFO")
	for queue := []string{"/console", "/console/search?in=calls&q=" + hostile + "&agent=" + hostile, "/console/agent?subject=" + hostile}; len(queue) > 0; queue = queue[1:] {
		p := b.Get(queue[0])
		_, body, _ := strings.Cut(p.Body, "<body>")
		if p.Status > http.StatusBadRequest || strings.Contains(p.Body, "<evil") || strings.ContainsAny(body, "\u202e\u009b\u2028\x1b\r\n") {
			t.Fatalf("%s: status %d: %q", p.URL, p.Status, body)
		}
		if csp := p.Header.Get("Content-Security-Policy"); !strings.HasPrefix(csp, "default-src 'none'") || strings.Contains(csp, "unsafe") {
			t.Fatalf("%s has the policy %q", p.URL, csp)
		}
		for n := range must(html.Parse(strings.NewReader(body))).Descendants() {
			for _, a := range n.Attr {
				if a.Key == "href" && strings.HasPrefix(a.Val, "/console/") && a.Val != "/console/role" && !seen[a.Val] {
					seen[a.Val], queue = true, append(queue, a.Val)
				}
			}
		}
	}
	if !seen[s.Pages["history"]] || !seen[s.Pages["preview"]] {
		t.Error("the links do not reach all pages")
	}
	expect(t, b.Get("/console"), 200, name+"[U+202E][U+009B]31m[U+2028]")
}

func TestOverAFailover(t *testing.T) {
	e := brokertest.StartCluster(t, consoletest.Trust)
	e.Cluster.Mint(t, "files", "bot")
	b := signIn(t, e, "revoker")
	expect(t, b.Get("/console"), 200, "1 live token")
	old, follower := must(e.Cluster.Leader(t.Context())), must(e.Cluster.Followers(t.Context()))[1]
	e.Use(follower.Server)
	must(0, old.Stop())
	must(0, e.Cluster.WaitReady(t.Context()))
	expect(t, b.Post("/console/revoke", stop("subject", "bot")), 200)
	expect(t, b.Get("/console/agent?subject=bot"), 200, "No live token", "did not answer")
	expect(t, b.Get("/console/cluster"), 200, "needs attention", "does not answer")
}

// TestStaleNodeShowsNothing: a node that is cut off would not hear of a session's revocation.
func TestStaleNodeShowsNothing(t *testing.T) {
	const bound = 2 * time.Second
	e := brokertest.StartCluster(t, consoletest.Trust, authoritytest.Options{Bound: bound})
	e.Cluster.Mint(t, "files", "hidden-bot")
	follower := must(e.Cluster.Followers(t.Context()))[0]
	e.Use(follower.Server)
	b := signIn(t, e, "viewer")
	e.Cluster.Isolate(follower.Authority.NodeID())
	must(0, wait.Until(t.Context(), time.Millisecond, func() bool { return follower.Authority.Age() > bound }))
	expect(t, b.Get("/console"), 200, "stale_revocations", "!hidden-bot", "!No agent", "!Nothing waits")
}

func TestAuditSearchHasNoGaps(t *testing.T) {
	e, _ := start(t, "")
	for _, within := range []int64{1, 5, 1000} {
		var numbers []int64
		for before := int64(1 << 40); before != 0; {
			page := must(e.Authority.Audit().Search(t.Context(), `"action":"exchange"`, before, within, 3))
			for _, m := range page.Matches {
				numbers = append(numbers, -m.Number)
			}
			before = page.Next
		}
		if len(numbers) != 13 || !slices.IsSorted(numbers) {
			t.Errorf("within %d: %v", within, numbers)
		}
	}
}

func findingOf(e *brokertest.Env) string {
	return fmt.Sprint(e.Authority.Watch().Findings(api.FindingQuery{}).Findings[0].ID)
}

func TestTimelineOfANameThatJSONEscapes(t *testing.T) {
	const name = `CORP\"bot`
	e := brokertest.Start(t, consoletest.Trust)
	e.Mint(t, "files", name)
	expect(t, signIn(t, e, "viewer").Get("/console/agent?subject="+url.QueryEscape(name)), 200, "!Nothing happened")
}
