package state

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
)

// Limits of secrets and pool members.
const (
	maxLabel       = 6 << 10  // bytes of JSON
	maxSecret      = 32 << 10 // bytes
	maxPoolMembers = 32       // that are not removed
	maxInPool      = 256      // records of secrets, and of members; both include removals
	maxInAllPools  = 2048

	turnLength = time.Minute
	maxHold    = 24 * time.Hour
	// revisionAhead is how far an author's clock may be ahead of the authority's.
	revisionAhead = 5 * time.Minute
)

// bucketSecrets holds, by the first byte of the key: s, pool, 0, name → secretRecord;
// m, pool, 0, fingerprint → poolMemberRecord; v, pool, 0 → index of the pool's last change.
// The records outlive the pool's service, so that its credential can be replaced.
var bucketSecrets = []byte("secrets")

const (
	keySecret      = 's'
	keyPoolMember  = 'm'
	keyPoolVersion = 'v'
)

func poolKey(table byte, pool, name string) []byte {
	return append([]byte{table}, pool+"\x00"+name...)
}

// PutSecret stores a revision of a secret. Result: *SecretResult.
type PutSecret struct {
	Label  []byte `cbor:"1,keyasint"` // JSON of an api.SecretLabel
	Sealed []byte `cbor:"2,keyasint,omitempty"`
}

// RemoveSecret replaces a secret with the record of its removal. Result: *SecretResult.
type RemoveSecret struct {
	Pool string `cbor:"1,keyasint"`
	Name string `cbor:"2,keyasint"`
}

// SecretResult has the stored revision.
type SecretResult struct {
	Revision int64 `cbor:"1,keyasint"`
}

// TakeTurn is an api.TurnRequest for a secret. Result: *api.Turn.
type TakeTurn struct {
	Pool     string `cbor:"1,keyasint"`
	Name     string `cbor:"2,keyasint"`
	Member   string `cbor:"3,keyasint"`
	Revision int64  `cbor:"4,keyasint"`
	Hold     int64  `cbor:"5,keyasint,omitempty"` // ms
	Ended    bool   `cbor:"6,keyasint,omitempty"`
}

// AddPoolMember records a gateway's public key.
type AddPoolMember struct {
	Pool string `cbor:"1,keyasint"`
	Key  []byte `cbor:"2,keyasint"`
	Host string `cbor:"3,keyasint"`
}

// RemovePoolMember removes a gateway's key, which then cannot be added again.
type RemovePoolMember struct {
	Pool        string `cbor:"1,keyasint"`
	Fingerprint string `cbor:"2,keyasint"`
}

type secretRecord struct {
	PutSecret
	By        string `cbor:"32,keyasint"`
	At        int64  `cbor:"33,keyasint"`           // stamp
	Turn      string `cbor:"34,keyasint,omitempty"` // the member that had the last turn
	TurnUntil int64  `cbor:"35,keyasint,omitempty"` // stamp from which another member can have one
	Ended     bool   `cbor:"36,keyasint,omitempty"`
}

type poolMemberRecord struct {
	AddPoolMember
	Removed int64 `cbor:"32,keyasint,omitempty"` // stamp
}

// label is zero for a zero record. Stored labels have been decoded before.
func (r *secretRecord) label() (l api.SecretLabel) {
	_ = json.Unmarshal(r.Label, &l)
	return l
}

// poolRecord decodes a record. It is zero if v is nil.
func poolRecord[T any](v []byte) *T {
	r := new(T)
	if v != nil {
		mustDecode(v, r)
	}
	return r
}

// changePool stores a record, and gives its pool a new version.
func (a *applier) changePool(pool string, key []byte, record any) {
	a.w.put(bucketSecrets, key, encoded(record))
	a.w.put(bucketSecrets, poolKey(keyPoolVersion, pool, ""), binary.BigEndian.AppendUint64(nil, a.index))
}

