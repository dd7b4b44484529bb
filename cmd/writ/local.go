package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/host"
	"github.com/writ-dev/writ/internal/local"
)

// This file finds, starts and stops the background process: the authority and the gateway of one
// user. localserve.go is the process itself.

const (
	envHome = "WRIT_HOME"

	localPool = "gateway"   // the service name of the background process's gateway
	localWait = time.Minute // for the background process to start or stop

	credentialsMargin = 24 * time.Hour
)

// home returns the directory with the user's lasting state. It may not exist yet.
func (a *app) home() (string, error) {
	for _, place := range [][2]string{{envHome, ""}, {"XDG_STATE_HOME", "writ"}, {"LOCALAPPDATA", "writ"}, {"HOME", ".local/state/writ"}} {
		if dir := a.getenv(place[0]); dir != "" {
			return filepath.Abs(filepath.Join(dir, place[1]))
		}
	}
	return "", &failure{Code: "config", Message: "there is no home directory", Hint: "set " + envHome + ", or name an authority with WRIT_ADDR"}
}

// localHome is a home directory, with the names of the background process's files.
type localHome string

func (h localHome) dir() string             { return filepath.Join(string(h), "local") }
func (h localHome) file(name string) string { return filepath.Join(h.dir(), name) }
func (h localHome) upstreams() string       { return filepath.Join(string(h), "upstreams") }
func (h localHome) commandsFile() string    { return filepath.Join(string(h), "credentials.toml") }
func (h localHome) exportsFile() string     { return h.file("exports.toml") }

// localReady describes a background process. It is the content of ready.json.
type localReady struct {
	Addr          string   `json:"addr"`
	CAFingerprint string   `json:"ca_fingerprint"`
	TokenFile     string   `json:"token_file"`
	Gateway       string   `json:"gateway"`
	GatewayCA     string   `json:"gateway_ca"`
	Upstreams     []string `json:"upstreams"`
	Home          string   `json:"home"`
	Settings      string   `json:"settings"` // see localHome.settings
}

func (l *localReady) print(p *printer) {
	p.field("authority", l.Addr)
	p.field("gateway", l.Gateway)
	p.field("upstreams", strings.Join(l.Upstreams, " "))
	p.field("state", l.Home)
	p.field("log", localHome(l.Home).file("log"))
}

// orLocal points c at the background process if no authority is configured, and starts the
// process if necessary. It returns nil if an authority is configured.
func (c *connection) orLocal(ctx context.Context, a *app) (*localReady, error) {
	if c.followLogin(a); c.local != nil || c.configured(a) {
		return c.local, nil
	}
	if a.getenv(envGateway) != "" && a.getenv(local.EnvURL) == "" { // the local gateway has other keys, and no grant limits it
		return nil, &failure{Code: "config", Message: envGateway + " is set, but " + client.EnvAddr + " is not",
			Hint: "set " + client.EnvAddr + " to that gateway's authority, or unset " + envGateway + " to use the gateway of this machine"}
	}
	l, err := a.startLocal(ctx, c.keepLocal)
	c.local = l
	return l, err
}

func (c *connection) configured(a *app) bool {
	return len(c.addrs) > 0 || a.getenv(client.EnvAddr) != ""
}

