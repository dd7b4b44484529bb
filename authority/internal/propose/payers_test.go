package propose

import (
	"errors"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// Each kind of command has a payer and a documented bound. No holder proposes one without paying.
func TestEveryKindHasAPayer(t *testing.T) {
	source, err := os.ReadFile("../../state/commands.go")
	limits, missing := os.ReadFile("../../../docs/design/limits.md")
	if err := errors.Join(err, missing); err != nil {
		t.Fatal(err)
	}
	kinds := regexp.MustCompile(`Kind(\w+) +Kind = (\d+)`).FindAllStringSubmatch(string(source), -1)
	if len(kinds) != len(payments) {
		t.Errorf("%d kinds, and %d rows", len(kinds), len(payments))
	}
	p := newProposer(Config{State: emptyState{}}, 1)
	for _, k := range kinds {
		n, _ := strconv.Atoi(k[2])
		if _, ok := payments[state.Kind(n)]; !ok || !strings.Contains(string(limits), "`"+k[1]+"`") {
			t.Errorf("%s needs a row in payments, and its bound in docs/design/limits.md", k[1])
		}
		for _, audience := range []string{"files", state.Admitted, api.AdminAudience} {
			h := state.Header{Kind: state.Kind(n), Actor: state.Actor{Name: "corp:alice", Audience: audience, Token: aGrant}}
			c := &Change{Header: h, done: make(chan outcome, 1)}
			if p.composeOne(c, MinFree, nil) != nil || !errors.Is((<-c.done).err, api.CodeUnauthorized) {
				t.Errorf("%s costs a holder of the audience %q nothing", k[1], audience)
			}
		}
	}
}

var aGrant = capability.TokenID{15: 1}

func (emptyState) OnlyHolds(id capability.TokenID) bool { return id == aGrant }

// Neither one person nor the people or the signals of one issuer use up the others' reserve.
func TestReserveOfAnIssuer(t *testing.T) {
	p := newProposer(Config{Share: func(name string) string { return strings.Replace(name, ":", " ", 1) }}, 1)
	drain := func(c *Change, want int) {
		t.Helper()
		n := 0
		for n <= want && p.roomFor(MinFreeRevoke, c) == nil {
			n++
		}
		if n != want {
			t.Errorf("%s made %d changes, not %d", c.Header.Actor.Name, n, want)
		}
	}
	drain(&Change{Header: state.Header{Kind: state.KindSignal, Actor: state.Actor{Name: state.SystemActor}}, Body: &state.Signal{Issuer: "corp"}}, 1000)
	for i, want := range []int{1000, 1000, 1000, 1000, 0} {
		drain(&Change{Header: state.Header{Kind: state.KindRevoke, Actor: state.Actor{Name: "corp:" + strconv.Itoa(i)}}}, want)
	}
}

func TestFullRegistryTakesNoRenewal(t *testing.T) {
	p := newProposer(Config{State: &countingState{issuers: [2]int{10}}, MaxTokens: 10}, 1)
	if err := p.roomFor(MinFree, &Change{Header: state.Header{Kind: state.KindJoinService}}); !errors.Is(err, api.CodeOverloaded) {
		t.Error(err)
	}
}
