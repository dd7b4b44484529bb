package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/offline"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/internal/host"
	"github.com/writ-dev/writ/raftstore"
)

// node is an open authority. serve, dev and keys root all use it.
type node struct {
	*authority.Authority
	formed *authority.Bootstrapped // credentials of a newly formed authority, or nil
	fatal  chan error              // errors after which the node must stop
	log    *slog.Logger
	spans  trace.TracerProvider // nil: tracing is off
	limits server.Limits

	public        net.Listener        // for browsers and OAuth clients; nil: none
	certificate   *broker.Certificate // of public; nil: plain HTTP
	clientSecrets string
	address       string // where clients reach the API; empty: at its listener

	opened func(*authority.Authority) // for failpoints; nil in every other build
}

// holdsNode reports whether dir has any files, and so belongs to a node, running or not.
func holdsNode(dir string) (bool, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return len(entries) > 0, err
}

// checkDir refuses a data directory that other users can access.
func checkDir(dir string) error {
	info, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return checkOwner(dir, os.Geteuid()) // a missing directory is created later with the right mode
	}
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return &failure{Code: "config", Message: dir + " is no directory", Hint: "choose another --data-dir"}
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return &failure{Code: "permission", Message: fmt.Sprintf("data directory %s has mode %04o: others can reach it", dir, mode), Hint: "chmod 700 " + dir}
	}
	return checkOwner(dir, os.Geteuid())
}

// checkOwner stops root from creating files for a node that runs as another user, who then
// could not read them. If path does not exist yet, its nearest existing parent directory is
// checked.
func checkOwner(path string, euid int) error {
	info, err := os.Stat(path)
	for errors.Is(err, fs.ErrNotExist) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
		info, err = os.Stat(path)
	}
	if err != nil {
		return err
	}
	if uid, ok := host.Owner(info); ok && euid == 0 && uid != 0 {
		return &failure{
			Code: "permission", Message: fmt.Sprintf("%s belongs to user %d, who could not read root's files there", path, uid),
			Hint: fmt.Sprintf("run the command as that user: sudo -u '#%d' writ …", uid),
		}
	}
	return nil
}

// openNode opens the node that c describes. With form, it first forms a new authority of one
// node.
func openNode(ctx context.Context, a *app, c *config, log *slog.Logger, form bool) (*node, error) {
	return openMember(ctx, c, log, form, nil, nil)
}

// openMember is openNode for a node that serves its API at apiAddr and may first have to join a
// cluster.
func openMember(ctx context.Context, c *config, log *slog.Logger, form bool, apiAddr net.Addr, join func(context.Context, *authority.Config) error) (*node, error) {
	if err := checkDir(c.DataDir); err != nil {
		return nil, err
	}
	held, err := holdsNode(c.DataDir)
	switch {
	case err != nil:
		return nil, err
	case form && held:
		return nil, &failure{Code: "exists", Message: c.DataDir + " is not empty", Hint: "leave out --init to start the authority that is there, or choose an empty directory"}
	case join != nil && held:
		return nil, &failure{Code: "exists", Message: c.DataDir + " is not empty", Hint: "writ serve starts the node that is there; one that is to join needs an empty directory"}
	case !form && !held && join == nil:
		return nil, &failure{Code: "not_formed", Message: "no authority in " + c.DataDir, Hint: "writ serve --init forms a new one"}
	}
	dischargers, err := c.dischargers()
	if err != nil {
		return nil, err
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(collectAt)
	}
	exports, err := c.exports()
	if err != nil {
		return nil, err
	}
	hook, err := c.approvalWebhook()
	if err != nil {
		return nil, err
	}
	n := &node{fatal: make(chan error, 1), log: log, limits: c.limits(), clientSecrets: c.ClientSecrets}
	cfg := authority.Config{
		Dir: c.DataDir, NodeID: c.Node, KeyFile: c.NodeKey, Passphrase: c.passphrase(), Protector: protector(c.NodeKeyTPM),
		Bootstrap: form, Recovery: c.Recovery, Bound: time.Duration(c.Bound), RotateEvery: time.Duration(c.RotateEvery),
		Dischargers: dischargers, Hosts: c.Hosts, Version: version().Version, LaxPolicy: c.laxPolicy, PublicURL: c.PublicURL,
		ApprovalWebhook: hook, Exports: exports,
		KeepUses: time.Duration(c.KeepUses), MaxUsesBytes: int64(c.MaxUsesMiB) << 20,
		OnFatal: func(err error) {
			select {
			case n.fatal <- err:
			default:
			}
		},
		Logger: log,
	}
	if err := n.sabotage(&cfg); err != nil {
		return nil, err
	}
	if cfg.Peers, err = c.peers(apiAddr); err != nil {
		return nil, err
	}
	if join != nil {
		if err := join(ctx, &cfg); err != nil {
			return nil, errors.Join(err, cfg.Peers.Listener.Close())
		}
	}
	if n.Authority, n.formed, err = authority.Open(ctx, cfg); err != nil {
		return nil, err
	}
	if n.opened != nil {
		n.opened(n.Authority)
	}
	if cfg.Peers != nil {
		n.awaitQuorum(ctx)
	}
	return n, nil
}

// fingerprint returns the fingerprint that clients pin.
func (n *node) fingerprint() string {
	f := n.CAFingerprint()
	return hex.EncodeToString(f[:])
}