// lockHome makes this process the only one that starts, stops or looks for the background
// process.
func (a *app) lockHome(ctx context.Context) (h localHome, unlock func(), err error) {
	dir, err := a.home()
	if err != nil {
		return "", nil, err
	}
	h = localHome(dir)
	if err := checkDir(h.dir()); err != nil {
		return "", nil, err
	}
	if err := errors.Join(os.MkdirAll(h.dir(), 0o700), os.MkdirAll(h.upstreams(), 0o700)); err != nil {
		return "", nil, err
	}
	f, err := os.OpenFile(h.file("start.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return "", nil, err
	}
	for {
		locked, err := host.TryLock(f, false)
		if locked {
			return h, func() { _ = f.Close() }, nil
		}
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return "", nil, errors.Join(fmt.Errorf("lock %s: %w", f.Name(), err), f.Close())
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// running returns the background process, or nil if none is ready.
func (h localHome) running() *localReady {
	f, err := os.Open(h.file("lock"))
	if err != nil {
		return nil
	}
	defer f.Close()
	if free, err := host.TryLock(f, true); free || err != nil {
		return nil
	}
	b, err := os.ReadFile(h.file("ready.json"))
	l := new(localReady)
	if err != nil || json.Unmarshal(b, l) != nil {
		return nil
	}
	return l
}

// settings returns a hash of all that the background process reads only at its start.
func (h localHome) settings() string {
	sum := sha256.New()
	fmt.Fprintln(sum, version().String())
	names := []string{h.commandsFile(), h.exportsFile()}
	entries, _ := os.ReadDir(h.upstreams()) // the process reports files that it cannot read
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") { // an editor's file
			names = append(names, filepath.Join(h.upstreams(), e.Name()))
		}
	}
	for _, name := range names {
		if info, err := os.Stat(name); err == nil {
			fmt.Fprintln(sum, info.Name(), info.Size(), info.ModTime().UnixNano())
		}
	}
	return hex.EncodeToString(sum.Sum(nil))
}

// copyExports gives the background process its own copy of a file of exports, with absolute paths.
// So a later command without the file does not end the exports.
func (h localHome) copyExports(from string) error {
	if _, err := (&config{Exports: from}).exports(); err != nil || from == "" {
		return err
	}
	var file map[string]map[string]map[string]any
	err := readTOML(from, &file)
	for _, settings := range file["export"] {
		for _, key := range []string{"file", "ca", "cert", "key"} {
			if path, _ := settings[key].(string); path != "" && err == nil {
				settings[key], err = filepath.Abs(path)
			}
		}
	}
	if err != nil {
		return err
	}
	text, err := toml.Marshal(file)
	if old, _ := os.ReadFile(h.exportsFile()); err != nil || slices.Equal(old, text) {
		return err
	}
	return atomicfile.Replace(h.exportsFile(), text)
}

// credentialsLast reports whether the background process's credentials are valid for another
// day. The root token ends after 30 days, and the gateway's during a long suspend.
func (h localHome) credentialsLast(now time.Time) bool {
	for _, name := range []string{"root.token", "gateway.token"} {
		b, err := os.ReadFile(h.file(name))
		if err != nil {
			return false
		}
		t, err := capability.Parse(strings.TrimSpace(string(b)))
		if err != nil {
			return false
		}
		if in, err := t.Inspect(); err != nil || in.Identifier.NotAfter.Sub(now) < credentialsMargin {
			return false
		}
	}
	return true
}

// startLocal returns the background process. It starts one if none runs, and replaces one whose
// settings or credentials are out of date. That cuts the open calls of runs. So with keep, it replaces
// only a process whose credentials have ended.
func (a *app) startLocal(ctx context.Context, keep bool) (*localReady, error) {
	if a.getenv(local.EnvURL) != "" {
		return nil, &failure{Code: "inside_run", Message: "this command does not work inside writ run", Hint: "use a shell outside of the run"}
	}
	ctx, cancel := context.WithTimeout(ctx, localWait)
	defer cancel()
	h, unlock, err := a.lockHome(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	l := h.running()
	if keep && l != nil && h.credentialsLast(a.now().Add(-credentialsMargin)) {
		return l, nil
	}
	if err := h.copyExports(a.getenv(envOf("exports"))); err != nil {
		return nil, err
	}
	if l != nil && l.Settings == h.settings() && h.credentialsLast(a.now()) {
		return l, nil
	}
	if _, err := loadUpstreams(nil, h.upstreams()); err != nil { // a mistake must not end other runs
		return nil, err
	}
	if _, err := stopDev(ctx, h.dir()); err != nil {
		return nil, err
	}
	return h.spawn(ctx)
}

// localVariables are the variables that the background process gets beside serverVariables.
var localVariables = strings.Fields(`HTTPS_PROXY HTTP_PROXY NO_PROXY SSL_CERT_FILE SSL_CERT_DIR
	DBUS_SESSION_BUS_ADDRESS XDG_RUNTIME_DIR GOCOVERDIR GODEBUG GORACE`)

// localEnviron returns the environment of the background process. The caller's PATH, PYTHONPATH
// and their like often lead into a project. A confined command could put a program there, and a
// credential's command would run it.
func localEnviron() []string {
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(strings.ToUpper(entry), "=")
		return !slices.Contains(serverVariables, name) && !slices.Contains(localVariables, name)
	})
	if runtime.GOOS == "windows" {
		return env
	}
	return append(env, "PATH=/usr/local/bin:/usr/bin:/bin:/opt/homebrew/bin") // the last entry counts
}

