package state

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/capability"
)

const (
	maxRevived  = 4096    // number of sealed keys in one command
	maxPrevious = 4 << 10 // bytes of a signed checkpoint
)

// Revive begins a new incarnation of a state that may lack acknowledged changes: one that was
// restored from a backup, or recovered without its quorum. Nothing that was revoked or spent in
// the missing changes may become valid again. Therefore:
//
//   - every master key is deleted except those in Keep, and so is the admin key: their
//     tokens are refused, and so are the credentials of operators and services;
//   - no calls are left to lease on any token, even of a kept epoch;
//   - single-use secrets (join secrets, challenges, nodes' join tokens) are void, and
//     requests are forgotten;
//   - the node that begins the incarnation is the only member.
//
// The first record of the new audit trail is Previous, byte for byte.
type Revive struct {
	Incarnation uint64        `cbor:"1,keyasint"` // higher than all earlier ones
	Origin      string        `cbor:"2,keyasint"` // of the new audit trail
	Previous    []byte        `cbor:"3,keyasint"` // last known checkpoint of the previous trail: a signed note
	Reason      string        `cbor:"4,keyasint"` // for the audit trail
	Keys        []SealedKey   `cbor:"5,keyasint"` // all keys from now on, under the next cluster key
	Keep        []uint32      `cbor:"6,keyasint,omitempty"`
	Member      *MemberRecord `cbor:"7,keyasint,omitempty"` // the node that begins the incarnation, if it has peers
}

// Reseal replaces all sealed keys at once. The keys stay the same, sealed under the next
// cluster key. It is refused if a key has changed since they were read. Result: *ResealResult.
type Reseal struct {
	Of   Digest      `cbor:"1,keyasint"` // digest of the original keys, from SealedState
	Keys []SealedKey `cbor:"2,keyasint"` // by purpose and epoch
}

// ResealResult has the new cluster key's number.
type ResealResult struct {
	Number uint32 `cbor:"1,keyasint"`
}

// errKeyChanged refuses new keys if the keys that they replace have changed.
var errKeyChanged = refuse(api.CodeConflict, "a key has changed meanwhile: try again")

// errSealedUnder refuses a key that was sealed under the previous cluster key.
var errSealedUnder = refuse(api.CodeConflict, "the cluster key has changed meanwhile: try again")

// sealedNow refuses a key that is not sealed under the present cluster key.
func (a *applier) sealedNow(k *SealedKey) error {
	if k.Under != a.meta.ClusterKey {
		return errSealedUnder
	}
	return nil
}

func (a *applier) revive(h *Header, b *Revive) error {
	switch {
	case h.Actor.Name != SystemActor || b.Incarnation <= a.meta.Incarnation || b.Origin == "" || b.Origin == a.meta.Origin:
		return refuse(api.CodeInvalid, "an incarnation rises and has an origin of its own")
	case len(b.Previous) == 0 || len(b.Previous) > maxPrevious || !validText(b.Reason):
		return refuse(api.CodeInvalid, "the last known checkpoint or the reason is missing, or too long")
	}
	next := a.nextEpoch()
	if err := a.checkRevived(b, next); err != nil {
		return err
	}
	old := a.meta.Incarnation
	a.beginIncarnation(h, b.Incarnation, b.Origin, b.Previous)
	a.audit(h, auditRecord{Action: "revive", Reason: b.Reason, Detail: fmt.Sprintf("incarnation %d after %d, epochs kept: %v", b.Incarnation, old, b.Keep)})
	a.replaceKeys(b.Keys)
	a.endEpochs(h, b.Keep, b.Reason, next)
	a.voidSecrets(h)
	a.beginMembers(h, b.Member)
	a.events.reset(a.index)
	return nil
}

// NextIncarnation returns the number of a new incarnation: the time in microseconds, so that
// two restores of one backup get different numbers. Every JSON reader keeps such a number exact
// until 2255.
func NextIncarnation(before uint64, now time.Time) uint64 {
	return max(before+1, uint64(max(now.UnixMicro(), 0)))
}

// beginIncarnation begins a new incarnation under the next cluster key. It also begins a new
// audit trail, with first as its first record.
func (a *applier) beginIncarnation(h *Header, incarnation uint64, origin string, first []byte) {
	// Earlier records of this entry belong to the trail that ends here.
	a.flushAudit()
	a.meta.Incarnation, a.meta.Origin = incarnation, origin
	a.suspendTrust()
	a.deleteApprovals(readApprovals(a.w.tx, nil)) // a backup may lack their uses and revocations
	a.meta.ClusterKey++
	a.meta.Revived, a.meta.MinStamp = h.Stamp, h.Stamp+1
	a.edge = audit.Edge{}
	if a.sink != nil {
		if err := a.sink.Open(origin, a.edge); err != nil {
			panic(fmt.Errorf("audit trail: %w", err))
		}
	}
	a.edge.Append(audit.RecordHash(first))
	a.records = append(a.records, first)
}

