package authority

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/internal/allowance"
	"github.com/writ-dev/writ/authority/internal/auditread"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/quorum"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/uses"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/host"
	"github.com/writ-dev/writ/raftstore"
)

const minBound = 100 * time.Millisecond

// Authority runs the services of one node. It is safe for concurrent use.
type Authority struct {
	cfg     Config
	started time.Time

	machine  *state.Machine
	store    *raftstore.Store
	trail    *audit.Trail
	audit    *auditread.Reader
	uses     *uses.Keeper
	events   Events
	watch    Watch
	keys     *keyring.Keyring
	checker  *caveats.Checker
	proposer *propose.Proposer
	policy   *policy.Engine
	fresh    *quorum.Reads
	certs    *keyring.Certificates
	admin    *verify.Verifier
	nobody   *capability.RootKey // signs tokens that are only inspected
	identity ed25519.PublicKey   // from the node's key file

	feeds       feeds
	attestation attestation
	recalls     *recalls
	unseen      unseen
	trust       atomic.Pointer[parsedTrust]
	approvals   *approvals.Desk
	allowances  *allowance.Ledger
	issuers     issuerVerifiers
	grants      *verify.Verifier
	renewals    unseen // limits services' renewals in the same way

	peers        *peers.Peers   // nil: the node is alone
	steady       *quorum.Steady // its method Now is Config.Clock
	clocks       *quorum.Clocks // of the quorum; without peers, only this node's
	reconcileNow chan struct{}
	deciding     sync.Mutex // held while an operator's change of a member is made, or refused and undone
	absences     *peers.Absences

	stop      context.CancelFunc
	work      sync.WaitGroup
	closeOnce sync.Once
	closeErr  error
}

// lockedReader makes a source of random bytes safe for concurrent use.
type lockedReader struct {
	mu sync.Mutex
	r  io.Reader
}

func (l *lockedReader) Read(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return io.ReadFull(l.r, b)
}

