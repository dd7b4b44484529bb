package state

import (
	"encoding/hex"
	"strings"
)

// A line names a part of an agent: a login, a subagent, a subagent of that, and so on. It has one step
// of LineStep bytes for each delegation, so the line of a delegator is a prefix. The empty line is the
// whole agent. A holder can lengthen its line, but cannot leave it.
const (
	LineStep = 17
	maxLine  = 8 * LineStep // deeper subagents count as their delegator

	// maxSuspects is the number of a delegator's subagents that one detector holds at a time.
	maxSuspects = 2
)

// Delegate adds a step to the token's line.
func (r *TokenRecord) Delegate(to string) { r.Line = below(r.Line, to) }

func below(line, to string) string {
	if len(line) >= maxLine {
		return line
	}
	name := nameHash(to)
	return line + "/" + hex.EncodeToString(name[:LineStep/2])
}

func validLine(line string) bool { return len(line) <= maxLine && len(line)%LineStep == 0 }

// covers reports whether a finding is about a line, or about one of its delegators.
func (f *finding) covers(line string) bool { return strings.HasPrefix(line, f.Line) }

// answerable returns the line that a report's finding is about. A delegator answers for a subagent if
// maxSuspects others have such a finding. So new branches are no escape, and the findings of one
// subagent never reach its delegator.
func (fs *findings) answerable(b *Find, now int64) string {
	for n := 0; n < len(b.Line); n += LineStep {
		suspects := make(map[string]bool)
		for _, f := range fs.of[placeOf(b.Watched)] {
			if f.Watched == b.Watched && f.repeats(b) && f.open(now) && len(f.Line) > n && f.Line[:n] == b.Line[:n] {
				suspects[f.Line[:n+LineStep]] = true
			}
		}
		if len(suspects) >= maxSuspects && !suspects[b.Line[:n+LineStep]] {
			return b.Line[:n]
		}
	}
	return b.Line
}