// checkRevived checks the keys of a new incarnation, the epochs that it keeps, and the node
// that begins it.
func (a *applier) checkRevived(b *Revive, next uint32) error {
	if err := a.checkKeys(b.Keys); err != nil {
		return err
	}
	masters := []uint32{next}
	for _, n := range b.Keep {
		if e := a.epoch(n); e == nil || e.Revoked || slices.Contains(masters, n) {
			return refuse(api.CodeInvalid, fmt.Sprintf("epoch %d cannot be kept: there is none, or it was revoked", n))
		}
		masters = append(masters, n)
	}
	has := make(map[string]int)
	for _, k := range b.Keys {
		has[k.Purpose]++
		if k.Purpose == PurposeMaster && !slices.Contains(masters, k.Epoch) {
			return refuse(api.CodeInvalid, "a master of an epoch that is not kept")
		}
	}
	if has[PurposeMaster] != len(masters) || has[PurposeAdmin] == 0 || has[PurposeAudit] == 0 || has[PurposeCA] == 0 {
		return refuse(api.CodeInvalid, "a key of the new incarnation is missing")
	}
	m := b.Member
	if m == nil {
		return nil
	}
	if old := a.cluster.members[m.ID]; old != nil && old.State == MemberRemoved {
		return refuse(api.CodeConflict, "the node was removed: it begins under another name")
	}
	if r := a.cluster.byKey[m.Key]; r != nil && r.State == MemberRemoved {
		return refuse(api.CodeConflict, "the key is a removed node's")
	}
	return nil
}

// checkKeys checks that the keys are well-formed, unique, and sealed under the next cluster
// key.
func (a *applier) checkKeys(keys []SealedKey) error {
	if len(keys) > maxRevived {
		return refuse(api.CodeOverloaded, "too many keys")
	}
	seen := make(map[keyName]bool, len(keys))
	for _, k := range keys {
		name := keyName{k.Purpose, k.Epoch}
		if k.Purpose == "" || len(k.Purpose) > maxPurpose || len(k.Sealed) == 0 || len(k.Sealed) > maxSealed || seen[name] {
			return refuse(api.CodeInvalid, "a key is malformed, or comes twice")
		}
		if k.Under != a.meta.ClusterKey+1 {
			return errSealedUnder
		}
		seen[name] = true
	}
	return nil
}

// replaceKeys deletes all present keys and stores the new ones.
func (a *applier) replaceKeys(keys []SealedKey) {
	for _, k := range a.sealedKeys() {
		a.deleteKey(k.Purpose, k.Epoch)
	}
	for _, k := range keys {
		a.putKey(k)
	}
}

// endEpochs revokes the epochs that are not kept and begins the next one. That one mints at
// once, because no other epoch can.
func (a *applier) endEpochs(h *Header, keep []uint32, reason string, next uint32) {
	for _, e := range slices.Clone(a.epochs) {
		switch {
		case e.Revoked:
		case slices.Contains(keep, e.Epoch):
			if e.Until == 0 {
				e.Until = h.now() + MaxTTL.Milliseconds() + 2*a.meta.BoundMillis
				a.putEpoch(e)
			}
		default:
			a.revokeEpoch(h, e.Epoch, reason)
			e.Revoked, e.Until = true, h.now()
			a.putEpoch(e)
		}
	}
	a.putEpoch(EpochRecord{Epoch: next, Published: h.now(), MintsFrom: h.Stamp})
}

// voidSecrets deletes single-use secrets, because they may have been used.
func (a *applier) voidSecrets(h *Header) {
	a.w.deletePrefixed(bucketRequests, nil, nil)
	a.w.deletePrefixed(bucketAttest, []byte{keyChallenge}, nil)
	a.voidJoins(h)
}

// voidJoins makes all join secrets of services and join tokens of nodes void, used or not.
func (a *applier) voidJoins(h *Header) {
	a.w.deletePrefixed(bucketMembers, []byte{'j'}, nil)
	clear(a.cluster.joins)
	for _, name := range sortedKeys(a.services) {
		s := *a.services[name]
		// Keep the name, so that the operator sees it. The service can be added again.
		if s.Joined {
			s.JoinUntil = h.now() + MaxAdminTTL.Milliseconds() // Expire deletes the record then
		}
		s.Joined, s.JoinHash = false, Digest{}
		a.putService(&s)
	}
}

// endJoins makes the join secrets and join tokens void that a revoked credential created.
// Otherwise a thief of that credential could come back with them.
func (a *applier) endJoins() {
	for _, name := range sortedKeys(a.services) {
		if s := *a.services[name]; s.JoinHash != (Digest{}) && a.ended(s.AddedBy, s.Maker, s.Bindings) {
			s.JoinHash = Digest{}
			a.putService(&s)
		}
	}
	if len(a.cluster.joins) > 0 {
		a.dropJoinTokens(func(r *JoinTokenRecord) bool { return a.ended(r.By, r.Maker, r.Bindings) })
	}
}

