package replica

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/internal/report"
)

func TestReportsAreRepeatedThenDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var taken []string
		p := reporter{table: report.NewTable(), warn: func(string, ...any) {}, send: func(_ context.Context, b *report.Batch) error {
			if down.Load() {
				return &api.Error{Code: api.CodeOverloaded, Status: 429}
			}
			var calls uint32
			for _, r := range b.Rows {
				calls += r.Count
			}
			taken = append(taken, fmt.Sprintf("batch %d: %d calls, %d dropped", b.Sequence, calls, b.Dropped))
			return nil
		}}
		ctx, stop := context.WithCancel(t.Context())
		go p.run(ctx)
		step := func(fails bool, calls int, d time.Duration) {
			down.Store(fails)
			for range calls {
				p.table.Add(&report.Call{})
			}
			time.Sleep(d + time.Millisecond)
		}
		step(true, 1, time.Minute)
		step(true, 2, time.Minute)
		step(false, 0, time.Minute)
		step(true, 3, 7*time.Minute)
		step(false, 0, time.Minute)
		step(true, 5, 12*time.Minute) // the notice of the drop is dropped too
		step(false, 4, 0)
		stop()
		synctest.Wait()
		if want := []string{"batch 1: 1 calls, 0 dropped", "batch 2: 2 calls, 0 dropped", "batch 4: 0 calls, 3 dropped",
			"batch 7: 0 calls, 5 dropped", "batch 8: 4 calls, 0 dropped"}; !slices.Equal(taken, want) {
			t.Errorf("%q", taken)
		}
	})
}