// spawn starts the background process and waits until it serves.
func (h localHome) spawn(ctx context.Context) (*localReady, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"ready.json", "lock"} {
		if err := os.Remove(h.file(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	stderr, err := os.OpenFile(h.file("stderr"), os.O_CREATE|os.O_RDWR|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	defer stderr.Close()
	child := exec.Command(exe, "local", "serve")
	child.Args[0], child.Env = os.Args[0], append(localEnviron(), envHome+"="+string(h))
	child.Dir, child.Stderr, child.SysProcAttr = string(h), stderr, ownSession()
	out, err := child.StdoutPipe()
	if err != nil {
		return nil, err
	}
	defer keepFilesFromChildren()() // the process would hold the caller's locks and pipes for weeks
	if err := child.Start(); err != nil {
		return nil, err
	}
	// The process closes its output when it is ready. A start that is interrupted goes on.
	defer context.AfterFunc(ctx, func() { _ = out.Close() })()
	_, _ = io.Copy(io.Discard, out)
	if l := h.running(); l != nil {
		go func() { _ = child.Wait() }()
		return l, nil
	}
	if ctx.Err() != nil {
		return nil, fail("starting the background process", ctx.Err())
	}
	return nil, &failure{Code: "local", Message: "the background process did not start: " + lastLine(stderr, child.Wait()), Hint: "its log is " + h.file("log")}
}

func newLocal(a *app) *cobra.Command {
	start := &cobra.Command{
		Use:   "start",
		Short: "start the background process, and say where it is",
		Long: `Start your own authority and gateway as one background process, unless it runs
already. Commands such as writ run, writ secret, writ grant and writ activity do this
themselves where WRIT_ADDR is not set. writ audit uses the process while it runs.

Its state lasts. It is in WRIT_HOME, which is ~/.local/state/writ unless set. Put your
own descriptions of upstreams into the directory upstreams there.`,
		Example: "  writ local start\n  writ local stop",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			l, err := a.startLocal(cmd.Context(), false)
			if err != nil {
				return err
			}
			return a.emit(cmd, l, l.print)
		},
	}
	stop := &cobra.Command{
		Use:   "stop",
		Short: "end every run, and stop the background process",
		Long: `Revoke every run, with its subagents and tokens, and stop the background process.
Open streams end. The commands of the runs go on, but no call of theirs is allowed
again, also not after the next start. Secrets, grants and the audit log stay.`,
		Example: "  writ local start\n  writ local stop",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.stopLocal(cmd) },
	}
	serve := &cobra.Command{
		Use: "serve", Hidden: true, Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.serveLocal(cmd.Context(), localHome(a.getenv(envHome)))
		},
	}
	return group("local", "start and stop your own authority and gateway on this machine", start, stop, serve)
}

// stopLocal ends every run and the background process. It leaves a mark, and the next process
// revokes the runs before it serves. So it also works if the process has crashed or hangs.
func (a *app) stopLocal(cmd *cobra.Command) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), localWait)
	defer cancel()
	h, unlock, err := a.lockHome(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	marked := atomicfile.Replace(h.file("stopped"), nil)
	stopped, err := stopDev(ctx, h.dir())
	if err := errors.Join(marked, err); err != nil {
		return err
	}
	return a.emit(cmd, map[string]bool{"was_running": stopped}, func(p *printer) { p.line("stopped; every run has ended") })
}
