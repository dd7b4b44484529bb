// Package replica keeps a live copy of the authority's data, so that a service can
// verify tokens by itself: the root keys of its audience, the revocations, and leases
// on call budgets. [Open] a replica and protect handlers with its verifier:
//
//	r, err := replica.Open(ctx, replica.Config{Audience: "corp"})
//	defer r.Close()
//	g, err := guard.New(r.Verifier(), guard.Service("files"))
//
// [client.FromEnv] reads the authority's address and the service's credential from the
// environment. The replica renews the credential.
//
// # Freshness
//
// A replica pings the node that it streams from, and records the time on its own clock
// (CLOCK_BOOTTIME, which continues during suspend). The pong arrives in the stream,
// after everything that a quorum had committed when the ping arrived. The age of a
// replica is the time since it sent its last answered ping. When the age exceeds the
// bound, the replica refuses all tokens. So no network partition lets a revoked token
// through for longer than the bound, and the replica needs no synchronized clock.
//
// # Call budgets
//
// The authority leases blocks of calls to each replica. Spending a call of a max-calls
// budget is one atomic operation on such a block. The block is refilled in the
// background. If it is empty, the call waits for a lease, for at most a second. Unspent
// calls are returned when the block is idle, on Close, and when the authority recalls
// them. Calls held by a process that crashes count as spent.
//
// # Limits
//
// A decision is valid for the moment it is made. The service must verify again during
// long streams. The replica trusts the authority that its client is pinned to.
package replica

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/internal/upstream"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/host"
	"github.com/writ-dev/writ/internal/report"
)

// minBound is the shortest allowed bound. A replica sends four pings per bound.
const minBound = 100 * time.Millisecond

var (
	// ErrConfig is wrapped by errors of Open about its configuration.
	ErrConfig = errors.New("invalid replica configuration")
	// ErrClosed means that the replica was closed. It wraps capability.CodeUnavailable.
	ErrClosed = fmt.Errorf("the replica was closed: %w", capability.CodeUnavailable)
	// errBehind means that a node offered a state older than one this replica has seen.
	errBehind = errors.New("the node is behind this replica")
	// ErrForked means that the authority's audit log does not continue the log that
	// this replica has seen.
	ErrForked = errors.New("the audit log does not continue the one seen before")
)

// Config configures a Replica.
type Config struct {
	// Audience is the audience of the tokens that the service accepts. Required.
	Audience string
	// Client calls the authority with the service's credential. nil: client.FromEnv.
	Client *client.Client
	// Checker checks caveats. nil: caveats.Standard without options, which refuses log
	// caveats. Behind a guard, use caveats.Standard(caveats.Honor(caveats.LogLevels()...)).
	Checker verify.Checker
	// Registered makes the verifier accept only registered tokens.
	Registered bool
	// Keyless makes the authority verify tokens, so that the replica needs no keys. It
	// is for services that share an audience with another owner's services.
	Keyless bool
	// Bound is the maximum age of revocations, at least 100 ms. 0: the cluster's bound.
	Bound time.Duration
	// Leases configures call budgets.
	Leases LeaseConfig
	// AuditKey is the verifier key of the audit log (note format). Get it from a source
	// other than the authority itself. If set, the replica refuses all tokens when the
	// audit log does not continue the one seen before. Empty: the replica compares
	// checkpoints and only logs a difference.
	AuditKey string
	// CheckpointFile stores the last checkpoint across restarts. Empty: it is not
	// stored.
	CheckpointFile string
	// Logger receives messages for operators. nil: slog.Default().
	Logger *slog.Logger

	// Clock measures freshness, in nanoseconds. It must continue during suspend and
	// never go back. nil: the time since boot, read without a system call.
	Clock func() int64
	// Now is the wall clock. It is used only for expiry times. nil: time.Now.
	Now func() time.Time
	// Rand is the source of nonces. nil: crypto/rand.Reader.
	Rand io.Reader
}

// LeaseConfig configures call budgets. Zero values are the defaults.
type LeaseConfig struct {
	Want    uint64        // minimum number of calls in one request; a busy budget asks for one second's use; 0: 256, at most 1<<30
	Paths   int           // blocks held at a time, beyond which an idle one is returned; 0: 4096
	Idle    time.Duration // unused blocks are returned after this time; 0: 30 s
	Timeout time.Duration // longest time that a call waits for a lease; 0: 1 s
}

const maxWant = 1 << 30

// Status describes the state of a replica.
type Status struct {
	Cursor      api.Cursor
	Age         time.Duration // since the last answered ping was sent; negative: no ping was answered yet
	Bound       time.Duration
	Streams     int // open and up to date, of 2
	Revocations int
	Registered  int // known registered tokens
	Keys        int
	Blocks      int   // lease paths held
	Err         error // last error of a stream or of fetching keys; nil after a success

	CredentialEnds time.Time // when the service's credential expires, unless it is renewed first
	CredentialErr  error     // why the last due renewal failed; nil: it succeeded

	Superseded bool // the authority has another CA than the pinned one, which can be retired
}

