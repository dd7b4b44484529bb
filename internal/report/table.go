package report

import (
	"bytes"
	"crypto/rand"
	"hash/maphash"
	"math"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/writ-dev/writ/capability"
)

// Bounds of a table between two calls of Take, in rows. All strangers count as one token.
const (
	tableRows    = 4 * MaxRows // beyond it, calls are dropped
	tableDetails = 2 * MaxRows // beyond it, new rows have no resource, branch or client
	tableRoutes  = 3 * MaxRows // beyond it, new rows have no action or route either
	tableSingles = 400         // with a reference or arguments
	tableWrites  = MaxRows     // beyond it, a token has only firstWrites

	tokenDetails = 1024
	tokenRoutes  = tokenDetails + 64
	tokenSingles = 100
	tokenWrites  = 1024 // with versions; apart, so that a caller cannot hide them behind reads
	firstWrites  = 8
)

// Call is a call that a guard has judged.
type Call struct {
	Millis         int64 // Unix time
	Token          capability.TokenID
	Branch         capability.BranchID
	Holder, Proven bool
	Action         string
	Resource       []string
	Route, Code    string
	Client         netip.Addr
	Unit           string
	Cost           uint64
	Counted        bool // an earlier Call has counted this one, which only adds versions
	Detail
}

// Detail is the part of a call that keeps it in a row of its own.
type Detail struct{ Reference, Before, After, Arguments string }

// Source is implemented by the revocations of a verifier whose calls are reported.
type Source interface{ Uses() *Table }

// Table folds equal calls into rows. Add is safe for concurrent use. One goroutine calls Take.
type Table struct {
	// Filled gets a signal when an empty table takes a call.
	Filled chan struct{}

	seed     maphash.Seed
	instance [16]byte
	sequence uint64
	spare    *window
	dropped  atomic.Uint64
	told     uint64 // the part of dropped that is in batches

	mu   sync.Mutex
	open *window // guarded by mu
}

// window has the calls between two calls of Take. Its memory is used again.
type window struct {
	keys    []byte
	rows    []entry
	index   []uint16                   // a hash table of row numbers, from 1
	tokens  map[capability.TokenID]int // in shares
	shares  []share
	singles int
	writes  int
}

type share struct{ rows, singles, writes int }

type entry struct {
	from, to    int   // of its key in keys
	first, last int64 // Unix ms
	count       uint32
	cost        uint64
	detail      *Detail
}

func newWindow() *window {
	return &window{tokens: make(map[capability.TokenID]int)}
}

// NewTable returns an empty table.
func NewTable() *Table {
	t := &Table{Filled: make(chan struct{}, 1), seed: maphash.MakeSeed(), open: newWindow(), spare: newWindow()}
	_, _ = rand.Read(t.instance[:]) // it never fails
	return t
}

// appendKey appends the fields in which equal calls agree. They are ordered by importance, so that
// a full table can use a prefix: ends has the lengths with all fields, with fewer, and with fewest.
func (c *Call) appendKey(b []byte) (key []byte, ends [3]int) {
	b = append(append(b, c.Token[:]...), bit(c.Holder), bit(c.Proven))
	b = appendText(appendText(b, c.Code, maxWord), c.Unit, maxWord)
	ends[2] = len(b)
	b = appendText(appendText(b, c.Action, maxAction), c.Route, maxRoute)
	ends[1] = len(b)
	client := c.Client.As16() // as Network, but faster
	if client[15] = 0; !c.Client.Unmap().Is4() {
		clear(client[6:])
	}
	b = append(append(b, c.Branch[:]...), client[:]...)
	end := len(b) + maxResource
	for i, segment := range c.Resource {
		if i > 0 && len(b) < end {
			b = append(b, '/')
		}
		b = append(b, cut(segment, end-len(b))...)
	}
	ends[0] = len(b)
	return b, ends
}

const maxKey = 3*16 + 6 + 2*maxWord + maxAction + maxRoute + maxResource

func bit(b bool) byte {
	if b {
		return 1
	}
	return 0
}

func appendText(b []byte, s string, most int) []byte {
	s = cut(s, most)
	return append(append(b, byte(len(s))), s...)
}

// rowOf reads a key, or one of its prefixes.
func rowOf(key string) (r Row) {
	text := func() (s string) {
		n := 1 + int(key[0])
		s, key = key[1:n], key[n:]
		return s
	}
	copy(r.Token[:], key)
	r.After = foldedWrites[key[17]>>1]
	r.Holder, r.Proven, key = key[16] == 1, key[17]&1 == 1, key[18:]
	if r.Code, r.Unit = text(), text(); key == "" {
		return r
	}
	if r.Action, r.Route = text(), text(); key == "" {
		return r
	}
	copy(r.Branch[:], key)
	copy(r.Client[:], key[16:])
	r.Resource = key[32:]
	return r
}

