package uses

import (
	"context"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
)

// maxTallies bounds the agents in a keeper's totals. Each takes up to 2 KiB.
const maxTallies = 100_000

// Worker is one agent of one subject.
type Worker struct{ Subject, Agent string }

// minute has the calls of one minute.
type minute struct{ Number, Calls, Refused uint32 }

func minuteOf(millis int64) uint32 { return uint32(millis / time.Minute.Milliseconds()) }

// tally has a worker's calls of the last hour.
type tally struct {
	Minutes []minute
	Last    int64  // Unix ms
	Call    []byte // the last action and resource
}

func (t *tally) at(number uint32) *minute {
	for i, m := range slices.Backward(t.Minutes) {
		if m.Number == number {
			return &t.Minutes[i]
		}
	}
	t.Minutes = append(t.Minutes, minute{Number: number})
	return &t.Minutes[len(t.Minutes)-1]
}

// dropBefore reports whether no minute is left.
func (t *tally) dropBefore(number uint32) bool {
	t.Minutes = slices.DeleteFunc(t.Minutes, func(m minute) bool { return m.Number < number })
	return len(t.Minutes) == 0
}

// totals adds up the rows of the last hour as they are stored. An hour can have millions of rows,
// so a page cannot read them.
type totals struct {
	tallies map[Worker]*tally
	unread  []candidate // files from before the node's start
	missed  uint32      // the last minute with a row that is in no tally
}

// hourStart returns the whole minute at which the last hour begins.
func (k *Keeper) hourStart() time.Time {
	return k.cfg.Now().Add(-time.Hour).Truncate(time.Minute).UTC()
}

func (s *totals) add(u *api.Use) {
	if u.Subject == "" || u.Calls() == 0 {
		return
	}
	t, at := s.tallies[Worker{u.Subject, u.Agent}], u.Time.UnixMilli()
	if t == nil {
		if len(s.tallies) == maxTallies {
			s.missed = max(s.missed, minuteOf(at))
			return
		}
		t = new(tally)
		s.tallies[Worker{strings.Clone(u.Subject), strings.Clone(u.Agent)}] = t
	}
	plus := func(n uint32) uint32 { return uint32(min(uint64(n)+u.Count, math.MaxUint32)) }
	m := t.at(minuteOf(at))
	if m.Calls = plus(m.Calls); u.Refused() {
		m.Refused = plus(m.Refused)
	}
	if end := at + int64(u.SpanMillis); end >= t.Last {
		t.Last, t.Call = end, append(append(append(t.Call[:0], u.Action...), ' '), u.Resource...)
	}
}

// forget drops the calls of the subjects that were forgotten since the list before.
func (s *totals) forget(before, now forgotten) {
	maps.DeleteFunc(s.tallies, func(w Worker, t *tally) bool {
		return now[w.Subject] != before[w.Subject] && t.dropBefore(minuteOf(now[w.Subject])+1)
	})
}

// sweepTotals drops old minutes. After a start, it adds the last hour's rows from the files.
func (k *Keeper) sweepTotals(ctx context.Context) error {
	hour := period{k.hourStart().UnixMilli(), math.MaxInt64}
	k.mu.Lock()
	maps.DeleteFunc(k.totals.tallies, func(_ Worker, t *tally) bool { return t.dropBefore(minuteOf(hour.first)) })
	unread := k.totals.unread
	k.mu.Unlock()
	for i, c := range unread {
		blocks, err := k.store.read(c.file)
		if err != nil || ctx.Err() != nil {
			return err
		}
		for _, b := range blocks {
			if b.period().overlaps(hour) {
				k.countAgain(b)
			}
		}
		k.mu.Lock()
		k.totals.unread = unread[i+1:]
		k.mu.Unlock()
	}
	return nil
}

func (k *Keeper) countAgain(b block) {
	k.mu.Lock()
	defer k.mu.Unlock()
	_ = k.store.each(b, func(u *api.Use, _ []byte) { // no query shows damaged rows either
		if len(u.ID) != batchDigits+rowDigits || k.forgotten.has(u) {
			return
		}
		if at, bit := k.seenOf(u).bit(u); *at&bit == 0 { // a service may repeat its batch after the start
			*at |= bit
			k.totals.add(u)
		}
	})
}

// nodeTotals is a node's answer to a list of workers.
type nodeTotals struct {
	Tallies []*tally // nil for a worker without calls
	Partial bool
}

func (k *Keeper) hearTotals(_ context.Context, _ string, request []byte) ([]byte, error) {
	var workers []Worker
	if json.Unmarshal(request, &workers) != nil || len(workers) > blockRows {
		return nil, invalid("not a list of agents")
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	answer := nodeTotals{Partial: len(k.totals.unread) > 0 || k.totals.missed >= minuteOf(k.hourStart().UnixMilli())}
	for _, w := range workers {
		answer.Tallies = append(answer.Tallies, k.totals.tallies[w])
	}
	return json.Marshal(answer)
}

// LastHour counts the calls of up to 512 workers. Two keepers count each call, so the higher count of
// each minute is taken.
func (k *Keeper) LastHour(ctx context.Context, workers []Worker) *api.UseTotals {
	request, _ := json.Marshal(workers) // it has only strings
	answers, silent := k.askAll(ctx, peers.MethodCountUses, request, nil)
	all, merged := &api.UseTotals{Since: k.hourStart(), Silent: silent, Lines: make([]api.UseTotal, len(workers))}, make([]tally, len(workers))
	for _, answer := range answers {
		var node nodeTotals
		if json.Unmarshal(answer, &node) != nil || len(node.Tallies) != len(workers) {
			node = nodeTotals{Partial: true}
		}
		all.Partial = all.Partial || node.Partial
		for i, t := range node.Tallies {
			if t != nil && !t.dropBefore(minuteOf(all.Since.UnixMilli())) {
				merged[i].merge(t)
			}
		}
	}
	for i, t := range merged {
		line := &all.Lines[i]
		line.Last = string(t.Call)
		for _, m := range t.Minutes {
			line.Calls, line.Refused = line.Calls+uint64(m.Calls), line.Refused+uint64(m.Refused)
		}
	}
	return all
}

func (t *tally) merge(other *tally) {
	for _, m := range other.Minutes {
		to := t.at(m.Number)
		to.Calls, to.Refused = max(to.Calls, m.Calls), max(to.Refused, m.Refused)
	}
	if other.Last > t.Last {
		t.Last, t.Call = other.Last, other.Call
	}
}
