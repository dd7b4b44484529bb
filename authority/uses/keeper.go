// Package uses stores the calls that services report, and answers queries about them.
//
// Each subject has two keepers among the voters. Any node takes a report, looks its tokens up in the
// registry, and passes the rows to their keepers. A query asks all nodes. Rows do not go through
// Raft and are in no backup. A row is only the word of the service that sent it.
package uses

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/raftstore"
)

// Defaults of Config.
const (
	DefaultKeep     = 30 * 24 * time.Hour
	DefaultMaxBytes = 10 << 30
)

const (
	// minFree is the free space below which a node takes no rows, in bytes. It is far above the
	// space that the log needs.
	minFree    = 256 << 20
	sweepEvery = time.Minute
)

// Registry is the part of a *state.Machine that a Keeper reads.
type Registry interface {
	Registered(capability.TokenID) (capability.BranchID, int64, bool)
	Token(capability.TokenID) (*state.TokenRecord, error)
	Origin(capability.TokenID) state.Origin
	IsGuest(service, audience string) bool
	RevokedAt(capability.TokenID, capability.BranchID) int64
	ForgottenUses() ([]state.Forgotten, error)
}

// Config configures a Keeper. Only Keep and MaxBytes are optional.
type Config struct {
	Dir      string // created with the first row
	Keep     time.Duration
	MaxBytes int64

	Node     string
	Registry Registry
	// CatchUp reports whether Registry now has all changes that were acknowledged before the call.
	CatchUp func(context.Context) bool
	// Voters and Members return names of nodes. A node without peers may get none.
	Voters, Members func() []string
	// Call calls one of the Handlers at another node.
	Call func(ctx context.Context, node string, method byte, request []byte) ([]byte, error)

	Now func() time.Time
	// Settled is a clock that does not follow a step forward at once. Files are deleted by it.
	Settled func() time.Time
	Free    func() (uint64, error) // bytes on Dir's disk
	Logger  *slog.Logger
}

// Keeper is one node's part in storing uses. It is safe for concurrent use.
type Keeper struct {
	cfg   Config
	store *store
	scans chan struct{} // limits the files that queries read at a time
	links sync.Map      // *link by linkKey

	tokensMu sync.Mutex
	tokens   recent[capability.TokenID, token]

	mu        sync.Mutex // held while rows are stored and observed
	seen      recent[string, rowSet]
	totals    totals
	observers []func([]api.Use, bool)
	forgotten forgotten
	onErase   func(until map[string]int64) error
	closed    bool

	erasing chan struct{} // full while files are rewritten

	stored, foreign, dropped atomic.Uint64
}

// Open lists the node's files. Then call Run.
func Open(cfg Config) (*Keeper, error) {
	cfg.Keep, cfg.MaxBytes = cmp.Or(cfg.Keep, DefaultKeep), cmp.Or(cfg.MaxBytes, DefaultMaxBytes)
	s, err := openStore(&cfg)
	if err != nil {
		return nil, err
	}
	k := &Keeper{cfg: cfg, store: s, scans: make(chan struct{}, scansAtOnce), erasing: make(chan struct{}, 1)}
	k.totals = totals{tallies: make(map[Worker]*tally), unread: s.find(period{k.hourStart().UnixMilli(), math.MaxInt64}, nil)}
	return k, nil
}

// Handlers returns the calls that other nodes make, by method.
func (k *Keeper) Handlers() map[byte]raftstore.Handler {
	return map[byte]raftstore.Handler{
		peers.MethodKeepUses: k.hearRows, peers.MethodListUses: k.hearQuery, peers.MethodEraseUses: k.hearErase, peers.MethodCountUses: k.hearTotals,
	}
}

// Run deletes old and forgotten rows until ctx ends. After that the keeper writes no more.
func (k *Keeper) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := k.sweep(ctx); err != nil && ctx.Err() == nil {
			k.cfg.Logger.Warn("deleting uses failed", "error", err)
		}
		select {
		case <-time.After(sweepEvery):
		case <-ctx.Done():
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
}