// roomInPool makes room for one more record. A pool takes no more places than it leaves to
// others. If there is none, the oldest removal is forgotten: the pool's own, or one of a pool
// that has no service any more.
func (a *applier) roomInPool(table byte, pool string) error {
	var oldest []byte
	var own, all int
	var since int64
	prefixed(a.w.tx, bucketSecrets, []byte{table}, func(k, _ []byte) {
		of, _, _ := strings.Cut(string(k[1:]), "\x00")
		if all++; of == pool {
			own++
		}
	})
	if own < maxInPool && own < maxInAllPools-all {
		return nil
	}
	prefixed(a.w.tx, bucketSecrets, []byte{table}, func(k, v []byte) {
		if of, _, _ := strings.Cut(string(k[1:]), "\x00"); of != pool && (own >= maxInPool || a.services[of] != nil) {
			return
		}
		if at := removedAt(table, v); at != 0 && (oldest == nil || at < since) {
			oldest, since = bytes.Clone(k), at
		}
	})
	if oldest == nil {
		return refuse(api.CodeConflict, "there is no more room for this pool: remove secrets or members")
	}
	a.w.delete(bucketSecrets, oldest)
	return nil
}

// removedAt returns the stamp of a removal, or 0 for another record.
func removedAt(table byte, v []byte) int64 {
	if table == keyPoolMember {
		return poolRecord[poolMemberRecord](v).Removed
	}
	if r := poolRecord[secretRecord](v); len(r.Sealed) == 0 {
		return r.At
	}
	return 0
}

// Check returns the label, or refuses a secret that is malformed or too large.
func (b *PutSecret) Check() (l api.SecretLabel, err error) {
	switch {
	case len(b.Label) > maxLabel || len(b.Sealed) > maxSecret:
		return l, refuse(api.CodeInvalid, "a label has at most 6 KiB, and a sealed secret 32 KiB")
	case json.Unmarshal(b.Label, &l) != nil || l.Revision <= 0 || l.Removed() != (len(b.Sealed) == 0):
		return l, refuse(api.CodeInvalid, "not a sealed secret")
	case !attest.ValidName(l.Name) || !capability.ValidName(l.Pool, maxService):
		return l, refuse(api.CodeInvalid, "a secret has a pool, and a name of 1 to 64 of a-z, 0-9, '.', '_' and '-'")
	}
	return l, nil
}

var errNoPool = refuse(api.CodeNotFound, "no such pool: a pool is the service of its gateways")

func (a *applier) putSecret(h *Header, b *PutSecret) (*SecretResult, error) {
	l, err := b.Check()
	if err != nil {
		return nil, err
	}
	key := poolKey(keySecret, l.Pool, l.Name)
	old := poolRecord[secretRecord](a.w.get(bucketSecrets, key))
	last := old.label()
	r, action := &secretRecord{PutSecret: *b, By: h.Actor.Name, At: h.now()}, "put-secret"
	switch {
	case a.services[l.Pool] == nil:
		return nil, errNoPool
	case l.Revision <= last.Revision:
		return nil, refuse(api.CodeConflict, "the secret has a newer revision")
	case l.Revision > max(h.now()+revisionAhead.Milliseconds(), last.Revision+2):
		return nil, refuse(api.CodeInvalid, "the revision is from the future: check the clock")
	case !strings.HasPrefix(h.Actor.Name, ServicePrefix):
	case h.Actor.Name != ServicePrefix+l.Pool:
		return nil, refuse(capability.CodeResourceDenied, "the secret is of another pool")
	case old.Turn != "" && l.Revision == last.Revision+1 && l.Kind == last.Kind && slices.Equal(l.Targets, last.Targets) && slices.Equal(l.Cover, last.Cover):
		r.By, r.At, action = old.By, old.At, "renew-secret"
	case a.meta.Revived != 0 && (old.At <= a.meta.Revived || old.By == h.Actor.Name) && // no operator has changed it since
		l.Revision <= a.meta.Revived+revisionAhead.Milliseconds():
		action = "restore-secret"
	default:
		return nil, refuse(capability.CodeActionDenied, "a member stores only the revision of its turn, or one that a restore has lost")
	}
	if old.Label == nil {
		if err := a.roomInPool(keySecret, l.Pool); err != nil {
			return nil, err
		}
	}
	return a.storeSecret(h, action, &l, r), nil
}

