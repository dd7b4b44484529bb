package watch

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/internal/detect"
)

const (
	checkEvery = 10 * time.Second // for a change of the voters
	keepEvery  = 10 * time.Minute // between two saves, and two copies to a node
	page       = 256              // profiles in one write or call: at most 1 MiB
)

// KeepProfiles saves the profiles and copies them to their other keepers, until ctx ends. After a change
// of the voters it copies all of them; otherwise those with new calls.
func (w *Watcher) KeepProfiles(ctx context.Context) {
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	var voters []string
	copied := make(map[string]int64) // by node, Unix ms
	for ticks := time.Duration(1); ctx.Err() == nil; ticks++ {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		due := ticks%(keepEvery/checkEvery) == 0
		if due || ctx.Err() != nil {
			if err := w.save(); err != nil {
				w.cfg.Log.Warn("saving the detectors' profiles failed", "error", err)
			}
		}
		if present := w.cfg.Voters(); !slices.Equal(present, voters) {
			voters = present
			clear(copied)
		}
		for _, node := range voters {
			since, once := copied[node]
			if now := w.cfg.Now(); node != w.cfg.Node && ctx.Err() == nil && (due || !once) && w.copyTo(ctx, node, min(since, now)) == nil {
				copied[node] = now
			}
		}
	}
}

func (w *Watcher) copyTo(ctx context.Context, node string, since int64) error {
	keeps := func(k detect.Key) bool { return slices.Contains(w.cfg.Keepers(k.Watched.Subject), node) }
	return w.encode(since, keeps, func(b []byte) error {
		ctx, cancel := context.WithTimeout(ctx, sendTimeout)
		defer cancel()
		return w.cfg.Copy(ctx, node, b)
	})
}

// encode passes the wanted profiles with calls since a time to write, in pages of a CBOR sequence.
func (w *Watcher) encode(since int64, wanted func(detect.Key) bool, write func([]byte) error) error {
	w.mu.Lock()
	all := w.engine.Keys(since)
	w.mu.Unlock()
	for keys := range slices.Chunk(all, page) {
		if keys = slices.DeleteFunc(keys, func(k detect.Key) bool { return !wanted(k) }); len(keys) == 0 {
			continue
		}
		w.mu.Lock()
		learned := w.engine.Learned(keys)
		w.mu.Unlock()
		var b bytes.Buffer
		for i := range learned {
			if err := cbor.MarshalToBuffer(&learned[i], &b); err != nil {
				return err
			}
		}
		if err := write(b.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

// Adopt takes over the profiles that another node has sent.
func (w *Watcher) Adopt(r io.Reader) error {
	for d := cbor.NewDecoder(r); ; {
		var l detect.Learned
		if err := d.Decode(&l); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		w.mu.Lock()
		w.engine.Adopt(l, w.cfg.Now())
		w.unsaved = true
		w.mu.Unlock()
	}
}

// Forget deletes the profiles of subjects that were begun until their time (Unix ms), also from the file.
func (w *Watcher) Forget(until map[string]int64) error {
	w.mu.Lock()
	before := w.engine.Len()
	w.engine.Forget(until)
	removed := w.engine.Len() < before
	w.unsaved = w.unsaved || removed
	w.mu.Unlock()
	if !removed {
		return nil
	}
	return w.save()
}

func (w *Watcher) load() error {
	f, err := os.Open(w.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	return w.Adopt(f)
}

// save removes idle profiles, and writes the file if a profile has changed.
func (w *Watcher) save() error {
	w.saving.Lock()
	defer w.saving.Unlock()
	w.mu.Lock()
	before := w.engine.Len()
	w.engine.Expire(w.cfg.Now())
	changed := w.unsaved || w.engine.Len() < before
	w.unsaved = false
	w.mu.Unlock()
	if !changed {
		return nil
	}
	err := w.writeFile()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unsaved = w.unsaved || err != nil
	return err
}

func (w *Watcher) writeFile() error {
	f, err := os.OpenFile(w.cfg.File+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = w.encode(0, func(detect.Key) bool { return true }, func(b []byte) error {
		if !w.cfg.Room() {
			return errors.New("the disk is nearly full")
		}
		_, err := f.Write(b)
		return err
	})
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return atomicfile.Rename(f.Name(), w.cfg.File)
}
