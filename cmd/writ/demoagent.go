package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"net/http/cgi"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/writ-dev/writ/internal/share"
)

const demoForge = `name: forge
hosts:
- origin: %s
  git: true
  routes:
  - {match: "GET /{repo}/info/refs", git: info-refs, resource: "repos/{repo}"}
  - {match: "POST /{repo}/git-upload-pack", git: upload-pack, resource: "repos/{repo}"}
  - {match: "POST /{repo}/git-receive-pack", git: receive-pack, resource: "repos/{repo}"}
`

// demoLaptop runs commands in a throw-away home directory. After an error it runs no more.
type demoLaptop struct {
	ctx  context.Context
	home string
	err  error
}

// run returns the output of a command. If refusal is not "", the command must fail, and run
// returns the line with that text.
func (l *demoLaptop) run(stdin, refusal string, args ...string) string {
	if l.err != nil {
		return ""
	}
	program := args[0]
	if program == "writ" {
		program, _ = os.Executable() // the command reports a failure
	}
	cmd := exec.CommandContext(l.ctx, program, args[1:]...)
	cmd.Args[0], cmd.Dir, cmd.Stdin, cmd.WaitDelay = args[0], l.home, strings.NewReader(stdin), time.Second
	cmd.Env = []string{"HOME=" + l.home, envHome + "=" + l.home, "PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1"}
	out, err := cmd.CombinedOutput()
	if err == nil && refusal == "" {
		return strings.TrimSpace(string(out))
	}
	for line := range strings.Lines(string(out)) {
		if err != nil && refusal != "" && strings.Contains(line, refusal) {
			return strings.TrimSpace(line)
		}
	}
	l.err = fmt.Errorf("%s: %s: %s", strings.Join(args, " "), cmd.ProcessState, out)
	return ""
}

// agent shows that an unchanged git works with a key that it never holds.
func (d *demo) agent() error {
	d.title("a git server demands its key; the key is sealed for a gateway on this machine")
	git, err := exec.LookPath("git")
	if err != nil {
		d.result("left out: git is not installed")
		return nil
	}
	home, err := os.MkdirTemp("", "writ-dev-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(home)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	key, origin := rand.Text(), "http://"+ln.Addr().String()
	backend := &cgi.Handler{Path: git, Args: []string{"http-backend"}, Env: []string{"GIT_PROJECT_ROOT=" + home, "GIT_HTTP_EXPORT_ALL=1", "REMOTE_USER=owner"}}
	server := share.Loopback(&http.Server{ReadTimeout: demoLimit, MaxHeaderBytes: 64 << 10, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+key {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		backend.ServeHTTP(w, r)
	})})
	defer server.Close()
	go func() { _ = server.Serve(ln) }()

	l, upstreams := &demoLaptop{ctx: d.ctx, home: home}, localHome(home).upstreams()
	if l.err = os.Mkdir(upstreams, 0o700); l.err == nil {
		l.err = os.WriteFile(filepath.Join(upstreams, "forge.yaml"), fmt.Appendf(nil, demoForge, origin), 0o600)
	}
	for _, repo := range []string{"app", "payroll"} {
		l.run("", "", "git", "init", repo)
		l.run("", "", "git", "-C", repo, "-c", "user.name=owner", "-c", "user.email=owner@corp.example", "commit", "--allow-empty", "-m", "begin "+repo)
	}
	d.result("without the key: %s", l.run("", "403", "git", "ls-remote", origin+"/app"))
	defer (&demoLaptop{ctx: context.WithoutCancel(d.ctx), home: home}).run("", "", "writ", "local", "stop")
	l.run(key, "", "writ", "secret", "put", "forge", "--origin", origin, "--header", "Authorization", "--format", "Bearer {}")

	under := []string{"writ", "run", "--with", "forge", "-c", "action read", "-c", "resource repos/app", "--", "git"}
	d.title("git, unchanged and without the key: writ run --with forge -c 'action read' -c 'resource repos/app' -- git clone")
	if l.run("", "", append(under, "clone", origin+"/app", "work")...); l.err != nil {
		return l.err
	}
	d.result("cloned: %s", l.run("", "", "git", "-C", "work", "log", "--oneline"))
	d.title("the same git tries to push, and to clone another repository; the key would allow both")
	d.result("%s", l.run("", "action_denied", append(under, "-C", "work", "push", "origin", "HEAD:mine")...))
	d.result("%s", l.run("", "resource_denied", append(under, "clone", origin+"/payroll", "loot")...))
	return l.err
}