func (a *applier) storeSecret(h *Header, action string, l *api.SecretLabel, r *secretRecord) *SecretResult {
	a.changePool(l.Pool, poolKey(keySecret, l.Pool, l.Name), r)
	record := auditRecord{Action: action, Service: l.Pool, Secret: l.Name, Revision: l.Revision, Kind: l.Kind, Members: l.Members}
	for _, t := range l.Targets {
		record.Origins = append(record.Origins, t.Origin)
	}
	a.audit(h, record)
	return &SecretResult{Revision: l.Revision}
}

func (a *applier) removeSecret(h *Header, b *RemoveSecret) (*SecretResult, error) {
	last := poolRecord[secretRecord](a.w.get(bucketSecrets, poolKey(keySecret, b.Pool, b.Name))).label()
	if last.Removed() {
		return nil, refuse(api.CodeNotFound, "no such secret")
	}
	// A member may be making the next revision. The removal is newer than that one too.
	l := api.SecretLabel{Pool: b.Pool, Name: b.Name, Revision: max(h.now(), last.Revision+2)}
	label := fmt.Appendf(nil, `{"pool":%q,"name":%q,"revision":%d}`, l.Pool, l.Name, l.Revision) // the names are visible ASCII
	return a.storeSecret(h, "remove-secret", &l, &secretRecord{PutSecret: PutSecret{Label: label}, By: h.Actor.Name, At: h.now()}), nil
}

func (a *applier) takeTurn(h *Header, b *TakeTurn) (*api.Turn, error) {
	key := poolKey(keySecret, b.Pool, b.Name)
	r := poolRecord[secretRecord](a.w.get(bucketSecrets, key))
	member := poolRecord[poolMemberRecord](a.w.get(bucketSecrets, poolKey(keyPoolMember, b.Pool, b.Member)))
	switch l := r.label(); {
	case l.Revision != b.Revision:
		return &api.Turn{}, nil
	case member.Key == nil || member.Removed != 0 || !slices.Contains(l.Members, b.Member):
		return nil, refuse(capability.CodeResourceDenied, "the secret is not sealed to such a member")
	case r.Ended || r.Turn != b.Member && (b.Ended || h.now() < r.TurnUntil):
		return &api.Turn{Ended: r.Ended}, nil
	}
	r.Turn, r.Ended = b.Member, b.Ended
	r.TurnUntil = max(r.TurnUntil, h.now()+min(max(b.Hold, turnLength.Milliseconds()), maxHold.Milliseconds()))
	a.w.put(bucketSecrets, key, encoded(r))
	action := "secret-turn"
	if b.Ended {
		action = "secret-ended"
	}
	a.audit(h, auditRecord{Action: action, Service: b.Pool, Secret: b.Name, Revision: b.Revision, Members: []string{b.Member}})
	return &api.Turn{Granted: !b.Ended, Ended: b.Ended}, nil
}

func (a *applier) addPoolMember(h *Header, b *AddPoolMember) error {
	fingerprint := api.PoolMember(*b).Fingerprint()
	key := poolKey(keyPoolMember, b.Pool, fingerprint)
	switch old := poolRecord[poolMemberRecord](a.w.get(bucketSecrets, key)); {
	case a.services[b.Pool] == nil:
		return errNoPool
	case len(b.Key) != 32 || !validText(b.Host):
		return refuse(api.CodeInvalid, "a member has a key of 32 bytes, and a host of 1 to 500")
	case old.Removed != 0:
		return refuse(api.CodeConflict, "this key was removed from the pool: the gateway needs a new one")
	case old.Key != nil:
		return nil
	case len(poolMembers(a.w.tx, poolKey(keyPoolMember, b.Pool, ""))) >= maxPoolMembers:
		return refuse(api.CodeConflict, "a pool has at most 32 members: remove those that are gone")
	}
	if err := a.roomInPool(keyPoolMember, b.Pool); err != nil {
		return err
	}
	a.changePool(b.Pool, key, &poolMemberRecord{AddPoolMember: *b})
	a.audit(h, auditRecord{Action: "add-pool-member", Service: b.Pool, Members: []string{fingerprint}, Detail: b.Host})
	return nil
}

