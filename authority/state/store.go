package state

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	bolt "go.etcd.io/bbolt"
)

// The buckets of the state file hold all replicated data. A Machine's memory is an index over
// them, which load builds.
var (
	bucketMeta        = []byte("meta")        // see meta
	bucketTokens      = []byte("tokens")      // token id → TokenRecord
	bucketRevocations = []byte("revocations") // kind, revoked name or id → RevocationRecord
	bucketBudgets     = []byte("budgets")     // token id, branch → budget
	bucketLeases      = []byte("leases")      // token id, lease id → leaseRecord
	bucketLeaseTokens = []byte("leasetokens") // lease id → token id
	bucketLessees     = []byte("lessees")     // token id, branch, hash of the lessee → open leases
	bucketRequests    = []byte("requests")    // hash of actor and request id → requestRecord
	bucketServices    = []byte("services")    // name → ServiceRecord
	bucketKeys        = []byte("keys")        // purpose, 0, epoch → SealedKey
	bucketEpochs      = []byte("epochs")      // epoch → EpochRecord
	bucketGenerations = []byte("generations") // audience → []GenerationRecord
	bucketBroker      = []byte("broker")      // the first byte of a key names the type of its record

	buckets = [][]byte{bucketMeta, bucketTokens, bucketRevocations, bucketBudgets, bucketLeases, bucketLeaseTokens,
		bucketLessees, bucketRequests, bucketServices, bucketKeys, bucketEpochs, bucketGenerations, bucketAttest, bucketMembers, bucketSecrets, bucketBroker}
)

var keyMeta = []byte("meta")

// meta is the state's record about itself.
type meta struct {
	Applied     uint64 `cbor:"1,keyasint"` // Raft index of the last entry
	MinStamp    int64  `cbor:"2,keyasint"` // the lowest stamp that the next command may have
	Cluster     string `cbor:"3,keyasint"`
	Incarnation uint64 `cbor:"4,keyasint"`
	BoundMillis int64  `cbor:"5,keyasint"`
	Origin      string `cbor:"6,keyasint"`
	Edge        []byte `cbor:"7,keyasint"` // audit.Edge
	Content     Digest `cbor:"8,keyasint"`
	ClusterKey  uint32 `cbor:"9,keyasint,omitempty"`  // number of the cluster key in force
	Revived     int64  `cbor:"10,keyasint,omitempty"` // stamp of the last Revive: no calls can be leased on earlier tokens
	Ahead       int64  `cbor:"12,keyasint,omitempty"` // how far MinStamp is ahead of the last proposer's clock, in milliseconds
	Expired     int64  `cbor:"13,keyasint,omitempty"` // records that ended before this are deleted, Unix milliseconds

	// The work of Reach commands.
	Pass     pass   `cbor:"20,keyasint,omitzero"`
	NextPass pass   `cbor:"21,keyasint,omitzero"`
	Passes   uint64 `cbor:"22,keyasint,omitempty"` // complete ones
}

// mmapSize is the address space that a state file reserves, in bytes. It uses no memory. bbolt
// cannot move its map while a read transaction is open. So if a file outgrew the map, applying
// entries would have to wait until a snapshot is written.
const mmapSize = 16 << 30

// openFile creates an empty state file. It is never synced, because it can be rebuilt from the
// newest snapshot and the log, which are synced.
func openFile(path string) (*bolt.DB, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	db, err := bolt.Open(path, 0o600, &bolt.Options{
		NoSync: true, NoGrowSync: true, NoFreelistSync: true, FreelistType: bolt.FreelistMapType,
		InitialMmapSize: mmapSize,
	})
	if err != nil {
		return nil, fmt.Errorf("state file: %w", err)
	}
	err = db.Update(func(tx *bolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		db.Close()
		return nil, fmt.Errorf("state file: %w", err)
	}
	return db, nil
}

// wholeFile is called after all or much of a state file was read. Otherwise the pages would
// count as this process's resident memory: hundreds of megabytes of mere cache.
func wholeFile(tx *bolt.Tx) {
	unmapPages(tx.DB().Info().Data, uintptr(tx.Size()))
}

// writer is the transaction of one batch. With every write it updates content, the exclusive-or
// of the hashes of all records in the buckets except meta. So the hash of the whole state is
// available at every entry.
type writer struct {
	tx      *bolt.Tx
	content *Digest
}

// check stops the node if the state file fails. Once the file is behind the log, nothing in it
// can be trusted.
func check(err error) {
	if err != nil {
		panic("state file: " + err.Error())
	}
}

func (w writer) get(bucket, key []byte) []byte { return w.tx.Bucket(bucket).Get(key) }

// fill is how full a page stays when it is split. Nearly all keys begin with a time, so new
// records go to the end. The half page that bbolt would leave free would never be filled.
const fill = 0.9

func (w writer) put(bucket, key, value []byte) {
	if old := w.get(bucket, key); old != nil {
		w.content.mix(bucket, key, old)
	}
	w.add(bucket, key, value)
}

// add is like put, for a key that is known to be new.
func (w writer) add(bucket, key, value []byte) {
	b := w.tx.Bucket(bucket)
	b.FillPercent = fill
	w.content.mix(bucket, key, value)
	check(b.Put(key, value))
}

func (w writer) delete(bucket, key []byte) {
	b := w.tx.Bucket(bucket)
	if old := b.Get(key); old != nil {
		w.content.mix(bucket, key, old)
		check(b.Delete(key))
	}
}

// mix adds a record to the exclusive-or of all records, or removes it. Every record has its own
// key, so no two cancel each other.
func (d *Digest) mix(bucket, key, value []byte) {
	var space [1024]byte
	b := append(space[:0], byte(len(bucket)))
	b = append(b, bucket...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
	b = append(b, key...)
	b = append(b, value...)
	sum := sha256.Sum256(b)
	for i := range d {
		d[i] ^= sum[i]
	}
}

// prefixed calls f for every key of the bucket that begins with prefix. f must not change the
// bucket.
func prefixed(tx *bolt.Tx, bucket, prefix []byte, f func(key, value []byte)) {
	c := tx.Bucket(bucket).Cursor()
	for k, v := c.Seek(prefix); k != nil && len(k) >= len(prefix) && string(k[:len(prefix)]) == string(prefix); k, v = c.Next() {
		f(k, v)
	}
}

// deletePrefixed deletes every key of the bucket that begins with prefix, and returns their
// number. If first is not nil, it is called with each record before the deletion.
func (w writer) deletePrefixed(bucket, prefix []byte, first func(key, value []byte)) int {
	var keys [][]byte
	prefixed(w.tx, bucket, prefix, func(k, v []byte) {
		keys = append(keys, append([]byte(nil), k...))
		if first != nil {
			first(k, v)
		}
	})
	for _, k := range keys {
		w.delete(bucket, k)
	}
	return len(keys)
}

func join(parts ...[]byte) []byte {
	n := 0
	for _, p := range parts {
		n += len(p)
	}
	b := make([]byte, 0, n)
	for _, p := range parts {
		b = append(b, p...)
	}
	return b
}
