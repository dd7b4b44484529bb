// Package state is the authority's replicated state machine. Its results depend only on its
// input. Applying a command reads no clock and draws no random numbers: the proposer puts both
// into the command.
package state

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/raftstore"
)

// ErrStamp is the result of a command whose stamp is lower than the state's. The proposer
// stamps it again, with at least Machine.Stamp.
var ErrStamp = errors.New("state: stamp is behind the state's")

// AuditSink receives the records of the audit trail. The goroutine that applies entries calls
// it, except for Sync. An error stops the node.
type AuditSink interface {
	// Open is called when the log's origin becomes known or changes: at Init, at Revive, and
	// after a snapshot was restored. edge is the state's edge of the audit tree.
	Open(origin string, edge audit.Edge) error
	// Append appends the records of one Raft entry. If the index was appended before, this is a
	// replay.
	Append(index uint64, records ...[]byte) error
	// Sync makes all appended records durable. It may run at the same time as Append.
	Sync() error
}

// Config configures a Machine.
type Config struct {
	Path   string       // path of the state file, which is deleted first
	Audit  AuditSink    // nil: no audit trail outside the state
	Events int          // number of events that the feed keeps; 0: 65,536
	Logger *slog.Logger // nil discards
}

// Result is the result of one command. Its documentation describes Value. Err is ErrStamp or a
// *capability.Refusal, and then the command changed nothing.
type Result struct {
	Value any
	Err   error
}

// Machine is the authority's state machine. It implements raftstore.StateMachine. Its answer
// for an entry is a []Result, with one Result for each command. Its read methods are safe for
// concurrent use.
type Machine struct {
	cfg     Config
	db      atomic.Pointer[bolt.DB]
	applied atomic.Uint64
	step    stepSize

	set *revocation.Set // has its own lock

	mu      sync.RWMutex
	mem     *memory       // guarded by mu
	changed chan struct{} // guarded by mu; closed and replaced after a batch
	news    chan struct{} // the same, after a batch with news
}

// memory is the index over the state file. Only the goroutine that applies entries changes it,
// under the Machine's lock.
type memory struct {
	meta        meta
	edge        audit.Edge
	tokens      tokenIndex
	derived     [][2]capability.TokenID // while loading: ids of tokens and their parents
	revoked     revoked                 // revocations, for applying commands: it can list them, and when each ends
	services    map[string]*ServiceRecord
	keys        map[keyName]SealedKey
	epochs      []EpochRecord // by epoch
	generations map[string][]GenerationRecord
	trust       *TrustRecord // never nil; replaced, not changed
	agents      map[string]agentEntry
	leases      int
	budgets     int
	events      events
	hashes      hashRing
	findings    findings
	cluster     cluster
	set         *revocation.Set // the same revocations, for this node's verifiers: they look them up without the Machine's lock
}

type keyName struct {
	purpose string
	epoch   uint32
}

// Open returns an empty machine.
func Open(cfg Config) (*Machine, error) {
	if cfg.Events == 0 {
		cfg.Events = 1 << 16
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	db, err := openFile(cfg.Path)
	if err != nil {
		return nil, err
	}
	set := revocation.New()
	m := &Machine{cfg: cfg, set: set, mem: newMemory(cfg.Events, set), changed: make(chan struct{}), news: make(chan struct{})}
	m.step = stepSize{maxReach, maxReachScan}
	m.db.Store(db)
	return m, nil
}

// Close closes the state file.
func (m *Machine) Close() error { return m.db.Load().Close() }

func newMemory(events int, set *revocation.Set) *memory {
	return &memory{
		set:    set,
		tokens: newTokenIndex(), revoked: newRevoked(), services: make(map[string]*ServiceRecord),
		keys: make(map[keyName]SealedKey), generations: make(map[string][]GenerationRecord),
		trust: new(TrustRecord), agents: make(map[string]agentEntry),
		events: newEvents(events), cluster: newCluster(), findings: newFindings(),
	}
}

// applier applies the entries of one batch in order.
type applier struct {
	*memory
	w       writer
	sink    AuditSink
	step    stepSize
	index   uint64
	records [][]byte // audit records of the present entry
}

// Apply applies entries. It panics, which stops the node, on a command that it cannot read
// (ErrUnknownCommand), on corrupt state, and on a failure of the state file or the audit trail.
func (m *Machine) Apply(batch []raftstore.Entry) []any {
	results := make([]any, len(batch))
	if len(batch) == 0 {
		return results
	}
	tx, err := m.db.Load().Begin(true)
	check(err)
	defer tx.Rollback()
	before := m.told()
	m.applyBatch(tx, batch, results)
	check(tx.Commit())
	m.applied.Store(batch[len(batch)-1].Index)
	m.announce(m.told() != before)
	return results
}

func (m *Machine) applyBatch(tx *bolt.Tx, batch []raftstore.Entry, results []any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	a := &applier{memory: m.mem, sink: m.cfg.Audit, step: m.step}
	a.w = writer{tx, &a.meta.Content}
	for i, e := range batch {
		results[i] = a.entry(e)
	}
	edge, err := a.edge.MarshalBinary()
	check(err)
	a.meta.Edge = edge
	check(tx.Bucket(bucketMeta).Put(keyMeta, encoded(&a.meta)))
}

// announce wakes the goroutines that wait for a change, or for news.
func (m *Machine) announce(news bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.changed)
	m.changed = make(chan struct{})
	if news {
		close(m.news)
		m.news = make(chan struct{})
	}
}

