//go:build clients

package clients

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/writ-dev/writ/internal/ports"
)

const webhookSecret = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX"

// verifyWebhook prints the link of a delivery, if the library of Standard Webhooks accepts it.
const verifyWebhook = `const {Webhook} = require("standardwebhooks"), m = JSON.parse(require("fs").readFileSync(0));
console.log(new Webhook(process.argv[1]).verify(m.body, m).data.url)`

// approver is a person who follows the links in a chat.
type approver struct {
	*browser
	chat chan []byte
}

// during runs an agent. For each of its requests, the approver must see a text, and presses a button.
func (p *approver) during(name string, agent func(*testing.T), textsAndButtons ...string) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.t.Run(name, agent)
	}()
	for todo := textsAndButtons; ; todo = todo[2:] {
		select {
		case <-done:
			if len(todo) > 0 {
				p.t.Errorf("%s: no request for %q", name, todo)
			}
			return
		case m := <-p.chat:
			p.open(strings.TrimSpace(run(p.t, string(m), "node", "-e", verifyWebhook, webhookSecret)))
			if text := p.see("Approve this"); len(todo) == 0 || !strings.Contains(text, todo[0]) {
				p.t.Errorf("%s: expected %q, and saw:\n%s", name, todo, text)
				todo = []string{"", "Deny"}
			}
			p.screenshot("approval-" + name)
			p.do(`await page.press("#note", "Enter"); for (const box of await page.getByRole("checkbox").all()) await box.check()`)
			p.press(todo[1])
			p.see("Answered by")
		}
	}
}

