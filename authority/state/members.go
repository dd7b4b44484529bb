package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

const (
	// MaxMembers bounds the nodes of a cluster.
	MaxMembers = 256
	// MaxRemoved bounds the removed nodes that the state remembers. It keeps the latest.
	MaxRemoved = 256
	// MaxJoinTokens bounds the join tokens that are neither spent nor expired.
	MaxJoinTokens = 64
	// MaxAddress bounds the address of a node, in bytes.
	MaxAddress = 300
	// MaxJoinTTL is the longest lifetime of a join token.
	MaxJoinTTL = 7 * 24 * 60 * 60 * 1000 // ms

	// MaxNodeID bounds a node's id, in bytes.
	MaxNodeID = 50
)

// States of a member.
const (
	MemberActive  = "active"
	MemberLeaving = "leaving" // must still be removed from Raft's configuration
	MemberRemoved = "removed" // the state refuses its id and key while it remembers the node
)

// MemberRecord describes a node of the cluster: its id, its addresses, and the key by which
// peers recognize it.
type MemberRecord struct {
	ID        string `cbor:"1,keyasint"`
	Key       Digest `cbor:"2,keyasint"`            // SHA-256 of the SPKI of the key that it proves to peers
	Recipient []byte `cbor:"3,keyasint"`            // the cluster key is wrapped for it
	Raft      string `cbor:"4,keyasint"`            // host:port for peers
	API       string `cbor:"5,keyasint"`            // host:port for clients; empty: unknown
	Voter     bool   `cbor:"6,keyasint"`            // the node has a vote, or will get one
	State     string `cbor:"7,keyasint"`            // one of the states above
	Joined    int64  `cbor:"8,keyasint"`            // stamp
	Token     Digest `cbor:"9,keyasint,omitzero"`   // hash of the join token that the node used
	Removed   int64  `cbor:"10,keyasint,omitempty"` // stamp
}

// SetMember stores a member, or changes its addresses, its vote or its leaving state. Result:
// *MemberRecord.
type SetMember struct {
	Member MemberRecord `cbor:"1,keyasint"`
}

// RemoveMember marks a member as removed. It is no longer in Raft's configuration, and the
// cluster key is no longer wrapped for it. Result: *MemberRecord.
type RemoveMember struct {
	ID     string `cbor:"1,keyasint"`
	Reason string `cbor:"2,keyasint"`
}

// AddJoinToken records the hash of a join token. Result: *JoinTokenRecord.
type AddJoinToken struct {
	Hash  Digest `cbor:"1,keyasint"` // SHA-256 of the token
	Until int64  `cbor:"2,keyasint"` // Unix ms
	Voter bool   `cbor:"3,keyasint"` // true for a voter, false for a read replica
	// Bindings are the holder keys and devices of the actor's credential.
	Bindings []string `cbor:"4,keyasint,omitempty"`
}

// JoinTokenRecord is an unused join token.
type JoinTokenRecord struct {
	AddJoinToken
	By    string  `cbor:"32,keyasint"`
	Maker *Parent `cbor:"33,keyasint,omitempty"` // credential that created the token; if it is revoked, the token is void
}

// JoinMember uses a join token to add a member. SetKey wraps the cluster key for it afterwards.
// This command may be refused and still stays in the log, so it must not carry a secret. The
// same node gets the same answer if it repeats the command with the same token. Result:
// *MemberRecord.
type JoinMember struct {
	Hash   Digest       `cbor:"1,keyasint"` // of the token
	Member MemberRecord `cbor:"2,keyasint"`
}

// RaiseVersion raises the cluster's version, once every member knows the new one. A node that
// does not know it stops.
type RaiseVersion struct {
	Version uint64 `cbor:"1,keyasint"`
}

// bucketMembers has keys with a letter in front: 'm' for members by id, 'j' for join tokens by
// hash, and 'v' for the cluster's version.
var bucketMembers = []byte("members")

var versionKey = []byte{'v'}

func memberKey(id string) []byte      { return append([]byte{'m'}, id...) }
func joinTokenKey(hash Digest) []byte { return append([]byte{'j'}, hash[:]...) }

