package broker_test

import (
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/oidc/oidctest"
	"github.com/writ-dev/writ/capability/revocation"
)

type claims = map[string]any

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expect(t *testing.T, p *brokertest.Page, status int, text string) {
	t.Helper()
	if p.Status != status || !strings.Contains(p.Text(), text) {
		t.Fatalf("%s: %d %q, want %d %q", p.URL.Path, p.Status, p.Text(), status, text)
	}
}

// until opens an address, and returns the first address on the way whose path ends with suffix.
func until(b *brokertest.Browser, address, suffix string) *url.URL {
	b.Stop = func(u *url.URL) bool { return strings.HasSuffix(u.Path, suffix) }
	defer func() { b.Stop = nil }()
	return b.Get(address).URL
}

func signedIn(b *brokertest.Browser) bool { return until(b, "/", "/authorize").Path == "/" }

// thief returns a browser with a copy of another's cookies.
func thief(e *brokertest.Env, of *brokertest.Browser) *brokertest.Browser {
	b := e.Browser(nil)
	u, _ := url.Parse(e.URL)
	b.Jar.SetCookies(u, of.Jar.Cookies(u))
	return b
}

func with(u *url.URL, name string, values ...string) string {
	changed, q := *u, u.Query()
	q[name] = values
	changed.RawQuery = q.Encode()
	return changed.String()
}

// needing adds a page that needs a certain sign-in.
func needing(e *brokertest.Env, path string, need broker.Need) {
	b := e.Server.Broker()
	b.Page("GET "+path, func(w http.ResponseWriter, r *http.Request) error {
		need := need
		need.Return = r.Form.Get("return")
		s, err := b.Require(w, r, need)
		if s == nil {
			return err
		}
		return page.Message(w, "Welcome", s.Name())
	})
}

func TestSessionEnds(t *testing.T) {
	e := brokertest.Start(t, "")
	root := e.Root()
	defer root.Close()
	for _, c := range []struct {
		name string
		end  func(*brokertest.Browser)
	}{
		{"signing out", func(b *brokertest.Browser) { expect(t, b.Submit(b.Get("/"), nil), 200, "signed out") }},
		{"a revocation", func(*brokertest.Browser) {
			_, err := root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "corp:alice", Reason: "test"})
			check(t, err)
		}},
		{"new keys", func(*brokertest.Browser) {
			sealed, err := e.Server.Broker().Seal("test", 1, 0)
			check(t, err)
			_, err = e.Authority.ResetRoot(t.Context(), true)
			if check(t, err); e.Server.Broker().Open("test", sealed, new(int)) == nil {
				t.Error("the sealing key stayed the same")
			}
			e.Push("")
		}},
	} {
		b := e.Browser(claims{"sub": "alice", "email": "alice@corp.example", "email_verified": true})
		expect(t, b.Get("/"), 200, "Signed in as alice@corp.example")
		copied := thief(e, b)
		if !signedIn(copied) {
			t.Fatal("the cookie is not the session")
		}
		if c.end(b); signedIn(copied) {
			t.Errorf("a copy of the cookie works after %s", c.name)
		}
	}
}

