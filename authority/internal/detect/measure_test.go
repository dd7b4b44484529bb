package detect

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
)

var firstSeed = flag.Uint64("seed", 1_000_000, "the first seed; choose thresholds with seeds below 1,000,000, which are not in the documentation")

const (
	agents = 25 // of each workload
	days   = 60
)

// score is the result of all simulated agents.
type score struct {
	alarms map[[2]string]int // false ones, by detector and workload
	acts   int               // false alarms after the trial whose default is more than an alert
	found  map[[2]string]int // by detector and attack
	alone  map[string]int    // attacks that no other detector found
	calls  map[string][]int  // by attack: calls until the first finding
}

// live runs one honest agent, and then each attack on a copy of its profile. A person answers each false
// alarm after 8 hours.
func (sc *score) live(s *sim, workload int) {
	e, settings, w := New(8), new(api.WatchSettings), workloads[workload]
	seen, answered := make(map[string]int64), make(map[string]int64)
	e.Excused = func(f *state.Find, now int64) bool {
		return answered[f.Detector] <= now && now < answered[f.Detector]+day
	}
	for d := range days {
		s.grant, s.budget = start+int64(d)*day, 1000*s.pace
		w.day(s, d, s.grant)
		for batch := range slices.Chunk(s.take(), 1) {
			for _, f := range e.Observe(settings, batch, batch[0].Time.UnixMilli()) {
				if f.At-seen[f.Detector] >= quiet {
					sc.alarms[[2]string{f.Detector, w.name}]++
					wanted, _ := settings.Rule(f.Detector, f.Watched)
					if action, _ := f.Supports(wanted); action != api.WatchAlert && !f.Trial && !e.Excused(&f, f.At) {
						sc.acts++
					}
					if f.At > answered[f.Detector]+day {
						answered[f.Detector] = f.At + 8*hour
					}
				}
				seen[f.Detector] = f.At
			}
		}
	}
	for _, attack := range attacks {
		at, attacked, attacker := start+days*day+10*hour+s.Int64N(hour), New(8), *s
		for _, l := range e.Learned(e.Keys(0)) {
			attacked.Adopt(l, at)
		}
		attacker.grant, attacker.budget = at, 0
		attack.plant(&attacker, at)
		by, calls := make(map[string]bool), 0
		for batch := range slices.Chunk(attacker.take(), 1) {
			if len(by) == 0 {
				calls += int(batch[0].Count)
			}
			for _, f := range attacked.Observe(settings, batch, batch[0].Time.UnixMilli()) {
				by[f.Detector] = true
			}
		}
		if len(by) > 0 {
			sc.calls[attack.name] = append(sc.calls[attack.name], calls)
		}
		for d := range by {
			if sc.found[[2]string{d, attack.name}]++; len(by) == 1 {
				sc.alone[d]++
			}
		}
	}
}

// TestMeasured makes the tables of docs/detectors.md, and checks that each detector earns its place.
func TestMeasured(t *testing.T) {
	sc := &score{alarms: map[[2]string]int{}, found: map[[2]string]int{}, alone: map[string]int{}, calls: map[string][]int{}}
	runs, all := recordedRuns(t), agents*len(workloads)
	for i := range all {
		sc.live(newSim(*firstSeed+uint64(i), runs), i%len(workloads))
	}
	var alarms, found strings.Builder
	alarms.WriteString("| detector |")
	for _, w := range workloads {
		alarms.WriteString(" " + w.name + " |")
	}
	alarms.WriteString(" all | attacks that no other found |\n" + strings.Repeat("|---", len(workloads)+3) + "|\n")
	for _, d := range detectors {
		fmt.Fprintf(&alarms, "| `%s` |", d.name)
		mean := 0.0
		for _, w := range workloads {
			n := float64(sc.alarms[[2]string{d.name, w.name}]) * 100 / (agents * days)
			mean += n / float64(len(workloads))
			fmt.Fprintf(&alarms, " %.1f |", n)
		}
		fmt.Fprintf(&alarms, " **%.2f** | %d |\n", mean, sc.alone[d.name])
		if mean > 1 || sc.alone[d.name] == 0 {
			t.Errorf("%s does not earn its place", d.name)
		}
	}
	fmt.Fprintf(&alarms, "\nWith the default actions, %d of these alarms slow an honest agent or end its token.", sc.acts)
	fmt.Fprintf(&found, "| attack | found, of %d | by | calls until then (median) |\n|---|---|---|---|\n", all)
	for _, a := range attacks {
		var by []string
		for _, d := range detectors {
			if n := sc.found[[2]string{d.name, a.name}]; n > 0 {
				by = append(by, fmt.Sprintf("`%s` %d", d.name, n))
			}
		}
		calls := slices.Sorted(slices.Values(sc.calls[a.name]))
		fmt.Fprintf(&found, "| %s | %d | %s | %d |\n", a.name, len(calls), strings.Join(by, ", "), append(calls, 0)[len(calls)/2])
	}
	documented(t, alarms.String())
	documented(t, found.String())
}

func documented(t *testing.T, text string) {
	t.Helper()
	t.Log("\n" + text)
	if page, err := os.ReadFile("../../../docs/detectors.md"); !strings.Contains(string(page), text) {
		t.Error("docs/detectors.md does not have this text", err)
	}
}
