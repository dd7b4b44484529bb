package export_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/export"
	"github.com/writ-dev/writ/internal/report"
	"github.com/writ-dev/writ/internal/wait"
)

// The leader dies while the receiver is down.
func TestFailover(t *testing.T) {
	type event struct {
		Class    int `json:"class_uid"`
		Metadata struct{ UID string }
		Unmapped struct{ Subject string }
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var down atomic.Bool
	events := make(chan event, 1000)
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m struct{ Data []event }
		if down.Load() || json.NewDecoder(r.Body).Decode(&m) != nil {
			w.WriteHeader(http.StatusBadGateway)
		}
		for _, e := range m.Data {
			events <- e
		}
	}))
	t.Cleanup(receiver.Close)
	seen := make(map[string]int)
	await := func(class int, subject string) {
		for e := (event{}); e.Class != class || e.Unmapped.Subject != subject; {
			select {
			case e = <-events:
			case <-ctx.Done():
				t.Fatal("no event about", subject)
			}
			if n := path.Base(e.Metadata.UID); e.Class != 6003 {
				if seen[n]++; seen[n] == 1 && n != fmt.Sprint(len(seen)-1) {
					t.Fatalf("record %s is out of order", n)
				}
			}
		}
	}
	targets, err := export.Targets(map[string]export.Settings{"siem": {
		Webhook: receiver.URL, Secret: "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX", Private: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")},
	}})
	check(err)
	c := authoritytest.StartCluster(t, 3, authoritytest.Options{Authority: func(cfg *authority.Config) { cfg.Exports = targets }})
	token := c.Mint(t, "files", "before")
	await(3003, "before")
	leader, err := c.Leader(ctx)
	check(err)
	check(leader.Authority.Uses().Report(ctx, "gw", "files", &report.Batch{Rows: []report.Row{{Token: token.ID, Count: 1}}}))
	await(6003, "before")
	check(wait.Until(ctx, 10*time.Millisecond, func() bool { return leader.Authority.Events().Out.Lag() == 0 }))
	first := seen["0"]

	down.Store(true)
	c.Mint(t, "files", "during")
	check(leader.Kill())
	down.Store(false)
	if await(3003, "during"); seen["0"] != first {
		t.Error("the new leader began at the first record")
	}
}
