package approvals

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/webhook"
	"github.com/writ-dev/writ/capability"
)

// announceEvery is the pause after a failed delivery, and the time in which a new leader begins.
const announceEvery = 15 * time.Second

// Counts has the numbers for metrics.
type Counts struct {
	Pending     int64 // as of Run's last look
	Undelivered int64 // failed attempts of this node
}

// Counts returns the numbers for metrics.
func (d *Desk) Counts() Counts { return Counts{d.waiting.Load(), d.undelivered.Load()} }

// Run counts the pending requests until ctx ends. While this node leads, Run sends a message for
// each, unless to is nil. The state is its queue: it repeats a failed message until the request
// ends. A new leader sends all again, under the same ids.
func (d *Desk) Run(ctx context.Context, to *webhook.Sender, log *slog.Logger) {
	var sent map[capability.TokenID]bool
	for {
		select {
		case <-d.asked:
		case <-time.After(announceEvery):
		case <-ctx.Done():
			return
		}
		pending, err := d.pending()
		if d.waiting.Store(int64(len(pending))); to == nil || !d.node.Leads() {
			continue
		}
		before := sent
		sent = make(map[capability.TokenID]bool)
		for _, r := range pending {
			if sent[r.ID] = before[r.ID]; !sent[r.ID] && err == nil {
				err = to.Send(ctx, r.ID.String(), d.message(r))
				sent[r.ID] = err == nil
			}
		}
		if err != nil && ctx.Err() == nil {
			d.undelivered.Add(1)
			log.WarnContext(ctx, "a request for approval was not announced; trying again", "error", err.Error())
		}
	}
}

// message has no text that an agent or a service chose.
func (d *Desk) message(r *state.ApprovalRecord) *webhook.Message {
	s := d.status(r)
	return &webhook.Message{
		Type: "approval.requested", Timestamp: time.UnixMilli(r.Asked).UTC(), Data: s,
		Text: fmt.Sprintf("An agent waits for an approval by %s: %s", s.Group, s.URL),
	}
}