// The garbage collector runs when the live heap has grown by collectAt percent. At 50 %, a node
// with much state needs at most half as much memory again; nearly all of it is an index that is
// quick to mark. The ballast is memory that is never touched, so it takes no physical memory.
// Without it, a node with little state would collect thirty times a second under load.
const (
	collectAt = 50
	ballast   = 128 << 20
)

// serve serves the API on ln until ctx ends or the node fails. metrics is the separate listener
// for metrics, or nil. serve closes the listeners and the node.
func (n *node) serve(ctx context.Context, ln, metrics net.Listener) error {
	defer n.Close()
	defer ln.Close()
	defer runtime.KeepAlive(make([]byte, ballast))
	s, err := server.New(server.Config{Authority: n.Authority, Logger: n.log, HideMetrics: metrics != nil, TracerProvider: n.spans, Limits: n.limits, ClientSecrets: n.clientSecrets})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case err := <-n.fatal:
			cancel(fatalError{err})
		case <-ctx.Done():
		}
	}()
	err = n.serveListeners(ctx, s, ln, metrics)
	if cause, ok := errors.AsType[fatalError](context.Cause(ctx)); ok {
		return cause
	}
	return err
}

// fatalError is an error after which a node must stop.
type fatalError struct{ error }

func (f fatalError) Unwrap() error { return f.error }

// explainNode explains the errors of opening and running a node.
func explainNode(err error) *failure {
	msg := lower(err.Error())
	switch {
	case errors.Is(err, raftstore.ErrLocked):
		return &failure{Code: "locked", Message: msg, Hint: "another writ serves this data directory: stop it first, or use its API"}
	case errors.Is(err, raftstore.ErrCorrupt):
		return &failure{Code: "corrupt", Message: msg, Hint: "the file was damaged: keep a copy of the directory, and restore it from a backup of this node"}
	case errors.Is(err, raftstore.ErrDiskFull), errors.Is(err, raftstore.ErrStateMachine) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)):
		// In the second case, there was no disk space left to apply an acknowledged change.
		msg, _, _ = strings.Cut(msg, "\n") // remove the stack trace that follows
		return &failure{Code: "disk_full", Message: msg, Hint: "free some space and start it again; nothing acknowledged is lost"}
	case errors.Is(err, raftstore.ErrDiskStalled):
		return &failure{Code: "disk_stalled", Message: msg, Hint: "the disk does not answer in time"}
	case errors.Is(err, raftstore.ErrStateMachine) && errors.Is(err, fs.ErrPermission):
		msg, _, _ = strings.Cut(msg, "\n") // remove the stack trace that follows
		return &failure{Code: "permission", Message: msg, Hint: "the data directory has files of another user: chown -R it to the one that the node runs as"}
	case errors.Is(err, state.ErrDiverged), errors.Is(err, audit.ErrDiverged):
		msg, _, _ = strings.Cut(msg, "\n") // remove the stack trace that follows
		return &failure{Code: "diverged", Message: msg, Hint: "the disk of this node, or of another, was set back to an older state: keep this directory, which may have revocations that the others lost, and read docs/runbooks/backup.md"}
	case errors.Is(err, raftstore.ErrStateMachine):
		msg, _, _ = strings.Cut(msg, "\n") // remove the stack trace that follows
		return &failure{Code: "state_machine", Message: msg, Hint: "this node's files contradict each other: keep a copy of the data directory, and have the machine join as a new node, or restore a backup if it was alone"}
	case errors.Is(err, raftstore.ErrRemoved):
		return &failure{Code: "removed", Message: msg, Hint: "its name and its key are refused: writ cluster join, under another name, into an empty data directory and with a new key file"}
	case errors.Is(err, raftstore.ErrEmptyDir):
		return &failure{Code: "not_formed", Message: msg, Hint: "writ serve --init forms a new one"}
	case errors.Is(err, seal.ErrPassphrase):
		return &failure{Code: "wrong_passphrase", Message: msg, Hint: "check --passphrase-file"}
	case errors.Is(err, seal.ErrPermissions):
		return &failure{Code: "permission", Message: msg, Hint: "chmod 600 the key file"}
	case errors.Is(err, seal.ErrKind):
		return &failure{Code: "wrong_passphrase", Message: msg, Hint: "the key file is protected: name its --passphrase-file, or the TPM with --node-key-tpm"}
	case errors.Is(err, seal.ErrRefused):
		return &failure{Code: "wrong_key_file", Message: msg, Hint: "the data directory is of another node: name the key file that it was formed with"}
	}
	switch {
	case errors.Is(err, authority.ErrKeyFile):
		return &failure{Code: "wrong_key_file", Message: msg, Hint: "name the key file that this node was formed with: --node-key"}
	case errors.Is(err, offline.ErrQuorumElsewhere):
		return &failure{Code: "quorum_elsewhere", Message: err.Error(), Hint: "let them go on, and have this machine join them as a new node: docs/runbooks/replace-node.md"}
	case errors.Is(err, authority.ErrUnreached):
		return &failure{Code: "unreached", Message: msg, Hint: "it has its place, and the token is spent: check that the others reach that address and that a majority of them is up, then start it with writ serve"}
	case errors.Is(err, authority.ErrNotFormed):
		return &failure{Code: "not_formed", Message: msg, Hint: "writ serve --init forms a new one"}
	case errors.Is(err, authority.ErrConfig):
		return &failure{Code: "config", Message: msg, Hint: "writ help config tells every key"}
	}
	return nil
}

// formedFile creates the file for the root token before the authority is formed. So the token
// can always be stored. The file's name is absolute, since it is printed for other directories.
func formedFile(path string) (*os.File, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
}
