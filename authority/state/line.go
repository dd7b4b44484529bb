package state

import (
	"encoding/hex"
	"strings"

	"github.com/writ-dev/writ/authority/api"
)

// A line names a part of an agent: a login, a subagent, a subagent of that, and so on. It has one step
// of LineStep bytes for each delegation, so the line of a delegator is a prefix. The empty line is the
// whole agent. A holder can lengthen its line, but cannot leave it.
const (
	LineStep = 17
	maxLine  = 8 * LineStep // deeper subagents count as their delegator

	// maxSuspects findings of one detector reach a delegator, without those of any one subagent.
	maxSuspects = 2
)

// Delegate adds a step to the token's line. For the kinds, see api.StepLogin.
func (r *TokenRecord) Delegate(kind byte, id [16]byte) { r.Line = below(r.Line, kind, id) }

// DelegateToAgent adds a step for an agent that acts for another.
func (r *TokenRecord) DelegateToAgent(name string) { r.Delegate(api.StepAgent, nameHash(name)) }

func below(line string, kind byte, id [16]byte) string {
	if len(line) >= maxLine {
		return line
	}
	return line + "/" + string(kind) + hex.EncodeToString(id[8:])[1:]
}

func validLine(line string) bool { return len(line) <= maxLine && len(line)%LineStep == 0 }

// covers reports whether a finding is about a line, or about one of its delegators.
func (f *finding) covers(line string) bool { return strings.HasPrefix(line, f.Line) }

// answerable returns the line that a report's finding is about. A delegator answers if maxSuspects
// findings below it remain without those of any one subagent. So new branches are no escape, and one
// subagent never reaches its delegator. It also cannot fill the table: each step adds at most
// maxSuspects findings of a detector.
func (fs *findings) answerable(b *Find, now int64) string {
	lines := []string{b.Line}
	for _, f := range fs.of[placeOf(b.Watched)] {
		if f.Watched == b.Watched && f.repeats(b) && f.open(now) {
			if f.Line == b.Line {
				return b.Line
			}
			lines = append(lines, f.Line)
		}
	}
	for n := 0; n < len(b.Line); n += LineStep {
		all, most, of := 0, 0, make(map[string]int)
		for _, line := range lines {
			if len(line) > n && line[:n] == b.Line[:n] {
				subagent := line[:n+LineStep]
				of[subagent]++
				all, most = all+1, max(most, of[subagent])
			}
		}
		if all-most >= maxSuspects {
			return b.Line[:n]
		}
	}
	return b.Line
}
