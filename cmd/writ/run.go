package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/internal/confine"
	"github.com/writ-dev/writ/internal/local"
)

const (
	envGateway   = "WRIT_GATEWAY"
	envGatewayCA = "WRIT_GATEWAY_CA"
	envRunHide   = "WRIT_RUN_HIDE" // ownSecrets of the runs around this process: escaped paths, apart by spaces

	exitRun = 125 // writ run failed; lower codes belong to its command
)

type runOptions struct {
	runFlags
	with    []string
	open    []string
	learn   bool
	confine bool
	box     confine.Config
}

// localSide is a run's own local side, or a branch of an outer run's.
type localSide interface {
	Environ(base []string) ([]string, error)
	Port() int
	Dir() string
	Serve(net.Listener)
	Close() error
}

func newRun(a *app) *cobra.Command {
	var o runOptions
	cmd := &cobra.Command{
		Use:   "run --with UPSTREAM [flags] -- COMMAND…",
		Short: "run a command that uses your keys and never holds them",
		Long: `Run a command that works with GitHub, a model provider or another upstream as
always, but holds none of their keys. Its calls go through a gateway, which checks each
against the caveats and adds the key. The command's access ends when the command ends.

Store the key first: writ secret put github. Your own authority and gateway start in
the background; writ local stop ends every run. After writ login, or with WRIT_ADDR and
a grant, the run uses your organisation's, and WRIT_GATEWAY names its gateway.

A caveat holds for each upstream, unless it begins with "for UPSTREAM". Inside a run,
writ run starts a subagent, which gets at most the access of its parent.

Without --confine, the command runs under your account and can read your files, Writ's
among them. The caveats then stop an agent's mistakes, but not a hostile agent.

The exit code is the command's, 128+n after signal n, and 125 if writ itself fails.`,
		Example: `  unset WRIT_ADDR WRIT_TOKEN_FILE   # use the authority on this machine
  echo my-key | writ secret put github
  writ run --with github -c 'action read' -c 'resource repos/acme/app/**' \
    -c 'max-calls 200' --ttl 1h -- printenv GITHUB_API_URL
  writ local stop`,
		RunE: func(cmd *cobra.Command, args []string) error {
			code, err := a.runCommand(cmd, &o, args)
			switch {
			case err != nil:
				return runFailure(err)
			case code != 0:
				return &failure{exit: code, quiet: true}
			}
			return nil
		},
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return runFailure(usage(cmd, "%s", lower(err.Error()))) })
	o.add(cmd)
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.StringSliceVar(&o.with, "with", nil, "an `upstream` that the command may call, such as github; repeat it for more")
	f.StringSliceVar(&o.open, "open", nil, "a further `HOST[:PORT]` that the proxy connects to, unchecked and without a key; * is a wildcard")
	f.BoolVar(&o.learn, "learn", false, "show each call, and at the end the narrowest caveats that allow them")
	f.BoolVar(&o.confine, "confine", false, "limit the command to the working directory, and its network to this run (Linux)")
	f.StringArrayVar(&o.box.Read, "read", nil, "with --confine: a further `path` that the command may read")
	f.StringArrayVar(&o.box.Write, "write", nil, "with --confine: a further `path` that the command may change")
	f.StringArrayVar(&o.box.Hide, "hide", nil, "with --confine: a `path` that the command cannot read, such as .env")
	return cmd
}

// runFailure explains an error of writ run itself.
func runFailure(err error) *failure {
	f := *explain(err)
	if p, ok := errors.AsType[*local.Problem](err); ok {
		f = failure{Code: p.Code, Message: p.Error(), Ref: p.Reference}
	}
	if errors.Is(err, confine.ErrUnavailable) {
		f.Code = "cannot_confine"
	}
	f.exit = exitRun
	return &f
}

