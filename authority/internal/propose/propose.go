// Package propose gives each change a timestamp and writes it to the replicated log.
//
// A [Proposer] stamps changes in the order in which they enter the log. Changes that wait at
// the same time share a log entry and its fsync. The proposer composes a batch only after the
// previous batch was answered. An earlier batch would miss the callers that arrive while it
// waits, and an entry with ten changes costs a node nearly as much work as one with fifty.
package propose

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/raftstore"
)

// Lane is the queue in which a change waits. Revocations go first, then leases, then issues.
// Only issues are refused when their queue is full.
type Lane int

// The lanes, by urgency.
const (
	LaneRevoke Lane = iota // also all other operator changes
	LaneLease
	LaneIssue
	lanes
)

// laneSize is how many changes one lane can hold: a few batches.
const laneSize = 4 * maxBatch

const (
	maxBatch      = 256       // changes that share a log entry
	maxBatchBytes = 512 << 10 // half of raftstore's limit
	maxStampTries = 3
	gatherLooks   = 16 // checks of the queue in the time of one batch, which counts as at most maxGather
	maxGather     = 16 * time.Millisecond
)

// Change is one command. The proposer stamps and composes it.
type Change struct {
	Lane   Lane
	Header state.Header // without the timestamps
	Cutoff bool         // the next change needs a later stamp
	// Payer is the key of the allowance that was charged, or the id of a whole token that its holder
	// ends. Zero: the actor's permission has cleared, or the node acts by itself. See payments.
	Payer capability.TokenID

	// Body is the command's body. If it depends on the time, Compose creates it instead.
	Body    any
	Compose func(Time) (body any, err error)
	// First makes the change the first of its batch. It is for changes that the state refuses
	// if the keys have changed since they were composed.
	First bool

	// claimed is set by the proposer when it takes the change, or by the caller when it gives
	// up. In the second case, the change is not made.
	claimed atomic.Bool
	tries   int
	done    chan outcome
}

// Time is the time of a change.
type Time struct {
	Stamp int64 // Unix milliseconds; orders the changes and never decreases
	Now   int64 // the clock in Unix milliseconds; start of lifetimes
}

type outcome struct {
	value any
	err   error
}

// State is the part of the replicated state that the proposer reads.
type State interface {
	Stamp() int64 // of the last change
	Counts() state.Counts
	IssuedBy(issuer string) int
	Origin(capability.TokenID) state.Origin
	Places(subject string, payer capability.TokenID) state.Origin
	OnlyHolds(capability.TokenID) bool
	Token(capability.TokenID) (*state.TokenRecord, error)
}

// Config configures a proposer. All fields except MaxTokens are required.
type Config struct {
	// Log replicates an entry to a majority and applies it here. It is
	// raftstore.Store.Propose.
	Log   func(ctx context.Context, entry []byte) (raftstore.Result, error)
	State State
	Clock func() time.Time
	Free  func() (uint64, error) // bytes free on the disk; safe for concurrent use

	// May returns the time for stamps, given this node's clock. It returns an error if
	// changes must not be proposed now. If it returns both a time and an error, revocations
	// are still allowed.
	May func(now time.Time) (time.Time, error)

	// Share returns a name for an operator whose state.Account no other person has.
	Share func(operator string) string

	// Explain adds an API code to an error of the state or of Log.
	Explain func(error) error

	// MaxTokens limits the registry. 0: a default that fits into a node's memory.
	MaxTokens int
}

// Proposer writes changes to the log, in batches.
type Proposer struct {
	cfg Config

	queues [lanes]chan *Change
	enough atomic.Int64  // number of issues that gather still waits for
	came   chan struct{} // holds one element once enough issues, or a more urgent change, are waiting
	stop   chan struct{}
	idle   sync.WaitGroup

	// Used only by the proposing goroutine:
	least    int64         // smallest stamp for the next change
	now      int64         // the clock, Unix milliseconds
	took     time.Duration // duration of the last batch
	expected int           // changes that are likely to come soon: those of the last batch and those that arrived during it
	held     *Change       // taken from its queue for the next batch; nil: none
	// fromReserve counts the revocations since the disk became short of space: see takeFromReserve.
	fromReserve map[string]int

	proposals, entries, refusals atomic.Uint64
}