// cluster is the index over bucketMembers.
type cluster struct {
	members map[string]*MemberRecord // records are replaced, never changed; see put and drop
	byKey   map[Digest]*MemberRecord // the same
	joins   map[Digest]*JoinTokenRecord
	version uint64
	changes uint64 // number of changes to members that this node has seen
}

func newCluster() cluster {
	return cluster{
		members: make(map[string]*MemberRecord), byKey: make(map[Digest]*MemberRecord), joins: make(map[Digest]*JoinTokenRecord),
	}
}

func (c *cluster) put(r *MemberRecord) {
	c.drop(r.ID)
	c.members[r.ID], c.byKey[r.Key] = r, r
}

func (c *cluster) drop(id string) {
	if r := c.members[id]; r != nil {
		delete(c.byKey, r.Key)
		delete(c.members, id)
	}
	c.changes++
}

// load adds one record of bucketMembers to the index.
func (c *cluster) load(k, v []byte) error {
	switch {
	case len(k) > 1 && k[0] == 'm':
		r := new(MemberRecord)
		if err := decodeStrict(v, r); err != nil {
			return err
		}
		c.put(r)
	case len(k) > 1 && k[0] == 'j':
		r := new(JoinTokenRecord)
		if err := decodeStrict(v, r); err != nil {
			return err
		}
		c.joins[r.Hash] = r
	case string(k) == string(versionKey) && len(v) == 8:
		if c.version = binary.BigEndian.Uint64(v); c.version > Version {
			return fmt.Errorf("%w: the cluster is at version %d, this node knows %d", ErrVersion, c.version, Version)
		}
	default:
		return errors.New("an unknown record about members")
	}
	return nil
}

func (a *applier) putMember(r *MemberRecord) {
	a.w.put(bucketMembers, memberKey(r.ID), encoded(r))
	a.cluster.put(r)
}

func (a *applier) forgetMember(id string) {
	a.w.delete(bucketMembers, memberKey(id))
	a.cluster.drop(id)
}

// checkMember checks a record, and that no other member has its key.
func (c *cluster) checkMember(r *MemberRecord) error {
	switch {
	case !capability.ValidName(r.ID, MaxNodeID) || PurposeWrap+r.ID == PurposeRecovery:
		return refuse(api.CodeInvalid, "node: 1 to 50 bytes of visible ASCII, and not recovery")
	case r.Key == Digest{} || len(r.Recipient) != 32:
		return refuse(api.CodeInvalid, "the node's keys are missing")
	case !capability.ValidName(r.Raft, MaxAddress) || r.API != "" && !capability.ValidName(r.API, MaxAddress):
		return refuse(api.CodeInvalid, "the node's addresses are missing, or no host:port")
	case r.State != MemberActive && r.State != MemberLeaving:
		return refuse(api.CodeInvalid, "a member is active or leaving")
	}
	if other := c.byKey[r.Key]; other != nil && other.ID != r.ID {
		return refuse(api.CodeConflict, "the key is another node's")
	}
	if c.members[r.ID] == nil && len(c.members)-len(c.removed()) >= MaxMembers {
		return refuse(api.CodeOverloaded, fmt.Sprintf("the cluster has %d nodes, which is the most", MaxMembers))
	}
	return nil
}

// removed returns the removed members, earliest first.
func (c *cluster) removed() (list []*MemberRecord) {
	for _, id := range sortedKeys(c.members) {
		if r := c.members[id]; r.State == MemberRemoved {
			list = append(list, r)
		}
	}
	slices.SortStableFunc(list, func(x, y *MemberRecord) int { return cmp.Compare(x.Removed, y.Removed) })
	return list
}

