package state

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
)

// The model has the rules of docs/design/lineage.md. It has no index and no steps, and deletes nothing.

// thing is a token, a join secret or a join token.
type thing struct {
	TokenRecord
	from    *shown // nil: it ends with nothing else
	secret  Digest // zero for a token
	service string // of a join secret
	spent   bool
	hits    []*ending // the revocations that name it
}

// shown is a token as a caller presents it: with a branch, and perhaps one more key or a device.
type shown struct {
	*thing
	branch        capability.BranchID
	keys, devices []string // the token's own too
}

// ending is a revocation. It is acknowledged when the number of complete passes has reached pass.
type ending struct {
	revocation.Revocation
	pass uint64
}

const passUnknown = math.MaxUint64

// endings returns the revocations that end a thing.
func (x *thing) endings() []*ending {
	all := slices.DeleteFunc(slices.Clone(x.hits), func(e *ending) bool {
		return e.Kind == revocation.Branch || e.Kind == revocation.Holder && !slices.Contains(x.Holders, e.Holder) ||
			e.Kind == revocation.Device && !slices.Contains(x.Devices, e.Device)
	})
	if x.from != nil {
		all = append(all, x.from.endings()...)
	}
	return all
}

func (s *shown) endings() []*ending {
	all := s.thing.endings()
	for _, e := range s.hits {
		if e.Branch == s.branch || slices.Contains(s.keys, e.Holder) || slices.Contains(s.devices, e.Device) {
			all = append(all, e)
		}
	}
	return all
}

func (s *shown) actor() Actor {
	return Actor{Name: s.Subject, Audience: s.Audience, Token: s.ID, Branches: s.parent().Branches, Needs: slices.Concat(s.keys, s.devices)}
}

func (s *shown) parent() *Parent {
	return &Parent{Token: s.ID, Branches: []capability.BranchID{s.Tail, s.branch}, Holders: s.keys[len(s.Holders):]}
}

// world drives a machine and the model.
type world struct {
	*rig
	rt      *rapid.T
	random  *rand.Rand
	n       int
	things  []*thing
	all     []*ending
	barred  map[string]bool // keys and devices that get no new token
	passes  uint64
	entry   [][]byte
	results []func(Result)
	done    map[string]int // accepted commands, by action
}

func oneOf[T any](w *world, all ...T) T { return all[w.random.IntN(len(all))] }
func (w *world) oneIn(n int) bool       { return w.random.IntN(n) == 0 }
func (w *world) key() string            { return holder(w.random.IntN(4)) }
func (w *world) device() capability.DeviceID {
	return capability.DeviceID{1, byte(w.random.IntN(2))}
}

func (w *world) acknowledged(all []*ending) bool {
	return slices.ContainsFunc(all, func(e *ending) bool { return e.pass <= w.passes })
}

// show picks a token that has not expired, most often one that is not revoked. It may return nil.
func (w *world) show(is func(*thing) bool) *shown {
	revokedToo := w.oneIn(4)
	all := slices.DeleteFunc(slices.Clone(w.things), func(x *thing) bool {
		return x.secret != Digest{} || x.NotAfter <= w.stamp || !is(x) || !revokedToo && w.acknowledged(x.endings())
	})
	if len(all) == 0 {
		return nil
	}
	x := oneOf(w, all...)
	s := &shown{x, bits(oneOf(w, "left", "right")), slices.Clone(x.Holders), slices.Clone(x.Devices)}
	if !isService(x) && w.oneIn(6) {
		s.keys = append(s.keys, w.key())
	}
	if !isService(x) && w.oneIn(5) {
		s.devices = append(s.devices, w.device().String())
	}
	return s
}

func isPlain(x *thing) bool    { return x.Audience != api.AdminAudience }
func isGrant(x *thing) bool    { return x.Grant != nil }
func isService(x *thing) bool  { return strings.HasPrefix(x.Subject, ServicePrefix) }
func isOperator(x *thing) bool { return !isPlain(x) && !isGrant(x) && !isService(x) }

