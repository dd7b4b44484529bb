//go:build clients

package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/internal/consoletest"
)

// inspectPage returns the faults that axe-core finds, and those of the layout.
const inspectPage = `
const faults = [];
await page.evaluate((await import("axe-core")).default.source);
await page.evaluate(() => document.getAnimations().forEach((a) => a.finish()));
for (const [colorScheme, width] of [["dark", 360], ["light", 1280]]) {
	await page.emulateMedia({colorScheme});
	await page.setViewportSize({width, height: 300});
	for (const v of (await page.evaluate(() => axe.run())).violations) faults.push(colorScheme + ": " + v.id + ": " + v.nodes[0].html);
	if (await page.evaluate(() => document.documentElement.scrollWidth) > width) faults.push("wider than " + width);
	if (await page.evaluate(() => getComputedStyle(document.querySelector("nav")).display) != "flex") faults.push("no style");
	if (args[0]) await page.screenshot({path: args[0] + "/" + args[1] + "-" + colorScheme + ".png", fullPage: true, caret: "initial", clip: {x: 0, y: 0, width, height: 1000}});
}
return faults.join("\n")`

// attack lets another site's page post a revocation. It has the console's host, so the browser
// sends the cookies.
func (b *browser) attack(origin string) {
	b.t.Helper()
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<html><form method="post" action="%s/console/revoke"><input name="kind" value="subject"><input name="name" value="billing-bot">
<input name="reason" value="x"><button>Win</button></form>`, origin)
	}))
	defer site.Close()
	b.open(origin[:strings.LastIndex(origin, ":")] + site.URL[strings.LastIndex(site.URL, ":"):])
	b.press("Win")
	b.see("sent from another site")
}

func TestConsole(t *testing.T) {
	e := brokertest.StartCluster(t, consoletest.Trust)
	s := consoletest.Fill(t, consoletest.Must(e.Cluster.Leader(t.Context())).Authority, e.Cluster.Root(), "", "")
	e.Provider.SignInAs(consoletest.Sam())
	b := chromium(t)
	b.open(e.URL + "/console")
	b.press("Continue as admin")
	b.see("Agents at work")
	for name, path := range s.Pages {
		b.open(e.URL + path)
		if faults := b.do(inspectPage, os.Getenv("SCREENSHOTS"), name); faults != "" {
			t.Errorf("%s:\n%s", name, faults)
		}
	}
	b.attack(e.URL)

	// The policy stops a script that got into a page.
	b.open(e.URL + "/console")
	b.do(`await page.evaluate(() => new Promise((refused, ran) => {
		window.ran = ran;
		addEventListener("securitypolicyviolation", () => refused());
		document.body.append(Object.assign(document.createElement("script"), {text: "ran('the script ran')"}));
	}))`)

	e.Cluster.Mint(t, "files", "newcomer")
	b.do(`await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")))`)
	if strings.Contains(b.see("1 new"), "newcomer") {
		t.Error("a new row did not wait")
	}
	b.press("1 new")
	b.see("newcomer")

	// An operator finds and stops a grant with the keyboard alone.
	b.do(`const tabTo = async (target) => {
		await target.waitFor();
		for (let n = 0; !await target.evaluate((e) => e == document.activeElement); n++) {
			if (n == 40) throw new Error("Tab does not reach " + target);
			await page.keyboard.press("Tab");
		}
	};
	await page.keyboard.type("/" + args[0] + "\n");
	await tabTo(page.getByRole("link", {name: "Stop this grant"}));
	await page.keyboard.press("Enter");
	await tabTo(page.getByLabel("Reason"));
	await page.keyboard.type("it strays");
	await tabTo(page.getByRole("button", {name: "End 14 tokens"}));
	await page.keyboard.press("Enter")`, s.Grant.String())
	b.see("The token is stopped")

	b.open(relay(t, e))
	if text := b.see("3 live tokens"); strings.Contains(text, "cannot be shown") {
		t.Error(text)
	}
	b.do(`await page.getByText("Answer alert").click(); await page.getByLabel("Reason").fill("our own scan")`)
	b.press("Let it go on")
	b.see("by root")
	b.do(`await page.getByRole("link", {name: "Cluster"}).click()`)
	b.see("Audit log")
	b.attack(b.do(`return new URL(page.url()).origin`))
}

// relay starts writ console, and returns the address that it hands to the browser.
func relay(t *testing.T, e *brokertest.Env) string {
	home, cfg := t.TempDir(), e.Cluster.Config("")
	opened, browser := filepath.Join(home, "opened"), filepath.Join(home, "browser")
	consoletest.Must(exec.Command("mkfifo", opened).Output())
	consoletest.Must(0, os.WriteFile(browser, []byte(`printf %s "$1" > `+opened), 0o600))
	cmd := exec.Command("../bin/writ", "console", "--output", "json")
	cmd.Stderr, cmd.Env = os.Stderr, []string{
		"HOME=" + home, "BROWSER=/bin/sh " + browser, "WRIT_ADDR=" + strings.Join(cfg.Addrs, ","), "WRIT_CA_FINGERPRINT=" + cfg.CAFingerprint, "WRIT_TOKEN=" + e.Cluster.RootToken,
	}
	out := consoletest.Must(cmd.StdoutPipe())
	consoletest.Must(0, cmd.Start())
	var file string
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		if err := cmd.Wait(); err != nil || os.Remove(file) == nil {
			t.Errorf("writ console failed, or left its file behind: %v", err)
		}
	})
	consoletest.Must(0, json.NewDecoder(out).Decode(new(any)))
	file = string(consoletest.Must(os.ReadFile(opened)))
	return "file://" + file
}
