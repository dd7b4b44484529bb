package state

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"maps"
	"math"
	mathbits "math/bits"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// A survey counts live tokens for people. It reads the index in memory, in short steps, so commands
// are applied meanwhile. No command depends on its results.
const (
	surveyStep   = 1 << 12 // slots under one lock
	levelLines   = 50
	treeLines    = 200
	treeDepth    = 4
	treeChildren = 1 << 15 // that one tree visits below its top level
	tallyLines   = 2048    // in memory, before the older ones are dropped
)

// traitSeed is secret, so a caller cannot hide a token in the line of harmless ones.
var traitSeed = maphash.MakeSeed()

func trait(s string) uint64 { return maphash.String(traitSeed, s) }

// traits has hashes of the parts of a record that a survey needs. They differ between processes.
type traits struct {
	binding uint64 // the first device, or else the only key; 0: none
	agent   uint32 // the first agent; 0: none
	shape   uint32 // audience and caveats
}

func traitsOf(r *TokenRecord) (t traits) {
	if len(r.Devices) > 0 {
		t.binding = trait(r.Devices[0])
	} else if len(r.Holders) == 1 {
		t.binding = trait(r.Holders[0])
	}
	if len(r.Agents) > 0 {
		t.agent = uint32(trait(r.Agents[0]))
	}
	t.shape = uint32(trait(r.Audience) ^ hashCaveats(r.Unsigned))
	return t
}

// These prefixes keep the kinds of further traits apart. A device and an only key have none.
const (
	furtherAgent = "agent "
	oneOfKeys    = "key "
)

// furtherTraits has hashes of the devices, keys and agents that traits has no room for. Few tokens
// have any.
type furtherTraits struct {
	lists [][]uint64
	free  []uint32
}

// add returns the number of the record's list, from 1, or 0 if it needs none.
func (f *furtherTraits) add(r *TokenRecord) (number uint32) {
	var list []uint64
	note := func(prefix string, names []string, from int) {
		for _, name := range names[min(from, len(names)):] {
			list = append(list, trait(prefix+name))
		}
	}
	note("", r.Devices, 1)
	note(furtherAgent, r.Agents, 1)
	if len(r.Holders) > 1 {
		note(oneOfKeys, r.Holders, 0)
	} else if len(r.Devices) > 0 {
		note("", r.Holders, 0)
	}
	switch last := len(f.free) - 1; {
	case list == nil:
	case last >= 0:
		number, f.free = f.free[last], f.free[:last]
		f.lists[number-1] = list
	default:
		f.lists = append(f.lists, list)
		number = uint32(len(f.lists))
	}
	return number
}

func (f *furtherTraits) remove(number uint32) {
	if number != 0 {
		f.lists[number-1], f.free = nil, append(f.free, number)
	}
}

func (m *memory) furtherOf(e *tokenEntry) []uint64 {
	if e.further == 0 {
		return nil
	}
	return m.tokens.further.lists[e.further-1]
}

func (m *memory) hasTrait(e *tokenEntry, hash uint64) bool {
	return e.binding == hash || slices.Contains(m.furtherOf(e), hash)
}

// hashCaveats hashes the first field of each caveat of a macaroon: its condition, or its third
// party. It leaves out the values that differ between the tokens of one task.
func hashCaveats(macaroon []byte) (sum uint64) {
	first := false
	for b := macaroon[min(1, len(macaroon)):]; len(b) > 0; {
		if b[0] == 0 { // the end of the header, or of a caveat
			b, first = b[1:], true
			continue
		}
		size, n := binary.Uvarint(b[1:])
		if n <= 0 || size > uint64(len(b)-1-n) {
			break
		}
		if field := b[1+n:][:size]; first {
			switch word, _, _ := bytes.Cut(field, []byte(" ")); string(word) {
			case "holder", "time-before", "branch":
				field = word
			}
			sum += maphash.Bytes(traitSeed, field)
		}
		b, first = b[1+n+int(size):], false
	}
	return sum
}

// endBits returns the last bytes of an id or a hash, which are random.
func endBits(b [16]byte) uint64 { return binary.BigEndian.Uint64(b[8:]) }

type survey struct {
	m        *Machine
	now      int64
	admin    name16
	bindings map[uint64]int64 // revoked ones, with the latest time of issue that they end
	// suspects has a bit for each revoked name. It saves most tokens six lookups in maps.
	suspects [1 << 14]uint64
}

func (s *survey) suspect(hash uint64) uint64 {
	return s.suspects[hash>>6%uint64(len(s.suspects))] >> (hash % 64) & 1
}