// propose adds a command to the next entry. Like a real proposer, it does not see the entry's other commands.
func (w *world) propose(action string, by Actor, kind Kind, body any, then func(Result)) {
	w.entry = append(w.entry, encode(w.t, Header{Kind: kind, Stamp: w.stamp, Actor: by}, body))
	w.results = append(w.results, func(r Result) {
		if w.rt.Logf("%s by %s %v %v: %v", action, by.Name, by.Token, by.Needs, r.Err); r.Err == nil {
			w.done[action]++
		}
		then(r)
	})
}

// create proposes a thing. needs returns the revocations that must stop it.
func (w *world) create(action string, by Actor, kind Kind, body any, x *thing, needs func() []*ending) {
	w.propose(action, by, kind, body, func(r Result) {
		barred := slices.ContainsFunc(slices.Concat(x.Holders, x.Devices), func(name string) bool { return w.barred[name] })
		switch {
		case r.Err == nil && (barred || w.acknowledged(needs())):
			w.rt.Fatalf("%s succeeds after a revocation (of its own key or device: %v)", action, barred)
		case r.Err != nil && !barred && len(needs()) == 0:
			w.rt.Fatalf("%s is refused: %v", action, r.Err)
		case r.Err != nil:
			return
		}
		if kind == KindExchange && x.from.AsGrant().Single {
			e := &ending{pass: passUnknown}
			w.end(e, func(y *thing) bool {
				return y.from != nil && y.from.thing == x.from.thing && y.NotAfter > x.ID.Millis()
			})
		}
		w.rt.Logf("  makes %v %x for %s, %v %v, from %+v", x.ID, x.secret[:3], x.Subject, x.Holders, x.Devices, x.Parent)
		x.hits = slices.DeleteFunc(slices.Clone(w.all), func(e *ending) bool { return e.Kind != revocation.Holder })
		w.things = append(w.things, x)
	})
}

func (w *world) token(audience, subject string, from *shown) *thing {
	name := fmt.Sprint("token", w.n)
	x := &thing{TokenRecord: w.record(name, audience, subject), from: from}
	x.ID, x.NotAfter = tokenID(w.stamp, name), w.stamp+MaxTTL.Milliseconds()
	if epochs := w.m.Epochs(); isPlain(x) {
		x.Epoch = epochs[len(epochs)-1].Epoch
	} else {
		x.NotAfter = w.stamp + oneOf[int64](w, 600_000, 900_000, 3_600_000)
	}
	if from != nil && !isService(x) {
		x.Parent, x.Devices, x.NotAfter = from.parent(), from.devices, min(x.NotAfter, from.NotAfter)
	}
	return x
}

func (w *world) issueByRoot() {
	x := w.token(oneOf(w, "corp", api.AdminAudience, api.AdminAudience), oneOf(w, "ann", "bob"), nil)
	if w.oneIn(3) {
		x.Holders = []string{w.key()}
	}
	w.create("root", system, KindIssue, &Issue{Record: x.TokenRecord}, x, x.endings)
}