func (a *applier) entry(e raftstore.Entry) []Result {
	commands, err := DecodeEntry(e.Command)
	if err != nil {
		panic(fmt.Errorf("index %d: %w", e.Index, err))
	}
	a.index, a.records = e.Index, a.records[:0]
	results := make([]Result, len(commands))
	for i, c := range commands {
		h, body, err := DecodeCommand(c)
		if err != nil {
			panic(fmt.Errorf("index %d: %w", e.Index, err))
		}
		results[i].Value, results[i].Err = a.command(&h, body)
	}
	a.flushAudit()
	a.meta.Applied = e.Index
	a.events.through = e.Index
	a.hashes.add(e.Index, a.stateHash())
	return results
}

// flushAudit passes the entry's records to the audit trail.
func (a *applier) flushAudit() {
	if len(a.records) > 0 && a.sink != nil {
		if err := a.sink.Append(a.index, a.records...); err != nil {
			panic(fmt.Errorf("audit trail: %w", err))
		}
	}
	a.records = a.records[:0]
}

// command applies one command. Every handler makes all its checks before its first write, so
// that a refused command changes nothing.
func (a *applier) command(h *Header, body any) (any, error) {
	if h.Stamp <= 0 || h.Stamp < a.meta.MinStamp {
		return nil, ErrStamp
	}
	if h.Ahead < 0 || h.now() <= 0 {
		return nil, refuse(api.CodeInvalid, "a stamp is never behind the clock")
	}
	if init, ok := body.(*Init); ok {
		return nil, a.init(h, init)
	}
	if a.meta.Cluster == "" {
		return nil, refuse(capability.CodeUnavailable, "no cluster has been formed")
	}
	a.meta.MinStamp, a.meta.Ahead = h.Stamp, h.Ahead
	// Check the credential first. A revoked caller may not get the result of its earlier
	// request.
	if err := a.checkActor(h, body); err != nil {
		return nil, err
	}
	earlier, err := a.earlier(h, body)
	if earlier != nil || err != nil {
		return earlier, err
	}
	result, err := kinds[h.Kind].apply(a, h, body)
	if err != nil {
		return nil, err
	}
	a.remember(h, result)
	return result, nil
}

// refuse returns the error of a refused command.
func refuse(code api.Code, detail string) error {
	return &capability.Refusal{Code: code, Detail: detail}
}

// CheckRecipient returns the refusal that a command with a wrapped cluster key would get now for its
// credential or its signatures. Such a command must not be proposed: the log keeps refused
// commands, and the recipient could open the key in a copy of any disk.
func (m *Machine) CheckRecipient(h *Header, body any) error {
	return m.view(func(tx *bolt.Tx) error {
		m.mu.RLock()
		defer m.mu.RUnlock()
		a := &applier{memory: m.mem, w: writer{tx: tx}}
		if id := h.Actor.Token; id != (capability.TokenID{}) && a.w.get(bucketTokens, id[:]) == nil { // tx can be behind the memory
			return refuse(capability.CodeUnregistered, "the credential is not registered")
		}
		err := a.checkActor(h, body)
		if b, ok := body.(*RekeyMember); ok && err == nil {
			_, err = a.checkRekey(b)
		}
		return err
	})
}

// checkActor checks that the credential behind a command is valid at the command's stamp.
func (a *applier) checkActor(h *Header, body any) error {
	if h.Actor.Token == (capability.TokenID{}) {
		j, joins := body.(*JoinService)
		if joins && j.Hash != (Digest{}) && h.Actor.Name == ServicePrefix+j.Name {
			return nil // the join secret is the authorization
		}
		if h.Actor.Name != SystemActor && h.Actor.Audience != Admitted {
			return refuse(api.CodeUnauthorized, "no credential")
		}
		return nil
	}
	e := a.tokens.find(h.Actor.Token)
	switch {
	case e == nil || e.subject != nameHash(h.Actor.Name) || e.audience != nameHash(h.Actor.Audience):
		return refuse(capability.CodeUnregistered, "the credential is not registered")
	case e.notAfter <= h.now() && !Revokes(h.Kind): // it was valid when the call arrived
		return refuse(capability.CodeExpired, "the credential has expired")
	}
	if r, ok := body.(*revocation.Revocation); ok && r.Token == h.Actor.Token {
		return nil // a revoked credential may still revoke itself
	}
	if a.isRevoked(e, h.Actor.Branches) || e.holders && a.allHoldersRevoked(a.record(e.id)) || a.needsRevoked(&h.Actor) || a.lostItsKey(e) {
		return refuse(capability.CodeRevoked, "the credential was revoked")
	}
	return nil
}