func (m *Machine) newSurvey(now int64) *survey {
	s := &survey{m: m, now: now, admin: nameHash(api.AdminAudience), bindings: make(map[uint64]int64)}
	mark := func(hash uint64) { s.suspects[hash>>6%uint64(len(s.suspects))] |= 1 << (hash % 64) }
	m.read(func(mem *memory) {
		r := &mem.revoked
		for id := range r.tokens {
			mark(endBits(id))
		}
		for k := range r.branches {
			mark(endBits([16]byte(k[:16])))
		}
		for name := range r.subjects {
			mark(endBits(name))
		}
		for name := range r.audiences {
			mark(endBits(name))
		}
		for epoch := range r.epochs {
			mark(uint64(epoch))
		}
		for k := range r.holders {
			s.bindings[trait(k.String())] = math.MaxInt64
		}
		for d, c := range r.devices {
			s.bindings[trait(d.String())] = c.until
		}
	})
	for b := range s.bindings {
		mark(b)
	}
	return s
}

func (s *survey) live(mem *memory, e *tokenEntry) bool {
	if e.notAfter <= s.now || e.audience == s.admin && mem.isBygone(e.id) {
		return false
	}
	for _, b := range mem.furtherOf(e) {
		if s.suspect(b) != 0 && capability.TokenID(e.id).Millis() <= s.bindings[b] {
			return false
		}
	}
	if s.suspect(endBits(e.id))|s.suspect(endBits(e.subject))|s.suspect(endBits(e.audience))|s.suspect(uint64(e.epoch))|s.suspect(e.binding) == 0 {
		return true
	}
	return !mem.isRevoked(e, []capability.BranchID{e.tail}) && capability.TokenID(e.id).Millis() > s.bindings[e.binding]
}

// steps calls f with all slots, used or not. Their order is scattered, so that a tally soon has
// new tokens, and can skip the old ones.
func (s *survey) steps(f func(*memory, []tokenEntry)) {
	var width int
	s.m.read(func(mem *memory) { width = mathbits.Len(uint(len(mem.tokens.slots) / surveyStep)) })
	for i := range uint32(1) << width {
		from := int(mathbits.Reverse32(^i)>>(32-width)) * surveyStep
		s.m.read(func(mem *memory) {
			if slots := mem.tokens.slots; from < len(slots) {
				f(mem, slots[from:min(from+surveyStep, len(slots))])
			}
		})
	}
}

// Line is a group of tokens: see api.TokenLine.
type Line struct {
	Newest       capability.TokenID
	Depth, Count int
	More         bool

	key uint64
}

func newer(a, b [16]byte) bool {
	x, y := binary.BigEndian.Uint64(a[:]), binary.BigEndian.Uint64(b[:])
	return x > y || x == y && endBits(a) > endBits(b)
}

// tally finds the lines with the newest tokens, in bounded memory.
type tally struct {
	lines map[uint64]*Line
	floor capability.TokenID // older tokens cannot reach the page; if it is set, counts are too low
}

func (t *tally) add(key uint64, id capability.TokenID) {
	l := t.lines[key]
	if l == nil {
		l = &Line{key: key}
		t.lines[key] = l
	}
	if l.Count++; newer(id, l.Newest) {
		l.Newest = id
	}
	if len(t.lines) > tallyLines {
		t.floor = t.trim()[levelLines].Newest
	}
}

// trim keeps and returns one line more than a level has, newest first.
func (t *tally) trim() []*Line {
	all := slices.SortedFunc(maps.Values(t.lines), func(a, b *Line) int { return bytes.Compare(b.Newest[:], a.Newest[:]) })
	all = all[:min(len(all), levelLines+1)]
	clear(t.lines)
	for _, l := range all {
		t.lines[l.key] = l
	}
	return all
}

func (e *tokenEntry) agentKey() uint64 { return endBits(e.subject) ^ uint64(e.agent) }

// lineKey is equal for siblings that share a line. A token with children has its own.
func (e *tokenEntry) lineKey() uint64 {
	if e.child != 0 {
		return endBits(e.id)
	}
	return e.agentKey() ^ uint64(e.shape^e.parent)<<32
}

// TreeQuery selects the top level of a tree. The zero value has a line for each agent of each
// subject, without credentials and without lower levels.
type TreeQuery struct {
	Subject, Agent string             // their highest tokens
	Parent         capability.TokenID // its children
	Like           capability.TokenID // the tokens of its line, one by one
	Before         capability.TokenID // only lines with an older token
}

