package state

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/capability/revocation"
)

// RemoveCompromised begins a new incarnation after a compromised node was removed. Nothing that
// the node knew or could copy works there. Every sealed key is replaced and sealed under a new
// cluster key. All earlier epochs and credentials are revoked, and single-use secrets are void.
//
// It differs from Revive because no data was lost. The other members stay, and the first record
// of the new audit trail gives the exact end of the previous one.
type RemoveCompromised struct {
	Node        string      `cbor:"1,keyasint"` // empty: a root token was stolen
	Of          Digest      `cbor:"2,keyasint"` // digest of the replaced keys, from SealedState
	Incarnation uint64      `cbor:"3,keyasint"` // higher than all earlier ones
	Origin      string      `cbor:"4,keyasint"` // of the new audit trail
	Reason      string      `cbor:"5,keyasint"`
	Keys        []SealedKey `cbor:"6,keyasint"` // all keys from now on, under the next cluster key
}

// RekeyMember replaces the pinned key of a member. Both keys sign the change. Result:
// *MemberRecord.
type RekeyMember struct {
	ID        string    `cbor:"1,keyasint"`
	Old       []byte    `cbor:"2,keyasint"` // pinned Ed25519 public key
	New       []byte    `cbor:"3,keyasint"` // Ed25519 public key
	Recipient []byte    `cbor:"4,keyasint"` // the cluster key is wrapped for it from now on
	OldProof  []byte    `cbor:"5,keyasint"` // signatures of Statement
	NewProof  []byte    `cbor:"6,keyasint"`
	Wrap      SealedKey `cbor:"7,keyasint"`
}

// Statement returns the statement that both keys sign: the tag "writ/v1/member-key", then
// cluster, node, old key, new key and recipient. Each of them follows its length in 2
// big-endian bytes.
func (b *RekeyMember) Statement(cluster string) []byte {
	out := []byte("writ/v1/member-key")
	for _, field := range [][]byte{[]byte(cluster), []byte(b.ID), b.Old, b.New, b.Recipient} {
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(field))), field...)
	}
	return out
}

// PeerKeyDigest returns the pin of a member's Ed25519 key: the SHA-256 of its SPKI (RFC 8410).
// The key has 32 bytes.
func PeerKeyDigest(key ed25519.PublicKey) Digest {
	return sha256.Sum256(append([]byte{0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00}, key...))
}

func (a *applier) removeCompromised(h *Header, b *RemoveCompromised) error {
	r := a.cluster.members[b.Node]
	stolenRoot := b.Node == "" && h.Actor.Name == SystemActor
	switch {
	case !stolenRoot && (r == nil || r.State != MemberRemoved):
		return refuse(api.CodeConflict, "a node is removed first, so that it does not learn of the new keys")
	case b.Incarnation <= a.meta.Incarnation || b.Origin == "" || b.Origin == a.meta.Origin:
		return refuse(api.CodeInvalid, "an incarnation rises and has an origin of its own")
	case !validText(b.Reason):
		return refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	case b.Of != keysDigest(a.sealedKeys()):
		return errKeyChanged
	}
	if err := a.checkReplaced(b.Keys); err != nil {
		return err
	}
	for _, k := range a.sealedKeys() {
		if k.Purpose == PurposeAdmin {
			a.revokeEpoch(h, k.Epoch, b.Reason)
		}
	}
	previous := audit.Checkpoint{Origin: a.meta.Origin, Size: a.edge.Size(), Root: a.edge.Root()}
	old := a.meta.Incarnation
	a.beginIncarnation(h, b.Incarnation, b.Origin, []byte(previous.Text()))
	a.audit(h, auditRecord{Action: "remove-compromised", Subject: b.Node, Reason: b.Reason, Detail: fmt.Sprintf("incarnation %d after %d", b.Incarnation, old)})
	next := a.nextEpoch()
	a.replaceKeys(b.Keys)
	a.endEpochs(h, nil, b.Reason, next)
	a.voidSecrets(h)
	a.events.reset(a.index)
	return nil
}

