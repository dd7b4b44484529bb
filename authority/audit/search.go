package audit

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"slices"
)

// Search is like Records, but yields only the records that contain a text, and the newest first.
func (l *Log) Search(ctx context.Context, text []byte, from, to int64) iter.Seq2[Entry, error] {
	const step = 256 // records; files are read forwards
	return func(yield func(Entry, error) bool) {
		for end := to; end > from; end -= step {
			var found []Entry
			for e, err := range l.Records(max(from, end-step), end) {
				if err := cmp.Or(err, ctx.Err()); err != nil {
					yield(Entry{}, err)
					return
				}
				if bytes.Contains(e.Record, text) {
					found = append(found, e)
				}
			}
			for _, e := range slices.Backward(found) {
				if !yield(e, nil) {
					return
				}
			}
		}
	}
}

// First returns the number of the oldest record that is not archived.
func (l *Log) First() int64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.first
}
