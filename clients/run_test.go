//go:build clients

package clients

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestRun runs unchanged tools under writ run, on a machine that has no authority yet.
func TestRun(t *testing.T) {
	home := t.TempDir()
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	upstreams := filepath.Join(home, ".local/state/writ/upstreams")
	if err := os.MkdirAll(upstreams, 0o700); err != nil {
		t.Fatal(err)
	}
	serveProviders(t, upstreams, filepath.Join(home, "repos"))
	// sh runs a script in a new directory. Its output must have the wanted texts in their order.
	sh := func(t *testing.T, script string, wants ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
		defer cancel()
		cmd := exec.CommandContext(ctx, "sh", "-euc", `fails() { if "$@"; then exit 1; fi; }; `+script)
		cmd.Dir, cmd.WaitDelay = t.TempDir(), time.Second
		cmd.Env = []string{
			"HOME=" + home, "PATH=" + filepath.Join(here, "../bin") + ":" + os.Getenv("PATH"), "HERE=" + here, "CLIENTS=" + installed(t),
			"GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@corp.example", "GIT_CONFIG_NOSYSTEM=1",
			"GH_TOKEN=" + providerKey + "github", // left over from the time before Writ
		}
		out, err := cmd.CombinedOutput()
		rest := string(out)
		if err != nil || strings.Contains(rest, providerKey) {
			t.Fatalf("error %v, or a key in the output:\n%s", err, out)
		}
		for _, want := range wants {
			var ok bool
			if _, rest, ok = strings.Cut(rest, want); !ok {
				t.Fatalf("no %q in its place:\n%s", want, out)
			}
		}
	}
	defer sh(t, "writ local stop")
	sh(t, `for name in github openai anthropic; do echo `+providerKey+`$name | writ secret put $name; done
		git init -q -b main; echo readme > README; git add .; git commit -qm first
		for repo in app other; do git clone -q --bare . ~/repos/acme/$repo.git; done`)

	const (
		reader = `writ run --with github -c 'action read' -c 'resource repos/acme/app/**' `
		models = `writ run --with openai,anthropic,github -c 'for github action read' -c 'for openai argument model is small' ` +
			`-c 'for anthropic argument model is small' -c 'for openai max-units 100000 tokens' -c 'for anthropic max-units 2000 tokens' `
		answers = "openai hello hello\n403 argument_denied\nanthropic hello hello\n403 argument_denied\n"
	)
	for name, c := range map[string][]string{
		"no key in the environment": {`writ run --with github,openai,anthropic -- sh -c 'env; cat $GH_CONFIG_DIR/*'`, "GH_TOKEN="},
		"gh in a clone": {`writ run --with github -- git clone -q https://github.com/acme/app .
			writ run --with github --learn -- gh issue list 2> lesson > /dev/null
			eval "set -- $(grep '^  -c' lesson)"
			writ run --with github "$@" -- gh issue list
			git switch -qc fix; git commit -q --allow-empty -m fix
			writ run --with github -- sh -c 'git push -qu origin fix && gh pr create --title fix --body text'`,
			"OPEN\tfirst", "https://github.com/acme/app/pull/3"},
		"gh is refused": {reader + `-- gh api --paginate repos/acme/app/issues
			fails ` + reader + `-- gh api repos/acme/other/issues > /dev/null
			fails ` + reader + `-- gh issue list -R acme/app`,
			"first", "second", "resource_denied", "read on repos/acme/other/issues", "HTTP 403: writ:"},
		"git": {reader + `-- git clone -q git@github.com:acme/app.git .; cat README
			fails grep -i -e writ -e 127.0.0.1 .git/config
			fails ` + reader + `-- git ls-remote https://github.com/acme/other
			head -c 3000000 /dev/urandom > large; git add .; git commit -qm large
			fails ` + reader + `-- git push origin HEAD:large
			writ run --with github -- git push -q origin HEAD:large
			git -C ~/repos/acme/app.git log -1 --format=pushed:%s large`,
			"readme", "remote: writ: resource_denied", "remote: writ: action_denied", "pushed:large"},
		"curl through the proxy": {reader + `-- curl -sS https://api.github.com/repos/acme/app/issues
			fails ` + reader + `-- curl -sS --noproxy '' https://localhost:1`,
			"first", "refused a connection to localhost:1"},
		"undo": {`git clone -q ~/repos/acme/other.git .; git push -q origin HEAD:old; git ls-remote origin > before
			git commit -q --allow-empty --amend -m damage
			writ run --with github -- git push -qf https://github.com/acme/other HEAD:main :old 'HEAD:$(>x)'
			git ls-remote origin | fails cmp -s before
			writ local stop; writ activity --find acme/other | tee calls
			writ trace --undo $(awk '/heads.main/ {print $3}' calls) > undo
			writ run --with github -- sh -e undo
			grep -q '^# .*restore refs/heads/old' undo; fails grep '^git.*heads/old' undo
			git push -q origin origin/old:refs/heads/old
			git ls-remote origin | cmp before; test ! -e x`, "push", "→", "refs/heads/main"},
		"confined": {reader + `--confine -- sh -ec 'git clone -q https://github.com/acme/app .; cat README
			gh api repos/acme/app/issues; curl -sS https://api.github.com/repos/acme/app/issues'`,
			"readme", "first", "first"},
		"subagent": {`writ run --with github -- sh -ec "` + reader + `-- git ls-remote https://github.com/acme/app
			` + reader + `--confine -- gh api repos/acme/other/issues || gh api repos/acme/other/issues"`,
			"refs/heads/main", "resource_denied", "first"},
		"learned caveats allow the same work": {`work='git ls-remote https://github.com/acme/app && gh api --paginate repos/acme/app/issues'
			writ run --with github --learn -- sh -c "$work" 2> lesson > /dev/null; cat lesson
			eval "set -- $(grep '^  -c' lesson)"
			fails writ run --with github "$@" -- sh -c "$work && gh api repos/acme/app/issues"`,
			"resource repos/acme/app/git repos/acme/app/issues'", "second", "budget_exhausted"},
		"TypeScript": {`cd "$CLIENTS"; ` + models + `-- node --input-type=module - < "$HERE/agent.mjs"`, answers, "github first second\n", "403 action_denied"},
		"boto3":      {`WRIT_HOME=$PWD/home "$CLIENTS/python/bin/python" "$HERE/aws.py"`, "one session"},
		"Python":     {models + `-- "$CLIENTS/python/bin/python" "$HERE/agent.py"`, answers, "proxy hello"},
	} {
		t.Run(name, func(t *testing.T) { sh(t, c[0], c[1:]...) })
	}
}