func (a *applier) removePoolMember(h *Header, b *RemovePoolMember) error {
	key := poolKey(keyPoolMember, b.Pool, b.Fingerprint)
	r := poolRecord[poolMemberRecord](a.w.get(bucketSecrets, key))
	if r.Key == nil {
		return refuse(api.CodeNotFound, "no such member")
	}
	if r.Removed == 0 {
		r.Removed = h.now()
		a.changePool(b.Pool, key, r)
		a.audit(h, auditRecord{Action: "remove-pool-member", Service: b.Pool, Members: []string{b.Fingerprint}})
	}
	return nil
}

func poolMembers(tx *bolt.Tx, prefix []byte) (all []api.PoolMember) {
	prefixed(tx, bucketSecrets, prefix, func(_, v []byte) {
		if r := poolRecord[poolMemberRecord](v); r.Removed == 0 {
			all = append(all, api.PoolMember(r.AddPoolMember))
		}
	})
	return all
}

// loadSecrets checks a record of a snapshot.
func loadSecrets(k, v []byte) error {
	switch k[0] { // bbolt has no empty keys
	case keySecret:
		return decodeStrict(v, new(secretRecord))
	case keyPoolMember:
		return decodeStrict(v, new(poolMemberRecord))
	case keyPoolVersion:
		return nil
	}
	return errors.New("a record of an unknown kind")
}

// Hold reserves memory for an answer before the answer is made. It must not block.
type Hold func(bytes int64) error

// records reserves memory for a decoded and an encoded copy of the secrets with a prefix. It
// counts at most each bytes of a record.
func (hold Hold) records(tx *bolt.Tx, prefix []byte, each int) error {
	var n int64
	prefixed(tx, bucketSecrets, prefix, func(_, v []byte) { n += int64(min(len(v), each)) })
	return hold(n * 5 / 2)
}

// Secrets lists the members and the labels of all pools.
func (m *Machine) Secrets(hold Hold) (*api.SecretList, error) {
	list := new(api.SecretList)
	return list, m.view(func(tx *bolt.Tx) error {
		if err := hold.records(tx, []byte{keySecret}, maxLabel); err != nil {
			return err
		}
		list.Members = poolMembers(tx, []byte{keyPoolMember})
		prefixed(tx, bucketSecrets, []byte{keySecret}, func(_, v []byte) {
			r := poolRecord[secretRecord](v)
			list.Secrets = append(list.Secrets, api.SecretInfo{Label: r.label(), By: r.By, At: time.UnixMilli(r.At).UTC(), Ended: r.Ended})
		})
		return nil
	})
}

// WasPool reports whether a pool has ever changed. After an error it reports true.
func (m *Machine) WasPool(pool string) (was bool) {
	err := m.view(func(tx *bolt.Tx) error {
		was = tx.Bucket(bucketSecrets).Get(poolKey(keyPoolVersion, pool, "")) != nil
		return nil
	})
	return was || err != nil
}

// Pool returns a pool's members and sealed secrets, unless the pool still has the version known.
func (m *Machine) Pool(pool, known string, hold Hold) (*api.Pool, error) {
	cluster := m.Cluster()
	p := &api.Pool{BoundMillis: cluster.BoundMillis}
	return p, m.view(func(tx *bolt.Tx) error {
		p.Version = fmt.Sprintf("%d-%x", cluster.Incarnation, tx.Bucket(bucketSecrets).Get(poolKey(keyPoolVersion, pool, "")))
		if p.Version == known {
			return nil
		}
		if err := hold.records(tx, poolKey(keySecret, pool, ""), maxLabel+maxSecret); err != nil {
			return err
		}
		p.Members = poolMembers(tx, poolKey(keyPoolMember, pool, ""))
		prefixed(tx, bucketSecrets, poolKey(keySecret, pool, ""), func(_, v []byte) {
			r := poolRecord[secretRecord](v)
			p.Secrets = append(p.Secrets, api.SealedSecret{Label: r.label(), Sealed: r.Sealed})
		})
		return nil
	})
}
