package detect

import (
	"cmp"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/state"
)

// maxParts bounds the subagents that one profile follows. The calls of others count for their delegators.
const maxParts = 64

// part has the recent calls of a line (see state.LineStep), with those of all lines below it.
type part struct {
	line     string
	last     int64 // of its last call
	tallies  [window / minute]tally
	reported [count]int64
}

func (s *part) has(line string) bool { return s != nil && strings.HasPrefix(line, s.line) }

func (s *part) weight() (n uint64) {
	for _, t := range s.tallies {
		n += uint64(t.tried) + uint64(t.undead) + uint64(t.spent)/1000
	}
	return n
}

// partOf finds or adds the part of a line. The parts of its delegators must exist.
func (p *profile) partOf(line string) *part {
	if line == "" {
		return &p.whole
	}
	if i := slices.IndexFunc(p.parts, func(s *part) bool { return s.line == line }); i >= 0 {
		return p.parts[i]
	}
	if len(p.parts) == maxParts {
		// A part weighs no less than one below it, so a subagent cannot push out its own part.
		others := slices.DeleteFunc(slices.Clone(p.parts), func(s *part) bool { return s.has(line) })
		lightest := slices.MinFunc(others, func(a, b *part) int { return cmp.Or(cmp.Compare(a.weight(), b.weight()), len(b.line)-len(a.line)) })
		p.dropParts(func(s *part) bool { return s == lightest })
	}
	s := &part{line: strings.Clone(line)}
	p.parts = append(p.parts, s)
	return s
}

func (p *profile) dropParts(drop func(*part) bool) {
	p.parts = slices.DeleteFunc(p.parts, drop)
	p.refusals = slices.DeleteFunc(p.refusals, func(r refusal) bool { return r.by != &p.whole && drop(r.by) })
}

// view shows a detector the calls of one part, without those of another. without may be nil.
type view struct {
	*profile
	of, without *part
}

// sum adds up a figure of the newest minutes.
func (p view) sum(minutes int64, figure func(tally) uint32) (n uint64) {
	for i := range min(minutes, window/minute) {
		m := (p.minute - i) % (window / minute)
		t := p.of.tallies[m]
		if p.without != nil {
			w := p.without.tallies[m]
			t = tally{t.tried - w.tried, t.accepted - w.accepted, t.undead - w.undead, t.spent - w.spent}
		}
		n += uint64(figure(t))
	}
	return n
}

// blame returns the highest part above a call whose calls trip a detector, and still do without any one
// of its subagents. So one subagent never decides about its delegator, and many branches hide nothing.
// It returns nil if there is no such part.
func (p *profile) blame(line string, judge func(view) *summary) (*part, *summary) {
	for n := 0; n <= len(line); n += state.LineStep {
		s := p.partOf(line[:n])
		found := judge(view{p, s, nil})
		decides := func(c *part) bool {
			return len(c.line) == n+state.LineStep && s.has(c.line) && judge(view{p, s, c}) == nil
		}
		if found != nil && !slices.ContainsFunc(p.parts, decides) {
			return s, found
		}
	}
	return nil, nil
}
