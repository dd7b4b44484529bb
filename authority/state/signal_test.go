package state

import (
	"errors"
	"fmt"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

func signalAbout(name string, until int64) *Signal {
	return &Signal{Issuer: "corp", Aliases: Aliases("corp", name), Until: until, Event: "session-revoked", Detail: "event 1"}
}

func TestGoldenEventCommands(t *testing.T) {
	bodies := []any{&MoveCursor{"siem", Cursor{1, 7}}, signalAbout("alice", 100)}
	golden(t, "testdata/commands-events.txt", numbered(Header{Kind: KindMoveCursor, Stamp: epochStart, Actor: system}, len(bodies)), bodies)
}

func (r *rig) brokerKeys(prefix byte) (n int) {
	check(r.m.view(func(tx *bolt.Tx) error {
		prefixed(tx, bucketBroker, []byte{prefix}, func(_, _ []byte) { n++ })
		return nil
	}))
	return n
}

func TestSignalEndsEarlierSignIns(t *testing.T) {
	r := trusting(t)
	r.m.step.reach = 2
	alice := Admission{Aliases: Aliases("corp", "alice", "mail"), SignedIn: 100}
	ends := map[capability.TokenID]bool{
		must(r.admit("later", Admission{Aliases: alice.Aliases, SignedIn: 101})):               false,
		must(r.admit("foreign", Admission{Aliases: Aliases("other", "alice"), SignedIn: 100})): false,
	}
	for i := range 5 {
		id := must(r.admit(fmt.Sprint(i), alice))
		ends[id], ends[r.derive(fmt.Sprint("child", i), id, "tail")] = true, true
	}
	for r.must(KindSignal, signalAbout("alice", 100)); r.m.Reaching(); {
		r.must(KindReach, &Reach{})
	}
	for id, want := range ends {
		if r.m.IsRevoked(id, nil) != want {
			t.Errorf("%s: want revoked %v", id, want)
		}
	}
	r.must(KindSignal, signalAbout("alice", 50)) // out of order
	if _, err := r.admit("overtaken", alice); !errors.Is(err, errSignalled) {
		t.Errorf("an admission after the signal: %v", err)
	}
	r.stamp += MaxAdminTTL.Milliseconds()
	if r.must(KindExpire, &Expire{T: r.stamp}); r.brokerKeys(keySignIn) != 0 {
		t.Error("the index outlives its tokens")
	}
}

func TestSignalEndsTokensInThePersonsName(t *testing.T) {
	for _, reach := range []int{2, maxReach} {
		r, b, ends := trusting(t), signalAbout("alice", 100), make(map[capability.TokenID]bool)
		r.m.step.reach = reach
		for subject, want := range map[string]bool{"corp:alice": true, "corp:alice:bot": true, "corp:alice2": false, "other:alice": false, "alice": false} {
			for i := range 2 {
				id := r.issue(fmt.Sprint(subject, i), "files", subject)
				ends[id], ends[r.derive(fmt.Sprint("child", subject, i), id, "tail")] = want, want
			}
		}
		b.Subjects, b.IssuedUntil = []string{"corp:alice"}, r.stamp
		ends[r.issue("after the event", "files", "corp:alice")] = false
		for r.must(KindSignal, b); r.m.Reaching(); {
			r.must(KindReach, &Reach{})
		}
		for id, want := range ends {
			if r.m.IsRevoked(id, nil) != want {
				t.Errorf("steps of %d: %s: want revoked %v", reach, must(r.m.Token(id)).Subject, want)
			}
		}
		r.stamp += MaxAdminTTL.Milliseconds()
		if r.must(KindExpire, &Expire{T: r.stamp}); len(r.m.mem.tokens.named) != 0 {
			t.Error("the counts outlive their tokens")
		}
	}
}

func TestReplayLeavesARepairedDevice(t *testing.T) {
	r, device, b := formed(t), capability.DeviceID{1}, signalAbout("laptop", 100)
	b.Device = device.String()
	if r.must(KindSignal, b); must(r.m.Device(device)).Revoked == 0 {
		t.Fatal("the device is not revoked")
	}
	r.must(KindForgetDevice, &ForgetDevice{device, "repaired"})
	if r.must(KindSignal, b); must(r.m.Device(device)) != nil {
		t.Fatal("a replay revoked the device")
	}
}

func TestCutOffsAreBounded(t *testing.T) {
	r := formed(t)
	send := func(until int64, names ...string) {
		for _, name := range names {
			r.must(KindSignal, signalAbout(name, until))
		}
	}
	send(100, "old", "renewed")
	send(101, "renewed")
	check(r.m.db.Load().Update(func(tx *bolt.Tx) error { // as after a whole round
		name := nameHash("corp")
		return tx.Bucket(bucketBroker).Put(join([]byte{keyRing}, name[:]), encoded(1<<16))
	}))
	send(102, "a", "b")
	if r.brokerKeys(keySignalled) != 3 || must(r.m.KnowsSignal(signalAbout("old", 100))) {
		t.Error("exactly the oldest cut-off must go")
	}
}

func TestCursors(t *testing.T) {
	r := formed(t)
	r.refused(api.CodeInvalid, KindMoveCursor, &MoveCursor{"ahead", Cursor{1, 1000}})
	for i := range maxCursors + 1 {
		r.must(KindMoveCursor, &MoveCursor{fmt.Sprint(i), Cursor{1, 1}})
	}
	r.must(KindMoveCursor, &MoveCursor{"1", Cursor{1, 0}})
	if must(r.m.Cursor("0")).Next != 0 || must(r.m.Cursor("1")).Next != 1 {
		t.Error("the idlest cursor must go, and none may move back")
	}
}
