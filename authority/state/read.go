package state

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// Sizes of pages in lists.
const (
	DefaultPage = 100
	MaxPage     = 500
	maxScan     = 20000 // records that are read for one page
)

// Cluster describes the cluster. ID is empty before Init.
type Cluster struct {
	ID          string
	Incarnation uint64
	BoundMillis int64
	Origin      string // of the audit log
	Key         uint32 // number of the cluster key in force
}

// AppliedIndex returns the index of the last entry in the state.
func (m *Machine) AppliedIndex() uint64 { return m.applied.Load() }

// read calls f with the index, under its lock. f must be quick and keep no reference.
func (m *Machine) read(f func(*memory)) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	f(m.mem)
}

// view calls f with a read transaction on the state file.
func (m *Machine) view(f func(*bolt.Tx) error) error {
	for {
		err := m.db.Load().View(f)
		if !errors.Is(err, bolterrors.ErrDatabaseNotOpen) || m.db.Load() == nil {
			return err
		}
		// A restore replaced the file between the two calls: use the new one. After Close there
		// is no new file, and the error is returned.
		if closed := m.db.Load().View(func(*bolt.Tx) error { return nil }); closed != nil {
			return closed
		}
	}
}

// Cluster returns the cluster's id, settings and present incarnation.
func (m *Machine) Cluster() (c Cluster) {
	m.read(func(mem *memory) {
		c = Cluster{mem.meta.Cluster, mem.meta.Incarnation, mem.meta.BoundMillis, mem.meta.Origin, mem.meta.ClusterKey}
	})
	return c
}

// Stamp returns the lowest stamp, in Unix milliseconds, that the next command may have.
func (m *Machine) Stamp() (ms int64) {
	m.read(func(mem *memory) { ms = mem.meta.MinStamp })
	return ms
}

// Clock returns the proposer's clock at the last command, in Unix milliseconds.
func (m *Machine) Clock() (ms int64) {
	m.read(func(mem *memory) { ms = mem.meta.MinStamp - mem.meta.Ahead })
	return ms
}

// Expired returns the latest end of any deleted revocation, in Unix milliseconds.
func (m *Machine) Expired() (ms int64) {
	m.read(func(mem *memory) { ms = mem.meta.Expired - 1 })
	return ms
}

// Overlong returns up to n tokens that end later than a token issued at now (Unix milliseconds)
// could. A clock that was ahead issued them. Tokens for the audience "writ" may last longer by
// slack (ms), because without them operators would lose access.
func (m *Machine) Overlong(now, slack int64, n int) (ids []capability.TokenID) {
	admin := nameHash(api.AdminAudience)
	m.read(func(mem *memory) {
		for i := range mem.tokens.slots {
			e := &mem.tokens.slots[i]
			ends := now + MaxTTL.Milliseconds()
			if e.audience == admin {
				ends = now + MaxAdminTTL.Milliseconds() + slack
			}
			if _, dead := mem.revoked.tokens[e.id]; e.used && e.notAfter > ends && !dead && len(ids) < n {
				ids = append(ids, e.id)
			}
		}
	})
	return ids
}

// Counts has the number of records of each kind.
type Counts struct {
	Tokens, Revocations, Services, Leases, Budgets int
	Audit                                          int64
}

// Counts returns the number of records of each kind.
func (m *Machine) Counts() (c Counts) {
	m.read(func(mem *memory) {
		c = Counts{len(mem.tokens.byID), mem.revoked.len(), len(mem.services), mem.leases, mem.budgets, mem.edge.Size()}
	})
	return c
}

// IssuedBy returns how many tokens in the registry a caller issued. It includes the tokens
// issued by credentials that the caller issued for itself.
func (m *Machine) IssuedBy(caller string) (n int) {
	m.read(func(mem *memory) {
		if i, ok := mem.tokens.issuerOf[issuerHash(caller)]; ok {
			n = mem.tokens.issuers[i].tokens
		}
	})
	return n
}

// AuditEdge returns the edge of the audit tree, and its index.
func (m *Machine) AuditEdge() (edge audit.Edge, index uint64) {
	m.read(func(mem *memory) { edge, index = mem.edge, mem.meta.Applied })
	return edge, index
}

