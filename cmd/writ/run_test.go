package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
)

// TestRunOnOneMachine begins with an authority that was last used 40 days ago.
func TestRunOnOneMachine(t *testing.T) {
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "has the key:", r.Header.Get("Authorization") == "Bearer the-real-key")
	}))
	defer upstream.Close()
	dir := t.TempDir()
	h := localHome(filepath.Join(dir, "state"))
	notes := fmt.Sprintf(`{name: notes, credential: {header: Authorization, format: "Bearer {}"}, private: [127.0.0.1/32],
  hosts: [{origin: %q, routes: [{match: "GET /{id}", action: read, resource: "{id}"}]}]}`, upstream.URL)
	if err := errors.Join(os.MkdirAll(h.dir(), 0o700), os.WriteFile(filepath.Join(dir, "notes.yaml"), []byte(notes), 0o600),
		os.WriteFile(filepath.Join(dir, "get"), []byte(`curl -sS -H "X-Key: $WRIT_RUN_PASSWORD" "$WRIT_URL_NOTES/$1"`), 0o600)); err != nil {
		t.Fatal(err)
	}
	then := func() time.Time { return time.Now().AddDate(0, 0, -40) }
	old, _, err := authority.Open(t.Context(), authority.Config{Dir: h.file("data"), NodeID: "local", KeyFile: h.file("node.key"), Bootstrap: true, Clock: then})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(h.newCredentials(t.Context(), &node{Authority: old}, []string{"github"}), old.Close()); err != nil {
		t.Fatal(err)
	}
	if !h.credentialsLast(then()) || h.credentialsLast(time.Now()) {
		t.Error("the end of the credentials is not noticed")
	}
	sh := func(script string, wants ...string) {
		t.Helper()
		out, code := shell(t, bin(t), dir, []string{envHome + "=" + string(h), "WRIT_KEY_STORE=file"}, script)
		rest, ok := out, code == 0
		for i := 0; ok && i < len(wants); i++ {
			_, rest, ok = strings.Cut(rest, wants[i])
		}
		if !ok {
			t.Errorf("%s\nexit code %d, want %q in\n%s", script, code, wants, out)
		}
	}
	defer sh("writ local stop")
	const works = "has the key: true"
	sh(`writ run --with github true & writ run --with notes true || echo code $?; wait $!`, "no upstream", "github", "code 125")
	sh(`cp notes.yaml state/upstreams; echo the-real-key | writ secret put notes; writ run --with notes sh get a`, works)
	sh(`writ run --with notes sh -c 'exit 7' || echo code $?
		writ run --with notes sh -c 'kill $PPID; exec sleep 100' || echo code $?
		for wrong in '--hide x' '--ttl 0' '-c nonsense' --unknown no-such-command; do writ run --with notes $wrong true 2> err || printf $?; done
		writ run --with notes -c 'for ntoes action read' true || echo code $?
		writ grant list -o json | tr -d ' '`, "code 7", "code 143", strings.Repeat("125", 5), "code 125", `"grants":[]`)
	sh(`writ run --with notes sh -c 'writ run --ttl 1h -c "resource a" sh -c "sh get a; sh get b"; ! writ secret list'`, works, "resource_denied", "inside writ run")
	sh(`mkdir work; cp get work; cd work
		writ run --with notes --confine --read .. sh -c 'sh get a; ! grep writ_ ../state/local/root.token && ! curl -s `+upstream.URL+`'`, works)
	// Without root's capabilities, the command reads neither the memory nor the environment of writ.
	sh(`drop=; test $(id -u) != 0 || drop='setpriv --bounding-set=-all --inh-caps=-all'
		$drop writ run --with notes sh -c '! cat /proc/$PPID/environ /proc/$PPID/mem'`, "environ: Permission denied", "mem: Permission denied")
	sh(`echo nonsense > state/upstreams/bad.yaml; ! writ local start; writ service list; rm state/upstreams/bad.yaml`, "bad.yaml", "joined")
	sh(`cd work; ! writ run --with notes --confine --hide '*.pem' true && ! writ mcp wrap --root .. cat < /dev/null`, "no pattern", "Writ's keys")
	// The background process takes neither search paths nor open files from the command that starts it.
	sh(`sed s/notes/printed/ notes.yaml > state/upstreams/printed.yaml; ln -s /bin/false work/env
		echo 'commands.printed = {run = ["env", "sh", "-c", "echo the-real-key$PYTHONPATH"], targets = [{origin = "`+upstream.URL+`", header = "Authorization", format = "Bearer {}"}]}' > state/credentials.toml
		PATH=$PWD/work:$PATH PYTHONPATH=work flock held writ run --with printed sh -c 'WRIT_URL_NOTES=$WRIT_URL_PRINTED sh get a'
		flock -n held true`, works)
	// Commands that only look leave the process alone. Each start replaces the root token.
	sh(`cp state/local/root.token before; touch state/upstreams/*; writ activity; writ watch list; writ grant list; cmp before state/local/root.token`)
	// A run outlives a new start of the background process, but not writ local stop.
	sh(`echo 'export.all.file = "events"' > exports.toml
		WRIT_EXPORTS=exports.toml writ run --with notes sh -c 'unset WRIT_RUN WRIT_EXPORTS; touch state/upstreams/*; writ local start; sh get a
		writ local stop; writ local start; sh get a'`, works, "stopped", `"code":"revoked"`)
	sh(`writ activity --refused | tee refused; writ trace $(awk '/resource_denied/ {print $3}' refused)`,
		"notes", "read", " b ", "refused: resource_denied", "└ grant", "└ token", "1 refused", "revoke")
	// A detector stops one program, and the others go on.
	sh(`printf 'skip_trial = true\n[[rule]]\naction = "stop"' > watch.toml; writ watch push watch.toml
		printf '#!/bin/sh\nfor n; do sh get $n; done' > prober; chmod +x prober
		writ run --with notes -c 'resource a' ./prober 1 2 3 4 5 6 7 8
		until writ watch list | grep probe:; do sleep 0.2; done
		writ run --with notes ./prober a || true; writ run --with notes sh get a
		writ watch resume 1 --reason harmless; writ run --with notes ./prober a`, "local-agent:prober", "writ watch resume 1", works, "closed", works)
	// The export has outlasted the starts without its variable.
	sh(`test -e state/local/exports.toml; until grep -qs local-agent:prober events; do sleep 0.2; done`)
	// The same process plays a company's authority and gateway.
	l := h.running()
	if l == nil {
		t.Fatal("no background process")
	}
	sh(fmt.Sprintf(`writ key new --out agent.key
		writ grant new --audience notes --subject a --owner o --purpose p --holder agent.key -c 'for notes resource a' --out agent.grant
		(export WRIT_ADDR=%s WRIT_CA_FINGERPRINT=%s WRIT_GATEWAY=%s WRIT_GATEWAY_CA=%s WRIT_KEY_FILE=agent.key
		writ run --with notes true || writ run --grant agent.grant --with notes --learn sh -c 'sh get a; sh get b')
		writ grant show agent.grant -o json`, l.Addr, l.CAFingerprint, l.Gateway, l.GatewayCA),
		"no usable grant", works, "resource_denied", "'for notes resource a'", "process_hash")
	// A confined subagent does not get the files of its parent's grant.
	sh(`mv agent.key 'work/a key'; mv agent.grant work; cd work
		WRIT_KEY_FILE='a key' writ run --grant agent.grant --with notes writ run --confine sh -c 'sh get a; ! cat "a key" && ! cat agent.grant'`, works)
}

