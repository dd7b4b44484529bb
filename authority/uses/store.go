package uses

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/atomicfile"
)

// kind is a class of rows. Kinds are in the names of files, so their numbers are permanent.
type kind int

const (
	kindCalls kind = iota
	kindNameless
	kindRefusals
	kindWrites
	kinds
)

func kindOf(u *api.Use) kind {
	switch {
	case u.Subject == "":
		return kindNameless
	case u.Refused(), u.Waits():
		return kindRefusals
	case isWrite(u):
		return kindWrites
	}
	return kindCalls
}

// half returns the half of the store that a kind uses. Refusals and writes have one to themselves.
func (k kind) half() int { return int(k / kindRefusals) }

// stream names the files of one kind from one service. When a half is full, its largest stream
// loses its oldest file, so a flood pushes out only its own rows.
type stream struct {
	kind    kind
	service uint64 // a hash of its name
}

const (
	fileName  = "%016d-%d-%016x-%d-%d.uses" // number, kind, service, allowed period
	halfFiles = 1 << 14
)

type file struct {
	stream
	number  uint64
	allowed period // for the times of its rows

	// The store's mutex guards these fields.
	size  int64
	times period // of its rows; allowed until the file has been read
	marks *marks // nil until the file has been read
	gone  bool
}

func (f *file) name() string {
	return fmt.Sprintf(fileName, f.number, f.kind, f.service, f.allowed.first, f.allowed.last)
}

// note adds blocks to the file's summary.
func (f *file) note(blocks ...block) {
	if f.marks == nil {
		f.marks, f.times = new(marks), period{math.MaxInt64, 0}
	}
	for _, b := range blocks {
		f.times = f.times.with(b.period())
		for m := range b.marks {
			f.marks.add(m)
		}
	}
}

type usage struct{ bytes, files int64 }

// store is the files of one node. It does not sync them: the second keeper is the other copy.
type store struct {
	codec
	dir  string
	keep time.Duration
	most int64 // bytes
	log  *slog.Logger

	mu    sync.Mutex
	files []*file          // oldest first
	open  map[stream]*file // never a file of an earlier start, whose end may be torn
	used  [2]usage
	next  uint64
}

func openStore(cfg *Config) (*store, error) {
	s := &store{codec: newCodec(), dir: cfg.Dir, keep: cfg.Keep, most: cfg.MaxBytes, log: cfg.Logger, open: make(map[stream]*file)}
	entries, err := os.ReadDir(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		f := new(file)
		_, err := fmt.Sscanf(e.Name(), fileName, &f.number, &f.kind, &f.service, &f.allowed.first, &f.allowed.last)
		if err != nil || f.name() != e.Name() || f.kind < 0 || f.kind >= kinds {
			if strings.Contains(e.Name(), ".uses") { // left by a crash during a rewrite
				_ = os.Remove(filepath.Join(s.dir, e.Name()))
			}
			continue
		}
		info, err := e.Info()
		if err != nil {
			return nil, err
		}
		f.times = f.allowed
		s.list(f)
		s.resize(f, info.Size())
	}
	return s, nil
}

func (s *store) path(f *file) string { return filepath.Join(s.dir, f.name()) }

func (s *store) list(f *file) {
	s.files, s.next = append(s.files, f), f.number+1
	s.used[f.kind.half()].files++
}

func (s *store) resize(f *file, size int64) {
	s.used[f.kind.half()].bytes += size - f.size
	f.size = size
}

func (s *store) size() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.used[0].bytes + s.used[1].bytes
}

// add stores up to blockRows rows of one service. free is the disk's free space in bytes.
func (s *store) add(rows []api.Use, free int64) error {
	var byKind [kinds][]*api.Use
	for i := range rows {
		k := kindOf(&rows[i])
		byKind[k] = append(byKind[k], &rows[i])
	}
	service := sha256.Sum256([]byte(rows[0].Service))
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, rows := range byKind {
		if len(rows) == 0 {
			continue
		}
		if err := s.write(stream{kind(k), binary.BigEndian.Uint64(service[:])}, s.newBlock(rows)); err != nil {
			return err
		}
	}
	return s.shrink(free)
}

