// Package revocation holds revocations in memory, for a million entries and more. A
// look-up costs about one cache miss, takes no lock and allocates nothing.
//
// A Set implements the look-ups of verify.Revocations. It does not know how fresh its
// content is; its source does (authority/replica). Static is a Set that always counts
// as fresh. Use it for tests, and for a service that revokes tokens in its own process.
package revocation

import (
	"encoding/binary"
	"errors"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// Kind is the type of a revocation.
type Kind string

// The kinds of revocation.
const (
	Token    Kind = "token"    // the token, and all tokens derived from it
	Branch   Kind = "branch"   // a branch of a token, and all tokens derived from it
	Subject  Kind = "subject"  // all tokens of the subject that were issued until now
	Holder   Kind = "holder"   // a holder's key, for every token
	Device   Kind = "device"   // a device, for every token issued until now
	Audience Kind = "audience" // all tokens for the audience that were issued until now
	Epoch    Kind = "epoch"    // an epoch of the master key, and all tokens minted with it
)

// Kinds lists all kinds.
var Kinds = []Kind{Token, Branch, Subject, Holder, Device, Audience, Epoch}

// Revocation is one revocation, from the request to the look-up. Exactly the fields of
// its kind are set.
type Revocation struct {
	Kind     Kind                `json:"kind" cbor:"1,keyasint"`
	Token    capability.TokenID  `json:"token,omitzero" cbor:"2,keyasint,omitzero"`      // kinds token, branch
	Branch   capability.BranchID `json:"branch,omitzero" cbor:"3,keyasint,omitzero"`     // kind branch
	Subject  string              `json:"subject,omitempty" cbor:"4,keyasint,omitempty"`  // kind subject
	Holder   string              `json:"holder,omitempty" cbor:"5,keyasint,omitempty"`   // kind holder
	Device   string              `json:"device,omitempty" cbor:"6,keyasint,omitempty"`   // kind device
	Audience string              `json:"audience,omitempty" cbor:"7,keyasint,omitempty"` // kind audience
	Epoch    uint32              `json:"epoch,omitempty" cbor:"8,keyasint,omitempty"`    // kind epoch
	Reason   string              `json:"reason,omitempty" cbor:"9,keyasint"`             // for the audit log; not sent to services

	// The authority sets the fields below. A request omits them.

	Expires int64 `json:"expires,omitempty" cbor:"10,keyasint"`         // Unix ms; no token that it names expires later
	Until   int64 `json:"until,omitempty" cbor:"33,keyasint,omitempty"` // kinds subject, device, audience: latest time of issue, Unix ms
	// Generation is for kind audience. Keys of earlier generations are no longer valid.
	// Tokens with these keys are refused for every time of issue, because a forger can
	// choose that time.
	Generation uint32 `json:"generation,omitempty" cbor:"37,keyasint,omitempty"`
}

// The errors of Validate.
var (
	ErrKind   = errors.New("unknown kind of revocation")
	ErrFields = errors.New("a revocation has exactly the fields of its kind")
)

// Validate checks that exactly the fields of the kind are set, and that each is
// well-formed. Errors: ErrKind, ErrFields.
func (r *Revocation) Validate() error {
	only := Revocation{Kind: r.Kind, Reason: r.Reason, Expires: r.Expires}
	ok := false
	switch r.Kind {
	case Token:
		only.Token, ok = r.Token, r.Token != capability.TokenID{}
	case Branch:
		only.Token, only.Branch = r.Token, r.Branch
		ok = r.Token != capability.TokenID{} && r.Branch != capability.BranchID{}
	case Subject:
		only.Subject, only.Until, ok = r.Subject, r.Until, capability.ValidName(r.Subject, capability.MaxSubject)
	case Holder:
		_, err := capability.ParseHolderKey(r.Holder)
		only.Holder, ok = r.Holder, err == nil
	case Device:
		_, err := capability.ParseDeviceID(r.Device)
		only.Device, only.Until, ok = r.Device, r.Until, err == nil
	case Audience:
		only.Audience, only.Until, only.Generation = r.Audience, r.Until, r.Generation
		ok = capability.ValidName(r.Audience, capability.MaxAudience)
	case Epoch:
		only.Epoch, ok = r.Epoch, r.Epoch != 0
	default:
		return ErrKind
	}
	if !ok || *r != only {
		return ErrFields
	}
	return nil
}

// Prefix returns the bytes that begin the Key of every revocation of a kind.
func (k Kind) Prefix() []byte { return append([]byte(k), 0) }

// Key returns the kind and the name of the revoked thing. Two revocations with the same
// key revoke the same thing.
func (r *Revocation) Key() []byte {
	key := r.Kind.Prefix()
	key = append(key, r.Subject+r.Holder+r.Device+r.Audience...) // at most one of them is set
	switch r.Kind {
	case Branch:
		return append(append(key, r.Token[:]...), r.Branch[:]...)
	case Token:
		return append(key, r.Token[:]...)
	case Epoch:
		return binary.BigEndian.AppendUint32(key, r.Epoch)
	}
	return key
}

// Set is a set of revocations. Look-ups are safe for concurrent use with each other and
// with changes. Changes run one at a time. Every revocation has an expiry in Unix
// milliseconds: the latest time at which a token that it names could still be valid. If
// a revocation is added again, the later expiry and the later cut-off are kept.
type Set struct {
	mu    sync.Mutex // held while the set is changed
	state atomic.Pointer[state]

	seed   key
	hashes [2]maphash.Seed
}

// state is one generation of the set's content. Reset and Swap replace it as a whole.
// Tables are replaced when they grow.
type state struct {
	tokens, branches, keys, names atomic.Pointer[table]
	epochs                        atomic.Pointer[[]epoch]
	whole                         int // entries of tokens that revoke the whole token; for writers only

	// forgotten is the latest expiry of a dropped revocation, in Unix ms, or 0. For a
	// token that expires later, no revocation has been dropped.
	forgotten atomic.Int64
}

type epoch struct {
	epoch   uint32
	expires int64
}

// Flags of a token's entry.
const (
	flagWhole    = 1
	flagBranches = 2
)

// Types of the names and keys that share a table.
const (
	ofSubject = 1 + iota
	ofAudience
	ofHolder
	ofDevice
	ofKeys // of an audience
)

// New returns an empty set with new hash seeds.
func New() *Set {
	s := &Set{hashes: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}}
	s.seed = key{maphash.String(s.hashes[0], "a"), maphash.String(s.hashes[1], "b")}
	s.state.Store(new(state))
	return s
}

