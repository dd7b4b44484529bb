package policy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

const (
	maxInput = 64 << 10 // bytes
	// pause is the time that a caller waits after its request has ended the process. Other callers
	// use the process meanwhile.
	pause = time.Second
)

// Store has the versions of the policy.
type Store interface {
	// PolicyHead returns the newest version, and the digest of its files. The digest is zero for
	// the built-in policy.
	PolicyHead() (version uint64, digest [sha256.Size]byte, err error)
	// PolicyVersion returns a version with its files, or nil.
	PolicyVersion(version uint64) (*api.PolicyVersion, error)
}

// Config configures an Engine. Store, Dir, HasRoom and Log are required.
type Config struct {
	Store   Store
	Dir     string      // for the last decisions
	HasRoom func() bool // reports whether the disk has room for them
	Log     *slog.Logger
	Lax     bool   // the built-in policy allows everything
	Program string // see Process
}

// Engine makes the decisions of one node. It is safe for concurrent use.
type Engine struct {
	cfg      Config
	journal  journal
	logLines *rate.Limiter
	checking chan struct{} // held while a pushed policy is checked

	allowed, denied, failed atomic.Uint64

	callers sync.Map      // caller → chan struct{}, which is closed at the end of its turn
	turn    chan struct{} // held while the next three fields are used
	process Process
	loaded  [sha256.Size]byte
	closed  bool
}

// New returns an Engine. It starts no process until a pushed policy has to decide.
func New(cfg Config) *Engine {
	return &Engine{
		cfg: cfg, journal: journal{path: filepath.Join(cfg.Dir, "decisions.jsonl"), hasRoom: cfg.HasRoom},
		logLines: rate.NewLimiter(1, 10), checking: make(chan struct{}, 1), turn: make(chan struct{}, 1),
		process: Process{Program: cfg.Program},
	}
}

// Decide asks the newest policy. If it allows the request, Decide calls apply, which may be nil.
// An error of apply means that the decision does not fit the request, and is a failure of the
// policy. Errors: *api.Error, and those of ctx and the Store.
func (e *Engine) Decide(ctx context.Context, in *Input, apply func(*Decision) error) (*Verdict, error) {
	input, err := in.JSON()
	if err != nil || len(input) > maxInput {
		return nil, &api.Error{Code: capability.CodeTooLarge, Detail: "the request is too large for the policy", Err: err}
	}
	sum := sha256.Sum256(input)
	entry := &Entry{Verdict: Verdict{Hash: hex.EncodeToString(sum[:])}, Input: input}
	if err := e.evaluate(ctx, in, entry); err != nil {
		return nil, err
	}
	refusal := entry.Refusal(in)
	if refusal == nil && apply != nil {
		if err := apply(&entry.Decision); err != nil {
			entry.Failure = "the decision does not fit the request: " + err.Error()
		}
	}
	if err := e.journal.add(entry); err != nil && e.logLines.Allow() {
		e.cfg.Log.Warn("the last decisions of the policy cannot be kept", "err", err)
	}
	switch {
	case entry.Failure != "":
		if e.failed.Add(1); e.logLines.Allow() {
			e.cfg.Log.Error("the policy failed, and the request was denied", "version", entry.Version, "decision", entry.ID(), "cause", entry.Failure)
		}
		refusal = &api.Error{Code: api.CodePolicyFailed, Detail: "the policy gave no valid answer"}
	case refusal != nil:
		e.denied.Add(1)
	default:
		e.allowed.Add(1)
		return &entry.Verdict, nil
	}
	refusal.Hint = "an operator sees more with: writ policy explain " + entry.ID()
	if refusal.Code == api.CodeSignIn {
		refusal.Hint = "sign in again: writ login; " + refusal.Hint
	}
	return nil, refusal
}

// evaluate sets the entry's version, and its decision or its failure.
func (e *Engine) evaluate(ctx context.Context, in *Input, entry *Entry) error {
	version, digest, err := e.cfg.Store.PolicyHead()
	if err != nil {
		return err
	}
	if entry.Version = version; digest == [sha256.Size]byte{} {
		entry.Decision = BuiltIn(in, e.cfg.Lax)
		return nil
	}
	leave, err := e.enter(ctx, cmp.Or(in.Share, in.Person.Subject, in.Workload.Subject, in.Caller))
	if err != nil {
		return err
	}
	var wait time.Duration
	defer func() { leave(wait) }()
	if e.closed {
		return &api.Error{Code: capability.CodeUnavailable, Detail: "the node is shutting down; nothing was done"}
	}
	if digest != e.loaded {
		v, err := e.cfg.Store.PolicyVersion(version)
		if newest, _, _ := e.cfg.Store.PolicyHead(); v == nil || newest != version {
			return &api.Error{Code: api.CodePolicyChanged, Detail: "the policy has changed; nothing was done", Err: err}
		}
		e.process.Close()
		e.process.Files, e.loaded = v.Files, digest
	}
	d, _, err := e.process.Decide(entry.Input, false)
	if err == nil {
		entry.Decision = *d
	} else if entry.Failure = err.Error(); e.process.cmd == nil && !errors.Is(err, ErrNoProgram) {
		wait = pause
	}
	return nil
}

