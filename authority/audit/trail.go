package audit

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
)

// Trail is a node's audit log through all incarnations. It implements state.AuditSink: it
// opens the files when the state names the log's origin. Each incarnation has its own
// directory, named by its number.
type Trail struct {
	dir   string
	peers Peers
	ended sync.Mutex // held while the log of an earlier incarnation is open

	mu  sync.Mutex
	log *Log // guarded by mu; nil until the origin is known
}

// NewTrail returns the trail in a directory. It fetches missing records from peers, which may
// be nil.
func NewTrail(dir string, peers Peers) *Trail { return &Trail{dir: dir, peers: peers} }

// Open implements state.AuditSink.
func (t *Trail) Open(origin string, edge Edge) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.log != nil && t.log.Origin() != origin {
		err := errors.Join(t.log.Sync(), t.log.Close())
		t.log = nil
		if err != nil {
			return err
		}
	}
	if t.log == nil {
		log, err := Open(filepath.Join(t.dir, originDir(origin)), origin)
		if err != nil {
			return err
		}
		t.log = log
	}
	err := t.log.Reconcile(edge)
	if errors.Is(err, ErrBehind) && t.peers != nil {
		if err := t.peers.fetch(t.log, edge); err != nil {
			return err
		}
		return t.log.Reconcile(edge)
	}
	return err
}

// originDir returns the last element of an origin: the number of the incarnation.
func originDir(origin string) string {
	incarnation := origin[strings.LastIndexByte(origin, '/')+1:]
	if _, err := strconv.ParseUint(incarnation, 10, 64); err != nil {
		return "0"
	}
	return incarnation
}

// Log returns the log of the current incarnation. Before Open, the error is ErrClosed.
func (t *Trail) Log() (*Log, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.log == nil {
		return nil, ErrClosed
	}
	return t.log, nil
}

// Append implements state.AuditSink.
func (t *Trail) Append(index uint64, records ...[]byte) error {
	log, err := t.Log()
	if err != nil {
		return err
	}
	return log.Append(index, records...)
}

// Sync implements state.AuditSink.
func (t *Trail) Sync() error {
	log, err := t.Log()
	if errors.Is(err, ErrClosed) {
		return nil // nothing was appended
	}
	return log.Sync()
}

// Close syncs and closes the log.
func (t *Trail) Close() error {
	log, err := t.Log()
	if err != nil {
		return nil
	}
	return errors.Join(log.Sync(), log.Close())
}

// Incarnation returns the number of the log's incarnation.
func (l *Log) Incarnation() uint64 {
	n, _ := strconv.ParseUint(originDir(l.origin), 10, 64)
	return n
}

// Earliest calls read with the earliest log on this node that is of the incarnation or a later one.
// current is false for a log that has ended. Such a log is open only during the call.
func (t *Trail) Earliest(incarnation uint64, read func(log *Log, current bool) error) error {
	log, err := t.Log()
	if err != nil {
		return err
	}
	earliest := log.Incarnation()
	if incarnation < earliest {
		dirs, err := os.ReadDir(t.dir)
		if err != nil {
			return err
		}
		for _, dir := range dirs {
			if n, err := strconv.ParseUint(dir.Name(), 10, 64); err == nil && n >= incarnation {
				earliest = min(earliest, n)
			}
		}
	}
	if earliest == log.Incarnation() {
		return read(log, true)
	}
	t.ended.Lock()
	defer t.ended.Unlock()
	if log, err = OpenExisting(filepath.Join(t.dir, strconv.FormatUint(earliest, 10))); err != nil {
		return fmt.Errorf("audit log of incarnation %d: %w", earliest, err)
	}
	return errors.Join(read(log, false), log.Close())
}
