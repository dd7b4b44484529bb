package state

import (
	"bytes"
	"cmp"
	"math"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
)

const (
	keyCursor  = "x" // in bucketBroker, before an export's name: cursorRecord
	maxCursors = 64
)

// Cursor names the next audit record that an export has to send.
type Cursor struct {
	Incarnation uint64 `cbor:"1,keyasint"` // 0: the export has sent nothing
	Next        int64  `cbor:"2,keyasint"`
}

// Before reports whether c is earlier than d.
func (c Cursor) Before(d Cursor) bool {
	return cmp.Or(cmp.Compare(c.Incarnation, d.Incarnation), cmp.Compare(c.Next, d.Next)) < 0
}

// MoveCursor moves an export's cursor forward. It writes no audit record, since exporting that
// record would move the cursor again.
type MoveCursor struct {
	Export string `cbor:"1,keyasint"`
	To     Cursor `cbor:"2,keyasint"`
}

type cursorRecord struct {
	At    Cursor `cbor:"1,keyasint"`
	Moved uint64 `cbor:"2,keyasint"` // index of the log
}

func (a *applier) moveCursor(h *Header, b *MoveCursor) error {
	if h.Actor.Name != SystemActor || !validText(b.Export) || b.To.Next < 0 || (Cursor{a.meta.Incarnation, a.edge.Size()}).Before(b.To) {
		return refuse(api.CodeInvalid, "only a node moves a cursor, and only within the audit log")
	}
	if !cursorIn(a.w.tx, b.Export).Before(b.To) {
		return nil
	}
	a.w.put(bucketBroker, []byte(keyCursor+b.Export), encoded(&cursorRecord{b.To, a.index}))
	var idlest []byte
	n, moved := 0, uint64(math.MaxUint64)
	prefixed(a.w.tx, bucketBroker, []byte(keyCursor), func(k, v []byte) {
		var r cursorRecord
		mustDecode(v, &r)
		if n++; r.Moved < moved {
			idlest, moved = bytes.Clone(k), r.Moved
		}
	})
	if n > maxCursors {
		a.w.delete(bucketBroker, idlest)
	}
	return nil
}

func cursorIn(tx *bolt.Tx, export string) Cursor {
	var r cursorRecord
	if b := tx.Bucket(bucketBroker).Get([]byte(keyCursor + export)); b != nil {
		mustDecode(b, &r)
	}
	return r.At
}

// Cursor returns the cursor of an export.
func (m *Machine) Cursor(export string) (c Cursor, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		c = cursorIn(tx, export)
		return nil
	})
	return c, err
}