func (k *Keeper) sweep(ctx context.Context) error {
	err := cmp.Or(k.erase(ctx), k.sweepTotals(ctx))
	if k.store.size() == 0 {
		return err
	}
	return cmp.Or(k.store.expire(k.cfg.Settled(), k.free()), err)
}

// free returns the disk's free bytes, or a large number if the system cannot tell.
func (k *Keeper) free() int64 {
	n, err := k.cfg.Free()
	if err != nil {
		return math.MaxInt64
	}
	return int64(min(n, math.MaxInt64))
}

// Observe makes the keeper call f with the rows that it has stored. first is true at the first of
// a row's keepers that took it. Calls do not overlap, and reports wait for them. f must not keep
// rows, and should clone the texts that it keeps. A row can come again after a restart.
func (k *Keeper) Observe(f func(rows []api.Use, first bool)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.observers = append(k.observers, f)
}

// Keepers returns the one or two nodes that store a subject's rows, the first keeper first.
func (k *Keeper) Keepers(subject string) []string { return keepers(k.voters(), subject) }

func (k *Keeper) voters() []string {
	if all := k.cfg.Voters(); len(all) > 0 {
		return all
	}
	return []string{k.cfg.Node}
}

// keepers is rendezvous hashing: a change of one voter changes at most one keeper of a subject.
func keepers(voters []string, subject string) []string {
	if len(voters) == 1 {
		return voters
	}
	var scores [2][sha256.Size]byte
	best := make([]string, 2)
	for _, node := range voters {
		score := sha256.Sum256([]byte(node + "\x00" + subject))
		for i := range best {
			if bytes.Compare(score[:], scores[i][:]) > 0 {
				scores[i], best[i], score, node = score, node, scores[i], best[i]
			}
		}
	}
	return best
}

// link limits the calls of one method to one node. Forwarded revocations use the same connection.
type link struct {
	calls   chan struct{}
	resting atomic.Bool // the node was silent a moment ago
}

type linkKey struct {
	node   string
	method byte
}

func (k *Keeper) link(node string, method byte) *link {
	l, ok := k.links.Load(linkKey{node, method})
	if !ok {
		n := map[byte]int{peers.MethodKeepUses: 16, peers.MethodListUses: 13, peers.MethodCountUses: 2, peers.MethodEraseUses: 1}[method]
		l, _ = k.links.LoadOrStore(linkKey{node, method}, &link{calls: make(chan struct{}, n)})
	}
	return l.(*link)
}

func (k *Keeper) call(ctx context.Context, node string, method byte, request []byte) ([]byte, error) {
	if node == k.cfg.Node {
		return k.Handlers()[method](ctx, node, request)
	}
	l := k.link(node, method)
	select {
	case l.calls <- struct{}{}:
		defer func() { <-l.calls }()
		return k.cfg.Call(ctx, node, method, request)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// askWait is how long a node may take for a query, or for rewriting its files.
const askWait = 5 * time.Second

// askAll calls all members but those in skip. silent lists those without an answer.
func (k *Keeper) askAll(ctx context.Context, method byte, request []byte, skip []string) (answers [][]byte, silent []string) {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	nodes := slices.Concat(k.cfg.Members(), []string{k.cfg.Node})
	slices.Sort(nodes)
	var mu sync.Mutex
	var wg sync.WaitGroup
	silent = slices.Clone(skip)
	for _, node := range slices.Compact(nodes) {
		if slices.Contains(skip, node) {
			continue
		}
		wg.Go(func() {
			answer, err := k.call(ctx, node, method, request)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				k.cfg.Logger.Debug("a node did not answer about uses", "node", node, "error", err)
				silent = append(silent, node)
			} else {
				answers = append(answers, answer)
			}
		})
	}
	wg.Wait()
	slices.Sort(silent)
	return answers, silent
}

// Metrics has a keeper's numbers. The counts begin at the node's start.
type Metrics struct {
	Bytes   int64  // of the files
	Stored  uint64 // rows
	Foreign uint64 // rows that were refused because their token is of another audience
	Dropped uint64 // calls that services could not report
}

// Metrics returns the keeper's numbers.
func (k *Keeper) Metrics() Metrics {
	return Metrics{k.store.size(), k.stored.Load(), k.foreign.Load(), k.dropped.Load()}
}