// Add records a call. It never waits for the network, and keeps no part of c. Once the table has
// grown, it allocates only for a Detail.
func (t *Table) Add(c *Call) {
	var space [maxKey]byte
	key, ends := c.appendKey(space[:0])
	t.mu.Lock()
	defer t.mu.Unlock()
	w := t.open
	if len(w.rows) == 0 {
		select {
		case t.Filled <- struct{}{}:
		default:
		}
	}
	if len(c.Reference)+len(c.Before)+len(c.After)+len(c.Arguments) > 0 && w.addDetail(key, c) {
		return
	}
	for level, most := range [...]struct{ table, token int }{{tableDetails, tokenDetails}, {tableRoutes, tokenRoutes}, {tableRows, tableRows}} {
		key = key[:ends[level]]
		slot := w.slot(maphash.Bytes(t.seed, key), key)
		if *slot != 0 {
			e := &w.rows[*slot-1]
			e.first, e.last, e.count, e.cost = min(e.first, c.Millis), max(e.last, c.Millis), e.count+uint32(bit(!c.Counted)), e.cost+c.Cost
			return
		}
		if len(w.rows) >= most.table {
			continue
		}
		if s := w.share(c.Token); s.rows < most.token {
			s.rows++
			w.add(key, c, nil)
			*slot = uint16(len(w.rows))
			return
		}
	}
	t.dropped.Add(1)
}

// slot returns the place of a key in the index. It holds 0 if no row can take the call.
func (w *window) slot(hash uint64, key []byte) *uint16 {
	const slots = 2 * tableRows
	if w.index == nil {
		w.index = make([]uint16, slots)
	}
	for ; ; hash++ {
		slot := &w.index[hash%slots]
		if *slot == 0 {
			return slot
		}
		if e := &w.rows[*slot-1]; bytes.Equal(w.keys[e.from:e.to], key) && e.count < math.MaxUint32 {
			return slot
		}
	}
}

// share returns the share of a token. Call it only if the table has room for the token's first row.
func (w *window) share(token capability.TokenID) *share {
	i, ok := w.tokens[token]
	if !ok {
		i = len(w.shares)
		w.tokens[token], w.shares = i, append(w.shares, share{})
	}
	return &w.shares[i]
}

// foldedWrites has the After of a folded row. Its index is in the key, above the bit of Proven.
var foldedWrites = [...]string{"", Unknown, Lost}

// addDetail is addSingle. If a write must be folded, it marks the key, so that undo lists the row.
func (w *window) addDetail(key []byte, c *Call) bool {
	switch {
	case c.Detail == Detail{After: Unknown}:
		key[17] |= 1 << 1
	case w.addSingle(key, c):
		return true
	case c.Before != "" || c.After != "":
		key[17] |= 2 << 1
	}
	return false
}

// addSingle gives a call a row of its own, if there is room for it.
func (w *window) addSingle(key []byte, c *Call) bool {
	if len(w.rows) == tableRows {
		return false
	}
	s := w.share(c.Token)
	switch write := c.Before != "" || c.After != ""; {
	case write && (s.writes < firstWrites || s.writes < tokenWrites && w.writes < tableWrites):
		s.writes++
		w.writes++
	case !write && s.singles < tokenSingles && w.singles < tableSingles && len(w.rows) < tableRoutes:
		s.singles++
		w.singles++
	default:
		return false
	}
	own := func(s string, most int) string { return strings.Clone(cut(s, most)) }
	w.add(key, c, &Detail{own(c.Reference, maxReference), own(c.Before, maxVersion), own(c.After, maxVersion), own(c.Arguments, MaxArguments)})
	return true
}

func (w *window) add(key []byte, c *Call, d *Detail) {
	from := len(w.keys)
	w.keys = append(w.keys, key...)
	w.rows = append(w.rows, entry{from, len(w.keys), c.Millis, c.Millis, uint32(bit(!c.Counted)), c.Cost, d})
}

// Take empties the table, and returns its calls.
func (t *Table) Take() (batches []*Batch) {
	t.mu.Lock()
	w := t.open
	t.open, t.spare = t.spare, w
	t.mu.Unlock()

	start := int64(math.MaxInt64)
	for i := range w.rows {
		start = min(start, w.rows[i].first)
	}
	var b *Batch
	keys, room := string(w.keys), 0
	for i, e := range w.rows {
		r := rowOf(keys[e.from:e.to])
		r.Offset, r.Span, r.Count, r.Cost = uint32(e.first-start), uint32(e.last-e.first), e.count, e.cost
		if d := e.detail; d != nil {
			r.Reference, r.Before, r.After, r.Arguments = d.Reference, d.Before, d.After, d.Arguments
		}
		size := r.Clean()
		if size > room || len(b.Rows) == MaxRows {
			b = t.newBatch(start, min(len(w.rows)-i, MaxRows))
			batches, room = append(batches, b), MaxBytes-rowOverhead
		}
		b.Rows, room = append(b.Rows, r), room-size
	}
	if batches == nil && t.dropped.Load() > t.told { // the service may never get another call
		batches = append(batches, t.newBatch(0, 0))
	}
	clear(w.rows)
	clear(w.index)
	clear(w.tokens)
	w.keys, w.rows, w.shares, w.singles, w.writes = w.keys[:0], w.rows[:0], w.shares[:0], 0, 0
	return batches
}

func (t *Table) newBatch(start int64, rows int) *Batch {
	t.sequence++
	b := &Batch{Format: Format, Instance: t.instance, Sequence: t.sequence, Start: start,
		Dropped: uint32(min(t.dropped.Load()-t.told, math.MaxUint32)), Rows: make([]Row, 0, rows)}
	t.told += uint64(b.Dropped)
	return b
}

// Drop counts the calls of a batch that no node took. The next batch tells their number. Only the
// goroutine that calls Take may call it.
func (t *Table) Drop(b *Batch) {
	t.told -= uint64(b.Dropped)
	for i := range b.Rows {
		t.dropped.Add(uint64(b.Rows[i].Count))
	}
}

// Dropped returns the number of calls that were dropped so far.
func (t *Table) Dropped() uint64 { return t.dropped.Load() }