func (a *applier) setMember(h *Header, b *SetMember) (*MemberRecord, error) {
	r := b.Member
	if err := a.cluster.checkMember(&r); err != nil {
		return nil, err
	}
	action := "set-member"
	switch old := a.cluster.members[r.ID]; {
	case old == nil:
		// Only a node that gets peers for the first time adds itself. Other nodes use
		// JoinMember.
		if h.Actor.Name != SystemActor {
			return nil, refuse(api.CodeNotFound, "no such node")
		}
		action, r.Joined = "add-member", h.now()
	case old.State == MemberRemoved:
		return nil, refuse(api.CodeConflict, "the node was removed: it joins anew under another name")
	case old.Key != r.Key || string(old.Recipient) != string(r.Recipient):
		return nil, refuse(api.CodeConflict, "a node's keys are for good")
	default:
		r.Joined, r.Token = old.Joined, old.Token
	}
	a.putMember(&r)
	a.audit(h, auditRecord{Action: action, Subject: r.ID, Detail: r.describe()})
	return &r, nil
}

// describe returns the member's description for an audit record.
func (r *MemberRecord) describe() string {
	role := "replica"
	if r.Voter {
		role = "voter"
	}
	return fmt.Sprintf("%s %s raft=%s api=%s key=%x", r.State, role, r.Raft, r.API, r.Key[:8])
}

func (a *applier) removeMember(h *Header, b *RemoveMember) (*MemberRecord, error) {
	old := a.cluster.members[b.ID]
	switch {
	case old == nil:
		return nil, refuse(api.CodeNotFound, "no such node")
	case !validText(b.Reason):
		return nil, refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	case old.State == MemberRemoved:
		return old, nil
	case old.State != MemberLeaving:
		return nil, refuse(api.CodeConflict, "the node is not leaving")
	}
	if list := a.cluster.removed(); len(list) >= MaxRemoved {
		a.forgetMember(list[0].ID)
	}
	r := *old
	r.State, r.Voter, r.Removed = MemberRemoved, false, h.now()
	a.putMember(&r)
	a.deleteKey(PurposeWrap+r.ID, 0)
	a.audit(h, auditRecord{Action: "remove-member", Subject: r.ID, Reason: b.Reason})
	return &r, nil
}

func (a *applier) addJoinToken(h *Header, b *AddJoinToken) (*JoinTokenRecord, error) {
	if b.Hash == (Digest{}) || b.Until <= h.now() || b.Until > h.now()+MaxJoinTTL {
		return nil, refuse(api.CodeInvalid, "the join token is missing or lives too long")
	}
	if err := a.checkBindings(h, b.Bindings); err != nil {
		return nil, err
	}
	a.expireJoinTokens(h.now())
	if len(a.cluster.joins) >= MaxJoinTokens {
		return nil, refuse(api.CodeOverloaded, "too many join tokens wait to be used")
	}
	r := &JoinTokenRecord{AddJoinToken: *b, By: h.Actor.Name, Maker: h.Actor.credential()}
	a.w.put(bucketMembers, joinTokenKey(b.Hash), encoded(r))
	a.cluster.joins[b.Hash] = r
	a.audit(h, auditRecord{Action: "add-join-token", NotAfter: b.Until})
	return r, nil
}

func (a *applier) dropJoinToken(hash Digest) {
	a.w.delete(bucketMembers, joinTokenKey(hash))
	delete(a.cluster.joins, hash)
}

// expireJoinTokens deletes join tokens that ended before t.
func (a *applier) expireJoinTokens(t int64) {
	a.dropJoinTokens(func(r *JoinTokenRecord) bool { return r.Until < t })
}

func (a *applier) dropJoinTokens(ended func(*JoinTokenRecord) bool) {
	var drop []Digest
	prefixed(a.w.tx, bucketMembers, []byte{'j'}, func(k, _ []byte) {
		if hash := Digest(k[1:]); ended(a.cluster.joins[hash]) {
			drop = append(drop, hash)
		}
	})
	for _, hash := range drop {
		a.dropJoinToken(hash)
	}
}

// ErrJoinToken refuses a joining node. The error is the same for all reasons, so that tokens
// cannot be probed.
var ErrJoinToken = refuse(api.CodeUnauthorized, "the join token is wrong, spent or expired")