// record reads the record of a registered token.
func (a *applier) record(id capability.TokenID) *TokenRecord {
	b := a.w.get(bucketTokens, id[:])
	if b == nil {
		panic("state: corrupt: a registered token has no record")
	}
	r := new(TokenRecord)
	mustDecode(b, r)
	return r
}

// Init forms the cluster. It is the first command, and occurs once.
type Init struct {
	Cluster     string      `cbor:"1,keyasint"` // random id, 32 hex digits
	Incarnation uint64      `cbor:"2,keyasint"` // 1
	BoundMillis int64       `cbor:"3,keyasint"` // staleness bound
	Origin      string      `cbor:"4,keyasint"` // of the audit log
	Keys        []SealedKey `cbor:"5,keyasint"` // cluster-key wrappings, master of epoch 1, admin, audit, discharger, CA, …
}

// init forms the cluster.
func (a *applier) init(h *Header, b *Init) error {
	if a.meta.Cluster != "" {
		return refuse(api.CodeConflict, "the cluster has been formed already")
	}
	if b.Cluster == "" || b.Origin == "" || b.Incarnation == 0 || b.BoundMillis <= 0 {
		return refuse(api.CodeInvalid, "a field of init is missing")
	}
	a.meta.MinStamp, a.meta.Ahead = h.Stamp, h.Ahead
	a.meta.Cluster, a.meta.Incarnation, a.meta.BoundMillis, a.meta.Origin = b.Cluster, b.Incarnation, b.BoundMillis, b.Origin
	if a.sink != nil {
		if err := a.sink.Open(b.Origin, a.edge); err != nil {
			panic(fmt.Errorf("audit trail: %w", err))
		}
	}
	for _, k := range b.Keys {
		a.putKey(k)
	}
	a.putEpoch(EpochRecord{Epoch: 1, Published: h.now(), MintsFrom: h.Stamp})
	a.audit(h, auditRecord{Action: "init", Detail: b.Cluster})
	return nil
}

func sortedIDs(ids []capability.TokenID) []capability.TokenID {
	slices.SortFunc(ids, func(x, y capability.TokenID) int { return bytes.Compare(x[:], y[:]) })
	return ids
}

// sortedKeys returns the keys of a map in order. This package uses it wherever the order of a
// map could affect the result.
func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K {
	keys := make([]K, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// earlier returns the earlier result of the same request, if there is one.
func (a *applier) earlier(h *Header, body any) (any, error) {
	if h.Request == (capability.TokenID{}) {
		return nil, nil
	}
	switch t := h.Request.Millis(); {
	case h.Request[6]>>4 != 7 || h.Request[8]>>6 != 2:
		return nil, refuse(api.CodeInvalid, "the request id is not a UUIDv7")
	case !h.inWindow() && Revokes(h.Kind):
		return nil, nil // some clock is wrong, but revoking twice is harmless
	case t < h.now()-RequestWindow.Milliseconds():
		return nil, refuse(api.CodeRequestExpired, "the request id is too old to be executed")
	case t > h.now()+RequestAhead.Milliseconds():
		return nil, refuse(api.CodeInvalid, "the request id is from the future: check the clock")
	}
	conflict := refuse(api.CodeConflict, "the request id was used for another request")
	if slot, ok := a.tokens.requests[requestKey(h.Actor.Name, h.Request)]; ok {
		r := a.record(a.tokens.slots[slot].id)
		switch body.(type) {
		case *Issue, *JoinService:
			if r.IssuedBy == h.Actor.Name && r.Request == h.Request && r.Body == h.Body {
				return r, nil
			}
		}
		return nil, conflict
	}
	b := a.w.get(bucketRequests, requestRecordKey(h))
	if b == nil {
		return nil, nil
	}
	var r requestRecord
	mustDecode(b, &r)
	row := kindOf(r.Kind)
	if r.Kind != h.Kind || r.Body != h.Body || r.Actor != h.Actor.Name || row.result == nil {
		return nil, conflict
	}
	result := row.result()
	mustDecode(r.Result, result)
	return result, nil
}

// remember stores the result of a request. For a token, its own record is enough.
func (a *applier) remember(h *Header, result any) {
	if h.Request == (capability.TokenID{}) || kindOf(h.Kind).result == nil || !h.inWindow() {
		return
	}
	a.w.put(bucketRequests, requestRecordKey(h), encoded(&requestRecord{
		Actor: h.Actor.Name, Body: h.Body, Kind: h.Kind, Result: encoded(result),
	}))
}

// isRevoked reports whether a registered token, or any of these points of its chain, is
// revoked. It does not check holder keys, which are only in the record.
func (m *memory) isRevoked(e *tokenEntry, branches []capability.BranchID) bool {
	r, id := &m.revoked, capability.TokenID(e.id)
	if _, ok := r.tokens[id]; ok {
		return true
	}
	for _, b := range branches {
		if _, ok := r.branches[branchKeyOf(id, b)]; ok {
			return true
		}
	}
	if c, ok := r.subjects[e.subject]; ok && id.Millis() <= c.until {
		return true
	}
	if c, ok := r.audiences[e.audience]; ok && id.Millis() <= c.until {
		return true
	}
	_, ok := r.epochs[e.epoch]
	return ok
}
