package propose

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// TestReserve: one operator's revocations cannot use up the others' share of the disk
// reserve.
func TestReserve(t *testing.T) {
	p := newProposer(Config{Share: state.Account}, 1)
	revocation := func(operator string) *Change {
		return &Change{Header: state.Header{Kind: state.KindRevoke, Actor: state.Actor{Name: operator, Token: capability.TokenID{byte(len(operator))}, Audience: api.AdminAudience}}}
	}
	one, own, other := revocation("one"), revocation("one:again"), revocation("other")
	for i := range maxFromReserve {
		if err := p.roomFor(MinFreeRevoke, []*Change{one, own}[i%2]); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.roomFor(MinFreeRevoke, one); !errors.Is(err, api.CodeDiskFull) {
		t.Errorf("one more: %v", err)
	}
	if err := p.roomFor(MinFreeRevoke, other); err != nil {
		t.Errorf("another operator: %v", err)
	}
	if err := p.roomFor(MinFreeRevoke-1, other); !errors.Is(err, api.CodeDiskFull) {
		t.Errorf("beyond the reserve: %v", err)
	}
	if err := errors.Join(p.roomFor(MinFree, one), p.roomFor(MinFreeRevoke, one)); err != nil {
		t.Errorf("once there was space: %v", err)
	}
}

func (emptyState) Token(capability.TokenID) (*state.TokenRecord, error) {
	return &state.TokenRecord{Tail: capability.BranchID{1}}, nil
}

func TestSharesOfTheReserve(t *testing.T) {
	p := newProposer(Config{State: emptyState{}, Share: func(name string) string { return name }}, 1)
	chain := []capability.BranchID{{0}, {1}, {2}}
	for i, row := range []struct {
		name         string
		kind         state.Kind
		body         any
		points, want int
	}{
		{"root", state.KindRevoke, nil, 3, 500},
		{"root:ci", state.KindRevoke, nil, 2, 0},
		{"root", state.KindRevoke, nil, 1, 1000},
		{"alice:ci", state.KindRevoke, nil, 2, 500},
		{"alice", state.KindRevoke, nil, 3, 0},
		{"alice", state.KindRevoke, nil, 2, 500},
		{"bob", state.KindRekey, nil, 2, 1000},
		{"carol", state.KindAddEpoch, nil, 2, 1000},
		{state.SystemActor, state.KindAddEpoch, nil, 0, 1000},
		{"dave", state.KindSetTrust, &state.SetTrust{Text: strings.Repeat("#", 256<<10)}, 2, 3},
	} {
		c := &Change{Header: state.Header{Kind: row.kind, Actor: state.Actor{Name: row.name, Branches: chain[:row.points]}}, Body: row.body}
		n := 0
		for n <= row.want && p.roomFor(MinFreeRevoke, c) == nil {
			n++
		}
		if n != row.want {
			t.Errorf("row %d: %s made %d changes, not %d", i, row.name, n, row.want)
		}
	}
}

// TestFirst: a change that replaces what it finds in the state is composed when every change
// before it has been applied.
func TestFirst(t *testing.T) {
	p := newProposer(Config{
		State: emptyState{}, Clock: time.Now, Free: func() (uint64, error) { return MinFree, nil },
		May: func(now time.Time) (time.Time, error) { return now, nil },
	}, 3)
	change := func(first bool) *Change {
		return &Change{Header: state.Header{Kind: state.KindReach, Actor: state.Actor{Name: state.SystemActor}}, Body: &state.Reach{}, First: first}
	}
	for _, first := range []bool{false, true, false} {
		p.queues[LaneRevoke] <- change(first)
	}
	if batch := p.compose(p.next()); len(batch) != 1 || batch[0].First {
		t.Fatalf("%d changes go with the one before", len(batch))
	}
	if batch := p.compose(p.next()); len(batch) != 2 || !batch[0].First {
		t.Errorf("then a batch of %d", len(batch))
	}
}

type emptyState struct{}

func (emptyState) Stamp() int64                                   { return 1 }
func (emptyState) Counts() state.Counts                           { return state.Counts{} }
func (emptyState) IssuedBy(string) int                            { return 0 }
func (emptyState) Places(string, capability.TokenID) state.Origin { return state.Origin{} }

func (emptyState) Origin(capability.TokenID) state.Origin { return state.Origin{} }

// countingState counts tokens. The first byte of a grant's id names its issuer.
type countingState struct {
	emptyState
	issuers [2]int
	grants  map[capability.TokenID]int
}

func (s *countingState) Counts() state.Counts {
	return state.Counts{Tokens: s.issuers[0] + s.issuers[1]}
}

func (s *countingState) Origin(id capability.TokenID) state.Origin {
	return state.Origin{OfGrant: s.grants[id], OfIssuer: s.issuers[id[0]]}
}

func TestExchangesFillNoRegistry(t *testing.T) {
	s := &countingState{grants: make(map[capability.TokenID]int)}
	p := newProposer(Config{State: s, MaxTokens: 3500}, 1)
	fill := func(grant capability.TokenID) int {
		h := &Change{Header: state.Header{Kind: state.KindExchange, Actor: state.Actor{Name: "agent", Token: grant}}}
		for s.grants[grant] < 3500 && p.roomFor(MinFree, h) == nil {
			s.issuers[grant[0]]++
			s.grants[grant]++
		}
		return s.grants[grant]
	}
	first := fill(capability.TokenID{})
	for i := range byte(200) {
		fill(capability.TokenID{0, i})
	}
	if first != 100 || s.issuers[0] != 1167 {
		t.Errorf("one grant got %d places, its issuer got %d", first, s.issuers[0])
	}
	if s.issuers[0] = 1750; fill(capability.TokenID{1}) == 0 {
		t.Error("an issuer at its own bound stops the grants of another")
	}
}

func (s *countingState) Places(subject string, _ capability.TokenID) state.Origin {
	return s.Origin(capability.TokenID{0, subject[len(subject)-1]})
}

func TestAdmissionsFillNoRegistry(t *testing.T) {
	s := &countingState{issuers: [2]int{100}, grants: map[capability.TokenID]int{{0, 'a'}: 100}}
	p := newProposer(Config{State: s, MaxTokens: 3500}, 1)
	for subject, want := range map[string]bool{"corp:a": false, "corp:b": true} {
		h := &Change{Header: state.Header{Kind: state.KindIssue, Actor: state.Actor{Name: subject, Audience: state.Admitted}}}
		if err := p.roomFor(MinFree, h); (err == nil) != want {
			t.Errorf("%s: %v", subject, err)
		}
	}
}