func (w *world) operate() {
	s := w.show(isOperator)
	if s == nil {
		w.issueByRoot()
		return
	}
	x := w.token(api.AdminAudience, s.Subject+oneOf(w, "", ":x"), s)
	secret := &thing{from: s, secret: Digest{1, byte(w.n), byte(w.n >> 8)}, TokenRecord: TokenRecord{NotAfter: w.stamp + MaxJoinTTL}}
	action := oneOf(w, "issue", "credential", "credential", "credential", "grant", "service", "service", "node")
	switch action {
	case "issue":
		x = w.token("corp", "agent", nil)
	case "credential":
		x.Holders, x.Parent.Holders = s.keys, nil
	case "grant":
		x.Subject, x.Holders, x.Parent.Holders = "agent", []string{w.key()}, s.keys
		x.SetGrant(&GrantRecord{Audiences: []string{"corp"}, Single: w.oneIn(3)})
	case "service":
		secret.service = fmt.Sprint("s", w.n)
		b := &AddService{Name: secret.service, Audiences: []string{"corp"}, JoinHash: secret.secret, JoinUntil: secret.NotAfter, Bindings: s.actor().Needs}
		w.create(action, s.actor(), KindAddService, b, secret, s.endings)
		return
	case "node":
		w.create(action, s.actor(), KindAddJoinToken, &AddJoinToken{Hash: secret.secret, Until: secret.NotAfter, Bindings: s.actor().Needs}, secret, s.endings)
		return
	}
	w.create(action, s.actor(), KindIssue, &Issue{Record: x.TokenRecord}, x, s.endings)
}

func (w *world) exchange() {
	if s := w.show(isGrant); s != nil {
		s.keys = s.Holders // an exchange proves one key
		x := w.token(oneOf(w, "corp", api.AdminAudience), s.Subject, s)
		if x.Holders = []string{w.key()}; !isPlain(x) {
			x.SetGrant(&GrantRecord{Audiences: []string{"corp"}, Depth: 1})
		}
		w.create("exchange", s.actor(), KindExchange, &Issue{Record: x.TokenRecord}, x, s.endings)
	}
}

func (w *world) deriveNext() {
	if s := w.show(isPlain); s != nil {
		x := w.token("next", s.Subject, s)
		w.create("derive", system, KindIssue, &Issue{Record: x.TokenRecord}, x, s.endings)
	}
}

// serve renews a service's credential, or joins with a secret.
func (w *world) serve() {
	if s := w.show(isService); s != nil {
		x := w.token(api.AdminAudience, s.Subject, s)
		w.create("renew", s.actor(), KindJoinService, &JoinService{Name: s.Subject[len(ServicePrefix):], Record: x.TokenRecord}, x, s.endings)
	} else if i := slices.IndexFunc(w.things, func(x *thing) bool { return x.service != "" && !x.spent }); i >= 0 {
		secret := w.things[i]
		secret.spent = true
		x := w.token(api.AdminAudience, ServicePrefix+secret.service, nil)
		w.create("join", Actor{Name: x.Subject}, KindJoinService, &JoinService{Name: secret.service, Hash: secret.secret, Record: x.TokenRecord}, x, secret.endings)
	}
}

func (w *world) discharge() {
	if s := w.show(isPlain); s != nil {
		b := w.evidence(fmt.Sprint("challenge", w.n))
		b.Expires, b.Counters.Clock = w.stamp+1000, uint64(w.n)
		b.Device, b.Holder, b.Token, b.Branch = w.device(), w.key(), s.ID, s.branch
		w.propose("discharge", system, KindAttest, b, func(r Result) {
			cut := slices.ContainsFunc(s.hits, func(e *ending) bool {
				return e.Device == b.Device.String() || e.Kind == revocation.Token || e.Branch == s.branch
			})
			if r.Err == nil && (cut || w.barred[b.Holder] || w.barred[b.Device.String()]) {
				w.rt.Fatal("a discharge after a revocation")
			}
		})
	}
}

func (w *world) end(e *ending, names func(*thing) bool) {
	w.rt.Logf("  ends %v", e)
	w.all = append(w.all, e)
	for _, x := range w.things {
		if x.secret == (Digest{}) && names(x) {
			x.hits = append(x.hits, e)
		}
	}
}