// Replica verifies tokens with a live copy of the authority's data. It is safe for
// concurrent use.
type Replica struct {
	cfg      Config
	client   *upstream.Client
	verifier *verify.Verifier
	log      *slog.Logger
	clock    func() int64
	now      func() time.Time

	bound  atomic.Int64 // ns; 0 until a node has sent it
	fresh  atomic.Int64 // when the last answered ping was sent; never: none was answered
	closed atomic.Bool
	forked atomic.Bool
	repin  sync.Once // to log once that the pinned CA is superseded

	data atomic.Pointer[dataset]
	keys atomic.Pointer[keyring]

	feed    feedState
	refetch chan struct{} // capacity 1: signals that keys have changed
	points  chan string   // capacity 1: a checkpoint to compare with the last
	// consistency requests a proof between two sizes of the authority's log.
	consistency func(ctx context.Context, older, newer int64) (*api.Proof, error)
	unverified  queue // asks whether a token is genuine; strangers can fill it
	verified    queue // all questions about genuine tokens
	answers     atomic.Pointer[answers]
	leases      *blocks
	uses        *report.Table

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// never is a mark that is outside every bound.
const never = int64(-1 << 62)

// Open starts a replica and waits until it has keys and fresh revocations. Errors that
// waiting cannot fix, such as a credential that is unreadable or refused, are returned
// at once. While no node answers, Open waits and logs this. ctx limits only this wait;
// Close stops the replica.
//
// The replica renews the service's credential when a third of its lifetime is left. The
// client uses the new credential and stores it in TokenFile, if that file is writable.
func Open(ctx context.Context, cfg Config) (*Replica, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	r := &Replica{
		cfg: cfg, client: upstream.New(cfg.Client), log: cfg.Logger, clock: cfg.Clock, now: cfg.Now,
		refetch: make(chan struct{}, 1),
		points:  make(chan string, 1),
		uses:    report.NewTable(),
	}
	r.unverified.asking, r.verified.asking = make(chan struct{}, maxAsking), make(chan struct{}, maxAsking)
	r.consistency = r.client.Consistency
	var err error
	if r.verifier, err = r.newVerifier(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	r.bound.Store(int64(cfg.Bound))
	r.fresh.Store(never)
	r.data.Store(newDataset(0))
	r.keys.Store(&keyring{})
	r.answers.Store(new(answers))
	r.feed.changed, r.feed.names = make(chan struct{}), make([]string, len(cfg.Client.Addrs()))
	last, err := r.loadCheckpoint()
	if err != nil {
		return nil, err
	}
	credential, err := r.client.Credential(ctx)
	if err != nil {
		return nil, err
	}
	r.feed.holds(credential.NotAfter, nil)
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.leases = newBlocks(r.ctx, cfg.Leases, authorityLessor{r.client}, r.clock, r.now, cfg.Rand, r.log)
	r.start(func() { r.runStream(0) })
	r.start(func() { r.runStream(1) })
	r.start(func() { r.runCheckpoints(last) })
	r.start(r.runJanitor)
	if !cfg.Keyless {
		r.start(r.runKeys)
	}
	r.start(r.runRenewal)
	r.start(r.runReports)
	if err := r.synced(ctx); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

func (cfg *Config) complete() error {
	if !capability.ValidName(cfg.Audience, capability.MaxAudience) {
		return fmt.Errorf("%w: audience %.100q", ErrConfig, cfg.Audience)
	}
	if cfg.Bound != 0 && cfg.Bound < minBound {
		return fmt.Errorf("%w: a bound of %v, below %v", ErrConfig, cfg.Bound, minBound)
	}
	if cfg.AuditKey != "" {
		if _, err := auditVerifier(cfg.AuditKey); err != nil {
			return fmt.Errorf("%w: audit key: %v", ErrConfig, err)
		}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	if cfg.Clock == nil {
		cfg.Clock = newBootClock(host.BootTime).now
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	if err := cfg.Leases.complete(); err != nil {
		return err
	}
	var err error
	if cfg.Checker == nil {
		if cfg.Checker, err = caveats.Standard(); err != nil {
			return err
		}
	}
	if cfg.Client == nil {
		cfg.Client, err = client.FromEnv()
	}
	return err
}

func (c *LeaseConfig) complete() error {
	if c.Paths < 0 || c.Idle < 0 || c.Timeout < 0 || c.Want > maxWant {
		return fmt.Errorf("%w: a lease setting is out of bounds", ErrConfig)
	}
	if c.Want == 0 {
		c.Want = 256
	}
	if c.Paths == 0 {
		c.Paths = 4096
	}
	if c.Idle == 0 {
		c.Idle = 30 * time.Second
	}
	if c.Timeout == 0 {
		c.Timeout = time.Second
	}
	return nil
}

func (r *Replica) start(f func()) { r.wg.Go(f) }

// synced waits until the replica can verify tokens.
func (r *Replica) synced(ctx context.Context) error {
	for {
		changed := r.feed.wait()
		if (view{r}).Within(r.fresh.Load(), 0) && (r.cfg.Keyless || r.keys.Load().fetched) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			err := r.feed.lastError()
			if err == nil {
				err = ctx.Err()
			}
			return fmt.Errorf("first sync with the authority: %w", err)
		}
		if err := r.feed.lastError(); err != nil && r.hopeless(err) {
			return fmt.Errorf("first sync with the authority: %w", err)
		}
	}
}

// hopeless reports whether waiting cannot help: the authority refused the credential,
// or no address leads to the pinned authority.
func (r *Replica) hopeless(err error) bool {
	if errors.Is(err, client.ErrNoToken) || errors.Is(err, client.ErrFingerprint) && r.feed.allForeign() {
		return true
	}
	return credentialRefused(err)
}

// credentialRefused reports whether the authority refused the service's credential.
func credentialRefused(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && (e.Status == 401 || e.Status == 403)
}

// foreign reports whether a server other than the pinned authority answered. A
// certificate outside its validity period does not count: it comes from a node with a
// wrong clock.
func foreign(err error) bool {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	return errors.Is(err, client.ErrFingerprint) && !(ok && invalid.Reason == x509.Expired)
}

// closeGrace limits how long Close waits to return leases.
const closeGrace = 5 * time.Second

// Close returns leases, reports the last calls, ends the streams and removes the keys. The
// replica then refuses all tokens. Calling Close again has no effect.
func (r *Replica) Close() error {
	if r.closed.Swap(true) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeGrace)
	defer cancel()
	err := r.leases.close(ctx)
	r.cancel()
	r.wg.Wait()
	r.client.Close()
	r.keys.Store(&keyring{})
	return err
}

// Verifier returns the verifier for the replica's audience. It always uses the
// replica's current data. For a route that needs fresher revocations, use
// Verifier().Within(bound).
func (r *Replica) Verifier() *verify.Verifier { return r.verifier }

// Revocations returns the revocations and their freshness.
func (r *Replica) Revocations() verify.Revocations { return view{r} }

// view implements the interfaces that the verifier needs.
type view struct{ *Replica }

func (r *Replica) newVerifier() (*verify.Verifier, error) {
	v, audiences := view{r}, []string{r.cfg.Audience}
	opts := []verify.Option{verify.WithRevocations(v, 0), verify.WithBudgets(v)}
	if r.cfg.Registered {
		opts = append(opts, verify.WithRegistry(v))
	}
	if r.cfg.Keyless {
		return verify.NewKeyless(v, audiences, r.cfg.Checker, opts...)
	}
	return verify.New(v, audiences, r.cfg.Checker, opts...)
}

// Status returns the current state of the replica.
func (r *Replica) Status() Status {
	d := r.data.Load()
	s := Status{
		Bound:       time.Duration(r.bound.Load()),
		Revocations: d.revoked.Len(),
		Registered:  d.issued.len(),
		Keys:        len(r.keys.Load().keys),
		Blocks:      r.leases.len(),
		Age:         -1,
		Superseded:  r.client.Superseded(),
	}
	if mark := r.fresh.Load(); mark != never {
		s.Age = time.Duration(r.clock() - mark)
	}
	r.feed.mu.Lock()
	s.Cursor, s.Streams, s.Err = r.feed.cursor, r.feed.live, r.feed.err
	s.CredentialEnds, s.CredentialErr = r.feed.ends, r.feed.unrenewed
	r.feed.mu.Unlock()
	if r.forked.Load() {
		s.Err = ErrForked
	}
	return s
}

// Wait returns when the replica has applied everything up to at, or ctx ends.
func (r *Replica) Wait(ctx context.Context, at api.Cursor) error {
	for {
		changed := r.feed.wait()
		if !less(r.feed.at(), at) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-r.ctx.Done():
			return ErrClosed
		}
	}
}

// less reports whether cursor a is before b.
func less(a, b api.Cursor) bool {
	return a.Incarnation < b.Incarnation || a.Incarnation == b.Incarnation && a.Index < b.Index
}

// Mark implements verify.Revocations.
func (r view) Mark() int64 { return r.fresh.Load() }

// Within implements verify.Revocations.
func (r view) Within(mark int64, bound time.Duration) bool {
	if bound == 0 {
		bound = time.Duration(r.bound.Load())
	}
	if mark == never || r.closed.Load() || r.forked.Load() {
		return false
	}
	return r.clock()-mark <= int64(bound)
}

// Token implements verify.Revocations.
func (r view) Token(id *verify.Identity) verify.RevocationState {
	return r.data.Load().revoked.Token(id)
}

// Branch implements verify.Revocations.
func (r view) Branch(id capability.TokenID, b capability.BranchID) bool {
	return r.data.Load().revoked.Branch(id, b)
}

// Holder implements verify.Revocations.
func (r view) Holder(k capability.HolderKey) bool { return r.data.Load().revoked.Holder(k) }

// Device implements verify.Revocations.
func (r view) Device(d capability.DeviceID, token capability.TokenID) bool {
	return r.data.Load().revoked.Device(d, token)
}