type composed struct {
	*Change
	command []byte
}

// Start starts a proposer. It runs until Close.
func Start(cfg Config) *Proposer {
	if cfg.MaxTokens == 0 {
		cfg.MaxTokens = maxTokens
	}
	p := newProposer(cfg, laneSize)
	p.idle.Go(p.proposeAll)
	return p
}

func newProposer(cfg Config, size int) *Proposer {
	p := &Proposer{cfg: cfg, came: make(chan struct{}, 1), stop: make(chan struct{}), fromReserve: make(map[string]int)}
	for i := range p.queues {
		p.queues[i] = make(chan *Change, size)
	}
	return p
}

// Close stops the proposer and refuses all waiting changes.
func (p *Proposer) Close() {
	close(p.stop)
	p.idle.Wait()
	for c := p.waiting(); c != nil; c = p.waiting() {
		c.finish(nil, ErrClosed)
	}
}

// Counts holds a proposer's counters.
type Counts struct {
	Waiting                      [lanes]int // changes, by Lane
	Proposals, Entries, Refusals uint64     // since Start
}

// Counts returns the current counters.
func (p *Proposer) Counts() Counts {
	c := Counts{Proposals: p.proposals.Load(), Entries: p.entries.Load(), Refusals: p.refusals.Load()}
	for l, q := range p.queues {
		c.Waiting[l] = len(q)
	}
	return c
}

// ErrClosed is returned while the node is shutting down.
var ErrClosed = &api.Error{Code: capability.CodeUnavailable, Detail: "the node is shutting down"}

func (c *Change) finish(value any, err error) { c.done <- outcome{value, err} }

// Propose makes a change and returns its result. It returns once the change is on the disks
// of a majority and applied here. Errors: those of Config.Explain.
func (p *Proposer) Propose(ctx context.Context, c *Change) (any, error) {
	value, err := p.propose(ctx, c)
	if err != nil {
		return nil, p.cfg.Explain(err)
	}
	return value, nil
}

func (p *Proposer) propose(ctx context.Context, c *Change) (any, error) {
	c.done = make(chan outcome, 2)
	if c.Lane == LaneIssue {
		select {
		case p.queues[c.Lane] <- c:
		default:
			return nil, &api.Error{Code: api.CodeOverloaded, Detail: "too many tokens are being issued", Hint: "try again in a second"}
		}
	} else {
		select {
		case p.queues[c.Lane] <- c:
		case <-ctx.Done():
			return nil, gaveUp(ctx)
		case <-p.stop:
			return nil, ErrClosed
		}
	}
	if c.Lane != LaneIssue || int64(len(p.queues[c.Lane])) >= p.enough.Load() {
		select {
		case p.came <- struct{}{}:
		default:
		}
	}
	select {
	case o := <-c.done:
		return o.value, o.err
	case <-p.stop:
		if c.claimed.CompareAndSwap(false, true) {
			return nil, ErrClosed
		}
		o := <-c.done
		return o.value, o.err
	case <-ctx.Done():
		if c.claimed.CompareAndSwap(false, true) {
			return nil, gaveUp(ctx)
		}
		return nil, &api.Error{
			Code: api.CodeIndeterminate, Detail: "gave up waiting; the change may still be made",
			Hint: "retry with the same request id", Err: ctx.Err(),
		}
	}
}

func gaveUp(ctx context.Context) error {
	return &api.Error{Code: api.CodeOverloaded, Detail: "gave up waiting in line; nothing was done", Err: ctx.Err()}
}

// next waits for a change. It prefers the more urgent lanes.
func (p *Proposer) next() *Change {
	if c := p.held; c != nil {
		p.held = nil
		return c
	}
	if c := p.waiting(); c != nil {
		return c
	}
	select {
	case c := <-p.queues[LaneRevoke]:
		return c
	case c := <-p.queues[LaneLease]:
		return c
	case c := <-p.queues[LaneIssue]:
		return c
	case <-p.stop:
		return nil
	}
}