func (w *world) revoke() {
	// The API refuses to revoke a token without a record.
	known := slices.DeleteFunc(slices.Clone(w.things), func(x *thing) bool { return w.m.mem.tokens.find(x.ID) == nil })
	if len(known) == 0 {
		return
	}
	x, device := oneOf(w, known...), w.device()
	for x.from != nil && slices.Contains(known, x.from.thing) && !w.oneIn(3) {
		x = x.from.thing
	}
	token, branch := revocation.Revocation{Kind: revocation.Token, Token: x.ID}, revocation.Revocation{Kind: revocation.Branch, Token: x.ID, Branch: bits("left")}
	b := oneOf(w, []revocation.Revocation{
		token, token, token, branch, branch, {Kind: revocation.Subject, Subject: oneOf(w, "ann", "bob", "agent")},
		{Kind: revocation.Subject, Subject: x.Subject}, {Kind: revocation.Audience, Audience: oneOf(w, "corp", x.Audience)},
		{Kind: revocation.Holder, Holder: w.key()}, {Kind: revocation.Device, Device: device.String()},
	}...)
	if epochs := w.m.Epochs(); len(epochs) > 1 && isPlain(x) && x.Epoch == epochs[len(epochs)-2].Epoch {
		b = revocation.Revocation{Kind: revocation.Epoch, Epoch: x.Epoch}
	}
	b.Reason, b.Expires = "stolen", w.stamp+MaxAdminTTL.Milliseconds()
	kind, body := KindRevoke, any(&b)
	if name, ok := strings.CutPrefix(b.Subject, ServicePrefix); ok {
		kind, body = KindRemoveService, &RemoveService{Name: name, Reason: "stolen"}
	}
	w.propose("revoke "+string(b.Kind), system, kind, body, func(r Result) {
		if r.Err != nil {
			return // the service was removed before
		}
		e := &ending{Revocation: b}
		if r.Value.(*RevokeResult).More {
			e.pass = passUnknown
		}
		w.barred[b.Holder+b.Device] = true
		w.end(e, func(y *thing) bool {
			return y.ID == b.Token || y.Subject == b.Subject || y.Audience == b.Audience || y.Epoch == b.Epoch || b.Holder+b.Device != ""
		})
		for _, y := range w.things {
			if y.secret != (Digest{}) && strings.HasPrefix(y.from.Subject, b.Subject+":") {
				y.hits = append(y.hits, e)
			}
		}
	})
	w.stamp++
	if b.Kind == revocation.Device && w.oneIn(2) {
		w.propose("forget", system, KindForgetDevice, &ForgetDevice{Device: device, Reason: "repaired"}, func(Result) { delete(w.barred, b.Device) })
	}
}

func (w *world) step() {
	w.propose("step", system, KindReach, &Reach{}, func(r Result) { w.passes = max(w.passes, r.Value.(*ReachResult).Passes) })
}

// wait lets time pass, as if the cluster had been down, and then deletes or replaces something.
func (w *world) wait() {
	w.commit()
	w.stamp += oneOf[int64](w, 1, 400_000, 700_000)
	epochs := w.m.Epochs()
	last := epochs[len(epochs)-1].Epoch
	action := oneOf(w, "expire", "expire", "expire", "expire", "expire", "expire", "rotate", "snapshot", "restore")
	w.rt.Log(action, w.stamp)
	switch w.done[action]++; action {
	case "expire":
		w.must(KindExpire, &Expire{T: w.stamp})
	case "rotate":
		key := SealedKey{Purpose: PurposeMaster, Epoch: last + 1, Sealed: []byte("sealed"), Under: w.m.Cluster().Key}
		w.must(KindAddEpoch, &AddEpoch{Key: key, MintsFrom: w.stamp + 3000, OldUntil: w.stamp + 3_600_000})
		w.stamp += 3000
	case "snapshot":
		if err := w.m.Restore(bytes.NewReader(persist(w.t, w.m))); err != nil {
			w.rt.Fatal(err)
		}
	case "restore":
		w.must(KindRevive, revival(w.rig))
		w.end(new(ending), func(*thing) bool { return true })
		w.stamp++
	}
}