func (cfg Config) withDefaults() (Config, error) {
	wrong := func(format string, args ...any) (Config, error) {
		return cfg, fmt.Errorf("%w: %s", ErrConfig, fmt.Sprintf(format, args...))
	}
	if cfg.Bound == 0 {
		cfg.Bound = DefaultBound
	}
	if cfg.RotateEvery == 0 {
		cfg.RotateEvery = DefaultRotateEvery
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Boot == nil {
		cfg.Boot = host.BootTime
	}
	if cfg.Free == nil {
		cfg.Free = func() (uint64, error) { return host.FreeSpace(cfg.Dir) }
	}
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	cfg.Rand = &lockedReader{r: cfg.Rand}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.SnapshotThreshold == 0 {
		cfg.SnapshotThreshold = DefaultSnapshotThreshold
	}
	switch {
	case cfg.Bound < minBound:
		return wrong("Bound: at least %v", minBound)
	case cfg.KeepUses != 0 && cfg.KeepUses < time.Hour, cfg.KeepUses > state.MaxKeepUses:
		return wrong("uses are kept for 1 hour to 400 days")
	case cfg.MaxUsesBytes != 0 && cfg.MaxUsesBytes < 1<<20:
		return wrong("the files of uses need at least 1 MiB")
	}
	for _, d := range cfg.Dischargers {
		if !capability.ValidName(d.Name, 64) {
			return wrong("discharger name %q: 1 to 64 bytes of visible ASCII", d.Name)
		}
	}
	n := cfg.node()
	return cfg, n.Check()
}

// Open opens the node. If Config.Bootstrap is set and there is no cluster yet, it first forms a
// cluster of one node; only then is Bootstrapped not nil. Errors: ErrConfig, ErrKeyFile,
// ErrNotFormed, and those of raftstore and audit.
func Open(ctx context.Context, cfg Config) (_ *Authority, _ *Bootstrapped, err error) {
	cfg, err = cfg.withDefaults()
	if err != nil {
		return nil, nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, nil, err
	}
	if half, err := datadir.Exists(filepath.Join(cfg.Dir, datadir.Unfinished)); half || err != nil {
		return nil, nil, errors.Join(err, fmt.Errorf("%w: %s", ErrUnfinished, cfg.Dir))
	}
	formed, err := datadir.Formed(cfg.Dir)
	if err != nil {
		return nil, nil, err
	}
	file, err := peers.ReadFile(cfg.Dir)
	if err != nil {
		return nil, nil, err
	}
	if file != nil && cfg.Peers == nil {
		return nil, nil, fmt.Errorf("%w: %s is a node of a cluster, and needs an address for its peers", ErrConfig, cfg.Dir)
	}
	if !formed && !cfg.Bootstrap && cfg.Joined == nil && file == nil {
		return nil, nil, fmt.Errorf("%w: %s", ErrNotFormed, cfg.Dir)
	}
	var identity *seal.Identity
	if formed {
		identity, err = cfg.keyFile().Read()
	} else {
		identity, err = cfg.keyFile().ReadOrMake(cfg.Rand)
	}
	if err != nil {
		return nil, nil, err
	}
	defer identity.Destroy()
	// Drop the monotonic reading. With it, time.Time.Sub does not see a step of the clock.
	machine := cfg.Clock
	wall := func() time.Time { return machine().Round(0) }
	steady := &quorum.Steady{Wall: wall, Boot: cfg.Boot, MaxLeap: maxLeap, Warn: cfg.Logger.Warn}
	cfg.Clock = steady.Now
	a := &Authority{
		steady: steady,
		cfg:    cfg, started: cfg.Clock(), nobody: capability.NewRootKey([32]byte{}),
		recalls: newRecalls(cfg.Boot), reconcileNow: make(chan struct{}, 1),
		absences: peers.NewAbsences(cfg.Boot),
	}
	a.clocks = quorum.NewClocks(quorum.ClocksConfig{
		Node: cfg.NodeID, Wall: steady.Wall, Boot: cfg.Boot,
		Voters: func() []string { return a.store.Status().Voters }, Ask: a.askHellos,
	})
	defer func() {
		if err != nil {
			_ = a.Close()
		}
	}()
	if a.checker, err = caveats.Standard(); err != nil {
		return nil, nil, err
	}
	peerKey, err := identity.PeerKey()
	if err != nil {
		return nil, nil, err
	}
	a.identity = peerKey.Public().(ed25519.PublicKey)
	if cfg.Peers != nil {
		file, err := a.nodeFile(ctx, formed, identity)
		if err != nil {
			return nil, nil, err
		}
		node := cfg.node()
		if err := node.Own(file, identity); err != nil {
			return nil, nil, err
		}
		plain := cfg
		plain.Clock = steady.Wall // clients and peers check certificates by their own clocks
		if a.peers, err = openPeers(plain, identity, file); err != nil {
			return nil, nil, err
		}
	}
	if err := a.openStore(ctx); err != nil {
		return nil, nil, err
	}
	var root *state.TokenRecord
	if a.machine.Cluster().ID == "" {
		if !cfg.Bootstrap {
			return nil, nil, fmt.Errorf("%w: %s", ErrNotFormed, cfg.Dir)
		}
		if root, err = a.form(ctx, identity); err != nil {
			return nil, nil, err
		}
	}
	if err := a.unseal(identity); err != nil {
		return nil, nil, err
	}
	if err := a.start(ctx); err != nil {
		return nil, nil, err
	}
	if root == nil {
		return a, nil, nil
	}
	t, err := a.response(root, new(minting))
	if err != nil {
		return nil, nil, err
	}
	return a, &Bootstrapped{RootToken: t.Token, CAFingerprint: a.CAFingerprint()}, nil
}

// openStore opens the state, its audit trail and the log. It waits until all acknowledged
// changes are applied.
func (a *Authority) openStore(ctx context.Context) (err error) {
	var ask audit.Peers
	if a.peers != nil {
		ask = a.peers.Records
	}
	a.trail = audit.NewTrail(filepath.Join(a.cfg.Dir, "audit"), ask)
	a.machine, err = state.Open(state.Config{
		Path: filepath.Join(a.cfg.Dir, "state.db"), Audit: a.trail, Logger: a.cfg.Logger,
	})
	if err != nil {
		return err
	}
	raft := raftstore.Config{
		Dir: filepath.Join(a.cfg.Dir, "raft"), NodeID: a.cfg.NodeID, Bootstrap: a.cfg.Bootstrap,
		SnapshotThreshold: a.cfg.SnapshotThreshold, TrailingLogs: a.cfg.TrailingLogs, OnFatal: a.cfg.OnFatal, Logger: a.cfg.Logger,
		Faults: a.cfg.Faults,
	}
	if a.peers != nil {
		raft.Transport, raft.Profile, raft.Join = a.peers.Transport, a.cfg.Peers.Profile, !a.cfg.Bootstrap
		raft.HeartbeatTimeout, raft.ElectionTimeout, raft.LeaderLeaseTimeout = a.cfg.Peers.Heartbeat, a.cfg.Peers.Election, a.cfg.Peers.Lease
		a.peers.SetState(a.machine)
	}
	if a.store, err = raftstore.Open(raft, a.machine); err != nil {
		return err
	}
	if a.peers != nil {
		peers.Handle(a.peers, peers.MethodMember, a.hearMember)
		return a.awaitState(ctx)
	}
	if _, err := a.store.WaitLeader(ctx); err != nil {
		return fmt.Errorf("waiting to lead: %w", err)
	}
	_, err = a.store.ReadIndex(ctx)
	return err
}

// form forms the cluster. One log entry holds the keys, the CA and the root token, so that
// either all of them exist or none.
func (a *Authority) form(ctx context.Context, identity *seal.Identity) (*state.TokenRecord, error) {
	id, err := a.clusterID()
	if err != nil {
		return nil, err
	}
	init := &state.Init{Cluster: id, Incarnation: 1, BoundMillis: a.cfg.Bound.Milliseconds()}
	if init.Origin, err = audit.Origin(init.Cluster, init.Incarnation); err != nil {
		return nil, err
	}
	keys, err := a.firstKeys(identity)
	if err != nil {
		return nil, err
	}
	stamp := max(a.cfg.Clock().UnixMilli(), 1)
	drawn := keyring.Renewal{Cluster: id, Incarnation: init.Incarnation, Origin: init.Origin, Rand: a.cfg.Rand, Now: a.cfg.Clock()}
	var admin *capability.RootKey
	if init.Keys, admin, err = drawn.Seal(keys); err != nil {
		return nil, err
	}
	record, err := keyring.MintRoot(a.cfg.Rand, admin, state.AdminEpoch, stamp, 0)
	if err != nil {
		return nil, err
	}
	node := state.Actor{Name: state.SystemActor}
	first, err := state.EncodeCommand(state.Header{Kind: state.KindInit, Stamp: stamp, Actor: node}, init)
	if err != nil {
		return nil, err
	}
	second, err := state.EncodeCommand(state.Header{Kind: state.KindIssue, Stamp: stamp, Actor: node}, &state.Issue{Record: *record})
	if err != nil {
		return nil, err
	}
	commands := [][]byte{first, second}
	if a.peers != nil {
		third, err := state.EncodeCommand(state.Header{Kind: state.KindSetMember, Stamp: stamp, Actor: node}, &state.SetMember{Member: a.peers.Record()})
		if err != nil {
			return nil, err
		}
		commands = append(commands, third)
	}
	entry, err := state.EncodeEntry(commands...)
	if err != nil {
		return nil, err
	}
	res, err := a.store.Propose(ctx, entry)
	if err != nil {
		return nil, err
	}
	for _, r := range res.Value.([]state.Result) {
		if r.Err != nil {
			return nil, fmt.Errorf("forming the cluster: %w", r.Err)
		}
	}
	return record, nil
}

// firstKeys lists the keys of a new cluster. They still have to be drawn, and wrapped for this
// node and for recovery.
func (a *Authority) firstKeys(identity *seal.Identity) ([]state.SealedKey, error) {
	keys := []state.SealedKey{
		{Purpose: state.PurposeMaster, Epoch: 1}, {Purpose: state.PurposeAdmin, Epoch: state.AdminEpoch}, {Purpose: state.PurposeAudit, Epoch: 1},
		{Purpose: state.PurposeDischarger, Epoch: 1}, {Purpose: state.PurposeCA, Epoch: 1},
		{Purpose: state.PurposeWrap + a.cfg.NodeID, Public: identity.Recipient().Bytes()},
	}
	if a.cfg.Recovery != "" {
		to, err := seal.ParseRecipient(a.cfg.Recovery)
		if err != nil {
			return nil, fmt.Errorf("%w: Recovery: %w", ErrConfig, err)
		}
		keys = append(keys, state.SealedKey{Purpose: state.PurposeRecovery, Public: to.Bytes()})
	}
	return keys, nil
}

// clusterID returns the id of the new cluster.
func (a *Authority) clusterID() (string, error) {
	if a.peers != nil {
		return a.peers.Cluster, nil
	}
	return a.newClusterID()
}

func (a *Authority) newClusterID() (string, error) {
	var id [16]byte
	_, err := io.ReadFull(a.cfg.Rand, id[:])
	return hex.EncodeToString(id[:]), err
}

// unseal opens the cluster key with the node's identity, and then the keys that the node uses.
func (a *Authority) unseal(identity *seal.Identity) (err error) {
	a.keys, err = keyring.Open(keyring.Config{State: a.machine, File: a.cfg.keyFile(), Clock: a.cfg.Clock, Rand: a.cfg.Rand}, identity)
	if err != nil {
		return err
	}
	a.audit = &auditread.Reader{Trail: a.trail, Signer: a.keys.Signer, Explain: serviceError}
	a.certs = &keyring.Certificates{Issuer: a.keys.Issuer, Node: a.cfg.NodeID, Hosts: a.cfg.Hosts, Clock: a.steady.Wall}
	_, err = a.certs.Get(nil)
	return err
}

// start starts the node's background work.
func (a *Authority) start(ctx context.Context) error {
	a.steady.Begin(a.machine.Clock)
	a.proposer = propose.Start(a.proposing())
	a.policy = policy.New(policy.Config{
		Store: a.machine, Dir: a.cfg.Dir, Log: a.cfg.Logger, Lax: a.cfg.LaxPolicy, Program: a.cfg.PolicyProgram,
		HasRoom: func() bool { return a.proposer.Space() == propose.SpaceAll },
	})
	a.allowances = &allowance.Ledger{State: a.machine, Boot: a.cfg.Boot}
	a.approvals = approvals.New(approvalNode{a}, a.machine)
	a.fresh = quorum.NewReads(quorum.ReadsConfig{
		Quorum: a.store.ReadIndex, Through: a.machine.Through, Boot: a.cfg.Boot,
		Bound: time.Duration(a.machine.Cluster().BoundMillis) * time.Millisecond,
	})
	a.feeds.open = make(map[string]*Feed)
	var err error
	if a.admin, err = a.credentialVerifier(); err != nil {
		return err
	}
	if a.grants, err = a.credentialVerifier(); err != nil {
		return err
	}
	running, cancel := context.WithCancel(context.Background())
	a.stop = cancel
	if err := a.startUses(running); err != nil {
		return err
	}
	a.watch.start(running, a)
	a.events.start(running, a)
	a.work.Go(func() { a.approvals.Run(running, a.cfg.ApprovalWebhook, a.cfg.Logger) })
	a.work.Go(func() { a.fresh.Run(running) })
	a.work.Go(func() { a.drive(running) })
	if a.cfg.Faults == nil { // in a simulation, time stands still while a real socket waits
		a.report("listening for writ keys root on this machine", a.listenHere(running))
	}
	if a.peers != nil {
		a.peers.Confirm(a.fresh)
		// Do not wait for a quorum here: if all nodes restart together, each would wait for the
		// others. watchMembers asks for the first quorum read at once.
		a.startPeers(running)
		return nil
	}
	return a.fresh.Wait(ctx)
}

// proposing returns the configuration of the node's proposer.
func (a *Authority) proposing() propose.Config {
	return propose.Config{Log: a.store.Propose, State: a.machine, Clock: a.cfg.Clock, Free: a.cfg.Free, May: a.mayPropose, Share: a.ShareName, Explain: serviceError}
}

// Close stops the node. It is idempotent.
func (a *Authority) Close() error {
	a.closeOnce.Do(func() {
		if a.stop != nil {
			a.stop()
		}
		a.feeds.close()
		a.work.Wait()
		if a.proposer != nil {
			a.proposer.Close()
			a.policy.Close()
		}
		var errs []error
		if a.store != nil {
			errs = append(errs, a.store.Close())
		} else if a.peers != nil && a.peers.Transport != nil {
			errs = append(errs, a.peers.Transport.Close())
		}
		if a.trail != nil {
			errs = append(errs, a.trail.Close())
		}
		if a.machine != nil {
			errs = append(errs, a.machine.Close())
		}
		if a.keys != nil {
			a.keys.Close()
		}
		a.closeErr = errors.Join(errs...)
	})
	return a.closeErr
}

// AdminVerifier returns the verifier for credentials of the audience "writ". It accepts only
// registered ones. It uses the node's own state, with the same freshness rule as every
// verifier.
func (a *Authority) AdminVerifier() *verify.Verifier { return a.admin }

// Now returns the time by which to judge credentials for this node. It is the node's clock,
// unless that is far ahead of the last change plus the time since then.
func (a *Authority) Now() time.Time { return a.cfg.Clock() }

// now returns Now in Unix milliseconds.
func (a *Authority) now() int64 { return a.cfg.Clock().UnixMilli() }
