package state

import (
	"bytes"
	"encoding/binary"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// maxExpired bounds the tokens, the revocations and the requests that one Expire deletes, each
// on its own. Otherwise a long command would delay the ones after it. The next Expire deletes
// the rest.
const maxExpired = 4096

// keepParents is how long an ended token's record stays while the registry has tokens that came
// from it, so that revoking it reaches them. A service's credentials outlive the ones that they
// were renewed from.
const keepParents = MaxAdminTTL

// deletable returns a test whether an Expire of t (Unix ms) deletes a token's record. The record
// of a credential also stays while a join secret or a join token that it made can be used.
func (m *memory) deletable(t int64) func(*tokenEntry) bool {
	var parents []*Parent
	for _, s := range m.services {
		if s.JoinHash != (Digest{}) {
			parents = append(parents, s.Maker)
		}
	}
	for _, r := range m.cluster.joins {
		parents = append(parents, r.Maker)
	}
	makers := make(map[capability.TokenID]bool)
	for _, p := range parents {
		if p != nil {
			makers[p.Token] = true
		}
	}
	return func(e *tokenEntry) bool {
		return e.used && e.keep < t && !makers[e.id] && (e.child == 0 || e.notAfter+keepParents.Milliseconds() < t && !m.reaching())
	}
}

// Expire deletes all records that ended before T. Result: *ExpireResult.
type Expire struct {
	T int64 `cbor:"1,keyasint"` // Unix ms
}

// ExpireResult counts the deleted records. There may be more to delete: one command deletes a
// limited number, and a token's record goes after those of the tokens that came from it.
type ExpireResult struct{ Tokens, Revocations, Leases, Services, Requests int }

// expire deletes the records that ended before T. Only this command deletes them, because the
// state reads no clock.
func (a *applier) expire(h *Header, b *Expire) (*ExpireResult, error) {
	if h.Actor.Name != SystemActor || b.T > h.now() {
		return nil, refuse(api.CodeInvalid, "only ended records expire")
	}
	a.meta.Expired = max(a.meta.Expired, b.T)
	var r ExpireResult
	r.Tokens, r.Leases = a.expireTokens(b.T)
	r.Revocations = a.expireRevocations(b.T)
	r.Requests = a.expireRequests(b.T)
	for _, name := range sortedKeys(a.services) {
		// A service that never used its join secret is deleted together with it.
		if s := a.services[name]; !s.Joined && s.JoinUntil < b.T {
			a.w.delete(bucketServices, []byte(name))
			delete(a.services, name)
			r.Services++
		}
	}
	a.expireUsed(b.T)
	a.deleteApprovals(endedApprovals(a.w.tx, b.T))
	a.expireChallenges(b.T)
	a.expireJoinTokens(b.T)
	keys := a.expireKeys(b.T)
	if went := (ExpireResult{Requests: r.Requests}); r != went || keys {
		a.audit(h, auditRecord{
			Action: "expire", NotAfter: b.T,
			Expired: &expiredCounts{r.Tokens, r.Revocations, r.Leases, r.Services, r.Requests},
		})
	}
	return &r, nil
}

// Due reports whether an Expire of T would delete anything. If that changes before the command
// is applied, there is no harm.
func (m *Machine) Due(t int64) (due bool, err error) {
	m.read(func(mem *memory) { due = mem.due(t) })
	if due {
		return true, nil
	}
	err = m.view(func(tx *bolt.Tx) error {
		due = dueOnFile(tx, t)
		return nil
	})
	return due, err
}

// due is the part of Due that needs only the index.
func (m *memory) due(t int64) bool {
	deletable := m.deletable(t)
	for i := range m.tokens.slots {
		if deletable(&m.tokens.slots[i]) {
			return true
		}
	}
	for _, expires := range m.revoked.tokens {
		if expires < t {
			return true
		}
	}
	for _, expires := range m.revoked.branches {
		if expires < t {
			return true
		}
	}
	for _, token := range m.cluster.joins {
		if token.Until < t {
			return true
		}
	}
	for _, name := range sortedKeys(m.services) {
		if s := m.services[name]; !s.Joined && s.JoinUntil < t {
			return true
		}
	}
	if len(m.epochs) > 1 && m.epochs[0].Until != 0 && m.epochs[0].Until < t {
		return true
	}
	for _, audience := range sortedKeys(m.generations) {
		if g := m.generations[audience]; len(g) > 1 && g[0].Until != 0 && g[0].Until < t {
			return true
		}
	}
	return false
}

// dueOnFile is the part of Due that needs the state file.
func dueOnFile(tx *bolt.Tx, t int64) (due bool) {
	for _, kind := range rareRevocations {
		prefixed(tx, bucketRevocations, kind.Prefix(), func(_, v []byte) {
			var r RevocationRecord
			mustDecode(v, &r)
			due = due || r.Expires < t
		})
	}
	due = due || len(endedApprovals(tx, t)) > 0
	// Requests and challenges are sorted by the time when they end.
	if k, _ := tx.Bucket(bucketRequests).Cursor().First(); k != nil && requestEnded(k, t) {
		return true
	}
	k, _ := tx.Bucket(bucketAttest).Cursor().Seek([]byte{keyChallenge})
	return due || k != nil && bytes.Compare(k, challengeKey(max(t, 0), ChallengeID{})) < 0
}

// rareRevocations are the kinds that the index holds by hash. They are few, so their ends are
// read from the records.
var rareRevocations = []revocation.Kind{revocation.Subject, revocation.Holder, revocation.Device, revocation.Audience, revocation.Epoch}

// requestEnded reports whether a request's id has left the window. The key begins with the id.
func requestEnded(key []byte, t int64) bool {
	return capability.TokenID(key[:16]).Millis() < t-RequestWindow.Milliseconds()
}

// least collects the maxExpired smallest keys. The order in which they arrive does not matter:
// a restored node has another order in its index.
type least struct {
	keys [][]byte
	most []byte // upper limit of the collected keys; nil: not known yet
	key  []byte // buffer for the present key
}

// add adds the key prefix+name.
func (l *least) add(prefix string, name []byte) {
	l.key = append(append(l.key[:0], prefix...), name...)
	if l.most != nil && bytes.Compare(l.key, l.most) > 0 {
		return
	}
	l.keys = append(l.keys, bytes.Clone(l.key))
	if len(l.keys) == 2*maxExpired {
		l.most = l.sorted()[maxExpired-1]
	}
}

// sorted returns the collected keys in order.
func (l *least) sorted() [][]byte {
	slices.SortFunc(l.keys, bytes.Compare)
	l.keys = l.keys[:min(len(l.keys), maxExpired)]
	return l.keys
}

func (a *applier) expireTokens(t int64) (tokens, leases int) {
	var ids least
	deletable := a.deletable(t)
	for i := range a.tokens.slots {
		if e := &a.tokens.slots[i]; deletable(e) {
			ids.add("", e.id[:])
		}
	}
	todo := ids.sorted()
	for i := 0; i < len(todo) && tokens < maxExpired; {
		id := capability.TokenID(todo[i])
		e := a.tokens.find(id)
		if e == nil {
			i++ // it went with its last child
			continue
		}
		tokens++
		parent := e.parent
		if e.budgets > 0 {
			n := a.w.deletePrefixed(bucketLeases, id[:], func(k, _ []byte) { a.w.delete(bucketLeaseTokens, k[16:]) })
			leases += n
			a.leases -= n
			a.w.deletePrefixed(bucketLessees, id[:], nil)
			a.budgets -= a.w.deletePrefixed(bucketBudgets, id[:], nil)
		}
		if e.grant {
			a.w.delete(bucketBroker, rotationKey(id))
		}
		a.dropSignIn(id)
		a.w.delete(bucketTokens, id[:])
		a.tokens.remove(id)
		if p := &a.tokens.slots[parent]; parent != 0 && deletable(p) {
			todo[i] = bytes.Clone(p.id[:]) // next
		} else {
			i++
		}
	}
	return tokens, leases
}

func (a *applier) expireRevocations(t int64) int {
	if a.reaching() {
		t = min(t, a.meta.Pass.Since) // a pass finds tokens by the revocations of their parents
	}
	r := &a.revoked
	var ended least
	token, branch := string(revocation.Token.Prefix()), string(revocation.Branch.Prefix())
	for id, expires := range r.tokens {
		if expires < t {
			ended.add(token, id[:])
		}
	}
	for b, expires := range r.branches {
		if expires < t {
			ended.add(branch, b[:])
		}
	}
	for _, kind := range rareRevocations {
		prefixed(a.w.tx, bucketRevocations, kind.Prefix(), func(k, v []byte) {
			var rec RevocationRecord
			if mustDecode(v, &rec); rec.Expires < t {
				ended.add("", k)
			}
		})
	}
	keys := ended.sorted()
	for _, k := range keys {
		var rec RevocationRecord
		mustDecode(a.w.get(bucketRevocations, k), &rec)
		a.w.delete(bucketRevocations, k)
		r.remove(&rec)
	}
	if len(keys) > 0 {
		a.set.Expire(t - 1)
	}
	return len(keys)
}

// expireRequests deletes requests whose ids have left the window. Their keys begin with the
// id's time.
func (a *applier) expireRequests(t int64) int {
	var keys [][]byte
	c := a.w.tx.Bucket(bucketRequests).Cursor()
	for k, _ := c.First(); k != nil && len(keys) < maxExpired; k, _ = c.Next() {
		if !requestEnded(k, t) {
			break
		}
		keys = append(keys, append([]byte(nil), k...))
	}
	for _, k := range keys {
		a.w.delete(bucketRequests, k)
	}
	return len(keys)
}

// expireKeys deletes the master keys of epochs, and the generations, that no longer verify
// tokens. It keeps the last of each, which sets the next number.
func (a *applier) expireKeys(t int64) (changed bool) {
	for len(a.epochs) > 1 && a.epochs[0].Until != 0 && a.epochs[0].Until < t {
		n := a.epochs[0].Epoch
		a.w.delete(bucketEpochs, binary.BigEndian.AppendUint32(nil, n))
		a.deleteKey(PurposeMaster, n)
		a.epochs = slices.Clone(a.epochs[1:])
		changed = true
	}
	for _, audience := range sortedKeys(a.generations) {
		gens := a.generations[audience]
		n := 0
		for n < len(gens)-1 && gens[n].Until != 0 && gens[n].Until < t {
			n++
		}
		if n > 0 {
			a.putGenerations(audience, slices.Clone(gens[n:]))
			changed = true
		}
	}
	return changed
}
