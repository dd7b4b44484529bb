package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

// stops compares a detector's revocation with an operator's, in turns. Each time runs from sending the
// request to the last guard's refusal. For the detector, the request is the report that trips it.
func (b *bench) stops(ctx context.Context) error {
	c, err := b.newCluster(ctx, "stop", nil)
	if err != nil {
		return err
	}
	defer c.stop()
	list, err := c.guards(ctx, b.fleet)
	if err != nil {
		return err
	}
	defer closeAll(list)
	root := c.root()
	defer root.Close()
	var took [2]samples // by hand, by a detector
	for i := range 2 * b.revokes {
		// A stop works once for a subject, so the action is end-token. New settings make the detector
		// report again at once.
		if err := root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchEndToken}}}); err != nil {
			return err
		}
		issued, err := root.Issue(ctx, plainRequest())
		if err != nil {
			return err
		}
		wait.For(ctx, 5*between)
		sent := make(chan error, 1)
		go func() {
			if i%2 == 1 {
				sent <- reportProbing(ctx, list[i%min(len(list), len(c.nodes))].client, issued, uint64(i))
				return
			}
			_, err := root.Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: issued.ID, Reason: "bench"})
			sent <- err
		}()
		all, err := refusals(ctx, list, issued)
		if err := errors.Join(err, <-sent); err != nil {
			return err
		}
		took[i%2] = append(took[i%2], all.at(1))
	}
	hand, detector := took[0].at(0.99), took[1].at(0.99)
	limit := hand + 50*time.Millisecond
	b.table.report(fmt.Sprintf("revocation by hand to refused at the last of %d guards, 99 %%", b.fleet), "%s (median %s)", millis(hand), millis(took[0].at(0.5)))
	b.table.judge("… from the report that trips a detector", millis(limit), detector <= limit, "%s (median %s)", millis(detector), millis(took[1].at(0.5)))
	return nil
}

func reportProbing(ctx context.Context, service *client.Client, token *api.TokenResponse, sequence uint64) error {
	batch := report.Batch{Format: report.Format, Sequence: sequence, Start: time.Now().UnixMilli()}
	for i := range 8 {
		batch.Rows = append(batch.Rows, report.Row{
			Token: token.ID, Branch: token.Branch, Holder: true, Proven: true, Resource: fmt.Sprint(i), Code: string(capability.CodeResourceDenied), Count: 1,
		})
	}
	body, err := cbor.Marshal(batch)
	if err != nil {
		return err
	}
	_, err = client.Do[struct{}](ctx, service, client.Call{Method: http.MethodPost, Path: "/v1/uses", Query: url.Values{"audience": {audience}}, Body: report.Encoded(body)})
	return err
}