// Remembers reports whether this same request was made before, with the same caller, id and
// body. The id alone proves nothing, because the caller chooses it. Another request with an
// earlier id is a new request.
func (m *Machine) Remembers(caller string, request capability.TokenID, body Digest) (made bool, err error) {
	if request == (capability.TokenID{}) {
		return false, nil
	}
	err = m.view(func(tx *bolt.Tx) error {
		if b := tx.Bucket(bucketRequests).Get(requestRecordKey(&Header{Request: request, Actor: Actor{Name: caller}})); b != nil {
			var r requestRecord
			mustDecode(b, &r)
			made = r.Body == body
		}
		return nil
	})
	return made, err
}

// SealedKeys returns the keys of a purpose by epoch.
func (m *Machine) SealedKeys(purpose string) (keys []SealedKey) {
	m.read(func(mem *memory) {
		for name, k := range mem.keys {
			if name.purpose == purpose {
				keys = append(keys, k)
			}
		}
	})
	slices.SortFunc(keys, func(a, b SealedKey) int { return int(int64(a.Epoch) - int64(b.Epoch)) })
	return keys
}

// SealedKey returns the key of a purpose and epoch, or nil.
func (m *Machine) SealedKey(purpose string, epoch uint32) (key *SealedKey) {
	m.read(func(mem *memory) {
		if k, ok := mem.keys[keyName{purpose, epoch}]; ok {
			key = &k
		}
	})
	return key
}

// Epochs returns the epochs in order.
func (m *Machine) Epochs() (epochs []EpochRecord) {
	m.read(func(mem *memory) { epochs = slices.Clone(mem.epochs) })
	return epochs
}

// Generations returns an audience's generations in order. It returns none if the audience was
// never rekeyed.
func (m *Machine) Generations(audience string) (gens []GenerationRecord) {
	m.read(func(mem *memory) { gens = mem.generations[audience] })
	return gens // the slice is replaced, never changed
}

// AllGenerations returns the generations of every audience that was rekeyed.
func (m *Machine) AllGenerations() (all map[string][]GenerationRecord) {
	m.read(func(mem *memory) { all = maps.Clone(mem.generations) })
	return all
}

// Service returns a service.
func (m *Machine) Service(name string) (s ServiceRecord, ok bool) {
	m.read(func(mem *memory) {
		if r := mem.services[name]; r != nil {
			s, ok = *r, true
		}
	})
	return s, ok
}

// Services returns the services by name.
func (m *Machine) Services() (all []ServiceRecord) {
	m.read(func(mem *memory) {
		for _, name := range sortedKeys(mem.services) {
			all = append(all, *mem.services[name])
		}
	})
	return all
}

// Registered returns the branch id of a registered token's issued tail, and its not-after (Unix
// ms). It reads only memory.
func (m *Machine) Registered(id capability.TokenID) (tail capability.BranchID, notAfter int64, ok bool) {
	m.read(func(mem *memory) {
		if e := mem.tokens.find(id); e != nil {
			tail, notAfter, ok = e.tail, e.notAfter, true
		}
	})
	return tail, notAfter, ok
}

// IsRevoked reports whether a registered token, or one of these points of its chain, is
// revoked. It reads only memory. It returns false for a token that is not registered.
func (m *Machine) IsRevoked(id capability.TokenID, branches []capability.BranchID) (revoked bool) {
	m.read(func(mem *memory) {
		if e := mem.tokens.find(id); e != nil {
			revoked = mem.isRevoked(e, branches)
		}
	})
	return revoked
}

// Revocations returns the set of revocations for verifiers. It is always the same set, and
// contains everything that this node has applied.
func (m *Machine) Revocations() *revocation.Set { return m.set }

// Token returns a token's record from the state file, or nil.
func (m *Machine) Token(id capability.TokenID) (*TokenRecord, error) {
	var r *TokenRecord
	err := m.view(func(tx *bolt.Tx) error {
		if b := tx.Bucket(bucketTokens).Get(id[:]); b != nil {
			r = new(TokenRecord)
			mustDecode(b, r)
		}
		return nil
	})
	return r, err
}

// TokenQuery selects tokens; empty fields select all.
type TokenQuery struct {
	Audience, Subject, Owner string
	Grants                   bool // only grants and run grants
}