// enter waits for the process. Each caller has one place in its queue, so callers take turns.
// leave frees the process at once, and the caller's place after a time.
func (e *Engine) enter(ctx context.Context, caller string) (leave func(after time.Duration), err error) {
	mine := make(chan struct{})
	for {
		other, taken := e.callers.LoadOrStore(caller, mine)
		if !taken {
			break
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	free := func() {
		e.callers.Delete(caller)
		close(mine)
	}
	select {
	case e.turn <- struct{}{}:
	case <-ctx.Done():
		free()
		return nil, ctx.Err()
	}
	return func(after time.Duration) {
		if <-e.turn; after == 0 {
			free()
		} else {
			time.AfterFunc(after, free)
		}
	}, nil
}

// Vet compiles a new policy and runs its tests, in a second process. login is the request that
// the pusher needs to sign in again, or nil. The policy must allow it.
// Errors: *api.Error, and those of ctx.
func (e *Engine) Vet(ctx context.Context, files []api.PolicyFile, login *Input) error {
	select {
	case e.checking <- struct{}{}:
		defer func() { <-e.checking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	p := Process{Program: e.cfg.Program, Files: files}
	defer p.Close()
	switch err := vet(&p, login); {
	case errors.Is(err, ErrNoProgram):
		return &api.Error{Code: api.CodeInvalid, Detail: "on the leader, " + err.Error(), Hint: "install it on every node"}
	case err != nil:
		return &api.Error{Code: api.CodeInvalid, Detail: err.Error(), Hint: "nothing was changed; writ policy test and writ policy try check a policy"}
	}
	return nil
}

func vet(p *Process, login *Input) error {
	if err := Check(p.Files); err != nil {
		return err
	}
	tests, err := p.Test()
	if err != nil {
		return err
	}
	for _, t := range tests {
		if t.Failure != "" {
			return fmt.Errorf("test %s fails: %s", t.Name, t.Failure)
		}
	}
	if login == nil {
		return nil
	}
	input, err := login.JSON()
	if err != nil {
		return err
	}
	d, _, err := p.Decide(input, false)
	if err != nil {
		return fmt.Errorf("the policy would fail at your next sign-in: %w", err)
	}
	if refusal := d.Refusal(login); refusal != nil {
		return errors.New("the policy would refuse your next sign-in: " + refusal.Detail)
	}
	if slices.ContainsFunc(d.Conditions, func(c string) bool { return !keepsPush(c) }) {
		return errors.New("the policy would add conditions to your next sign-in that may take away your right to push")
	}
	return nil
}

// keepsPush reports whether an operator's credential can still push with this condition added.
func keepsPush(condition string) bool {
	word, _, _ := strings.Cut(condition, " ")
	return slices.Contains([]string{"for", "max-rate", "client-ip", "time-before"}, word)
}

// Decisions returns up to limit entries as JSON from a cursor on, and the next cursor or 0.
func (e *Engine) Decisions(cursor uint64, limit int) ([]string, uint64, error) {
	return e.journal.page(cursor, limit)
}

// Counts are the numbers of an Engine, for metrics.
type Counts struct {
	Version                 uint64
	Allowed, Denied, Failed uint64
	NoProgram               bool // a pushed policy is in force, and this node cannot evaluate it
}

// Counts returns the numbers since the start.
func (e *Engine) Counts() Counts {
	version, digest, _ := e.cfg.Store.PolicyHead()
	c := Counts{Version: version, Allowed: e.allowed.Load(), Denied: e.denied.Load(), Failed: e.failed.Load()}
	if digest != [sha256.Size]byte{} {
		_, err := findProgram(e.cfg.Program)
		c.NoProgram = err != nil
	}
	return c
}

// Close ends the process, and writes the last decisions.
func (e *Engine) Close() {
	e.turn <- struct{}{}
	defer func() { <-e.turn }()
	e.closed = true
	e.process.Close()
	if err := e.journal.close(); err != nil {
		e.cfg.Log.Warn("the last decisions of the policy cannot be kept", "err", err)
	}
}