// joining returns the member that a node becomes by using a join token at a stamp. If the node
// has joined with the same token already, and only the answer was lost, it returns the present
// member.
func (c *cluster) joining(hash Digest, r MemberRecord, stamp int64) (*MemberRecord, error) {
	old := c.members[r.ID]
	if old != nil && old.State == MemberActive && old.Key == r.Key && old.Token == hash {
		return old, nil
	}
	token := c.joins[hash]
	if token == nil || token.Until <= stamp {
		return nil, ErrJoinToken
	}
	if old != nil {
		return nil, refuse(api.CodeConflict, "there is, or was, a node of this name: choose another")
	}
	r.State, r.Voter, r.Joined, r.Token = MemberActive, token.Voter, stamp, hash
	return &r, c.checkMember(&r)
}

func (a *applier) joinMember(h *Header, b *JoinMember) (*MemberRecord, error) {
	r, err := a.cluster.joining(b.Hash, b.Member, h.now())
	if err != nil || r == a.cluster.members[r.ID] {
		return r, err
	}
	a.dropJoinToken(b.Hash)
	a.putMember(r)
	a.audit(h, auditRecord{Action: "join-member", Subject: r.ID, Detail: r.describe()})
	return r, nil
}

// Lead records an operator's request to transfer the leadership. The transfer follows, and can fail.
type Lead struct {
	Node string `cbor:"1,keyasint"`
}

func (a *applier) lead(h *Header, b *Lead) error {
	a.audit(h, auditRecord{Action: "lead", Subject: b.Node})
	return nil
}

// raiseVersion stops a node that does not know the version, because its behavior would differ
// from the others'.
func (a *applier) raiseVersion(h *Header, b *RaiseVersion) error {
	switch {
	case h.Actor.Name != SystemActor || b.Version <= a.cluster.version:
		return refuse(api.CodeInvalid, "the cluster's version only rises")
	case b.Version > Version:
		panic(fmt.Errorf("%w: the cluster is at version %d, this node knows %d", ErrVersion, b.Version, Version))
	}
	a.w.put(bucketMembers, versionKey, binary.BigEndian.AppendUint64(nil, b.Version))
	a.cluster.version = b.Version
	a.audit(h, auditRecord{Action: "raise-version", Detail: fmt.Sprint(b.Version)})
	return nil
}

// MayJoin returns an error if a node could not join with a token at a time (Unix ms). Such a
// request is refused without a log entry. A caller without a valid token always gets
// ErrJoinToken.
func (m *Machine) MayJoin(hash Digest, node MemberRecord, at int64) (err error) {
	m.read(func(mem *memory) { _, err = mem.cluster.joining(hash, node, at) })
	return err
}

// Version returns the cluster's committed version.
func (m *Machine) Version() (v uint64) {
	m.read(func(mem *memory) { v = mem.cluster.version })
	return v
}

// Member returns a member by its id. It also returns removed members.
func (m *Machine) Member(id string) (r MemberRecord, ok bool) {
	m.read(func(mem *memory) {
		if p := mem.cluster.members[id]; p != nil {
			r, ok = *p, true
		}
	})
	return r, ok
}

// MemberByKey returns the member whose key has this hash, unless it was removed.
func (m *Machine) MemberByKey(key Digest) (r MemberRecord, ok bool) {
	m.read(func(mem *memory) {
		if p := mem.cluster.byKey[key]; p != nil && p.State != MemberRemoved {
			r, ok = *p, true
		}
	})
	return r, ok
}

// RemovedKey reports whether this is the hash of a removed member's key. The state remembers
// only the latest removed members.
func (m *Machine) RemovedKey(key Digest) (removed bool) {
	m.read(func(mem *memory) {
		r := mem.cluster.byKey[key]
		removed = r != nil && r.State == MemberRemoved
	})
	return removed
}

// Members returns the members by id, including the removed ones that the state remembers.
func (m *Machine) Members() (all []MemberRecord) {
	m.read(func(mem *memory) {
		for _, id := range sortedKeys(mem.cluster.members) {
			all = append(all, *mem.cluster.members[id])
		}
	})
	return all
}

// MemberChanges returns a counter that rises with every change of a member on this node.
func (m *Machine) MemberChanges() (n uint64) {
	m.read(func(mem *memory) { n = mem.cluster.changes })
	return n
}