// checkReplaced checks the new keys. Each present key needs a new one that differs, but a
// wrapped cluster key keeps its recipient. There must be only one master key and one admin key,
// for the next epochs. There must be no recovery recipient, because the thief may have set it.
func (a *applier) checkReplaced(keys []SealedKey) error {
	if err := a.checkKeys(keys); err != nil {
		return err
	}
	admin := AdminEpoch
	want := map[keyName][]byte{{PurposeMaster, a.nextEpoch()}: nil}
	for _, k := range a.sealedKeys() {
		switch k.Purpose {
		case PurposeMaster, PurposeRecovery:
		case PurposeAdmin:
			admin = max(admin, k.Epoch+1)
		default:
			if !a.cluster.strayWrap(k) {
				want[keyName{k.Purpose, k.Epoch}] = k.Public
			}
		}
	}
	want[keyName{PurposeAdmin, admin}] = nil
	if len(keys) != len(want) {
		return refuse(api.CodeInvalid, "a key is missing, or one too many")
	}
	for _, k := range keys {
		public, ok := want[keyName{k.Purpose, k.Epoch}]
		wraps := bytes.HasPrefix([]byte(k.Purpose), []byte(PurposeWrap))
		if !ok || len(public) > 0 && bytes.Equal(public, k.Public) != wraps {
			return refuse(api.CodeInvalid, fmt.Sprintf("the %s key is not the expected one", k.Purpose))
		}
	}
	return nil
}

// StrayWrap reports whether k wraps the cluster key, and is not the one wrap of a member. A
// compromised leader can have stored such a key, so RemoveCompromised drops it.
func (m *Machine) StrayWrap(k SealedKey) (stray bool) {
	m.read(func(mem *memory) { stray = mem.cluster.strayWrap(k) })
	return stray
}

func (c *cluster) strayWrap(k SealedKey) bool {
	node, wrap := strings.CutPrefix(k.Purpose, PurposeWrap)
	if !wrap || len(c.members) == 0 { // a node without peers is not in the list of members
		return false
	}
	r := c.members[node]
	return r == nil || r.State == MemberRemoved || k.Epoch != 0 || !bytes.Equal(r.Recipient, k.Public)
}

// rekeyMember replaces the pinned key of a member, if both keys signed the change.
func (a *applier) rekeyMember(h *Header, b *RekeyMember) (*MemberRecord, error) {
	r, err := a.checkRekey(b)
	if err != nil {
		return nil, err
	}
	old := a.cluster.members[b.ID]
	a.putKey(b.Wrap)
	a.putMember(r)
	a.audit(h, auditRecord{Action: "rekey-member", Subject: r.ID, Detail: fmt.Sprintf("%s, before %x", r.describe(), old.Key[:8])})
	return r, nil
}

// checkRekey returns the member's record after the change. It writes nothing.
func (a *applier) checkRekey(b *RekeyMember) (*MemberRecord, error) {
	old := a.cluster.members[b.ID]
	switch {
	case old == nil || old.State != MemberActive:
		return nil, refuse(api.CodeNotFound, "no such node")
	case len(b.Old) != ed25519.PublicKeySize || len(b.New) != ed25519.PublicKeySize:
		return nil, refuse(api.CodeInvalid, "a key has 32 bytes")
	}
	r := *old
	r.Key, r.Recipient = PeerKeyDigest(b.New), b.Recipient
	statement := b.Statement(a.meta.Cluster)
	switch {
	case old.Key != PeerKeyDigest(b.Old) || !ed25519.Verify(b.Old, statement, b.OldProof) || !ed25519.Verify(b.New, statement, b.NewProof):
		return nil, refuse(api.CodeUnauthorized, "the change is not signed by the key that is pinned and the new one")
	case r.Key == old.Key || bytes.Equal(r.Recipient, old.Recipient):
		return nil, refuse(api.CodeInvalid, "it is the key that the node has")
	}
	if err := a.cluster.checkMember(&r); err != nil {
		return nil, err
	}
	if w := &b.Wrap; w.Purpose != PurposeWrap+r.ID || w.Epoch != 0 || len(w.Sealed) == 0 || len(w.Sealed) > maxSealed || !bytes.Equal(w.Public, r.Recipient) {
		return nil, refuse(api.CodeInvalid, "the cluster key is not wrapped for the node")
	}
	if err := a.sealedNow(&b.Wrap); err != nil {
		return nil, err
	}
	return &r, nil
}

// revokeEpoch revokes the tokens of one epoch, of the master keys or of the admin keys.
func (a *applier) revokeEpoch(h *Header, epoch uint32, reason string) {
	rec := &RevocationRecord{By: h.Actor.Name, At: h.now(), Index: a.index}
	rec.Kind, rec.Epoch, rec.Reason = revocation.Epoch, epoch, reason
	rec.Expires = h.Stamp + MaxAdminTTL.Milliseconds()
	a.putRevocation(rec)
}

// nextEpoch returns the epoch of the next master key.
func (m *memory) nextEpoch() uint32 { return m.epochs[len(m.epochs)-1].Epoch + 1 }
