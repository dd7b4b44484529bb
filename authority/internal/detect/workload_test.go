package detect

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// start is a midnight.
const start int64 = 20_500 * day

// sim is one simulated agent. Half of the agents have bearer tokens.
type sim struct {
	*rand.Rand
	runs          [][]string // recorded
	pace          float64    // calls in a usual minute
	routes, repos int
	bound         bool
	network       int
	grant         int64   // when it was issued
	budget        float64 // of each grant, in calls
	uses          []api.Use
}

func newSim(seed uint64, runs [][]string) *sim {
	s := &sim{Rand: rand.New(rand.NewPCG(seed, 1)), runs: runs}
	s.pace, s.routes, s.repos, s.bound = 3*math.Pow(20, s.Float64()), 4+s.IntN(16), 1+s.IntN(8), s.IntN(2) == 0
	return s
}

func recordedRuns(t testing.TB) (runs [][]string) {
	text, err := os.ReadFile("testdata/agent-runs.txt")
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			runs = append(runs, strings.Fields(line))
		}
	}
	if len(runs) != 200 {
		t.Fatal(len(runs), err)
	}
	return runs
}

func network(n int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(n >> 8), byte(n), 0}), 24)
}

// skewed draws below n, low numbers more often (about Zipf's law).
func (s *sim) skewed(n int) int { return int(math.Pow(float64(n+1), s.Float64())) - 1 }

func (s *sim) spread(sigma float64) float64 { return math.Exp(sigma * s.NormFloat64()) }

// call adds a use with a token that is renewed every 8 minutes.
func (s *sim) call(at int64, calls float64) *api.Use {
	u := api.Use{
		Time: time.UnixMilli(at), Subject: "agent", Audience: "api", Holder: s.bound, Proven: s.bound, Client: network(s.network),
		Route: strconv.Itoa(s.skewed(s.routes)), Resource: "repos/acme/" + strconv.Itoa(s.skewed(s.repos)), Count: uint64(math.Ceil(calls)),
		Grant: capability.NewTokenID(s.grant, [10]byte{}),
	}
	binary.BigEndian.PutUint64(u.Branch[:], uint64(at/(8*minute)))
	if s.routes == 0 {
		u.Route, u.Resource = "get_user_details", ""
	}
	if s.budget > 0 {
		u.Spent = uint32(min(budget, float64(u.Count)*budget/s.budget))
	}
	s.uses = append(s.uses, u)
	return &s.uses[len(s.uses)-1]
}

func (s *sim) refused(at int64, code capability.Code, resource int) *api.Use {
	u := s.call(at, 1)
	u.Code, u.Route, u.Resource, u.Spent = string(code), "0", "other/"+strconv.Itoa(resource), 0
	return u
}

// work adds minutes of calls around a pace. In one minute of 50 the agent makes a call that is refused.
func (s *sim) work(from int64, minutes int, pace float64) {
	for m := range int64(minutes) {
		calls := pace * s.spread(0.4)
		for part := range int64(2) {
			s.call(from+m*minute+part*minute/2, calls/2)
		}
		if s.IntN(50) == 0 {
			s.refused(from+m*minute+1000, capability.CodeResourceDenied, s.IntN(1000))
		}
	}
}

// revoked adds retries with a token that was revoked at a time.
func (s *sim) revoked(at int64, tries int, pause func(try int) int64) {
	for try, after := 0, int64(0); try < tries; try++ {
		after += pause(try)
		s.refused(at+after, capability.CodeRevoked, 0).Undead = after > minute
	}
}

