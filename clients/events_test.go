//go:build clients

package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/internal/ports"
	"github.com/writ-dev/writ/internal/wait"
)

const (
	eventExports = `[export.archive]
file = "DIR/file"
[export.siem]
syslog = "127.0.0.1:PORT"
ca = "DIR/cert"
cert = "DIR/cert"
key = "DIR/key"
[export.lake]
webhook = %q
secret = %q
private = ["127.0.0.1/32"]`

	rsyslogConf = `global(maxMessageSize="64k" defaultNetstreamDriverCAFile="DIR/cert" defaultNetstreamDriverCertFile="DIR/cert" defaultNetstreamDriverKeyFile="DIR/key")
module(load="imtcp" streamDriver.name="gtls" streamDriver.mode="1" streamDriver.authMode="x509/certvalid")
input(type="imtcp" address="127.0.0.1" port="PORT")
template(name="event" type="string" string="%msg%\n")
if $app-name == "writ" and $syslogfacility == 13 and $hostname == "dev" then action(type="omfile" file="DIR/syslog" template="event")
`

	eventTrust = `[issuer.corp]
url = "https://idp.example"
keys = '%s'
people = true
agents = ["builder"]
agent_names = { builder = "builder" }
audience = "https://writ.example"
when = { org = "acme" }
signals.audience = "https://writ.example"
[role.dev]
subjects = ["corp:alice"]
conditions = ["for corp action read"]`

	verifyEvents = `const hook = new (require("standardwebhooks").Webhook)(process.argv[1]);
for (const m of JSON.parse(require("fs").readFileSync(0))) for (const e of hook.verify(m.body, m).data) console.log(JSON.stringify(e))`
)

// TestEvents lets a signal end a person's token, and follows that into a file, rsyslog and a webhook.
func TestEvents(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	port, keeper, err := ports.Keep()
	check(err)
	defer keeper.Close()
	write := func(name, text string) string {
		check(os.WriteFile(dir+"/"+name, []byte(strings.NewReplacer("DIR/", dir+"/", `PORT"`, port+`"`).Replace(text)), 0o600))
		return dir + "/" + name
	}
	file := func(path string) func() string {
		return func() string {
			b, _ := os.ReadFile(path)
			return string(b[:strings.LastIndexByte(string(b), '\n')+1])
		}
	}
	await := func(want string, read func() string) (text string) {
		t.Helper()
		if wait.Until(ctx, 100*time.Millisecond, func() bool { text = read(); return strings.Contains(text, want) }) != nil {
			t.Fatalf("no %s in:\n%s", want, text)
		}
		return text
	}
	script, _ := filepath.Abs("events.py")
	python := filepath.Join(installed(t), "python/bin/python")
	run(t, "", "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=logs", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", dir+"/key", "-out", dir+"/cert")
	run(t, "", "cp", "/usr/sbin/rsyslogd", dir) // AppArmor keeps the original out of dir
	rsyslog := func() (kill func()) {
		cmd := exec.Command(dir+"/rsyslogd", "-n", "-iNONE", "-f", write("rsyslog.conf", rsyslogConf))
		cmd.Stderr = os.Stderr
		check(cmd.Start())
		kill = sync.OnceFunc(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
		t.Cleanup(kill)
		return kill
	}
	kill := rsyslog()

	var mu sync.Mutex
	var deliveries []map[string]string
	lake := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		m := map[string]string{"body": string(body)}
		for name := range r.Header {
			m[name] = r.Header.Get(name)
		}
		mu.Lock()
		defer mu.Unlock()
		deliveries = append(deliveries, m)
	}))
	t.Cleanup(lake.Close)
	t.Setenv("WRIT_EXPORTS", write("exports.toml", fmt.Sprintf(eventExports, lake.URL, webhookSecret)))
	a := start(t)
	signed := strings.Split(run(t, "", python, script, "provider", dir+"/key"), "\n")
	_, err = a.writ("", "trust", "push", write("trust.toml", fmt.Sprintf(eventTrust, signed[0])))
	check(err)
	_, err = a.writ("", "agent", "new", "builder", "--owner", "corp:alice", "--purpose", "test", "--audience", "corp", "-c", "action read")
	check(err)
	g, err := guard.New(a.verifier(t), guard.Logger(logger(t)))
	check(err)
	g.HandleFunc("GET /{name}", guard.Route{Action: "read", Resource: "files/{name}"}, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "content") })
	service, err := g.Build()
	check(err)

	var token map[string]any
	check(json.Unmarshal([]byte(run(t, "", "curl", "-sS", "--fail-with-body", a.env["WRIT_LOGIN_URL"]+"/oauth/token", "-d",
		"grant_type=urn:ietf:params:oauth:grant-type:token-exchange&subject_token_type=urn:ietf:params:oauth:token-type:jwt&audience=corp&subject_token="+signed[1])), &token))
	call := func() string {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/a", nil)
		r.Header.Set("Authorization", fmt.Sprint("Bearer ", token["access_token"]))
		service.ServeHTTP(w, r)
		return w.Body.String()
	}
	await("content", call)
	await(`"event_code":"use"`, file(dir+"/syslog"))
	kill()
	run(t, "", "curl", "-sS", "--fail-with-body", a.env["WRIT_LOGIN_URL"]+"/signals/corp", "-H", "Content-Type: application/secevent+jwt", "-d", signed[2])
	await("revoked", call)
	rsyslog()

	const last = `"status_code":"revoked"`
	hooked := await(`status_code\":\"revoked`, func() string {
		mu.Lock()
		defer mu.Unlock()
		b, _ := json.Marshal(deliveries)
		return string(b)
	})
	for name, events := range map[string]string{
		"file": await(last, file(dir+"/file")), "syslog": await(last, file(dir+"/syslog")), "webhook": run(t, hooked, "node", "-e", verifyEvents, webhookSecret),
	} {
		codes := run(t, events, python, script, "validate")
		for _, want := range []string{"init", "issue", "use", "signal", "refusal"} {
			if !strings.Contains(codes, want+"\n") {
				t.Errorf("%s: no %s in:\n%s", name, want, codes)
			}
		}
	}
	run(t, await("finding", file("../authority/export/testdata/events.jsonl")), python, script, "validate")
}