func tokenKey(id capability.TokenID) key {
	return key{binary.LittleEndian.Uint64(id[:8]), binary.LittleEndian.Uint64(id[8:])}
}

// branchKey combines the token's id with a branch id, which is a hash. Few branches
// share a token's id, so the combination identifies a branch as well as both ids do.
func branchKey(id capability.TokenID, b capability.BranchID) key {
	t := tokenKey(id)
	return key{
		t.a*0x9e3779b97f4a7c15 ^ binary.LittleEndian.Uint64(b[:8]),
		t.b*0x9e3779b97f4a7c15 ^ binary.LittleEndian.Uint64(b[8:]),
	}
}

// hashed returns the key of a name: 128 bits of two hash functions with secret seeds. A
// collision could only refuse a token that was not revoked, never accept one that was.
func hashed[T string | []byte](s *Set, kind uint64, name T) key {
	b := []byte(name)
	return key{maphash.Bytes(s.hashes[0], b) + kind, maphash.Bytes(s.hashes[1], b)}
}

// Add adds a revocation. Look-ups find it once Add has returned. Errors: those of
// Validate; nothing is added then.
func (s *Set) Add(r *Revocation) error {
	if err := r.Validate(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.state.Load()
	switch r.Kind {
	case Token:
		if s.put(&st.tokens, 3, tokenKey(r.Token), r.Expires, flagWhole, 0)&flagWhole == 0 {
			st.whole++
		}
	case Branch:
		// Store the branch first. A reader that sees flagBranches must find it.
		s.put(&st.branches, 3, branchKey(r.Token, r.Branch), r.Expires, 0, 0)
		s.put(&st.tokens, 3, tokenKey(r.Token), r.Expires, flagBranches, 0)
	case Subject:
		s.put(&st.names, 4, hashed(s, ofSubject, r.Subject), r.Expires, 0, r.Until)
	case Audience:
		k := hashed(s, ofAudience, r.Audience)
		s.put(&st.names, 4, k, r.Expires, 0, r.Until)
		if r.Generation > 0 {
			s.put(&st.names, 4, k.keys(), r.Expires, 0, int64(r.Generation))
		}
	case Device:
		d, _ := capability.ParseDeviceID(r.Device)
		s.put(&st.names, 4, hashed(s, ofDevice, d[:]), r.Expires, 0, r.Until)
	case Holder:
		k, _ := capability.ParseHolderKey(r.Holder)
		s.put(&st.keys, 3, s.holderKey(k), r.Expires, 0, 0)
	case Epoch:
		st.addEpoch(r.Epoch, r.Expires)
	}
	return nil
}

// keys converts the key of an audience's name to the key of its generations.
func (k key) keys() key { return key{k.a - ofAudience + ofKeys, k.b} }

func (s *Set) holderKey(k capability.HolderKey) key {
	return hashed(s, ofHolder|uint64(k.Method)<<8, k.Thumbprint[:])
}

func (st *state) addEpoch(n uint32, expires int64) {
	var list []epoch
	if p := st.epochs.Load(); p != nil {
		list = slices.Clone(*p)
	}
	if i := slices.IndexFunc(list, func(e epoch) bool { return e.epoch == n }); i >= 0 {
		list[i].expires = max(list[i].expires, expires)
	} else {
		list = append(list, epoch{n, expires})
	}
	st.epochs.Store(&list)
}

const maxMillis = 1<<48 - 1

// put adds or renews an entry. It returns the flags that the entry had before.
func (s *Set) put(p *atomic.Pointer[table], width int, k key, expires int64, flags uint64, stamp int64) (had uint64) {
	expires = min(max(expires, 0), maxMillis)
	stamp = max(stamp, 0)
	t := p.Load()
	if e := t.find(k); e >= 0 {
		meta := t.entries[e+wordMeta].Load()
		had = meta & (1<<metaBits - 1)
		if width > wordStamp {
			t.entries[e+wordStamp].Store(max(t.entries[e+wordStamp].Load(), uint64(stamp)))
		}
		t.entries[e+wordMeta].Store(max(meta>>metaBits, uint64(expires))<<metaBits | had | flags)
		return had
	}
	if t == nil {
		t = newTable(s.seed, width, 0)
	} else if t.full() {
		t = t.rebuilt(t.n/2+1, func(uint64) bool { return true })
	}
	t.add(k, uint64(expires)<<metaBits|flags, uint64(stamp))
	p.Store(t)
	return 0
}

// Token looks up the token, its subject, audience and epoch. It returns Forgotten for a
// token that expires no later than a revocation that Expire has dropped. That
// revocation may have named the token, if the clock of Expire's caller was ahead.
func (s *Set) Token(id *verify.Identity) verify.RevocationState {
	st := s.state.Load()
	if epochs := st.epochs.Load(); epochs != nil {
		for _, e := range *epochs {
			if e.epoch == id.Epoch {
				return verify.Revoked
			}
		}
	}
	if names := st.names.Load(); names != nil {
		issued := uint64(id.ID.Millis())
		audience := hashed(s, ofAudience, id.Audience)
		for _, k := range [...]key{hashed(s, ofSubject, id.Subject), audience} {
			if e := names.find(k); e >= 0 && issued <= names.entries[e+wordStamp].Load() {
				return verify.Revoked
			}
		}
		if e := names.find(audience.keys()); e >= 0 && uint64(id.Generation) < names.entries[e+wordStamp].Load() {
			return verify.Revoked
		}
	}
	found := verify.Live
	tokens := st.tokens.Load()
	if e := tokens.find(tokenKey(id.ID)); e >= 0 {
		if tokens.entries[e+wordMeta].Load()&flagWhole != 0 {
			return verify.Revoked
		}
		found = verify.BranchesRevoked
	}
	if id.NotAfter <= st.forgotten.Load() && id.NotAfter != 0 {
		return verify.Forgotten
	}
	return found
}

// Branch reports whether a branch of a token is revoked.
func (s *Set) Branch(id capability.TokenID, b capability.BranchID) bool {
	return s.state.Load().branches.Load().find(branchKey(id, b)) >= 0
}

// Holder reports whether a holder's key is revoked.
func (s *Set) Holder(k capability.HolderKey) bool {
	keys := s.state.Load().keys.Load()
	return keys != nil && keys.find(s.holderKey(k)) >= 0
}

// Device reports whether a device that the token names is revoked for this token.
func (s *Set) Device(d capability.DeviceID, token capability.TokenID) bool {
	names := s.state.Load().names.Load()
	if names == nil {
		return false
	}
	e := names.find(hashed(s, ofDevice, d[:]))
	return e >= 0 && uint64(token.Millis()) <= names.entries[e+wordStamp].Load()
}

// Expire drops the revocations that expire at or before t, in Unix milliseconds. It
// returns their number. Revocations stay until it is called, because a Set reads no
// clock. It copies the remaining entries, while look-ups continue. If the clock that
// gave t is later set back, the tokens of the dropped revocations are still refused:
// see Token.
func (s *Set) Expire(t int64) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.state.Load()
	before := st.len()
	forgotten := st.forgotten.Load()
	keep := func(meta uint64) bool {
		expires := int64(meta >> metaBits)
		if expires <= t {
			forgotten = max(forgotten, expires)
		}
		return expires > t
	}
	var next [4]*table
	tables := [...]*atomic.Pointer[table]{&st.tokens, &st.branches, &st.keys, &st.names}
	for i, p := range tables {
		if old := p.Load(); old != nil {
			next[i] = old.rebuilt(0, keep)
		}
	}
	var epochs []epoch
	if p := st.epochs.Load(); p != nil {
		for _, e := range *p {
			if e.expires > t {
				epochs = append(epochs, e)
			} else {
				forgotten = max(forgotten, e.expires)
			}
		}
	}
	st.forgotten.Store(forgotten) // before any entry is dropped
	for i, p := range tables {
		if old := p.Load(); old != nil && next[i].n < old.n {
			p.Store(next[i])
		}
	}
	if st.epochs.Load() != nil {
		st.epochs.Store(&epochs)
	}
	st.whole = 0
	if tokens := st.tokens.Load(); tokens != nil {
		for e := 0; e < tokens.n*tokens.width; e += tokens.width {
			st.whole += int(tokens.entries[e+wordMeta].Load() & flagWhole)
		}
	}
	return before - st.len()
}