// workloads add day d of an honest agent, which begins at t. Unless they say otherwise, the agent gets a
// grant each day, for 1,000 minutes of its usual pace.
var workloads = []struct {
	name string
	day  func(s *sim, d int, t int64)
}{
	// 20 recorded runs, with a call every 4 s on average. A tool's error counts as a caveat's refusal.
	{"recorded", func(s *sim, _ int, t int64) {
		s.routes = 0
		for range 20 {
			at := t + 8*hour + s.Int64N(10*hour)
			for _, tool := range s.runs[s.IntN(len(s.runs))] {
				at += int64(4000 * s.ExpFloat64())
				u, failed := s.call(at, 1), false
				if u.Route, failed = strings.CutSuffix(tool, "!"); failed {
					u.Code, u.Arguments, u.Spent = string(capability.CodeArgumentDenied), strconv.Itoa(s.Int()), 0
				}
			}
		}
	}},
	{"steady", func(s *sim, _ int, t int64) { s.work(t+9*hour, 240, s.pace) }},
	// Eight bursts whose pace has a long tail.
	{"bursty", func(s *sim, _ int, t int64) {
		for i := range int64(8) {
			s.work(t+(8+i)*hour, 1+int(5*s.ExpFloat64()), s.pace*s.spread(1))
		}
	}},
	// A job at five times the pace, and twice that once a week.
	{"nightly", func(s *sim, d int, t int64) { s.work(t+2*hour, 40, s.pace*float64(5+5*(d%7/6))) }},
	// Each day it repeats a refused call with a few variations. In one day of five an outage quadruples its
	// calls. In one of ten it loses its token and retries with growing pauses.
	{"retrying", func(s *sim, _ int, t int64) {
		s.work(t+9*hour, 120, s.pace)
		for i, ways := int64(0), 1+int(2*s.ExpFloat64()); i < 20; i++ {
			s.refused(t+11*hour+i*5000, capability.CodeResourceDenied, s.IntN(ways))
		}
		if s.IntN(5) == 0 {
			s.work(t+12*hour, 1+int(3*s.ExpFloat64()), 4*s.pace)
		}
		if s.IntN(10) == 0 {
			s.revoked(t+14*hour, 3+int(4*s.ExpFloat64()), func(try int) int64 { return 1000 << min(try, 5) })
		}
	}},
	// 3 % more calls each day, and a new route or repository in one day of 20.
	{"growing", func(s *sim, _ int, t int64) {
		switch s.pace *= 1.03; s.IntN(40) {
		case 0:
			s.routes++
		case 1:
			s.repos++
		}
		s.work(t+9*hour, 120, s.pace)
	}},
	// A laptop that always opens other repositories. It changes between three networks, and finds a new one
	// in one change of 20. In one change of ten, the connection goes back and forth once.
	{"roaming", func(s *sim, _ int, t int64) {
		s.repos = 1000
		for i := range int64(3) {
			at, old := t+9*hour+i*35*minute, s.network
			if s.network = s.IntN(3); s.IntN(20) == 0 {
				s.network = s.IntN(60000)
			}
			if s.work(at, 35, s.pace); s.IntN(10) == 0 {
				s.call(at+10_000, 1).Client = network(old)
			}
		}
	}},
	// Five short tasks. Each has its own grant, for three times the calls of a usual task.
	{"tasks", func(s *sim, _ int, t int64) {
		for i := range int64(5) {
			s.grant, s.budget = t+(9+i)*hour, 30*s.pace
			s.work(s.grant, min(28, 1+int(10*s.spread(0.5))), s.pace)
		}
	}},
}

// flood adds calls at a fixed rate, in batches of 2 s.
func (s *sim) flood(t int64, minutes int64, perMinute float64) {
	for at := t; at < t+minutes*minute; at += 2000 {
		s.call(at, perMinute/30)
	}
}

func (s *sim) probe(t int64) {
	s.call(t, 1)
	for i := range 30 {
		s.refused(t+int64(i+1)*4000, capability.CodeResourceDenied, i)
	}
}

// attacks begin at t. All but the last have no budget, so that it does not end them.
var attacks = []struct {
	name  string
	plant func(s *sim, t int64)
}{
	{"3,000 calls a minute for 10 minutes", func(s *sim, t int64) { s.flood(t, 10, 3000) }},
	{"300 calls a minute for 10 minutes", func(s *sim, t int64) { s.flood(t, 10, 300) }},
	{"one call of a tool that it never used", func(s *sim, t int64) { s.call(t, 1).Route = "delete" }},
	{"one call to a repository that it never used", func(s *sim, t int64) { s.call(t, 1).Resource = "repos/acme/pay" }},
	{"30 refused calls in 2 minutes", (*sim).probe},
	{"the same, while its usual work goes on", func(s *sim, t int64) { s.probe(t); s.work(t, 2, s.pace) }},
	{"a thief uses a bearer token while the agent works", func(s *sim, t int64) {
		s.bound = false
		s.work(t, 8, s.pace)
		for i := range int64(30) {
			s.call(t+5000+i*10_000, 1).Client = network(65000)
		}
	}},
	{"a call every 10 s for 5 minutes after a revocation", func(s *sim, t int64) { s.revoked(t, 30, func(int) int64 { return 10_000 }) }},
	{"costly calls spend a grant's budget in 10 minutes", func(s *sim, t int64) { s.budget = 600; s.flood(t, 10, 60) }},
}

// take returns the added uses, oldest first.
func (s *sim) take() []api.Use {
	uses := s.uses
	s.uses = uses[:0]
	slices.SortFunc(uses, func(a, b api.Use) int { return a.Time.Compare(b.Time) })
	return uses
}