// joinsOf reports whether a subject created join secrets or join tokens that can still be used.
func (m *memory) joinsOf(subject string) bool {
	made := func(by string) bool { return by == subject || strings.HasPrefix(by, subject+":") }
	return slices.ContainsFunc(sortedKeys(m.services), func(name string) bool {
		return m.services[name].JoinHash != (Digest{}) && made(m.services[name].AddedBy)
	}) || slices.ContainsFunc(slices.Collect(maps.Values(m.cluster.joins)), func(r *JoinTokenRecord) bool { return made(r.By) })
}

// ended reports whether a subject's credential was revoked. Revoking a subject also ends
// the credentials that it issued for itself, which are named SUBJECT:….
func (a *applier) ended(subject string, credential *Parent, bindings []string) bool {
	if credential == nil {
		return false
	}
	for name := subject; name != ""; name = name[:max(0, strings.LastIndexByte(name, ':'))] {
		if c, ok := a.revoked.subjects[nameHash(name)]; ok && credential.Token.Millis() <= c.until {
			return true
		}
	}
	if a.bindingRevoked(credential.Token, bindings) {
		return true
	}
	e := a.tokens.find(credential.Token)
	return e != nil && (a.isRevoked(e, credential.Branches) || e.holders && a.allHoldersRevoked(a.record(e.id)) ||
		len(a.revoked.devices) > 0 && a.bindingRevoked(e.id, a.record(e.id).Devices))
}

// bindingRevoked reports whether any of a credential's holder keys and devices is revoked for it.
func (a *applier) bindingRevoked(credential capability.TokenID, bindings []string) bool {
	return slices.ContainsFunc(bindings, func(name string) bool {
		if device, err := capability.ParseDeviceID(name); err == nil {
			return credential.Millis() <= a.revoked.devices[device].until
		}
		return a.holderRevoked(name)
	})
}

// checkBindings refuses a join secret or a join token that endJoins would have made void.
func (a *applier) checkBindings(h *Header, bindings []string) error {
	switch {
	case len(bindings) > maxHolders:
		return refuse(api.CodeInvalid, "the credential names too many keys and devices")
	case a.bindingRevoked(h.Actor.Token, bindings):
		return refuse(capability.CodeRevoked, "a key or a device of the credential was revoked")
	}
	return nil
}

// beginMembers makes the node that begins the incarnation its only member. Removed nodes stay
// removed. The others can join again.
func (a *applier) beginMembers(h *Header, m *MemberRecord) {
	for _, id := range sortedKeys(a.cluster.members) {
		if a.cluster.members[id].State != MemberRemoved {
			a.forgetMember(id)
		}
	}
	if m != nil {
		r := *m
		r.State, r.Voter, r.Joined, r.Token = MemberActive, true, h.now(), Digest{}
		a.putMember(&r)
		a.audit(h, auditRecord{Action: "add-member", Subject: r.ID, Detail: r.describe()})
	}
}

func (a *applier) reseal(h *Header, b *Reseal) (*ResealResult, error) {
	if err := a.checkKeys(b.Keys); err != nil {
		return nil, err
	}
	now := a.sealedKeys()
	same := slices.EqualFunc(now, b.Keys, func(x, y SealedKey) bool { return x.Purpose == y.Purpose && x.Epoch == y.Epoch })
	if b.Of != keysDigest(now) || !same {
		return nil, errKeyChanged
	}
	a.meta.ClusterKey++
	a.replaceKeys(b.Keys)
	a.audit(h, auditRecord{Action: "reseal", Generation: a.meta.ClusterKey, Detail: fmt.Sprintf("%d keys", len(b.Keys))})
	return &ResealResult{Number: a.meta.ClusterKey}, nil
}

// sealedKeys returns all sealed keys by purpose and epoch.
func (m *memory) sealedKeys() []SealedKey {
	return slices.SortedFunc(maps.Values(m.keys), func(x, y SealedKey) int {
		return cmp.Or(cmp.Compare(x.Purpose, y.Purpose), cmp.Compare(x.Epoch, y.Epoch))
	})
}

func keysDigest(keys []SealedKey) Digest {
	b, err := json.Marshal(keys)
	if err != nil {
		panic("state: encoding: " + err.Error())
	}
	return sha256.Sum256(b)
}

// SealedState returns all sealed keys, by purpose and epoch, and their digest for Reseal.
func (m *Machine) SealedState() (keys []SealedKey, of Digest) {
	m.read(func(mem *memory) { keys = mem.sealedKeys() })
	return keys, keysDigest(keys)
}
