// Package detect compares each agent's calls with its own past. It reads no clock and does no I/O,
// so stored uses give the same findings when they are replayed. The state machine decides what a
// finding does. docs/detectors.md has the rules, and their misses.
package detect

import (
	"container/list"
	"math"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// Times in this package are milliseconds.
const (
	minute = 60_000
	hour   = 60 * minute
	day    = 24 * hour

	window = 10 * minute // of recent calls
	quiet  = int64(state.FindingQuiet / time.Millisecond)
	trial  = 7 * day
	memory = 30 * day // of routes, networks and idle profiles
)

// MaxProfiles bounds the profiles of a node.
const MaxProfiles = 100_000

// Key names a profile. Calls that another caller may have made have a profile of their own, so that
// they never add to the evidence against the agent.
type Key struct {
	Watched  api.Watched `cbor:"1,keyasint"`
	Unproven bool        `cbor:"2,keyasint,omitempty"`
}

// Engine runs the detectors. It is not safe for concurrent use.
type Engine struct {
	// Excused reports whether a person has just accepted such behavior, which is then learned.
	Excused func(f *state.Find, now int64) bool

	most      int
	profiles  map[Key]*profile
	audiences map[string]*audience
	largest   *audience // loses a profile when the table is full
}

type audience struct {
	profiles list.List // of *profile, longest idle first
	since    int64     // its first use
	hour     int64
	active   [2]uint32 // agents with calls in this hour, and in the one before
}

// New returns an engine that keeps at most this many profiles.
func New(profiles int) *Engine {
	return &Engine{
		Excused: func(*state.Find, int64) bool { return false },
		most:    profiles, profiles: make(map[Key]*profile), audiences: make(map[string]*audience),
	}
}

// Observe judges one batch of uses at now (Unix ms). While a behavior lasts, it is reported again once
// a minute. New settings must have a new address.
func (e *Engine) Observe(settings *api.WatchSettings, uses []api.Use, now int64) (found []state.Find) {
	// Folding loses the order within a batch. Accepted calls go first, in the agent's favor.
	for _, refused := range []bool{false, true} {
		for i := range uses {
			if u := &uses[i]; u.Subject != "" && u.Calls() > 0 && (u.Code != "") == refused {
				found = e.observe(found, settings, u, now)
			}
		}
	}
	return found
}

func (e *Engine) observe(found []state.Find, settings *api.WatchSettings, u *api.Use, now int64) []state.Find {
	at := min(u.Time.UnixMilli()+int64(u.SpanMillis), now)
	if at <= max(0, now-hour) {
		return found // too old to act on
	}
	key := Key{Watched: api.Watched{Subject: u.Subject, Agent: u.Agent, Audience: u.Audience, Issuer: u.Issuer}}
	p := e.profiles[key]
	if key.Unproven = !proven(p, u, at); key.Unproven || p == nil {
		p = e.profile(key, now)
	}
	p.configure(settings)
	p.audience.touch(p, now)
	line := u.Line
	if key.Unproven {
		line = ""
	}
	if !p.count(u, line, at, now) {
		return found
	}
	for d, detector := range detectors {
		t := &p.trips[d]
		judge := func(v view) *summary { return detector.judge(v, u, at, t.threshold) }
		summary := judge(view{p, &p.whole, nil})
		// Accepted calls count against probe, so a line can trip it although the sum of all lines does not.
		for n := state.LineStep; d == probe && summary == nil && n <= len(line); n += state.LineStep {
			summary = judge(view{p, p.partOf(line[:n]), nil})
		}
		if summary == nil || t.off {
			continue
		}
		t.last = now
		culprit, own := p.partOf(line), summary
		if d != novel && d != copied && len(p.parts) > 0 { // these two judge one token's calls
			culprit, own = p.blame(line, judge)
		}
		var blamed string
		switch {
		case culprit == nil && now-t.reported >= 2*minute: // no part answers for the sum, so it only alerts
		case culprit != nil && (now-culprit.reported[d] >= minute || d == copied): // each finding of copied is about another branch
			blamed, summary, culprit.reported[d] = culprit.line, own, now
		default:
			continue
		}
		a := p.audience
		f := state.Find{
			Detector: detector.name, Watched: p.Key.Watched, Line: blamed, At: at, Agents: max(a.active[0], a.active[1]), Trial: now-a.since < trial,
			Evidence: api.FindingEvidence{
				Summary: summary.String(), Service: strings.Clone(u.Service), Token: u.Token, Branch: u.Branch, Call: describe(u),
				Unproven: key.Unproven || culprit == nil,
			},
		}
		t.reported, t.excused = now, e.Excused(&f, now)
		found = append(found, f)
	}
	return found
}

// proven reports whether only the agent, or a thief with all its rights, can have made a call. own is
// the agent's profile, or nil.
func proven(own *profile, u *api.Use, at int64) bool {
	switch {
	case u.Lent:
		return false
	case u.Code == "", u.Code == string(capability.CodeRateLimited): // rates are checked after all else
		return true
	case u.Holder && !u.Undead: // a guard checks no proof for a revoked token
		return u.Proven
	case own == nil:
		return false
	}
	// A thief can get refusals with a token that is useless to the thief. So the same token must have
	// worked from the same network.
	b := own.branch(u)
	return b != nil && b.network == u.Client && at-b.last < window
}

func describe(u *api.Use) string {
	s := u.Action + " " + u.Resource
	if u.Client.IsValid() {
		s += " from " + u.Client.String()
	}
	if u.Code != "" {
		s += ", refused: " + u.Code
	}
	return s[:min(len(s), state.MaxText)]
}

// touch notes a profile's call.
func (a *audience) touch(p *profile, now int64) {
	a.profiles.MoveToBack(p.place)
	a.since = min(a.since, now)
	if h := now / hour; h != a.hour {
		a.hour, a.active = h, [2]uint32{0, a.active[0]}
	}
	if p.hour != a.hour && !p.Key.Unproven {
		p.hour = a.hour
		a.active[0]++
	}
}

// profile finds or adds a profile.
func (e *Engine) profile(key Key, now int64) *profile {
	if p := e.profiles[key]; p != nil {
		return p
	}
	if len(e.profiles) >= e.most {
		e.evict(now)
	}
	// The texts of a use may be parts of its whole batch.
	w := &key.Watched
	w.Subject, w.Agent, w.Audience, w.Issuer = strings.Clone(w.Subject), strings.Clone(w.Agent), strings.Clone(w.Audience), strings.Clone(w.Issuer)
	a := e.audiences[w.Audience]
	if a == nil {
		a = &audience{since: math.MaxInt64}
		e.audiences[w.Audience] = a
	}
	p := &profile{Learned: Learned{Key: key, First: now}, audience: a}
	p.place, e.profiles[key] = a.profiles.PushBack(p), p
	if e.largest != nil && a.profiles.Len() > e.largest.profiles.Len() {
		e.largest = a
	}
	return p
}

// evict removes a profile of a large audience: the one that is idle longest. It passes over a few with
// findings.
func (e *Engine) evict(now int64) {
	if e.largest == nil || e.largest.profiles.Len()*len(e.audiences) < len(e.profiles) {
		most, chosen := 0, ""
		for name, a := range e.audiences {
			if n := a.profiles.Len(); n > most || n == most && name < chosen {
				most, chosen, e.largest = n, name, a
			}
		}
	}
	l := &e.largest.profiles
	for range 8 {
		if l.Front().Value.(*profile).suspect(now) {
			l.MoveToBack(l.Front())
		}
	}
	e.remove(l.Front().Value.(*profile))
}

func (e *Engine) remove(p *profile) {
	delete(e.profiles, p.Key)
	if p.audience.profiles.Remove(p.place); p.audience.profiles.Len() == 0 {
		delete(e.audiences, p.Key.Watched.Audience)
	}
}

// Len returns the number of profiles.
func (e *Engine) Len() int { return len(e.profiles) }

// Forget removes the profiles of subjects that were begun until their time (Unix ms).
func (e *Engine) Forget(until map[string]int64) {
	for key, p := range e.profiles {
		if p.First <= until[key.Watched.Subject] {
			e.remove(p)
		}
	}
}

// Expire removes the profiles that were idle for 30 days at now (Unix ms).
func (e *Engine) Expire(now int64) {
	for _, p := range e.profiles {
		if now-p.Last > memory {
			e.remove(p)
		} else if now-p.Last > hour+window { // older rows are not judged
			p.parts, p.refusals = nil, nil
		}
	}
}

// Keys returns the profiles with calls since a time (Unix ms), in no order.
func (e *Engine) Keys(since int64) (keys []Key) {
	for key, p := range e.profiles {
		if p.Last >= since {
			keys = append(keys, key)
		}
	}
	return keys
}

// Learned returns copies of the lasting parts of profiles.
func (e *Engine) Learned(keys []Key) (all []Learned) {
	for _, key := range keys {
		if p := e.profiles[key]; p != nil {
			all = append(all, p.clone())
		}
	}
	return all
}

// Adopt takes over a profile from a file or another keeper, unless its own has seen more calls.
func (e *Engine) Adopt(l Learned, now int64) {
	if max(len(l.Routes.Items), len(l.Places.Items), len(l.Networks.Items)) > maxItems || math.IsNaN(l.Usual) {
		return
	}
	p := e.profile(l.Key, now)
	if p.audience.since = min(p.audience.since, l.First); l.Calls > p.Calls {
		l.Last = max(l.Last, p.Last)
		p.Learned = l
	}
}