func TestCrashInTheFirstStart(t *testing.T) {
	h := localHome(t.TempDir())
	for _, step := range []struct {
		made   string
		formed bool
	}{{"data", false}, {"data/half", false}, {"root.token data/whole", true}} {
		for name := range strings.FieldsSeq(step.made) {
			if err := os.MkdirAll(h.file(name), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		formed, err := h.prepareData()
		if kept, _ := holdsNode(h.file("data")); err != nil || formed != step.formed || kept != formed {
			t.Errorf("after %s: formed %v, kept %v, %v", step.made, formed, kept, err)
		}
	}
}

// BenchmarkRunStart measures a command alone and under writ run, with the revocation at its end.
// The background process runs already.
func BenchmarkRunStart(b *testing.B) {
	env := []string{envHome + "=" + b.TempDir(), "PATH=" + os.Getenv("PATH")}
	do := func(b *testing.B, line string) {
		args := strings.Fields(line)
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Env = env
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("%s: %v\n%s", line, err, out)
		}
	}
	do(b, "writ local start")
	defer do(b, "writ local stop")
	for _, c := range [][2]string{{"alone", "true"}, {"run", "writ run --with github,openai true"}, {"confined", "writ run --confine --with github,openai true"}} {
		b.Run(c[0], func(b *testing.B) {
			for b.Loop() {
				do(b, c[1])
			}
		})
	}
}