// Tokens returns up to limit tokens, newest first, that are older than the cursor (zero: the
// newest). next is the cursor of the next page, or zero at the end. A page may be short or
// empty and still have a next page.
func (m *Machine) Tokens(q TokenQuery, cursor capability.TokenID, limit int) (page []*TokenRecord, next capability.TokenID, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketTokens).Cursor()
		var k, v []byte
		if cursor == (capability.TokenID{}) {
			k, v = c.Last()
		} else if k, _ = c.Seek(cursor[:]); k == nil {
			k, v = c.Last()
		} else {
			k, v = c.Prev()
		}
		for scanned := 0; k != nil; k, v = c.Prev() {
			if len(page) == limit || scanned == maxScan {
				if after, _ := c.Next(); after != nil { // back at the last record
					next = capability.TokenID(after)
				}
				return nil
			}
			scanned++
			r := new(TokenRecord)
			mustDecode(v, r)
			if (q.Audience == "" || q.Audience == r.Audience) && (q.Subject == "" || q.Subject == r.Subject) &&
				(q.Owner == "" || q.Owner == r.Owner) && (!q.Grants || len(r.Grant) > 0) {
				page = append(page, r)
			}
		}
		return nil
	})
	return page, next, err
}

// RevocationList returns up to limit revocations of a kind (empty: all), after the cursor
// (empty: the first). next is the cursor of the next page.
func (m *Machine) RevocationList(kind revocation.Kind, cursor string, limit int) (page []RevocationRecord, next string, err error) {
	prefix := ""
	if kind != "" {
		prefix = string(kind) + "\x00"
	}
	err = m.view(func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketRevocations).Cursor()
		k, v := c.Seek([]byte(max(prefix, cursor)))
		if cursor != "" && string(k) == cursor {
			k, v = c.Next()
		}
		last := ""
		for ; k != nil && strings.HasPrefix(string(k), prefix); k, v = c.Next() {
			if len(page) == limit {
				next = last
				return nil
			}
			var r RevocationRecord
			mustDecode(v, &r)
			page = append(page, r)
			last = string(k)
		}
		return nil
	})
	return page, next, err
}

// FeedSnapshot has all records of the feed that are still in force.
type FeedSnapshot struct {
	Index  uint64  // later events follow the snapshot
	Events []Event // without indexes
}

// FeedSnapshot returns all revocations in force. With registered, it also returns the
// registered tokens of these audiences.
func (m *Machine) FeedSnapshot(audiences []string, registered bool) (*FeedSnapshot, error) {
	s := new(FeedSnapshot)
	err := m.view(func(tx *bolt.Tx) error {
		if b := tx.Bucket(bucketMeta).Get(keyMeta); b != nil {
			var me meta
			mustDecode(b, &me)
			s.Index = me.Applied
		}
		return tx.Bucket(bucketRevocations).ForEach(func(_, v []byte) error {
			var r RevocationRecord
			mustDecode(v, &r)
			if r.About == "" || slices.Contains(audiences, r.About) {
				s.Events = append(s.Events, Event{Audience: r.About, Revoke: r.feed()})
			}
			return nil
		})
	})
	if err != nil || !registered {
		return s, err
	}
	// Memory may be slightly ahead of the transaction. Registering a token twice is harmless.
	names := make([]name16, len(audiences))
	for i, a := range audiences {
		names[i] = nameHash(a)
	}
	m.read(func(mem *memory) {
		for i := range mem.tokens.slots {
			e := &mem.tokens.slots[i]
			if at := slices.Index(names, e.audience); e.used && at >= 0 {
				s.Events = append(s.Events, Event{
					Audience: audiences[at], Issued: api.FeedIssued{Branch: e.tail, Expires: e.notAfter},
				})
			}
		}
	})
	return s, nil
}

// Through returns the index of the last entry in memory. Events and the other reads from memory
// are complete up to it. It is never lower than AppliedIndex.
func (m *Machine) Through() (index uint64) {
	m.read(func(mem *memory) { index = mem.events.through })
	return index
}

// PageSize checks the limit of a request for a page. 0 means DefaultPage.
func PageSize(limit int) (int, error) {
	if limit == 0 {
		return DefaultPage, nil
	}
	if limit < 0 || limit > MaxPage {
		return 0, &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("limit: 1 to %d", MaxPage)}
	}
	return limit, nil
}
