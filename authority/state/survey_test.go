package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// crowd returns a machine with n tokens in its index, oldest first. They end at 2000.
func crowd(t testing.TB, n int, change func(i int, r *TokenRecord)) *Machine {
	m := newRig(t).m
	for i := range n {
		r := TokenRecord{ID: crowdID(i), Audience: "files", Subject: "s", NotAfter: 2000}
		change(i, &r)
		if m.mem.tokens.add(&r); r.Parent != nil {
			m.mem.tokens.link(r.ID, r.Parent.Token)
		}
	}
	return m
}

func crowdID(i int) capability.TokenID { return tokenID(int64(i+1), fmt.Sprint(i)) }

// TestTreeCountsExactly has more agents than a tally keeps, and more tokens than one step reads.
func TestTreeCountsExactly(t *testing.T) {
	const agents, tokens = 3000, 9000
	m := crowd(t, tokens, func(i int, r *TokenRecord) { r.Subject = fmt.Sprint(i % agents) })
	var q TreeQuery
	for page := range 3 {
		lines, total, next := m.Tree(q, 1999)
		if q.Before = next; total != tokens || len(lines) != levelLines {
			t.Fatalf("%d tokens in %d lines", total, len(lines))
		}
		for i, l := range lines {
			if l.Count != tokens/agents || l.Newest != crowdID(tokens-1-page*levelLines-i) {
				t.Fatalf("page %d, line %d: %+v", page, i, l)
			}
		}
	}
	if lines, _, _ := m.Tree(TreeQuery{}, 2000); len(lines) > 0 {
		t.Error("ended tokens are listed")
	}
}

// Each token has its own line: 60 have 60 children each.
func TestTreeBoundsItsLines(t *testing.T) {
	m := crowd(t, 61*60, func(i int, r *TokenRecord) {
		if r.Unsigned = fmt.Appendf(nil, "\x02\x02\x02id\x00\x02\x0baction %04d\x00\x00", i); i >= 60 {
			r.Parent = &Parent{Token: crowdID(i % 60)}
		}
	})
	if lines, _, _ := m.Tree(TreeQuery{Subject: "s"}, 0); len(lines) < 240 || len(lines) > 250 || !lines[len(lines)-1].More {
		t.Errorf("%d lines", len(lines))
	}
}

func TestTreeBoundsALevel(t *testing.T) {
	m := crowd(t, 61, func(i int, r *TokenRecord) {
		if i > 0 {
			r.Parent, r.Unsigned = &Parent{Token: crowdID(0)}, fmt.Appendf(nil, "\x02\x02\x02id\x00\x02\x09action %02d\x00\x00", i)
		}
	})
	lines, _, _ := m.Tree(TreeQuery{Subject: "s"}, 0)
	if len(lines) != 1+levelLines || !lines[0].More || slices.ContainsFunc(lines[1:], func(l Line) bool { return l.Depth != 1 || l.Count != 1 }) {
		t.Errorf("tree: %+v", lines)
	}
	_, total, next := m.Tree(TreeQuery{Parent: crowdID(0)}, 0)
	if rest, _, end := m.Tree(TreeQuery{Parent: crowdID(0), Before: next}, 0); total != 60 || len(rest) != 10 || end != (capability.TokenID{}) {
		t.Errorf("%d children, %d on the second page", total, len(rest))
	}
}

func TestImpactKnowsEachAgent(t *testing.T) {
	m := crowd(t, 3, func(i int, r *TokenRecord) { r.Agents = []string{"a", "b", "c"}[:i+1] })
	m.mem.tokens.remove(crowdID(1))
	m.mem.tokens.add(&TokenRecord{ID: crowdID(3), NotAfter: 2000, Agents: []string{"d", "c"}})
	for agent, want := range map[string]int{"a": 2, "b": 1, "c": 2, "d": 1, "e": 0} {
		if got := must(m.Impact(new(revocation.Revocation), agent, nil, 0)).Tokens; got != want {
			t.Errorf("%s: %d tokens, want %d", agent, got, want)
		}
	}
}

func FuzzHashCaveats(f *testing.F) {
	f.Add([]byte("\x02\x02\x02id\x00\x02\x08holder k\x00\x02\xff\xff\x01"))
	f.Fuzz(func(_ *testing.T, macaroon []byte) { hashCaveats(macaroon) })
}