// waiting returns a change that is already waiting, or nil.
func (p *Proposer) waiting() *Change {
	for _, q := range p.queues {
		select {
		case c := <-q:
			return c
		default:
		}
	}
	return nil
}

func (p *Proposer) proposeAll() {
	for {
		c := p.next()
		if c == nil {
			return
		}
		p.gather(c)
		batch := p.compose(c)
		if len(batch) == 0 {
			continue
		}
		began := time.Now()
		p.proposeBatch(batch)
		p.took, p.expected = time.Since(began), len(batch)+len(p.queues[LaneIssue])
	}
}

// gather waits briefly for the callers that the last batch answered, since they often come
// back at once. If half of them missed this batch, two batches would be needed instead of
// one. gather waits at most as long as the last batch took, and half of that if no caller
// comes. It does not wait if a revocation or a lease is waiting, or if a single caller makes
// all changes.
func (p *Proposer) gather(first *Change) {
	look := min(p.took, maxGather) / gatherLooks
	expected := min(p.expected, maxBatch) - 1 // without the first
	p.enough.Store(int64(expected))
	defer p.enough.Store(math.MaxInt64)
	waiting, quiet := 0, 0
	for range gatherLooks {
		now := len(p.queues[LaneIssue])
		if now > waiting {
			waiting, quiet = now, 0
		}
		if first.Lane != LaneIssue || now >= expected || quiet == gatherLooks/2 ||
			len(p.queues[LaneRevoke]) != 0 || len(p.queues[LaneLease]) != 0 {
			return
		}
		quiet++
		select {
		case <-p.came:
		case <-time.After(look):
		}
	}
}

// compose makes a batch from a change and the changes that wait behind it.
func (p *Proposer) compose(c *Change) (batch []*composed) {
	now, refused := p.cfg.May(p.cfg.Clock())
	if !now.IsZero() {
		p.now = now.UnixMilli()
		p.least = max(p.least, p.cfg.State.Stamp(), p.now)
	}
	free := p.space()
	for size := 0; c != nil; c = p.waiting() {
		if c.First && len(batch) > 0 {
			p.held = c
			break
		}
		err := refused
		if !now.IsZero() && (state.Revokes(c.Header.Kind) || c.Header.Kind == state.KindCheckHash) {
			err = nil
		}
		if b := p.composeOne(c, free, err); b != nil {
			batch = append(batch, b)
			size += len(b.command)
		}
		if len(batch) == maxBatch || size >= maxBatchBytes {
			break
		}
	}
	return batch
}

// composeOne stamps and encodes a change, unless it is refused or there is too little disk
// space for it. free is the free space in bytes. The result is nil if the change has already
// been answered.
func (p *Proposer) composeOne(c *Change, free uint64, err error) *composed {
	if c.tries == 0 && !c.claimed.CompareAndSwap(false, true) {
		return nil
	}
	c.Header.Stamp, c.Header.Ahead = state.StampAt(p.least, p.now)
	body := c.Body
	var command []byte
	if err == nil {
		err = p.checkPaid(c)
	}
	if err == nil {
		err = p.roomFor(free, c)
	}
	if err == nil && c.Compose != nil {
		body, err = c.Compose(Time{Stamp: c.Header.Stamp, Now: c.Header.Stamp - c.Header.Ahead})
	}
	if err == nil {
		command, err = state.EncodeCommand(c.Header, body)
	}
	if err == nil && len(command) > maxBatchBytes {
		err = &api.Error{Code: api.CodeInvalid, Detail: "the request is too large"}
	}
	if err != nil {
		c.finish(nil, err)
		return nil
	}
	if c.Cutoff {
		p.least++
	}
	return &composed{c, command}
}