// selector returns a function that gives the line of each token in the top level, and 0 for others.
func (s *survey) selector(q *TreeQuery) func(*memory, *tokenEntry) uint64 {
	switch none := (capability.TokenID{}); {
	case q.Parent != none:
		return func(mem *memory, e *tokenEntry) uint64 {
			if mem.tokens.slots[e.parent].id != q.Parent {
				return 0
			}
			return e.lineKey()
		}
	case q.Like != none:
		var line uint64
		s.m.read(func(mem *memory) {
			if e := mem.tokens.find(q.Like); e != nil {
				line = e.lineKey()
			}
		})
		return func(_ *memory, e *tokenEntry) uint64 {
			if e.lineKey() != line {
				return 0
			}
			return endBits(e.id)
		}
	case q.Subject+q.Agent != "":
		subject, agent := nameHash(q.Subject), uint32(trait(q.Agent))
		named := func(e *tokenEntry) bool {
			return (q.Subject == "" || e.subject == subject) && (q.Agent == "" || e.agent == agent)
		}
		return func(mem *memory, e *tokenEntry) uint64 {
			if !named(e) || e.parent != 0 && named(&mem.tokens.slots[e.parent]) && s.live(mem, &mem.tokens.slots[e.parent]) {
				return 0
			}
			return e.lineKey()
		}
	}
	return func(_ *memory, e *tokenEntry) uint64 {
		if e.audience == s.admin && !e.grant {
			return 0
		}
		return e.agentKey()
	}
}

// Tree returns the lines of the tokens that are live at now (Unix ms), the number of tokens in the
// top level, and Before of the next page.
func (m *Machine) Tree(q TreeQuery, now int64) (lines []Line, total int, next capability.TokenID) {
	s, t, none := m.newSurvey(now), tally{lines: make(map[uint64]*Line)}, capability.TokenID{}
	keyOf := s.selector(&q)
	var keys [][]uint64 // of the top level, for each step: reading them again is much faster than the index
	step := make([]uint64, 0, surveyStep)
	s.steps(func(mem *memory, slots []tokenEntry) {
		for i := range slots {
			e := &slots[i]
			if key := keyOf(mem, e); key != 0 && s.live(mem, e) {
				if step = append(step, key); newer(e.id, t.floor) && (q.Before == none || newer(q.Before, e.id)) {
					t.add(key, e.id)
				}
			}
		}
		total, keys, step = total+len(step), append(keys, slices.Clone(step)), step[:0]
	})
	top := t.trim()
	if t.floor != none || q.Before != none {
		t.recount(keys)
	}
	if len(top) > levelLines {
		top, next = top[:levelLines], top[levelLines-1].Newest
	}
	visits := treeChildren
	for _, l := range top {
		if lines = append(lines, *l); q != (TreeQuery{Before: q.Before}) {
			lines = s.appendChildren(lines, &visits)
		}
	}
	return lines, total, next
}

// recount makes the counts of a tally exact.
func (t *tally) recount(keys [][]uint64) {
	var wanted [1 << 12]bool
	for key, l := range t.lines {
		l.Count, wanted[key>>32%uint64(len(wanted))] = 0, true
	}
	for _, step := range keys {
		for _, key := range step {
			if !wanted[key>>32%uint64(len(wanted))] {
				continue
			}
			if l := t.lines[key]; l != nil {
				l.Count++
			}
		}
	}
}

// appendChildren appends the lines below the last line, or sets its More.
func (s *survey) appendChildren(lines []Line, visits *int) []Line {
	at, t := len(lines)-1, tally{lines: make(map[uint64]*Line)}
	s.m.read(func(mem *memory) {
		parent := mem.tokens.find(lines[at].Newest)
		if parent == nil {
			return
		}
		for c := parent.child; c != 0 && !lines[at].More; c = mem.tokens.slots[c].next {
			if e := &mem.tokens.slots[c]; s.live(mem, e) {
				t.add(e.lineKey(), e.id)
			}
			*visits--
			lines[at].More = *visits < 0 || lines[at].Depth == treeDepth || t.floor != capability.TokenID{}
		}
	})
	for i, l := range t.trim() {
		if lines[at].More = lines[at].More || i == levelLines || len(lines) >= treeLines; lines[at].More {
			break
		}
		l.Depth = lines[at].Depth + 1
		lines = s.appendChildren(append(lines, *l), visits)
	}
	return lines
}

