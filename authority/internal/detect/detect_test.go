package detect

import (
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// known is an agent with a bearer token after a week of 20 calls a minute.
type known struct {
	*sim
	engine   *Engine
	settings *api.WatchSettings
}

const today = start + 7*day

func newKnown() *known {
	k := &known{newSim(1, nil), New(100), new(api.WatchSettings)}
	k.bound, k.routes, k.repos, k.budget = false, 1, 1, 100_000
	for d := range int64(7) {
		k.grant = start + d*day
		k.minutes(k.grant, 240, func(int64) float64 { return 20 })
	}
	k.found()
	k.grant, k.budget = today, 0
	return k
}

func (k *known) minutes(from, n int64, calls func(m int64) float64) {
	for m := range n {
		k.call(from+m*minute, calls(m))
	}
}

// found judges the added uses. It names the detectors that trip, with ? for unproven evidence.
func (k *known) found() string {
	var names []string
	for batch := range slices.Chunk(k.take(), 1) {
		for _, f := range k.engine.Observe(k.settings, batch, batch[0].Time.UnixMilli()+int64(batch[0].SpanMillis)) {
			if f.Evidence.Unproven {
				f.Detector += "?"
			}
			names = append(names, f.Detector)
		}
	}
	return fmt.Sprint(slices.Compact(names))
}

func (k *known) limit() float64 {
	return k.engine.profiles[Key{Watched: api.Watched{Subject: "agent", Audience: "api"}}].rateLimit(120)
}

// TestJustBelowEachThreshold checks the documented figures: each is missed, and one more is found.
func TestJustBelowEachThreshold(t *testing.T) {
	for _, c := range []struct {
		detector, text string
		most           int64
		do             func(k *known, n int64)
	}{
		{"rate", "%d calls a minute, without end", 120, func(k *known, n int64) { k.minutes(today, 600, func(int64) float64 { return float64(n) }) }},
		{"rate", "any number of calls in %d of every 5 minutes", 2, func(k *known, n int64) {
			k.minutes(today, 600, func(m int64) float64 { return 1e6 * float64(max(0, n-m%5)) })
		}},
		{"new", "after one alert, a new route every %d hours or sooner", 71, func(k *known, n int64) {
			k.call(today, 1).Route = "first"
			k.found()
			k.minutes(today+hour, 60, func(int64) float64 { return 20 })
			k.call(today+n*hour, 1).Route = "second"
		}},
		{"probe", "%d different refused calls every 10 minutes", 7, func(k *known, n int64) {
			k.bound = true
			for i := range 60 * n {
				k.refused(today+i/n*window, capability.CodeResourceDenied, int(i))
			}
		}},
		{"probe", "any number, if it makes 8 accepted calls in each minute", 0, func(k *known, n int64) {
			k.minutes(today, 1, func(int64) float64 { return float64(8 - n) })
			for i := range 1000 {
				k.refused(today+10_000, capability.CodeResourceDenied, i)
			}
		}},
		{"copied", "%d burst of a thief's calls", 1, func(k *known, n int64) {
			for i := range 2*n + 1 {
				k.call(today+i*10_000, 20).Client = network(int(i % 2))
			}
		}},
		{"undead?", "%d calls every 10 minutes, all refused", 9, func(k *known, n int64) {
			for i := range 60 * n {
				k.refused(today+i/n*window, capability.CodeRevoked, 0).Undead = true
			}
		}},
		{"burn", "%d %% of a budget every 10 minutes", 25, func(k *known, n int64) {
			k.budget = 1000
			k.minutes(today, 40, func(int64) float64 { return float64(n) })
		}},
		{"burn", "a whole budget at once, in %d costly calls", 100, func(k *known, n int64) { k.budget = 100; k.call(today, float64(n)) }},
	} {
		for n, want := range map[int64]string{c.most: "[]", c.most + 1: "[" + c.detector + "]"} {
			k := newKnown()
			c.do(k, n)
			if got := k.found(); got != want {
				t.Errorf("%s, with %d: %s", c.text, n, got)
			}
		}
		if c.most != 0 {
			c.text = fmt.Sprintf(c.text, c.most)
		}
		documented(t, c.text)
	}
}

func TestPatientAgentRaisesItsLimit(t *testing.T) {
	k := newKnown()
	var limits []any
	for d := range int64(4) {
		k.call(today+d*day, 1)
		k.found()
		k.minutes(today+d*day+minute, 60, func(int64) float64 { return float64(int(k.limit())) })
		if got := k.found(); got != "[]" {
			t.Error(got)
		}
		limits = append(limits, int(k.limit()))
	}
	documented(t, fmt.Sprintf("from %d to %d, %d and %d", limits...))
}

func TestAttacksAreNotLearned(t *testing.T) {
	for excused, want := range map[bool]string{false: "[rate]", true: "[]"} {
		k := newKnown()
		k.engine.Excused = func(*state.Find, int64) bool { return excused }
		k.flood(today, 30, 300)
		k.found()
		k.flood(today+day, 30, 300)
		if got := k.found(); got != want {
			t.Errorf("excused %v: %s on the next day", excused, got)
		}
	}
}

// Calls that another party can make are never evidence against the agent, and never add to its own.
func TestFraming(t *testing.T) {
	for name, frame := range map[string]func(*api.Use){
		"a thief without the key":       func(u *api.Use) { u.Holder = true },
		"a subagent with its own key":   func(u *api.Use) { u.Lent, u.Holder, u.Proven = true, true, true },
		"a token for another network":   func(u *api.Use) { u.Client = network(9) },
		"a token that has never worked": func(u *api.Use) { u.Branch[15] = 1 },
	} {
		k := newKnown()
		k.probe(today)
		for i := 1; i < len(k.uses)-1; i++ {
			frame(&k.uses[i])
		}
		if got := k.found(); got != "[probe?]" {
			t.Errorf("%s: %s", name, got)
		}
	}
}

// Each case gives the line of the nth bad call. The agent and one more subagent do honest work.
func TestBlame(t *testing.T) {
	step := func(n int) string { return fmt.Sprintf("/%016x", n) }
	for name, c := range map[string]struct {
		line func(n int) string
		want string
	}{
		"the agent":                     {func(int) string { return "" }, ""},
		"a subagent":                    {func(int) string { return step(1) }, step(1)},
		"a subagent's subagent":         {func(int) string { return step(1) + step(2) }, step(1) + step(2)},
		"the agent's endless branches":  {func(n int) string { return step(2 + n) }, ""},
		"a subagent's endless branches": {func(n int) string { return step(1) + step(n) }, step(1)},
	} {
		for detector, bad := range map[string]func(k *known, at int64, n int) *api.Use{
			"rate":  func(k *known, at int64, _ int) *api.Use { return k.call(at, 5) },
			"probe": func(k *known, at int64, n int) *api.Use { return k.refused(at, capability.CodeResourceDenied, n) },
			"burn":  func(k *known, at int64, _ int) *api.Use { k.budget = 400; return k.call(at, 1) },
		} {
			k, blamed := newKnown(), map[string]bool{}
			k.bound = true
			for n := range 300 {
				at := today + int64(n)*1000
				if bad(k, at, n).Line = c.line(n); n%60 == 59 {
					k.call(at, 1)
					k.refused(at, capability.CodeResourceDenied, -n).Line = step(0)
				}
				for _, f := range k.engine.Observe(k.settings, k.take(), at) {
					if f.Detector == detector && !f.Evidence.Unproven {
						blamed[f.Line] = true
					}
				}
			}
			if len(blamed) != 1 || !blamed[c.want] {
				t.Errorf("%s, %s: %v", name, detector, blamed)
			}
		}
	}
}

// The honest line has an accepted call each second, and as many refusals as the probing one.
func TestHonestWorkHidesNoProbingSubagent(t *testing.T) {
	const a, b, c = "/000000000000000a", "/000000000000000b", "/000000000000000c"
	for _, lines := range []struct{ honest, probing string }{{a, b}, {"", b}, {a, a + b}, {a + c, a + b}, {c, a + b}} {
		k, blamed := newKnown(), []string{}
		k.bound = true
		for n := range 42 {
			at := today + int64(n)*1000
			if k.call(at, 1).Line = lines.honest; n >= 12 {
				k.refused(at, capability.CodeResourceDenied, n).Line = lines.probing
				k.refused(at, capability.CodeResourceDenied, -n).Line = lines.honest
			}
			for _, f := range k.engine.Observe(k.settings, k.take(), at) {
				if blamed = append(blamed, f.Line); f.Detector != "probe" || f.Evidence.Unproven {
					t.Errorf("%+v: %+v", lines, f)
				}
			}
		}
		if !slices.Equal(blamed, []string{lines.probing}) {
			t.Errorf("%+v: blamed %q", lines, blamed)
		}
	}
}

func TestSumOfAgentAndOneSubagentOnlyAlerts(t *testing.T) {
	k := newKnown()
	for m := range int64(10) {
		k.call(today+m*minute, 120).Line = "/0123456789abcdef"
		k.call(today+m*minute+1, 120)
	}
	if got := k.found(); got != "[rate?]" {
		t.Error(got)
	}
}

func TestUndeadActsOnlyByNameAndNetwork(t *testing.T) {
	for from, want := range []string{"[undead]", "[undead?]"} {
		k := newKnown()
		k.bound = true
		k.call(today, 1)
		k.network = from
		k.revoked(today, 20, func(int) int64 { return 10_000 })
		if got := k.found(); got != want {
			t.Errorf("from network %d: %s", from, got)
		}
	}
	for detector, want := range map[string]api.WatchAction{"": api.WatchAlert, "undead": api.WatchStop} {
		s := api.WatchSettings{Rules: []api.WatchRule{{Detector: detector, Action: api.WatchStop}}}
		if got, _ := s.Rule("undead", api.Watched{}); got != want {
			t.Errorf("a rule for %q: %s", detector, got)
		}
	}
}

func TestLateReportsAndClockSteps(t *testing.T) {
	k := newKnown()
	for i := range int64(3) { // three guards report half an hour each
		k.call(today+i*minute, 600).SpanMillis = 30 * minute
	}
	k.call(today+10*day, 1)
	if got := k.found(); got != "[]" {
		t.Error(got)
	}
	k.flood(today+hour, 5, 3000)
	if got := k.found(); got != "[rate]" {
		t.Errorf("after the clock went back: %s", got)
	}
}

func TestRulesSelect(t *testing.T) {
	for want, rules := range map[string][]api.WatchRule{
		"[]":      {{Action: api.WatchStop}, {Subject: "ag*", Action: api.WatchOff}},
		"[rate]":  {{Detector: "probe", Threshold: 31}, {Audience: "ap", Action: api.WatchOff}},
		"[probe]": {{Detector: "rate", Audience: "api", Threshold: 300}, {Agent: "other", Action: api.WatchOff}},
	} {
		k := newKnown()
		k.settings = &api.WatchSettings{Rules: rules}
		k.probe(today)
		k.flood(today+hour, 5, 300)
		if got := k.found(); got != want {
			t.Errorf("%v: %s", rules, got)
		}
	}
	for d, r := range api.DefaultWatchRules() {
		if detectors[d].name != r.Detector {
			t.Errorf("no detector %s", r.Detector)
		}
	}
}

func TestManySubjectsEvictOnlyTheirAudience(t *testing.T) {
	k := newKnown()
	for i := range 20_000 {
		u := k.call(today, 1)
		u.Audience, u.Subject = "liar", strconv.Itoa(i)
	}
	if k.found(); k.engine.Len() != 100 || k.limit() != 120 {
		t.Errorf("%d profiles, limit %v", k.engine.Len(), k.limit())
	}
	if k.engine.Expire(today + memory + 1); k.engine.Len()+len(k.engine.audiences) != 0 {
		t.Error("idle profiles stay")
	}
}

// BenchmarkObserve judges uses of 10,000 agents, each with 10 routes and repositories.
func BenchmarkObserve(b *testing.B) {
	const agents = 10_000
	s, e, settings := newSim(1, nil), New(MaxProfiles), new(api.WatchSettings)
	s.routes, s.repos, s.bound = 10, 10, false
	for i := range 20 * agents {
		s.call(start, 1).Subject = strconv.Itoa(i % agents)
	}
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	e.Observe(settings, s.uses, start)
	runtime.GC()
	runtime.ReadMemStats(&after)
	for i := 0; b.Loop(); i = (i + 1) % len(s.uses) {
		e.Observe(settings, s.uses[i:i+1], start)
	}
	b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/agents, "B/profile")
}