func (p *Proposer) proposeBatch(batch []*composed) {
	commands := make([][]byte, len(batch))
	for i, c := range batch {
		commands[i] = c.command
	}
	entry, err := state.EncodeEntry(commands...)
	var res raftstore.Result
	if err == nil {
		// Do not use a caller's context: the batch has changes of several callers. Raft
		// always answers, or the node ends.
		res, err = p.cfg.Log(context.Background(), entry)
	}
	p.entries.Add(1)
	p.proposals.Add(uint64(len(batch)))
	if err != nil {
		for _, c := range batch {
			c.finish(nil, err)
		}
		return
	}
	results, ok := res.Value.([]state.Result)
	if !ok || len(results) != len(batch) {
		for _, c := range batch {
			c.finish(nil, fmt.Errorf("unexpected result %T", res.Value))
		}
		return
	}
	for i, c := range batch {
		switch err := results[i].Err; {
		case err == nil:
			c.finish(results[i].Value, nil)
		case errors.Is(err, state.ErrStamp) && c.tries < maxStampTries:
			p.again(c.Change)
		default:
			p.refusals.Add(1)
			c.finish(nil, err)
		}
	}
}

// again queues a change for a new stamp, because its stamp was older than the state's.
func (p *Proposer) again(c *Change) {
	c.tries++
	select {
	case p.queues[LaneRevoke] <- c:
	default:
		c.finish(nil, &api.Error{Code: api.CodeOverloaded, Detail: "too much is waiting; nothing was done"})
	}
}

// Minimum free space on the data directory's file system for proposing a change, in bytes.
// The log itself refuses entries for which it has no space. But an entry that is in the log
// must be applied to the state file and the audit trail and can no longer be refused.
//
// The space between the two limits is a reserve for revocations by operators. So an attacker
// who fills the disk cannot keep a stolen token alive.
const (
	MinFree       = 32 << 20
	MinFreeRevoke = 8 << 20

	// maxTokens limits the registry. Every node keeps an index of it in memory, which then
	// takes about a gigabyte.
	maxTokens = 4 << 20

	// maxFromReserve is how many revocations of one operator may use the reserve.
	maxFromReserve = 1000
	// maxOfDelegates is the part of these for the credentials that the operator narrowed or issued.
	maxOfDelegates = maxFromReserve / 2
	// maxOfIssuer is the same for all operators of a trusted issuer, which can invent them.
	maxOfIssuer = 4 * maxFromReserve
)

// Space says which changes the disk has space for.
type Space int

// The values of Space.
const (
	SpaceNone        Space = iota
	SpaceRevocations       // the reserve is left
	SpaceAll
)

// Space returns which changes the disk has space for.
func (p *Proposer) Space() Space {
	switch free := p.space(); {
	case free >= MinFree:
		return SpaceAll
	case free >= MinFreeRevoke:
		return SpaceRevocations
	}
	return SpaceNone
}

// space returns the number of free bytes. If the system cannot tell, it returns the maximum,
// and the log decides.
func (p *Proposer) space() uint64 {
	free, err := p.cfg.Free()
	if err != nil {
		return math.MaxUint64
	}
	return free
}

var errRegistry = &api.Error{Code: api.CodeOverloaded, Detail: "the registry has no more places for this caller's tokens; nothing was done", Hint: "try again soon: tokens leave it when they end, after 15 minutes at most"}

var errSpace = &api.Error{Code: api.CodeDiskFull, Detail: "the authority is short of disk space; nothing was done", Hint: "free some space in its data directory"}

// roomFor returns nil if there is room for a change. free is the free space in bytes. Only
// the proposing goroutine calls it.
func (p *Proposer) roomFor(free uint64, c *Change) error {
	h := &c.Header
	switch {
	case h.Kind == state.KindJoinService && !p.registryTakes(state.SystemActor): // its derived tokens must not stop a renewal
		return errRegistry
	case h.Actor.Audience == state.Admitted && !p.registryHasShare(p.cfg.State.Places(h.Actor.Name, c.Payer)):
		return errRegistry
	case h.Kind == state.KindIssue && h.Actor.Audience != state.Admitted && !p.registryTakes(h.Actor.Name), h.Kind == state.KindExchange && !p.registryTakesExchange(h.Actor.Token):
		return errRegistry
	case free >= MinFree:
		clear(p.fromReserve)
		return nil
	case free < MinFreeRevoke || c.Payer != capability.TokenID{} || !mayUseReserve(h):
		return errSpace
	}
	return p.takeFromReserve(c)
}

