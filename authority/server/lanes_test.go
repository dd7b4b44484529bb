package server

import (
	"context"
	"net/netip"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// TestOnlyIssuesAreShed: when every lane is full, an issue is refused at once, while a
// revocation and a lease wait for a place in their own lanes.
func TestOnlyIssuesAreShed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limits := Limits{Issues: 2, Revocations: 2, Leases: 2, Reads: 2}
		limits.complete()
		lanes := newLanes(&limits)
		callers := 0
		enterUntil := func(ctx context.Context, k laneKind) (leave func(), ok bool) {
			callers++ // a new caller each time
			return lanes[k].enter(ctx, caller{subject: strconv.Itoa(callers)}, 1)
		}
		enter := func(k laneKind) bool { _, ok := enterUntil(t.Context(), k); return ok }
		for range 2 {
			if !enter(laneIssues) || !enter(laneReads) {
				t.Fatal("no room in an empty lane")
			}
		}
		if enter(laneIssues) || enter(laneReads) {
			t.Error("a full lane took one more")
		}
		// Issues at their limit do not affect other lanes.
		if !enter(laneRevocations) || !enter(laneLeases) || !enter(laneLeases) {
			t.Fatal("issues hold up revocations or leases")
		}
		leave, ok := enterUntil(t.Context(), laneRevocations)
		if !ok {
			t.Fatal("issues hold up revocations")
		}
		in := false
		go func() { in = enter(laneRevocations) }()
		synctest.Wait()
		if in {
			t.Error("a full lane took one more")
		}
		leave()
		synctest.Wait()
		if !in {
			t.Error("a revocation that waited did not get the room that was left")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, ok := enterUntil(ctx, laneLeases); ok {
			t.Error("a full lane took one more")
		}
		for range 1000 {
			if !enter(laneFree) {
				t.Fatal("the free lane is bounded")
			}
		}
	})
}

// TestOneCallerTakesAQuarter: one caller can use a quarter of each lane, of the
// forwarding lanes and of memory. Calls without a credential never use the places of
// the others.
func TestOneCallerTakesAQuarter(t *testing.T) {
	var limits Limits
	limits.complete()
	greedy, own, other := caller{subject: "greedy"}, caller{subject: "greedy:again"}, stranger(netip.MustParseAddr("192.0.2.1"))
	done, cancel := context.WithCancel(t.Context())
	cancel() // do not wait
	for name, r := range map[string]struct {
		*room
		size int
	}{
		"issues": {newLanes(&limits)[laneIssues], limits.Issues}, "revocations": {newLanes(&limits)[laneRevocations], limits.Revocations},
		"leases": {newLanes(&limits)[laneLeases], limits.Leases}, "reads": {newLanes(&limits)[laneReads], limits.Reads},
		"attestations": {newLanes(&limits)[laneAttest], limits.Attest}, "strangers": {newLanes(&limits)[laneStrangers], limits.Strangers},
		"uses": {newLanes(&limits)[laneUses], 32}, "public": {newPassing()[lanePublic], 16},
		"passing": {newPassing()[laneRevocations], passingAtATime[laneRevocations]},
	} {
		n := 0
		leave, ok := r.enter(done, greedy, 1)
		for last := leave; ok; n++ {
			leave = last
			last, ok = r.enter(done, []caller{greedy, own}[n%2], 1)
		}
		if n != r.size/4 {
			t.Errorf("%s: one caller takes %d of %d", name, n, r.size)
		}
		if _, ok := r.enter(done, other, 1); !ok {
			t.Errorf("%s: one caller keeps another out", name)
		}
		leave()
		if _, ok := r.enter(done, greedy, 1); !ok {
			t.Errorf("%s: nothing is given back", name)
		}
		for ok = true; ok; n++ {
			_, ok = r.enter(done, caller{subject: strconv.Itoa(n)}, 1)
		}
		if n != r.size {
			t.Errorf("%s: all callers take %d of %d", name, n, r.size)
		}
	}
	for _, rt := range routes() {
		if x := (exchange{route: rt}); rt.anonymous && x.lane() != laneStrangers && x.lane() != laneAttest {
			t.Errorf("%s without a credential takes room of lane %d", rt.id, x.lane())
		}
	}
	a, b := stranger(netip.MustParseAddr("2001:db8::1")), stranger(netip.MustParseAddr("2001:db8::2:1"))
	if a != b || a == stranger(netip.MustParseAddr("2001:db8:0:1::1")) {
		t.Error("of IPv6, a /64 is one caller")
	}
}