func (o *runOptions) check(cmd *cobra.Command, args []string, nested bool) error {
	switch {
	case len(args) == 0:
		return usage(cmd, "writ run needs a command: writ run --with github -- gh issue list")
	case len(o.with) == 0 && !nested:
		return usage(cmd, "--with is required: name the upstreams that the command may call")
	case !o.confine && len(o.box.Read)+len(o.box.Write)+len(o.box.Hide) > 0:
		return usage(cmd, "--read, --write and --hide need --confine")
	case nested && (len(o.open) > 0 || cmd.Flags().Changed("grant")):
		return usage(cmd, "a subagent gets no more than its parent: give --open and --grant to the outer writ run")
	}
	for _, path := range o.box.Hide {
		if _, err := os.Stat(path); err != nil {
			return usage(cmd, "--hide takes a path that exists, and no pattern: %v", err)
		}
	}
	if err := local.CheckOpen(o.open); err != nil {
		return usage(cmd, "--open %v", err)
	}
	return o.runFlags.check(cmd)
}

// runCommand runs a command and returns its exit code.
func (a *app) runCommand(cmd *cobra.Command, o *runOptions, args []string) (int, error) {
	outer := a.getenv(local.EnvURL)
	if err := o.check(cmd, args, outer != ""); err != nil {
		return 0, err
	}
	path, err := exec.LookPath(args[0])
	if err != nil {
		return 0, &failure{Code: "not_found", Message: strings.TrimPrefix(err.Error(), "exec: "), Hint: "check the command after --"}
	}
	if err := hardenIfSupported(); err != nil {
		return 0, err
	}
	var learn func(local.Call)
	learner := &learner{a: a, cmd: cmd, lesson: local.Lesson{}}
	if o.learn {
		learn = learner.show
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), 2*localWait)
	defer cancel()
	var side localSide
	if outer != "" {
		side, err = a.joinRun(cmd, &o.runFlags, o.with, learn)
	} else {
		side, err = a.startSide(ctx, cmd, o, path, learn)
	}
	if err != nil {
		return 0, err
	}
	code, err := a.supervise(ctx, &exec.Cmd{Path: path, Args: args, Stdin: a.stdin, Stdout: a.stdout, Stderr: a.stderr}, side, o)
	if err := side.Close(); err != nil {
		a.say(cmd, "writ: %s", err)
	}
	if o.learn && err == nil {
		learner.conclude()
	}
	return code, err
}

// startSide opens a run and starts its local side. The run is revoked when writ ends.
func (a *app) startSide(ctx context.Context, cmd *cobra.Command, o *runOptions, program string, learn func(local.Call)) (*local.Side, error) {
	l, err := o.conn.orLocal(ctx, a)
	if err != nil {
		return nil, err
	}
	origin, ca, others := a.getenv(envGateway), a.getenv(envGatewayCA), "ask the operator of "+envGateway+" for the names"
	if l != nil {
		origin, ca = l.Gateway, l.GatewayCA
		others = "it has " + strings.Join(l.Upstreams, ", ") + "; describe others in " + localHome(l.Home).upstreams()
	}
	g, err := local.NewGateway(origin, ca)
	if err != nil {
		return nil, &failure{Code: "config", Message: err.Error(), Hint: "set " + envGateway + ", and " + envGatewayCA + " for a private CA; without WRIT_ADDR or a login, writ starts its own gateway"}
	}
	audiences := make([]string, len(o.with))
	for i, name := range o.with {
		audiences[i], err = g.Audience(ctx, name)
		if p, ok := errors.AsType[*local.Problem](err); ok && p.Code == "unknown_upstream" {
			return nil, &failure{Code: p.Code, Message: p.Detail, Hint: others}
		}
		if err != nil {
			return nil, &failure{Code: "unreachable", Message: "calling the gateway: " + err.Error(), Hint: "check " + envGateway + " and " + envGatewayCA}
		}
	}
	run, err := a.openRun(ctx, &o.runFlags, audiences, program)
	if err != nil {
		return nil, err
	}
	cfg := local.Config{Gateway: g, Run: run, Open: o.open, Learn: learn, Refused: func(target string) {
		a.say(cmd, "writ: refused a connection to %s; --open %s allows it", target, shellQuote(strings.TrimSuffix(target, ":443")))
	}}
	for i, name := range o.with {
		s, err := g.Summary(ctx, run, name, audiences[i])
		if err != nil {
			return nil, err
		}
		cfg.Upstreams = append(cfg.Upstreams, s)
	}
	return local.Start(cfg)
}