// Forget makes Token return Forgotten for every token that expires at or before t, in
// Unix milliseconds. Call it if the source of the revocations no longer has those of
// such tokens.
func (s *Set) Forget(t int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.state.Load()
	st.forgotten.Store(max(st.forgotten.Load(), t))
}

func (st *state) len() int {
	n := st.whole + st.branches.Load().len() + st.keys.Load().len() + st.names.Load().len()
	if p := st.epochs.Load(); p != nil {
		n += len(*p)
	}
	return n
}

// Len returns the number of revocations.
func (s *Set) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.Load().len()
}

// MemoryBytes returns the size of the tables in bytes.
func (s *Set) MemoryBytes() int {
	st := s.state.Load()
	return st.tokens.Load().bytes() + st.branches.Load().bytes() + st.keys.Load().bytes() + st.names.Load().bytes()
}

// Reset empties the set.
func (s *Set) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.Store(new(state))
}

// Fresh returns an empty set with the seeds of s, for Swap.
func (s *Set) Fresh() *Set {
	f := &Set{seed: s.seed, hashes: s.hashes}
	f.state.Store(new(state))
	return f
}

// Clone returns a copy that can be used with Swap.
func (s *Set) Clone() *Set {
	c := s.Fresh()
	s.mu.Lock()
	defer s.mu.Unlock()
	from, to := s.state.Load(), c.state.Load()
	all := func(uint64) bool { return true }
	for _, p := range [][2]*atomic.Pointer[table]{
		{&from.tokens, &to.tokens}, {&from.branches, &to.branches}, {&from.keys, &to.keys}, {&from.names, &to.names},
	} {
		if t := p[0].Load(); t != nil {
			p[1].Store(t.rebuilt(0, all))
		}
	}
	to.epochs.Store(from.epochs.Load()) // a list is replaced, never changed
	to.whole = from.whole
	to.forgotten.Store(from.forgotten.Load())
	return c
}

// Swap replaces the content of s by that of other, in one step for every look-up, and
// leaves other empty. other must come from s.Fresh or s.Clone. Swap installs a whole
// snapshot.
func (s *Set) Swap(other *Set) {
	if s == other || s.seed != other.seed {
		panic("revocation: swapped with a set that is not of its own making")
	}
	other.mu.Lock()
	next := other.state.Swap(new(state))
	other.mu.Unlock()
	s.mu.Lock()
	s.state.Store(next)
	s.mu.Unlock()
}

// Static is a Set that always counts as fresh.
type Static struct{ *Set }

// Mark returns 0.
func (Static) Mark() int64 { return 0 }

// Within returns true.
func (Static) Within(int64, time.Duration) bool { return true }

var _ verify.Revocations = Static{}
