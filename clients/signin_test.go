//go:build clients

package clients

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

const signInRoles = `
[role.dev]
groups = ["corp:dev"]
conditions = ["for files resource reports/**"]
[role.viewer]
groups = ["corp:dev"]
[role.admin]
groups = ["corp:dev"]
`

// laptop is the environment of a person who knows only the public URL.
type laptop struct {
	t   *testing.T
	env []string
}

func (a *authority) laptop(t *testing.T, env ...string) laptop {
	bin, err := filepath.Abs("../bin")
	if err != nil {
		t.Fatal(err)
	}
	return laptop{t, append(env, "HOME="+t.TempDir(), "PATH="+bin+":"+os.Getenv("PATH"), "WRIT_LOGIN_URL="+a.env["WRIT_LOGIN_URL"])}
}

// login runs a script that begins with writ login. It calls person with the address and the code
// that the command shows. The remaining output must contain each wanted text.
func (l laptop) login(script string, person func(address, code string), wants ...string) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "timeout", "120", "sh", "-euc", "exec 2>&1; "+script)
	cmd.Env, cmd.Dir, cmd.Cancel = l.env, l.t.TempDir(), func() error { return cmd.Process.Signal(os.Interrupt) }
	pipe, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		l.t.Fatal(err)
	}
	out, lines := bufio.NewReader(pipe), make([]string, 4)
	for i := range lines {
		lines[i], _ = out.ReadString('\n')
	}
	l.t.Log(strings.Join(lines, ""))
	person(strings.TrimSpace(lines[2]), strings.TrimSpace(lines[3]))
	rest, _ := io.ReadAll(out)
	if l.t.Logf("%s", rest); cmd.Wait() != nil {
		l.t.Fatalf("%s: %s", script, cmd.ProcessState)
	}
	for _, want := range wants {
		if !strings.Contains(string(rest), want) {
			l.t.Errorf("%s: the output lacks %q", script, want)
		}
	}
}

// firstToken is a script that shows the first token of a run.
const firstToken = `writ key new --out key; writ grant serve --audience files --holder key --out token &
	while ! test -s token; do kill -0 $!; sleep 0.1; done; writ inspect < token; kill $!; wait; `

func TestSignInWithChromium(t *testing.T) {
	a := start(t, "--tpm")
	a.withProvider(t, signInRoles)
	b, public, alice := chromium(t), a.env["WRIT_LOGIN_URL"], a.laptop(t, "WRIT_KEY_STORE=file")
	allow := func(address, _ string) {
		b.open(address)
		b.press("Allow")
		b.see("Go back to your terminal")
	}

	alice.login(`writ login --with files -c 'action edit read' -c 'resource reports/q3.md' --ttl 10m; `+firstToken, func(address, _ string) {
		b.open(address)
		b.signIn("alice+dev")
		b.see("reports/q3.md")
		b.screenshot("consent")
		if got := b.do(`return page.locator(".actions").evaluate(e => {
			e.style.display = "none"; e.offsetTop; e.style.display = "";
			e.getAnimations()[0].currentTime = 990;
			return getComputedStyle(e).visibility })`); got != "hidden" {
			t.Errorf("in the first second, the buttons are %s", got)
		}
		b.do(`await page.getByRole("checkbox", {name: "edit"}).uncheck()`)
		b.press("Allow")
		b.see("Go back to your terminal")
	}, "corp:alice is signed in", "action read\n", "resource reports/**")

	typeCode := func(address, code string) {
		b.open(address)
		b.do(`await page.getByLabel("Code").fill(args[0])`, strings.ToLower(code))
		b.screenshot("device")
		b.press("Continue")
	}
	alice.login(`writ login --device --role viewer; writ grant list`, func(address, code string) {
		typeCode(address, code)
		b.see(code)
		b.screenshot("device-consent")
		b.press("Allow")
		b.see("The machine is signed in")
	}, "as an operator")

	// The provider knows only passwords. The step-up also has to leave the broker after a form.
	alice.login(`! writ login --device --role admin`, func(address, code string) {
		typeCode(address, code)
		b.signIn("alice+dev")
		b.see("second factor")
		b.screenshot("refused")
	}, "second factor")

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "p.rego"), []byte(`package writ
decision := {"allow": false, "reason": "Use a browser."} if { input.origin.flow == "device"
} else := {"allow": true, "require": ["attested dev"], "sign_in": {"amr": ["pwd"], "max_age": 3600}} if { input.origin.flow == "login"
} else := {"allow": true}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := a.writ("", "policy", "push", dir); err != nil {
		t.Fatal(err)
	}
	alice.login(`! writ login --device`, typeCode, "Use a browser")
	alice.login(`! writ login`, allow, "not in a TPM")
	attested := a.laptop(t, "WRIT_TPM="+a.env["WRIT_TPM"], "WRIT_TPM_DIR="+a.env["WRIT_TPM_DIR"])
	attested.login(`writ login; writ grant serve --audience files --socket s &
		while ! test -S s; do kill -0 $!; sleep 0.1; done
		curl -sS --unix-socket s 'http://writ/headers?method=GET&url=https://files.invalid/' | grep -o 'writ_[^"]*' | writ inspect; kill $!; wait`, allow, " device ")
	attested.login(`writ login --role viewer; writ device list; writ logout`, allow, "not signed in")

	// Another port of this host is the same site, so the browser sends the cookie.
	evil := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<iframe src="%s"></iframe><form method="post" action="%[1]s/signout"><button>Win</button></form>`, public)
	}))
	defer evil.Close()
	b.open(evil.URL)
	if framed := b.do(`return page.frames()[1].url()`); !strings.HasPrefix(framed, "chrome-error:") {
		t.Errorf("another site framed %s", framed)
	}
	b.press("Win")
	b.see("sent from another site")
	b.open(public)
	b.screenshot("home")
	b.press("Sign out")
	b.see("You are signed out")
}

func signInByHTTP(public, provider, user string) error {
	jar, _ := cookiejar.New(nil)
	c := &http.Client{Jar: jar, Timeout: time.Minute}
	form, err := c.Get(public)
	if err != nil {
		return err
	}
	form.Body.Close()
	home, err := c.PostForm(provider+"login/username", url.Values{"id": form.Request.URL.Query()["authRequestID"], "username": {user}, "password": {"secret"}})
	if err != nil {
		return err
	}
	defer home.Body.Close()
	if body, _ := io.ReadAll(home.Body); !strings.Contains(string(body), "corp:"+user) {
		return fmt.Errorf("%s is not signed in: %s", user, body)
	}
	return nil
}

func TestSignInWhileKeysRotate(t *testing.T) {
	a := start(t)
	provider := a.withProvider(t, "")
	var people errgroup.Group
	var signIns, rotations atomic.Int32
	for _, user := range []string{"alice", "bob", "carol", "dave"} {
		people.Go(func() error {
			for range 50 {
				if err := signInByHTTP(a.env["WRIT_LOGIN_URL"], provider, user); err != nil {
					return err
				}
				if signIns.Add(1)%25 == 0 && rotations.Add(1) <= 5 {
					answer, err := http.PostForm(provider+"rotate", nil)
					if err != nil {
						return err
					}
					if answer.Body.Close(); answer.StatusCode != http.StatusOK {
						return fmt.Errorf("rotating: %s", answer.Status)
					}
				}
			}
			return nil
		})
	}
	if err := people.Wait(); err != nil {
		t.Fatal(err)
	}
}