// supervise starts the command, passes signals on to it, and returns its exit code.
func (a *app) supervise(ctx context.Context, child *exec.Cmd, side localSide, o *runOptions) (code int, err error) {
	if child.Env, err = side.Environ(os.Environ()); err != nil {
		return 0, err
	}
	var hide []string
	for _, path := range a.ownSecrets(&o.runFlags) {
		if path, err = filepath.Abs(path); err != nil {
			return 0, err
		}
		hide = append(hide, (&url.URL{Path: path}).EscapedPath())
	}
	child.Env = append(child.Env, envRunHide+"="+strings.Join(hide, " "))
	signals := make(chan os.Signal, 16)
	for _, s := range passedSignals {
		if !signal.Ignored(s) { // as under nohup: the command inherits that
			signal.Notify(signals, s)
		}
	}
	defer signal.Stop(signals)
	if err := ctx.Err(); err != nil { // a signal came earlier
		return 0, err
	}
	send := func(s os.Signal) error { return child.Process.Signal(s) }
	if o.confine {
		c := o.box
		c.Port, c.Read, c.Hide = side.Port(), append(c.Read, side.Dir()), append(c.Hide, a.ownSecrets(&o.runFlags)...)
		box, err := confine.Start(child, c)
		if err != nil {
			return 0, err
		}
		defer box.Close()
		side.Serve(box.Listener)
		send = box.Signal
	} else if err := child.Start(); err != nil {
		return 0, err
	}
	ended := make(chan error, 1)
	go func() { ended <- child.Wait() }()
	for {
		select {
		case s := <-signals:
			if !fromTerminal(s) {
				_ = send(s) // the command may just have ended
			}
		case err := <-ended:
			if child.ProcessState == nil {
				return 0, err
			}
			if status, ok := child.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
				return 128 + int(status.Signal()), nil
			}
			return child.ProcessState.ExitCode(), nil
		}
	}
}

// ownSecrets lists the paths with Writ's credentials and keys, also those of outer runs.
func (a *app) ownSecrets(o *runFlags) []string {
	home, _ := a.home()
	tpm, _ := o.tpm.directory(a)
	paths := []string{home, tpm, o.file, o.identity, o.conn.credential, o.conn.key}
	for _, name := range []string{grant.EnvFile, client.EnvTokenFile, client.EnvKeyFile, envDevDir} {
		paths = append(paths, a.getenv(name))
	}
	for escaped := range strings.FieldsSeq(a.getenv(envRunHide)) {
		path, _ := url.PathUnescape(escaped) // supervise wrote it
		paths = append(paths, path)
	}
	return slices.DeleteFunc(paths, func(path string) bool { return path == "" })
}

// learner prints the output of --learn on standard error.
type learner struct {
	a   *app
	cmd *cobra.Command

	mu     sync.Mutex
	lesson local.Lesson // guarded by mu
}

func (l *learner) show(c local.Call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lesson.Add(c)
	if l.a.output == outputJSON {
		_ = writeJSON(l.a.stderr, c)
	}
	var notes []string
	for _, n := range c.Needs {
		notes = append(notes, n.Action+" "+n.Resource)
	}
	if c.Refused != "" {
		notes = append(notes, "refused: "+c.Refused)
	}
	l.a.say(l.cmd, "writ: %d %s %s (%s)", c.Status, c.Method, c.Target, strings.Join(notes, ", "))
}

func (l *learner) conclude() {
	l.mu.Lock()
	defer l.mu.Unlock()
	conditions := l.lesson.Caveats()
	switch {
	case l.a.output == outputJSON:
		_ = writeJSON(l.a.stderr, map[string][]string{"caveats": conditions})
	case len(conditions) == 0:
		l.a.say(l.cmd, "writ: the command made no call that was allowed")
	default:
		for i, c := range conditions {
			conditions[i] = "  -c " + shellQuote(safe(c))
		}
		fmt.Fprintf(l.a.stderr, "writ: the narrowest caveats that allow these calls:\n%s\n", strings.Join(conditions, " \\\n"))
	}
}
