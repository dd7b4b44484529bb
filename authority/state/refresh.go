package state

import (
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// refreshGrace is how long a spent refresh token works once more, in case the answer was lost.
const refreshGrace = time.Minute

// ErrRefreshReused refuses a refresh token that was spent. The caller must revoke the grant.
var ErrRefreshReused = refuse(api.CodeConflict, "the refresh token was used before")

// rotation says which refresh tokens of a grant work. A refresh token has the id of the access
// token that it came with. The first exchange spends the grant's own id.
type rotation struct {
	Spent capability.TokenID   `cbor:"1,keyasint"` // the last one
	At    int64                `cbor:"2,keyasint"` // of its first use, Unix ms
	Next  []capability.TokenID `cbor:"3,keyasint"` // its one or two successors; the first to be used wins
}

func rotationKey(grant capability.TokenID) []byte { return join([]byte{'r'}, grant[:]) }

// spend returns a grant's rotation after a refresh at a time (Unix ms), without the new successor.
func spend(tx *bolt.Tx, grant, spent capability.TokenID, now int64) (*rotation, error) {
	r := &rotation{Next: []capability.TokenID{grant}}
	if b := tx.Bucket(bucketBroker).Get(rotationKey(grant)); b != nil {
		mustDecode(b, r)
	}
	switch {
	case slices.Contains(r.Next, spent):
		return &rotation{Spent: spent, At: now}, nil
	case spent == r.Spent && len(r.Next) == 1 && max(now-r.At, r.At-now) <= refreshGrace.Milliseconds():
		return r, nil
	}
	return nil, ErrRefreshReused
}

// refresh is issue for the result of an exchange. It also spends the refresh token, if there is one.
func (a *applier) refresh(h *Header, b *Issue) (*TokenRecord, error) {
	if b.Record.Refreshes == (capability.TokenID{}) {
		return a.issue(h, b)
	}
	after, err := spend(a.w.tx, h.Actor.Token, b.Record.Refreshes, h.now())
	if err != nil {
		return nil, err
	}
	r, err := a.issue(h, b)
	if err == nil {
		after.Next = append(after.Next, r.ID)
		a.w.put(bucketBroker, rotationKey(h.Actor.Token), encoded(after))
	}
	return r, err
}

// MayRefresh returns ErrRefreshReused if a refresh at a time (Unix ms) would get it.
func (m *Machine) MayRefresh(grant, spent capability.TokenID, now int64) error {
	return m.view(func(tx *bolt.Tx) error {
		_, err := spend(tx, grant, spent, now)
		return err
	})
}

// MadeBy returns the token that an actor's request made, or zero.
func (m *Machine) MadeBy(actor string, request capability.TokenID) (id capability.TokenID) {
	m.read(func(mem *memory) { id = mem.tokens.slots[mem.tokens.requests[requestKey(actor, request)]].id })
	return id
}
