package replica

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/internal/report"
)

const (
	reportEvery    = 2 * time.Second
	reportAttempts = 150 // of one batch: five minutes or more
)

// Uses implements report.Source.
func (r view) Uses() *report.Table { return r.uses }

// reporter sends the batches of a table, in order. While a batch waits, the table goes on folding.
type reporter struct {
	table *report.Table
	send  func(context.Context, *report.Batch) error
	warn  func(msg string, args ...any)

	waiting  []*report.Batch
	attempts int  // of waiting[0]
	failing  bool // the failure is in the log
}

func (r *Replica) runReports() {
	p := reporter{table: r.uses, warn: r.log.Warn, send: func(ctx context.Context, b *report.Batch) error {
		return r.client.Report(ctx, r.cfg.Audience, b)
	}}
	p.run(r.ctx)
}

// run reports until ctx ends, and then once more.
func (p *reporter) run(ctx context.Context) {
	for ctx.Err() == nil {
		if len(p.waiting) == 0 {
			select {
			case <-p.table.Filled:
			case <-ctx.Done():
			}
		}
		select {
		case <-time.After(reportEvery):
			p.flush(ctx)
		case <-ctx.Done():
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeGrace)
	defer cancel()
	p.flush(last)
}

func (p *reporter) flush(ctx context.Context) {
	if p.sendWaiting(ctx) {
		p.waiting = p.table.Take()
		p.sendWaiting(ctx)
	}
}

// sendWaiting reports whether no batch is left.
func (p *reporter) sendWaiting(ctx context.Context) bool {
	for ; len(p.waiting) > 0; p.waiting, p.attempts = p.waiting[1:], 0 {
		err := p.send(ctx, p.waiting[0])
		if errors.Is(err, context.Canceled) {
			return false
		}
		if err != nil && !p.failing {
			p.warn("the authority takes no use reports; calls are not affected", "error", err)
		}
		if p.failing = err != nil; err == nil {
			continue
		}
		e, refused := errors.AsType[*api.Error](err)
		final := refused && (e.Status == http.StatusBadRequest || e.Status == http.StatusForbidden)
		if p.attempts++; !final && p.attempts < reportAttempts {
			return false
		}
		p.table.Drop(p.waiting[0])
	}
	return true
}