func TestCallbackCountsOnceInOneBrowser(t *testing.T) {
	e := brokertest.Start(t, "")
	alice, mallory := e.Browser(claims{"sub": "alice"}), e.Browser(claims{"sub": "mallory"})
	hers := func() *url.URL { return until(alice, "/", "/callback") }
	his := func() *url.URL { return until(mallory, "/", "/callback") }
	first, otherTab, before := hers(), hers(), e.Authority.Metrics().AuditSize

	expect(t, alice.Get(his().String()), 400, "did not begin in this browser")
	expect(t, mallory.Get(first.String()), 400, "did not begin in this browser")
	expect(t, mallory.Get(with(his(), "code", hers().Query().Get("code"))), 403, "refused the code")
	u := hers()
	expect(t, alice.Get(with(u, "state", u.Query().Get("state")+"0")), 400, "did not begin")
	expect(t, alice.Get(with(hers(), "state")), 400, "did not begin")
	expect(t, mallory.Post("/signin", url.Values{"sealed": {mallory.Jar.Cookies(u)[0].Value}}), 400, "not made here")
	expect(t, e.Browser(nil).Get("/"), 403, "access_denied")
	for claim, want := range map[string]string{"nonce": "nonce", "azp": "azp", "aud": "audience", "iss": "issuer"} {
		expect(t, e.Browser(claims{"sub": "alice", claim: "other"}).Get("/"), 403, want)
	}
	if e.Authority.Metrics().AuditSize != before {
		t.Error("strangers wrote to the log")
	}

	copied := thief(e, alice)
	expect(t, alice.Get(first.String()), 200, "corp:alice")
	expect(t, alice.Get(first.String()), 400, "already finished")
	expect(t, copied.Get(first.String()), 403, "refused the code")
	expect(t, alice.Get(otherTab.String()), 200, "corp:alice")
}

func TestMixedUpIssuers(t *testing.T) {
	evil := oidctest.New(t)
	e := brokertest.Start(t, "[issuer.evil]\nclient_id = 'writ'\nurl = '"+evil.URL+"'")
	b := e.Browser(claims{"sub": "alice"})
	_, need, _ := strings.Cut(b.Get("/").Body, "/signin/corp")
	need, _, _ = strings.Cut(need, `"`)
	// The person chooses evil, which sends the browser on to corp to get a code of corp's.
	mixedUp := func() *url.URL {
		u := b.Get("/signin/evil" + need).URL
		u.Host = strings.TrimPrefix(e.Provider.URL, "http://")
		return u
	}
	expect(t, b.Get(with(mixedUp(), "redirect_uri", e.URL+"/signin/corp/callback")), 400, "did not begin")
	expect(t, b.Get(mixedUp().String()), 403, "another issuer")
	expect(t, b.Get(with(until(b, mixedUp().String(), "/callback"), "iss")), 403, "another issuer")

	atEvil := brokertest.NewBrowser(t, e.URL, evil.URL, claims{"sub": "alice"})
	expect(t, atEvil.Get("/signin/evil"+need), 200, "evil:alice")
	needing(e, "/corp", broker.Need{Issuer: "corp"})
	if p := atEvil.Get("/corp"); !strings.HasPrefix(p.URL.String(), e.Provider.URL) {
		t.Errorf("another issuer's session led to %s", p.URL)
	}
	e.Push("")
	if signedIn(atEvil) {
		t.Error("a session outlived its issuer")
	}
}

func TestStepUp(t *testing.T) {
	e := brokertest.Start(t, "")
	for _, c := range []struct {
		need             broker.Need
		parameter, asked string
		claim            string
		weak, strong     any
	}{
		{broker.Need{ACR: []string{"gold", "silver"}}, "acr_values", "gold silver", "acr", "tin", "silver"},
		{broker.Need{AMR: []string{"hwk"}}, "prompt", "login", "amr", []string{"pwd"}, []string{"pwd", "hwk"}},
		{broker.Need{MaxAge: time.Hour}, "max_age", "1800", "auth_time", time.Now().Unix() - 3700, time.Now().Unix()},
	} {
		needing(e, "/"+c.claim, c.need)
		b := e.Browser(claims{"sub": "alice", c.claim: c.weak})
		expect(t, b.Get("/"), 200, "corp:alice")
		for _, b.Claims[c.claim] = range []any{c.weak, nil} {
			expect(t, b.Get("/"+c.claim), 403, c.claim)
		}
		if got := e.Provider.Asked().Get(c.parameter); got != c.asked {
			t.Errorf("%s=%s, want %s", c.parameter, got, c.asked)
		}
		b.Claims[c.claim] = c.strong
		expect(t, b.Get("/"+c.claim), 200, "Welcome")
	}
}

