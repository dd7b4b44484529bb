package oauth_test

import (
	"encoding/json"
	"net/url"
	"strings"
	"sync"
	"testing"
)

func detailsOf(conditions ...string) string {
	b, _ := json.Marshal([]any{map[string]any{"type": "writ", "conditions": conditions}})
	return string(b)
}

func TestPersonTakesRightsAway(t *testing.T) {
	t.Parallel()
	f := start(t)
	p := f.open()
	o := f.redeem(f.allow(p, "action:corp", "write", "resource1:corp", "docs/**", "only:corp", "docs/my plan", "calls:corp", "5", "ttl", "600")).ok()
	o = f.refresh(o).ok()
	for _, want := range []string{"|action write|", "|resource docs/**|", `|resource "docs/my plan"|`, "|max-calls 5 "} {
		if !strings.Contains(o.conditions(), want) || o.ExpiresIn > 600 {
			t.Errorf("%s for %d s, want %s", o.conditions(), o.ExpiresIn, want)
		}
	}
	for _, change := range [][]string{
		{"action:corp", ""}, {"action:corp", "delete"}, {"resource1:corp", "**"}, {"audience", "mail"}, {"only:corp", "../a"}, {"calls:corp", "-1"}, {"ttl", "0"},
	} {
		expect(t, f.press(p, change...), 403, "Nothing was done")
	}
	again := f.press(p, "action:corp", "read", "only:corp", "../a") // the page must not bring write back
	f.redeem(f.allow(again, "only:corp", "")).is("", `"scope":"read"`)
	if o := f.redeem(f.allow(f.open("ttl", "300"), "ttl", "86400")).ok(); o.ExpiresIn > 300 {
		t.Errorf("the form made the lifetime %d s", o.ExpiresIn)
	}
	if q := f.press(p, "decision", "").URL.Query(); q.Get("error") != "access_denied" || q.Get("iss") != f.URL || q.Get("state") != "a&b" || q.Has("code") {
		t.Errorf("without a yes: %v", q)
	}

	f.client = "writ-cli"
	p = f.open("resource", "", "redirect_uri", "http://127.0.0.1:1/callback", "dpop_jkt", f.newKey(), "authorization_details", detailsOf("for corp action read"))
	expect(t, p, 200, "At corp", "At mail", "a program on this computer")
	if o := f.redeem(f.allow(p, "audience", "mail")).ok(); !strings.Contains(o.conditions(), "|resource audiences/mail/tokens|holder ") || o.RefreshToken != "" {
		t.Errorf("the login has %s", o.conditions())
	}
}

func TestConsentInAnotherBrowser(t *testing.T) {
	t.Parallel()
	f := start(t)
	own, yes := f.open(), url.Values{"decision": {"allow"}}
	mallory := f.Browser(map[string]any{"sub": "mallory", "groups": []string{"dev"}})
	expect(t, f.alice.Submit(mallory.Get(f.address()), yes), 403, "another sign-in")
	expect(t, f.press(own, "request", f.allow(own)), 400, "not made here")
	f.alice.Origin = "https://app.example"
	expect(t, f.alice.Submit(own, yes), 403, "another site")
}

func TestNoOpenRedirect(t *testing.T) {
	t.Parallel()
	f := start(t)
	for _, uri := range []string{
		"http://app.example/", "http://127.0.0.1.evil.example/", "http://127.0.0.1@evil.example/", `https://app.example\@evil.example/`, "//evil.example", "https:///evil.example",
		"https:evil.example", "javascript://x/%0aalert(1)", "cursor://app/callback", "https://аpp.example/", "https://%d0%b0pp.example/", appCallback + "#x", appCallback + "?code=x", "",
	} {
		f.register("App", uri).is("invalid_redirect_uri", "")
	}
	f.register(strings.Repeat("x", 101), appCallback).is("invalid_client_metadata", "")
	f.Push(filesTrust + "[clients]\nschemes = ['cursor']")
	f.client = f.register("App", appCallback, "http://127.0.0.1:5/cb?x=1", "cursor://app/callback", "other://app").ok().Client
	f.allow(f.open("redirect_uri", "http://127.0.0.1:6/cb?x=1"))
	f.allow(f.open("redirect_uri", "cursor://app/callback"))
	f.Push(filesTrust)
	for _, uri := range []string{
		"https://evil.example/callback", appCallback + "/", appCallback + "/../x", appCallback + "?x", "https://app.example:8443/callback",
		"http://localhost:5/cb?x=1", "http://127.0.0.1:5/cb", "cursor://app/callback", "",
	} {
		if p := f.open("redirect_uri", uri); p.Status != 400 || strings.Contains(p.Body, `id="back"`) {
			t.Errorf("%s: %d at %s", uri, p.Status, p.URL)
		}
	}
	expect(t, f.open("client_id", "writ-cli"), 400, "not one of this client's")
	expect(t, f.alice.Get(f.address()+"&redirect_uri=https://evil.example"), 400, "twice")

	// An error waits for a click, although the address is the client's.
	for _, c := range [][]string{
		{"unsupported_response_type", "response_type", "token"},
		{"invalid_request", "code_challenge", ""},
		{"invalid_request", "code_challenge_method", "plain"},
		{"consent_required", "prompt", "none"},
		{"invalid_target", "resource", "https://files.example"},
		{"invalid_target", "resource", ""},
		{"invalid_target", "resource", "", "audience", "writ"},
		{"access_denied", "resource", "https://bank.example"},
		{"access_denied", "role", "viewer"},
		{"invalid_scope", "scope", "delete"},
		{"invalid_authorization_details", "authorization_details", `[{"type":"writ","actions":["read"]}]`},
		{"invalid_", "authorization_details", detailsOf("agent builder")},
	} {
		if p := f.open(c[1:]...); p.Status < 400 || !strings.Contains(p.Body, appCallback+"?error="+c[0]) || !strings.Contains(p.Body, "iss=http") {
			t.Errorf("%v: %d at %.40s: %s", c, p.Status, p.URL, p.Text())
		}
	}
}

func TestConsentShowsHostileText(t *testing.T) {
	t.Parallel()
	f := start(t)
	const markup, hidden = "<img src=x>", "\u202e\u200b"
	f.client = f.register(markup+hidden+"\x1b\n", appCallback).ok().Client
	expect(t, f.open(), 200, markup+"[U+202E][U+200B][U+001B][U+000A]")
	expect(t, f.open("scope", "read <img>", "authorization_details", detailsOf(`argument x is "`+markup+hidden+`"`, "resource <img>")), 200, "only if the argument")
	login := []string{"client_id", "writ-cli", "resource", "", "redirect_uri", "http://127.0.0.1:1/callback", "dpop_jkt", f.newKey()}
	for _, text := range []string{"<img>", `">` + markup, "<img>" + hidden, "\x1b[2J\r\n"} {
		changes := [][]string{{"authorization_details", detailsOf("resource " + text)}, {"authorization_details", detailsOf("argument " + text + " is " + text)}}
		for name := range strings.FieldsSeq("client_id redirect_uri state scope resource audience role agent host ttl dpop_jkt") {
			changes = append(changes, []string{name, text}, append(login, name, text))
		}
		var wg sync.WaitGroup // pages share their quorum reads
		for _, change := range changes {
			wg.Go(func() {
				if p := f.open(change...); p.Status >= 500 || strings.Contains(p.Body, "<img") || strings.ContainsAny(p.Text()+p.URL.Query().Get("error_description"), hidden+"\x1b") {
					t.Errorf("%q: %d %q", change, p.Status, p.Text())
				}
			})
		}
		wg.Wait()
	}
}