func (s *store) write(to stream, b block) error {
	f, p := s.open[to], b.period()
	if f == nil || f.size >= min(s.most/64, 2<<20) || f.allowed.with(p) != f.allowed {
		if err := os.MkdirAll(s.dir, 0o700); err != nil {
			return err
		}
		span := min(s.keep/8, 24*time.Hour)
		f = &file{stream: to, number: s.next, allowed: period{max(0, p.first-maxAge.Milliseconds()), p.last + span.Milliseconds()}}
	}
	delete(s.open, to) // no block may follow a torn one
	out, err := os.OpenFile(s.path(f), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	if f.number == s.next {
		s.list(f)
	}
	n, err := out.Write(b)
	s.resize(f, f.size+int64(n))
	f.note(b)
	if err = errors.Join(err, out.Close()); err == nil {
		s.open[to] = f
	}
	return err
}

// shrink deletes files until the store is within its bounds. On a small disk the store takes no
// more than it leaves free, because the logs need the space more.
func (s *store) shrink(free int64) error {
	most := min(s.most, max(minFree, free/2+(s.used[0].bytes+s.used[1].bytes)/2))
	for half := range s.used {
		for u := &s.used[half]; u.bytes > most/2 || u.files > halfFiles; {
			if err := s.remove(s.oldestOfLargest(half, u.files > halfFiles)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *store) oldestOfLargest(half int, byNumber bool) (oldest *file) {
	sizes, largest := make(map[stream]int64), int64(0)
	for _, f := range slices.Backward(s.files) {
		if f.kind.half() != half {
			continue
		}
		if sizes[f.stream]++; !byNumber {
			sizes[f.stream] += f.size
		}
		if sizes[f.stream] >= largest {
			largest, oldest = sizes[f.stream], f
		}
	}
	return oldest
}

func (s *store) remove(f *file) error {
	if err := os.Remove(s.path(f)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if s.open[f.stream] == f {
		delete(s.open, f.stream)
	}
	s.resize(f, 0)
	s.used[f.kind.half()].files--
	f.gone = true
	s.files = slices.DeleteFunc(s.files, func(f *file) bool { return f.gone })
	return nil
}

// expire deletes the files whose rows are all too old.
func (s *store) expire(now time.Time, free int64) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range slices.Clone(s.files) {
		if f.times.last < now.Add(-s.keep).UnixMilli() {
			err = cmp.Or(s.remove(f), err)
		}
	}
	return cmp.Or(s.shrink(free), err)
}

// candidate is a file, with the times of its rows when it was found.
type candidate struct {
	*file
	period
}

// find returns the files that may have rows of a period with one of the marks. nil: any mark.
func (s *store) find(p period, wanted *marks) (found []candidate) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.files {
		if f.times.overlaps(p) && (wanted == nil || f.marks == nil || f.marks.overlap(wanted)) {
			found = append(found, candidate{f, f.times})
		}
	}
	return found
}

// read returns the blocks of a file, or none if it was deleted meanwhile.
func (s *store) read(f *file) ([]block, error) {
	data, err := os.ReadFile(s.path(f))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	blocks, whole := blocksOf(data)
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.marks == nil {
		if f.note(blocks...); !whole {
			s.log.Warn("a file of uses is damaged; only its intact blocks are read", "file", s.path(f))
		}
	}
	return blocks, nil
}

// rewrite replaces a file by one without the rows that drop selects, and without damaged blocks.
func (s *store) rewrite(f *file, wanted *marks, drop func(*api.Use) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	data, err := os.ReadFile(s.path(f))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var out []byte
	blocks, _ := blocksOf(data)
	for _, b := range blocks {
		if !b.mayHave(wanted) {
			out = append(out, b...)
			continue
		}
		var kept []*api.Use
		_ = s.each(b, func(u *api.Use, _ []byte) { // unreadable rows go too
			if !drop(u) {
				kept = append(kept, new(*u))
			}
		})
		if len(kept) > 0 {
			out = append(out, s.newBlock(kept)...)
		}
	}
	if len(out) == 0 {
		return s.remove(f)
	}
	if !slices.Equal(out, data) {
		if err := atomicfile.Replace(s.path(f), out); err != nil {
			return err
		}
	}
	s.resize(f, int64(len(out)))
	blocks, _ = blocksOf(out)
	f.marks = nil
	f.note(blocks...)
	return nil
}
