package trust_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

func TestStopPausesTheLoginUnderEveryName(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(0, r.root.SetDetectors(ctx, api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchStop}}}))
	login := func() string { return must(r.login(alice, trust.Request{Role: "writer"})).Token }
	run := func(login, agent string) string { return must(r.exchange(login, api.AdminAudience, agent)).Token }
	first := login()
	honest, elsewhere := run(first, "helper"), run(login(), "builder")
	namesake := must(r.exchange(elsewhere, "files", ""))
	token := must(r.exchange(run(first, "builder"), "files", ""))
	must(0, wait.Until(ctx, time.Millisecond, func() bool { return time.Now().UnixMilli() > token.ID.Millis() }))
	b := &report.Batch{Start: time.Now().UnixMilli()}
	for i := range 8 {
		b.Rows = append(b.Rows, report.Row{Token: token.ID, Proven: true, Code: string(capability.CodeResourceDenied), Resource: fmt.Sprint(i), Count: 1})
	}
	must(0, r.Authority.Uses().Report(ctx, "files", "files", b))
	must(0, wait.Until(ctx, 10*time.Millisecond, func() bool { return r.info(token.Token).Revoked }))

	renamed := run(first, "helper")
	r.want(errOf(r.exchange(renamed, "files", "")), api.CodePaused)
	r.want(errOf(r.exchange(first, "files", "helper")), api.CodePaused)
	// The holder of the login chose the name. It cannot revoke another login, so the stop must not reach one.
	if r.info(namesake.Token).Revoked {
		t.Error("the stop reached another login")
	}
	must(r.exchange(elsewhere, "files", ""))
	must(r.exchange(login(), "files", "builder"))
	must(r.exchange(honest, "files", ""))
	must(r.exchange(first, "mail", "builder"))
	must(r.exchange(login(), "files", "helper"))
	must(0, r.root.Resume(ctx, api.ResumeRequest{Finding: 1, Reason: "harmless"}))
	must(r.exchange(renamed, "files", ""))
}

func TestLaterAgentDoesNotStopTheFirst(t *testing.T) {
	r := newRig(t, brokertest.Start(t, roles))
	must(0, r.root.SetDetectors(t.Context(), api.WatchSettings{SkipTrial: true, Rules: []api.WatchRule{{Action: api.WatchStop}}}))
	builder := must(r.login(alice, trust.Request{Role: "writer", Agent: "builder"})).Token
	helper := must(r.exchange(builder, api.AdminAudience, "helper")).Token
	token, b := must(r.exchange(helper, "files", "")), new(report.Batch)
	for i := range 8 {
		b.Rows = append(b.Rows, report.Row{Token: token.ID, Proven: true, Code: string(capability.CodeResourceDenied), Resource: fmt.Sprint(i), Count: 1})
	}
	must(0, r.Authority.Uses().Report(t.Context(), "files", "files", b))
	must(0, wait.Until(t.Context(), 10*time.Millisecond, func() bool { return r.info(token.Token).Revoked }))
	r.want(errOf(r.exchange(helper, "files", "")), api.CodePaused)
	must(r.exchange(builder, "files", ""))
}