// commit applies the entry, and compares the machine with the model.
func (w *world) commit() {
	if len(w.entry) > 0 {
		for i, r := range w.apply(w.entry...) {
			w.results[i](r)
		}
	}
	w.entry, w.results = nil, nil
	for _, e := range w.all {
		e.pass = min(e.pass, w.m.LastPass())
	}
	for _, x := range w.things {
		if x.NotAfter <= w.stamp || x.spent {
			continue
		}
		if works, all := w.works(x), x.endings(); works && w.acknowledged(all) {
			w.rt.Fatalf("%v %s %x outlives %+v", x.ID, x.Subject, x.secret[:3], all[0])
		} else if !works && len(all) == 0 {
			w.rt.Fatalf("%v %s %x has ended without a revocation", x.ID, x.Subject, x.secret[:3])
		}
	}
}

// works reports whether a secret can be used, or a verifier accepts a token.
func (w *world) works(x *thing) bool {
	if x.secret != (Digest{}) {
		return w.m.mem.services[x.service].joinsWith(x.secret, w.stamp) || w.m.MayJoin(x.secret, testMember("n2"), w.stamp) == nil
	}
	set := w.m.Revocations()
	s := set.Token(&verify.Identity{Epoch: x.Epoch, ID: x.ID, NotAfter: x.NotAfter, Audience: []byte(x.Audience), Subject: []byte(x.Subject)})
	return s != verify.Revoked && (isPlain(x) || !w.m.mem.isBygone(x.ID)) && // a restore replaces the admin key
		!slices.ContainsFunc(x.Holders, func(k string) bool { return set.Holder(must(capability.ParseHolderKey(k))) }) &&
		!slices.ContainsFunc(x.Devices, func(d string) bool { return set.Device(must(capability.ParseDeviceID(d)), x.ID) })
}

// TestLineageAgainstModel: an acknowledged revocation has ended all that came from the revoked
// tokens, and nothing else. Nothing more can be made with them.
func TestLineageAgainstModel(t *testing.T) {
	done := make(map[string]int)
	rapid.Check(t, func(rt *rapid.T) {
		w := &world{rig: attestable(t), rt: rt, barred: make(map[string]bool), done: done}
		defer w.m.Close()
		w.m.step = stepSize{rapid.IntRange(1, 6).Draw(rt, "reach"), rapid.IntRange(2, 30).Draw(rt, "scan")}
		actions := []func(){
			w.commit, w.issueByRoot, w.operate, w.operate, w.operate, w.operate, w.operate, w.exchange, w.exchange,
			w.deriveNext, w.deriveNext, w.serve, w.serve, w.discharge, w.revoke, w.revoke, w.step, w.step, w.wait,
		}
		// rapid prefers small numbers, which give shallow trees. So it draws only a seed for each action.
		for i, seed := range rapid.SliceOfN(rapid.Uint64(), 150, 200).Draw(rt, "actions") {
			if w.n, w.random = i, rand.New(rand.NewPCG(seed, uint64(i))); seed != 0 {
				if oneOf(w, actions...)(); w.oneIn(3) {
					w.commit()
				}
			}
		}
		for w.commit(); w.m.Reaching(); w.commit() {
			w.step()
		}
	})
	if len(done) < 24 {
		t.Errorf("some actions never succeeded: %v", done)
	}
}

// TestEveryKindHasALineage: the design names each command, the things that it creates, and their end.
func TestEveryKindHasALineage(t *testing.T) {
	page := must(os.ReadFile("../../docs/design/lineage.md"))
	for k, row := range kinds {
		if row.body == nil {
			continue
		}
		name := fmt.Sprintf("`%s` %d", reflect.TypeOf(row.body()).Elem().Name(), k)
		if !regexp.MustCompile(`(?m)^\|[^|\n]*` + name + `\b[^|\n]*(\| [^|\n]+){3}\|$`).Match(page) {
			t.Errorf("docs/design/lineage.md has no row for %s: say what it creates, and whether a revocation of its author ends that", name)
		}
	}
}
