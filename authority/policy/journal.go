package policy

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
)

// Kept is the number of decisions that a node keeps, unless they take more than 16 MiB.
const Kept = 10_000

const (
	maxJournal  = 16 << 20  // bytes of each of the two files
	maxBuffered = 64 << 10  // bytes that a crash can lose
	maxPage     = 256 << 10 // bytes
)

// Entry is a decision with its input, as a node keeps it.
type Entry struct {
	Verdict
	Failure string          `json:"failure,omitempty"` // the cause, if the policy gave no valid answer
	Input   json.RawMessage `json:"input,omitempty"`
}

// journal keeps the last entries, one in each line. A full file replaces the file before it.
// Nothing is synced: the audit log is the record, and the journal only helps authors of policies.
type journal struct {
	path    string
	hasRoom func() bool

	mu       sync.Mutex
	counted  bool // lines and size include the file of an earlier start
	lines    int
	size     int
	buffered []byte
	dropped  uint64 // bytes before the older file; a cursor counts from there
}

func (j *journal) older() string { return j.path + ".1" }

func (j *journal) add(e *Entry) error {
	// The input is JSON already. Marshal would scan it again.
	line, err := json.Marshal(&Entry{Verdict: e.Verdict, Failure: e.Failure})
	if err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.buffered = append(append(j.buffered, line[:len(line)-1]...), `,"input":`...)
	j.buffered = append(append(j.buffered, e.Input...), "}\n"...)
	if len(j.buffered) < maxBuffered {
		return nil
	}
	return j.flush()
}

// flush writes the buffered entries, or drops them if it cannot. The caller holds mu.
func (j *journal) flush() error {
	b := j.buffered
	j.buffered = b[:0]
	if len(b) == 0 || !j.hasRoom() {
		return nil
	}
	if !j.counted {
		old, err := os.ReadFile(j.path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if len(old) > 0 && old[len(old)-1] != '\n' {
			b = append([]byte{'\n'}, b...) // end a torn line
		}
		j.lines, j.size = bytes.Count(old, []byte{'\n'}), len(old)
	}
	j.counted = false // until the write has succeeded
	if j.lines >= Kept || j.size+len(b) > maxJournal {
		if info, err := os.Stat(j.older()); err == nil {
			j.dropped += uint64(info.Size())
		}
		if err := os.Rename(j.path, j.older()); err != nil {
			return err
		}
		j.lines, j.size = 0, 0
	}
	f, err := os.OpenFile(j.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	j.lines, j.size, j.counted = j.lines+bytes.Count(b, []byte{'\n'}), j.size+len(b), err == nil
	return errors.Join(err, f.Close())
}

// page returns entries from a cursor on, and the next cursor. That is 0 after the last entry.
func (j *journal) page(cursor uint64, limit int) (entries []string, next uint64, err error) {
	b, cursor, more, err := j.read(cursor)
	if err != nil {
		return nil, 0, err
	}
	entries, next = []string{}, cursor
	for line := range bytes.Lines(b) {
		if len(entries) == limit || next > cursor && line[len(line)-1] != '\n' {
			return entries, next, nil
		}
		if next += uint64(len(line)); line[0] == '{' && json.Valid(line) {
			entries = append(entries, string(bytes.TrimSpace(line)))
		}
	}
	if !more {
		next = 0
	}
	return entries, next, nil
}

// read returns up to maxPage bytes of one file, their position, and whether more may follow.
func (j *journal) read(cursor uint64) (b []byte, at uint64, more bool, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.flush(); err != nil {
		return nil, 0, false, err
	}
	at = max(cursor, j.dropped)
	path, offset := j.path, int64(at-j.dropped)
	if info, err := os.Stat(j.older()); err == nil {
		if offset < info.Size() {
			path = j.older()
		} else {
			offset -= info.Size()
		}
	}
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, at, false, nil
	} else if err != nil {
		return nil, 0, false, err
	}
	defer f.Close()
	b, err = io.ReadAll(io.NewSectionReader(f, offset, maxPage))
	return b, at, path != j.path || len(b) == maxPage, err
}

func (j *journal) close() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.flush()
}