// Top returns the record of the highest token above a token, or its own, or nil.
func (m *Machine) Top(id capability.TokenID) (*TokenRecord, error) {
	m.read(func(mem *memory) {
		for e := mem.tokens.find(id); e != nil && e.used; e = &mem.tokens.slots[e.parent] {
			id = e.id
		}
	})
	return m.Token(id)
}

// target returns a function that selects the tokens which a revocation names, or else those of an
// agent.
func (s *survey) target(r *revocation.Revocation, agent string) (func(*memory, *tokenEntry) bool, error) {
	switch r.Kind {
	case revocation.Token:
		return func(_ *memory, e *tokenEntry) bool { return e.id == r.Token }, nil
	case revocation.Branch:
		return s.branchTarget(r)
	case revocation.Subject:
		subject := nameHash(r.Subject)
		return func(_ *memory, e *tokenEntry) bool { return e.involves(subject) }, nil
	case revocation.Device:
		device := trait(r.Device)
		return func(mem *memory, e *tokenEntry) bool { return mem.hasTrait(e, device) }, nil
	}
	first, further := uint32(trait(agent)), trait(furtherAgent+agent)
	return func(mem *memory, e *tokenEntry) bool { return e.agent == first || mem.hasTrait(e, further) }, nil
}

// branchTarget selects the children that were derived through a branch. It selects the token itself
// if the branch is its issued one.
func (s *survey) branchTarget(r *revocation.Revocation) (func(*memory, *tokenEntry) bool, error) {
	if tail, _, _ := s.m.Registered(r.Token); tail == r.Branch {
		return func(_ *memory, e *tokenEntry) bool { return e.id == r.Token }, nil
	}
	var children []capability.TokenID
	s.steps(func(mem *memory, slots []tokenEntry) {
		for i := range slots {
			if e := &slots[i]; e.parent != 0 && mem.tokens.slots[e.parent].id == r.Token && e.notAfter > s.now {
				children = append(children, e.id)
			}
		}
	})
	through := make(map[capability.TokenID]bool)
	for _, id := range children {
		child, err := s.m.Token(id)
		if err != nil {
			return nil, err
		}
		through[id] = child != nil && slices.Contains(child.Parent.Branches, r.Branch)
	}
	return func(_ *memory, e *tokenEntry) bool { return e.parent != 0 && through[e.id] }, nil
}

// Impact counts the tokens that a revocation of a token, branch, subject or device would end at now
// (Unix ms). If r has no kind, it counts those of an agent. recent has the latest calls.
func (m *Machine) Impact(r *revocation.Revocation, agent string, recent []api.Use, now int64) (*api.Impact, error) {
	s := m.newSurvey(now)
	named, err := s.target(r, agent)
	if err != nil {
		return nil, err
	}
	var deviceKey, amongKeys uint64
	if id, err := capability.ParseDeviceID(r.Device); err == nil {
		if d, err := m.Device(id); err != nil {
			return nil, err
		} else if d != nil {
			deviceKey, amongKeys = trait(d.Holder), trait(oneOfKeys+d.Holder)
		}
	}
	ends := func(mem *memory, e *tokenEntry) bool {
		for above := e; !named(mem, above); above = &mem.tokens.slots[above.parent] {
			if above.parent == 0 {
				return false
			}
		}
		return s.live(mem, e)
	}
	impact, samples := &api.Impact{Audiences: []string{}}, make(map[uint64]capability.TokenID)
	s.steps(func(mem *memory, slots []tokenEntry) {
		for i := range slots {
			e := &slots[i]
			switch {
			case !ends(mem, e):
				if deviceKey != 0 && (mem.hasTrait(e, deviceKey) || mem.hasTrait(e, amongKeys)) && s.live(mem, e) {
					impact.WithKey++
				}
				continue
			case e.grant:
				impact.Grants++
			case e.audience == s.admin:
				impact.Credentials++
			case len(samples) < levelLines:
				samples[endBits(e.audience)] = e.id
			}
			impact.Tokens++
		}
	})
	used := make(map[capability.TokenID]bool)
	m.read(func(mem *memory) {
		for i := range recent {
			u := &recent[i]
			if e := mem.tokens.find(u.Token); e != nil && (ends(mem, e) || u.Token == r.Token && u.Branch == r.Branch && s.live(mem, e)) {
				used[u.Token] = true
			}
		}
	})
	if n := len(used); recent != nil {
		impact.Used = &n
	}
	for _, id := range samples {
		if t, err := m.Token(id); err != nil {
			return nil, err
		} else if t != nil {
			impact.Audiences = append(impact.Audiences, t.Audience)
		}
	}
	slices.Sort(impact.Audiences)
	return impact, nil
}