// takeFromReserve counts a change in each of its shares, or in none.
func (p *Proposer) takeFromReserve(c *Change) error {
	shares, cost := p.reserveShares(c), reserveCost(c)
	for name, limit := range shares {
		if p.fromReserve[name]+cost > limit {
			return errSpace
		}
	}
	for name := range shares {
		p.fromReserve[name] += cost
	}
	return nil
}

// reserveShares returns the counters of a change, with their limits. A change counts for its
// operator, and for the operator's issuer. The signals of an issuer count as one operator, and all
// signals as one issuer. A root token as it was issued shares nothing.
func (p *Proposer) reserveShares(c *Change) map[string]int {
	actor := &c.Header.Actor
	all := state.Account(actor.Name) + ":*"
	if s, ok := c.Body.(*state.Signal); ok {
		return map[string]int{actor.Name + ":" + s.Issuer: maxFromReserve, all: maxOfIssuer}
	}
	if actor.Name == state.SystemActor {
		if c.Header.Kind == state.KindAddEpoch { // a timer repeats it if the state refuses it
			return map[string]int{actor.Name: maxFromReserve}
		}
		return nil
	}
	name := p.cfg.Share(actor.Name)
	one := state.Account(name)
	switch {
	case name != one || p.narrowed(actor):
		return map[string]int{one + ": delegates": maxOfDelegates, one: maxFromReserve, all: maxOfIssuer}
	case name == state.RootSubject:
		return map[string]int{one + ":" + actor.Token.String(): maxFromReserve}
	}
	return map[string]int{one: maxFromReserve, all: maxOfIssuer}
}

// narrowed reports whether a holder may have added caveats to the actor's credential.
func (p *Proposer) narrowed(actor *state.Actor) bool {
	if len(actor.Branches) <= 1 {
		return false
	}
	r, err := p.cfg.State.Token(actor.Token)
	return err != nil || r == nil || r.Tail != actor.Branches[len(actor.Branches)-1]
}

// reserveCost returns as how many revocations a change counts. A trust file adds one for each KiB.
func reserveCost(c *Change) int {
	size := 0
	if t, ok := c.Body.(*state.SetTrust); ok {
		size = len(t.Text)
		for _, tie := range t.Ties {
			size += len(tie)
		}
		for _, pin := range t.Pins {
			size += len(pin.Name) + len(pin.Pin)
		}
	}
	return 1 + size>>10
}

// registryTakes reports whether the registry has room for another token of an issuer. An
// issuer may use at most as many places as it leaves free, so that no single issuer can fill
// the registry.
func (p *Proposer) registryTakes(issuer string) bool {
	free := p.cfg.MaxTokens - p.cfg.State.Counts().Tokens
	return free > 0 && (issuer == state.SystemActor || p.cfg.State.IssuedBy(issuer) < free)
}

// registryTakesExchange is registryTakes for a grant. Exchanges count for the grant's issuer, and
// stop at half of the free places, so that the issuer can still issue. One grant gets a sixteenth
// of the places that are left below that limit.
func (p *Proposer) registryTakesExchange(grant capability.TokenID) bool {
	return p.registryHasShare(p.cfg.State.Origin(grant))
}

func (p *Proposer) registryHasShare(o state.Origin) bool {
	return 16*o.OfGrant < (p.cfg.MaxTokens-p.cfg.State.Counts().Tokens)/2-o.OfIssuer
}

// mayUseReserve reports whether a change revokes, replaces a key or the trust file, or frees space.
func mayUseReserve(h *state.Header) bool {
	switch h.Kind {
	case state.KindRevoke, state.KindRevokeApproval, state.KindRemoveService, state.KindRemoveMember, state.KindRemoveCompromised, state.KindRemoveSecret, state.KindRemovePoolMember,
		state.KindDisableAgent, state.KindSignal, state.KindExpire, state.KindReach, state.KindRekey, state.KindAddEpoch, state.KindSetTrust:
		return true
	case state.KindIssue:
		return h.Actor.Name == state.SystemActor // a root token for an operator who has none
	}
	return false
}
