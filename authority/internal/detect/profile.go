package detect

import (
	"container/list"
	"math"
	"net/netip"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// Learned is the lasting part of a profile. Nodes store it, and copy it to each other.
type Learned struct {
	Key   Key    `cbor:"1,keyasint"`
	First int64  `cbor:"2,keyasint"` // Unix ms
	Last  int64  `cbor:"3,keyasint"`
	Calls uint64 `cbor:"4,keyasint"`

	// Minutes[i] counts the active minutes with at most √2^i calls. It is halved each week.
	Minutes [48]float32 `cbor:"5,keyasint"`
	Active  uint32      `cbor:"6,keyasint"` // minutes, never halved
	Usual   float64     `cbor:"7,keyasint"` // the 99.9th percentile of Minutes; 0 during start-up
	Day     int64       `cbor:"8,keyasint"` // on which Usual was set

	Routes   habits `cbor:"9,keyasint"`
	Places   habits `cbor:"10,keyasint"`
	Networks habits `cbor:"11,keyasint"`

	// The most that was spent in one window, in millionths of a budget: since the newest grant was
	// issued, and before.
	Peak        uint64 `cbor:"12,keyasint"`
	EarlierPeak uint64 `cbor:"13,keyasint"`
	Granted     int64  `cbor:"14,keyasint"` // when the newest grant was issued
}

func (l Learned) clone() Learned {
	for _, h := range []*habits{&l.Routes, &l.Places, &l.Networks} {
		h.Items = slices.Clone(h.Items)
	}
	return l
}

// profile has an agent's past and its recent calls.
type profile struct {
	Learned
	audience *audience
	place    *list.Element
	hour     int64 // in which the audience counted it as active
	settings *api.WatchSettings
	trips    [count]trip

	minute   int64 // the newest of the tallies
	whole    part
	parts    []*part   // of subagents
	refusals []refusal // different ones, oldest first
	branches []branch
}

// trip is one detector's state for a profile.
type trip struct {
	last, reported int64
	threshold      uint32
	off, excused   bool
}

// tally counts the calls of one minute. tried includes those refused by a rate limit.
type tally struct{ tried, accepted, undead, spent uint32 }

type refusal struct {
	at   int64
	call uint32
	by   *part
}

// branch follows a token from network to network.
type branch struct {
	id          capability.BranchID
	network     netip.Prefix
	last, since int64  // of the last call, and of the first counted change
	changes     uint32 // between networks, one of them new
	strange     bool   // network is new
}

func (p *profile) branch(u *api.Use) *branch {
	for i := range p.branches {
		if b := &p.branches[i]; b.id == u.Branch && b.network.Addr().Is4() == u.Client.Addr().Is4() {
			return b
		}
	}
	return nil
}

func (p *profile) configure(s *api.WatchSettings) {
	if p.settings == s {
		return
	}
	p.settings, p.whole.reported = s, [count]int64{}
	for _, c := range p.parts {
		c.reported = [count]int64{}
	}
	for d := range detectors {
		t := &p.trips[d]
		action, threshold := s.Rule(detectors[d].name, p.Key.Watched)
		t.off, t.threshold, t.reported = action == api.WatchOff, threshold, 0
	}
}

// suspect reports whether a finding is open that no person has accepted.
func (p *profile) suspect(now int64) bool {
	return slices.ContainsFunc(p.trips[:], func(t trip) bool { return t.open(now) })
}

func (t *trip) open(now int64) bool { return now-t.last < quiet && !t.excused }

// count adds a use to its minute. It returns false if that minute has left the window.
func (p *profile) count(u *api.Use, line string, at, now int64) bool {
	const size = window / minute
	if p.minute > now/minute+1 { // the clock went back
		p.minute, p.whole, p.parts, p.refusals, p.branches = 0, part{}, nil, nil, nil
		for d := range p.trips {
			p.trips[d].last, p.trips[d].reported = 0, 0
		}
	}
	m := at / minute
	if m <= p.minute-size {
		return false
	}
	// A minute is learned when it leaves the window, so the start of an attack is not.
	for next := p.minute + 1; next <= min(m, p.minute+size); next++ {
		p.learn(p.whole.tallies[next%size], next*minute)
		p.whole.tallies[next%size] = tally{}
		p.dropParts(func(s *part) bool { return at-s.last > window+minute })
		for _, s := range p.parts {
			s.tallies[next%size] = tally{}
		}
	}
	p.minute, p.Last = max(p.minute, m), now
	p.settle(now / day)
	p.Calls += min(u.Count, math.MaxUint32)
	for n := 0; n <= len(line); n += state.LineStep {
		s := p.partOf(line[:n])
		s.last = max(s.last, at)
		s.tallies[m%size].add(u)
	}
	if deniedByCaveat(u) {
		p.noteRefusal(u, p.partOf(line), at)
	}
	return true
}

func (t *tally) add(u *api.Use) {
	// A guard that could not report folds many minutes into one use.
	add := func(to *uint32, n uint64) {
		n = min(n, math.MaxUint32)
		if u.SpanMillis > minute {
			n = n * minute / uint64(u.SpanMillis)
		}
		*to = uint32(min(uint64(*to)+n, math.MaxUint32))
	}
	switch {
	case u.Code == "":
		add(&t.tried, u.Count)
		add(&t.accepted, u.Count)
		add(&t.spent, uint64(u.Spent))
	case u.Code == string(capability.CodeRateLimited):
		add(&t.tried, u.Count)
	case u.Undead:
		add(&t.undead, u.Count)
	}
}

// learn adds the oldest minute of the window to the agent's past.
func (p *profile) learn(t tally, now int64) {
	if t.tried == 0 {
		return
	}
	if !p.trips[burn].open(now) {
		p.Peak = max(p.Peak, view{p, &p.whole, nil}.sum(window/minute, spent))
	}
	trip, calls := &p.trips[rate], float64(t.tried)
	if trip.open(now) {
		return
	}
	if accepted := now-trip.last < quiet || trip.off; !accepted {
		calls = min(calls, p.rateLimit(trip.threshold)) // short bursts raise the limit only step by step
	}
	p.Minutes[min(int(math.Ceil(2*math.Log2(calls))), len(p.Minutes)-1)]++
	p.Active++
}

// settle sets Usual, once a day. Otherwise an agent could triple its limit every few minutes.
func (p *profile) settle(today int64) {
	if p.Active < startupMinutes || today == p.Day {
		return
	}
	var all, above float32
	for i := range p.Minutes {
		if p.Day != 0 && today/7 != p.Day/7 {
			p.Minutes[i] /= 2
		}
		all += p.Minutes[i]
	}
	step := len(p.Minutes) - 1
	for ; step > 0; step-- {
		if above += p.Minutes[step]; above > all/1000 {
			break
		}
	}
	p.Usual, p.Day = math.Exp2(float64(step)/2), today
}

// maxItems bounds one set of habits.
const maxItems = 64

// habits is the set of routes, places or networks that an agent used in the last 30 days.
type habits struct {
	Items []item `cbor:"1,keyasint"`
	Grew  int64  `cbor:"2,keyasint"` // when the last item was added
	Since uint64 `cbor:"3,keyasint"` // calls since then
}

type item struct {
	_           struct{} `cbor:",toarray"`
	Hash        uint32
	First, Last int32 // Unix minutes
}

// use notes calls with an item. If the item is new, it may replace the one that was idle longest.
func (h *habits) use(hash uint32, calls uint64, at int64) (it *item, added bool) {
	now, i := int32(at/minute), 0
	for j := range h.Items {
		it = &h.Items[j]
		if it.Hash == hash && now-it.Last < memory/minute {
			it.Last, h.Since = now, h.Since+min(calls, math.MaxUint32)
			return it, false
		}
		if it.Last < h.Items[i].Last {
			i = j
		}
	}
	if len(h.Items) < maxItems {
		i, h.Items = len(h.Items), append(h.Items, item{})
	}
	h.Items[i], h.Grew, h.Since = item{Hash: hash, First: now, Last: now}, at, 0
	return &h.Items[i], true
}

// hash is FNV-1a. It has no seed, because keepers exchange hashes. A collision can only hide a call.
func hash[S string | []byte](parts ...S) uint32 {
	h := uint32(2166136261)
	for _, s := range parts {
		for i := range len(s) {
			h = (h ^ uint32(s[i])) * 16777619
		}
		h *= 16777619
	}
	return h
}
