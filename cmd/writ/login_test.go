package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/oidc/oidctest"
	"github.com/writ-dev/writ/caveats/pop"
)

// scriptProvider starts an identity provider at $PROVIDER.
// With "FILE CLAIMS", it also writes a token.
func scriptProvider(ts *testscript.TestScript, _ bool, args []string) {
	p := oidctest.Run()
	ts.Defer(p.Close)
	ts.Setenv("PROVIDER", p.URL)
	if len(args) == 2 {
		var claims map[string]any
		ts.Check(json.Unmarshal([]byte(args[1]), &claims))
		ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(p.Sign("", claims)+"\n"), 0o600))
	}
}

// scriptTB lets a browser fail a script.
type scriptTB struct {
	testing.TB
	ts *testscript.TestScript
}

func (scriptTB) Helper()                             {}
func (scriptTB) Context() context.Context            { return context.Background() }
func (s scriptTB) Fatal(args ...any)                 { s.ts.Fatalf("%v", args) }
func (s scriptTB) Fatalf(format string, args ...any) { s.ts.Fatalf(format, args...) }

// scriptLogin is "login CLAIMS FORM ARGUMENTS…". It runs writ login, signs in at $PUBLIC with the
// claims, and changes the consent form as the query FORM says.
func scriptLogin(ts *testscript.TestScript, neg bool, args []string) {
	var claims map[string]any
	ts.Check(json.Unmarshal([]byte(args[0]), &claims))
	changes, err := url.ParseQuery(args[1])
	ts.Check(err)
	writ, err := lookPath(ts.Getenv("PATH"), "writ")
	ts.Check(err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, writ, append([]string{"login", "-o", "json"}, args[2:]...)...)
	cmd.Env, cmd.Stdout = append(environ(ts), "BROWSER=true", envKeyStore+"=file"), ts.Stdout()
	stderr, err := cmd.StderrPipe()
	ts.Check(err)
	ts.Check(cmd.Start())
	var told map[string]string
	var said bytes.Buffer
	if ts.Check(json.NewDecoder(io.TeeReader(stderr, &said)).Decode(&told)); told["open"] == "" {
		ts.Fatalf("writ login: %v", told)
	}
	b := brokertest.NewBrowser(scriptTB{ts: ts}, ts.Getenv("PUBLIC"), ts.Getenv("PROVIDER"), claims)
	p := b.Get(told["open"])
	if told["user_code"] != "" {
		p = b.Submit(p, url.Values{"user_code": {told["user_code"]}})
	}
	if _, fields := p.Form(); fields != nil {
		p = b.Submit(p, changes)
	}
	if ts.Logf("%s", p.Text()); p.Status == 0 {
		forged := func(name string) string { return strings.Replace(p.URL.String(), name, name+"x", 1) }
		for _, address := range []string{forged("state="), forged("iss="), p.URL.String()} {
			answer, err := http.Get(address)
			ts.Check(err)
			if answer.Body.Close(); (answer.StatusCode == http.StatusOK) != (address == p.URL.String()) {
				ts.Fatalf("%s: %s", address, answer.Status)
			}
		}
	}
	_, _ = io.Copy(ts.Stderr(), io.MultiReader(&said, stderr))
	if err := cmd.Wait(); (err != nil) != neg {
		ts.Fatalf("writ login: %v", err)
	}
}

// TestEndedLogin: a run must not turn to the background process, which has other keys.
func TestEndedLogin(t *testing.T) {
	e, home := brokertest.Start(t, ""), t.TempDir()
	var out bytes.Buffer
	a := newApp(nil, &out, &out, func(key string) string { return map[string]string{envHome: home}[key] })
	for name, conditions := range map[string][]string{"operator": nil, "grant": {"action exchange", "resource audiences/corp/tokens"}} {
		l := &login{URL: e.URL, dir: filepath.Join(home, "logins", name)}
		l.Addrs, l.CAFingerprint = []string{e.Addr}, e.CAFingerprint
		if err := errors.Join(os.MkdirAll(l.dir, 0o700), l.parse(e.Mint(t, "writ", "alice", conditions...).Token), l.save(), os.WriteFile(l.keyFile(), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	a.now = func() time.Time { return time.Now().Add(time.Hour) }
	if _, _, err := a.grantConfig(t.Context(), new(grantOptions), nil); !errors.Is(err, errLoginEnded) {
		t.Errorf("a run: %v", err)
	}
	if a.run(t.Context(), []string{"service", "list"}); !strings.Contains(out.String(), "the login has ended") {
		t.Errorf("an operator's command: %s", &out)
	}
	if other := (&connection{addrs: []string{e.Addr}, fingerprint: strings.Repeat("0", 64)}); len(other.logins(a)) > 0 {
		t.Error("a login counts for another authority")
	}
	// Only this machine's clock says that the logins have ended.
	all := a.logins()
	a.run(t.Context(), []string{"logout"})
	for _, l := range all {
		if _, err := e.Authority.Identity(l.content.Identifier.ID); err == nil {
			t.Error("a login is valid after writ logout")
		}
	}
}

// TestRelayedDeviceCode: a hostile authority shows a code that it got from the person's real one.
func TestRelayedDeviceCode(t *testing.T) {
	hostile := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"user_code":"BCDF-GHJK","verification_uri":"https://writ.corp.example/device","interval":1}`)
	}))
	defer hostile.Close()
	key, err := pop.GenerateKey(pop.Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	f := &loginFlow{newApp(nil, &out, &out, func(string) string { return "" }), hostile.URL, key}
	if _, err := f.onOtherDevice(t.Context(), url.Values{}); err == nil || out.Len() > 0 {
		t.Errorf("%v, after %s", err, &out)
	}
}
