//go:build clients

package clients

import (
	"bufio"
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

//go:embed browser.mjs
var browserScript string

// untilEOF starts a program that ends with its standard input, at the end of the test.
func untilEOF(t *testing.T, name string, args ...string) (io.Writer, *bufio.Reader) {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.Stderr, cmd.Env = installed(t), os.Stderr, append(os.Environ(), "HOME="+t.TempDir())
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := cmp.Or(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	})
	return in, bufio.NewReader(out)
}

// browser is one tab of Chromium. It reaches only this machine.
type browser struct {
	t   *testing.T
	in  *json.Encoder
	out *json.Decoder
}

func chromium(t *testing.T) *browser {
	t.Helper()
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatal(err)
	}
	in, out := untilEOF(t, "node", "--input-type=module", "-e", browserScript, path)
	return &browser{t, json.NewEncoder(in), json.NewDecoder(out)}
}

// do runs the body of an async function of Playwright's page and args, and returns its result.
func (b *browser) do(script string, args ...string) string {
	b.t.Helper()
	var result struct{ Value, Error string }
	if err := cmp.Or(b.in.Encode(map[string]any{"script": script, "args": args}), b.out.Decode(&result)); err != nil || result.Error != "" {
		b.t.Fatalf("%s: %v: %s", script, err, result.Error)
	}
	return result.Value
}

func (b *browser) open(address string) {
	b.t.Helper()
	b.do(`await page.goto(args[0])`, address)
}

func (b *browser) press(button string) {
	b.t.Helper()
	b.do(`await page.getByRole("button", {name: args[0]}).click()`, button)
}

// see waits for a text, and returns the text of the whole page.
func (b *browser) see(text string) string {
	b.t.Helper()
	return b.do(`await page.getByText(args[0]).first().waitFor(); return page.innerText("body")`, text)
}

// signIn fills in the provider's form. The user alice+dev is corp:alice in the group corp:dev.
func (b *browser) signIn(user string) {
	b.t.Helper()
	b.do(`await page.fill("#username", args[0]); await page.fill("#password", "secret")`, user)
	b.press("Login")
}

// screenshot saves the page, wide and light, and narrow and dark, if SCREENSHOTS names a directory.
func (b *browser) screenshot(name string) {
	b.t.Helper()
	if dir := os.Getenv("SCREENSHOTS"); dir != "" {
		b.do(`for (const [colorScheme, width] of [["dark", 380], ["light", 900]]) {
			await page.emulateMedia({colorScheme});
			await page.setViewportSize({width, height: 600});
			await page.screenshot({path: args[0] + "-" + colorScheme + ".png", fullPage: true, animations: "disabled", caret: "initial"});
		}`, filepath.Join(dir, name))
	}
}

// withProvider starts zitadel's provider, and returns its URL. It pushes a trust file that has the
// provider as [issuer.corp], followed by trust.
func (a *authority) withProvider(t *testing.T, trust string) string {
	t.Helper()
	_, out := untilEOF(t, filepath.Join(installed(t), "provider"), a.env["WRIT_LOGIN_URL"]+"/signin/corp/callback")
	line, err := out.ReadString('\n')
	issuer, file := strings.TrimSpace(line), filepath.Join(t.TempDir(), "trust.toml")
	if err := cmp.Or(err, os.WriteFile(filepath.Join(a.env["WRIT_CLIENT_SECRETS"], "corp"), []byte("s&cret\n"), 0o600),
		os.WriteFile(file, fmt.Appendf(nil, "[issuer.corp]\nurl = %q\nclient_id = \"writ\"\n%s", issuer, trust), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := a.writ("", "trust", "push", file); err != nil {
		t.Fatal(err)
	}
	return issuer
}