func TestReturnStaysHere(t *testing.T) {
	e := brokertest.Start(t, "")
	needing(e, "/page", broker.Need{})
	for _, to := range []string{"//evil.invalid", "https://evil.invalid", "@evil.invalid", ".evil.invalid", `/\evil.invalid`, "///evil.invalid/../"} {
		if p := e.Browser(claims{"sub": "alice"}).Get("/page?return=" + url.QueryEscape(to)); "http://"+p.URL.Host != e.URL {
			t.Errorf("%s led to %s", to, p.URL)
		}
	}
	b, long := e.Browser(claims{"sub": "alice"}), "/page?x="+strings.Repeat("x", 8000)
	expect(t, b.Get(long+long), 400, "8 KiB")
	for range 20 { // unfinished sign-ins must not make the header too large
		until(b, long, "/authorize")
	}
	if p := b.Get(long); p.Status != 200 || p.URL.RequestURI() != long {
		t.Errorf("a long address ended with %d at %.80s", p.Status, p.URL)
	}
}

func TestHostileRequests(t *testing.T) {
	e := brokertest.Start(t, "")
	e.Server.Broker().API("POST /echo", func(w http.ResponseWriter, r *http.Request) { w.Header()["Echo"] = r.Header["Cookie"] })
	b := e.Browser(claims{"sub": "alice"})
	home := b.Get("/")
	expect(t, b.Submit(home, url.Values{"x": {strings.Repeat("x", 128<<10)}}), 413, "128 KiB")
	for _, b.Origin = range []string{"", "null", e.Provider.URL, e.URL + ".evil.invalid"} {
		expect(t, b.Submit(home, nil), 403, "another site")
	}
	if b.Post("/echo", nil).Header.Get("Echo") != "" {
		t.Error("a route that is open to other sites got the cookies")
	}
	expect(t, b.Get("/metrics"), 404, "")
	expect(t, b.Get("/v1/status"), 404, "")
}

func TestSignInOverAFailover(t *testing.T) {
	e := brokertest.StartCluster(t, "")
	alice, bob := e.Browser(claims{"sub": "alice"}), e.Browser(claims{"sub": "bob"})
	expect(t, alice.Get("/"), 200, "corp:alice")
	halfway := until(bob, "/", "/callback")
	leader, err := e.Cluster.Leader(t.Context())
	check(t, err)
	check(t, leader.Kill())
	e.Use(e.Cluster.Running()[1].Server)
	expect(t, bob.Get(halfway.String()), 200, "corp:bob")
	copied := thief(e, alice)
	expect(t, alice.Post("/signout", nil), 200, "signed out")
	if e.Use(e.Cluster.Running()[0].Server); signedIn(copied) || !signedIn(bob) {
		t.Error("the other node does not know which sessions are live")
	}
}

func TestSealEnds(t *testing.T) {
	var ahead atomic.Int64
	b := authoritytest.Start(t, authoritytest.Options{Authority: func(c *authority.Config) {
		c.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	}}).Server.Broker()
	sealed, err := b.Seal("code", 1, time.Hour)
	check(t, err)
	check(t, b.Open("code", sealed, new(int)))
	if b.Open("session", sealed, new(int)) == nil {
		t.Error("a text was opened for another purpose")
	}
	if ahead.Store(int64(2 * time.Hour)); b.Open("code", sealed, new(int)) == nil {
		t.Error("a text was opened after its end")
	}
}

func FuzzOpen(f *testing.F) {
	b := authoritytest.Start(f).Server.Broker()
	sealed, err := b.Seal("code", 1, 0)
	check(f, err)
	for _, end := range []string{"", "\n", "=", "A"} {
		f.Add(uint(len(sealed)), end)
		f.Add(uint(32), end)
	}
	f.Fuzz(func(t *testing.T, keep uint, end string) {
		text := sealed[:min(keep, uint(len(sealed)))] + end
		if err := b.Open("code", text, new(int)); (err == nil) != (text == sealed) {
			t.Errorf("%q: %v", text, err)
		}
	})
}