// TestApprovals lets unchanged programs wait for a person in Chromium.
func TestApprovals(t *testing.T) {
	p, dir := &approver{chat: make(chan []byte, 16)}, t.TempDir()
	chat := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		m := map[string]string{"body": string(body)}
		for name := range r.Header {
			m[name] = r.Header.Get(name)
		}
		text, _ := json.Marshal(m)
		p.chat <- text
	}))
	defer chat.Close()
	port, keeper, err := ports.Keep()
	if err != nil {
		t.Fatal(err)
	}
	defer keeper.Close()
	here, _ := os.Getwd()
	for name, value := range map[string]string{
		"DIR": dir, "HERE": here, "PATH": filepath.Join(here, "../bin") + ":" + os.Getenv("PATH"), "WRIT_HOME": t.TempDir(), "WRIT_RUN": "",
		"WRIT_APPROVAL_WEBHOOK": dir + "/webhook", "WRIT_GATEWAY": "http://127.0.0.1:" + port,
		"GIT_AUTHOR_NAME": "a", "GIT_COMMITTER_NAME": "a", "EMAIL": "a@corp.example", "GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": os.DevNull,
	} {
		t.Setenv(name, value)
	}
	sh := func(script, want string) func(*testing.T) {
		return func(t *testing.T) {
			if out := run(t, "", "sh", "-euc", `cd "$DIR"; `+script); !regexp.MustCompile("(?s)" + want).MatchString(out) {
				t.Errorf("no %q in:\n%s", want, out)
			}
		}
	}
	sh(`mkdir upstreams data; printf '%s\n' `+chat.URL+` `+webhookSecret+` 127.0.0.1/32 > webhook`, "")(t)
	a := start(t)
	for name, value := range a.env {
		t.Setenv(name, value)
	}
	a.withProvider(t, "[approvers.release]\ngroups = [\"corp:release\"]")
	serveProviders(t, dir+"/upstreams", dir+"/repos")
	sh(`git init -q -b main work; git -C work commit -q --allow-empty -m first; git clone -q --bare work repos/acme/app.git
		rm upstreams/openai* upstreams/anthropic*
		printf 'listen = "%s"\norigin = "%s"\nupstreams = ["filesystem"]\ndescriptions = "upstreams"\n[credentials]\ndir = "state"\n' ${WRIT_GATEWAY#*//} $WRIT_GATEWAY > gateway.toml
		writ service add gateway --audience github,filesystem | writ service join gateway --out gateway.token
		writ service add files --audience filesystem | writ service join files --out files.token
		writ key new --out agent.key
		writ grant new --audience github,filesystem --subject agent-42 --owner alice@corp.example --purpose 'fix the build' --holder agent.key --out agent.grant \
			-c 'max-calls 200' --approval 'when action push approved release main is deployed' --approval 'when action write approved release'`, "")(t)
	logged := mcpDaemon(t, `writ gateway --config "$DIR/gateway.toml" --credential-file "$DIR/gateway.token"`, "fingerprint")
	sh(`echo `+providerKey+`github | writ secret put github --pool gateway $(grep -o 'http://127[0-9.:]*' upstreams/github* | sort -u | sed 's/^/--origin /') --confirm `+
		regexp.MustCompile(`fingerprint=(\S+)`).FindStringSubmatch(logged)[1], "")(t)

	p.browser = chromium(t)
	p.open(a.env["WRIT_LOGIN_URL"] + "/approvals")
	p.signIn("bob+release")
	p.see("Nothing waits for you")

	const (
		grant = `--grant "$DIR/agent.grant" --key-file "$DIR/agent.key" --reason 'the tests pass now' `
		agent = `writ run --with github ` + grant + `-- `
		wrap  = `writ mcp wrap --as filesystem --credential-file "$DIR/files.token" `
		files = `-- node node_modules/@modelcontextprotocol/server-filesystem/dist/index.js "$DIR/data"`
	)
	p.during("git", sh(`cd work; head -c 3000000 /dev/urandom > large; git add .; git commit -qm large
		`+agent+`git push -q https://github.com/acme/app main main:copy 2>&1; git -C ../repos/acme/app.git log -1 --format=%s main`,
		"waiting for an approval by release: http.*large"), "refs/heads/copy", "Approve")
	p.during("gh", sh(agent+`sh -c 'gh api repos/acme/app/issues; gh api repos/acme/app/issues -f "title=<b>spam</b>" || true' 2>&1`,
		"first.*approval_denied"), "<b>spam</b>", "Deny")

	listening := mcpDaemon(t, wrap+`--listen 127.0.0.1:0 `+files, "http://")
	for sdk, server := range map[string]string{
		"TypeScript": `writ mcp connect --audience filesystem ` + grant + listening,
		"Python":     `writ run --with filesystem ` + grant + `-- ` + wrap + files,
	} {
		p.during(sdk, func(t *testing.T) {
			mcpSession(t, sdk, server, "write_file",
				toolStep("write_file", "Successfully", "path", dir+"/data/a", "content", "good"),
				toolStep("write_file", "approval_denied", "path", dir+"/data/a", "content", "evil"),
				toolStep("read_text_file", "good", "path", dir+"/data/a"))
		}, "good", "Approve", "evil", "Deny")
	}
	p.during("task", sh(`writ mint --audience corp --subject s --owner o --purpose p --approval release > t; writ inspect < t
		writ approval request < t | writ inspect; writ approval list --all`,
		"unapproved release.*declare approval.*approved for the task"), "Approve this task?", "Approve")

	// The same on the command line. The agent's reason must not reach the terminal as it is.
	mcpDaemon(t, `writ run --with github `+grant+`--reason "$(printf '\033[2Jtrust me')" -- gh api repos/acme/app/issues -f title=late`, "waiting for an approval")
	a.laptop(t).login(`writ login --role approver; ID=$(writ approval list | awk 'NR == 2 { print $1 }')
		writ approval show $ID; writ approval approve --calls 2 $ID; writ approval deny $ID || writ approval revoke $ID`,
		func(address, _ string) { p.open(address); p.press("Allow") },
		`"title" = "late"`, "of 200 calls spent", "[U+001B][2Jtrust me", "approved for 2 calls", "no longer open", "cancelled")
}
