package gateway_test

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sort"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/guardtest"
	"github.com/writ-dev/writ/guard/internal/reporting"
)

// unitProbe is a meter that asks for an amount and uses none of it.
type unitProbe uint64

func (p unitProbe) Most(string) (uint64, error)          { return uint64(p), nil }
func (unitProbe) Reserved(_ string, settle func(uint64)) { settle(0) }

func TestUnits(t *testing.T) {
	const (
		limit    = 1_000_000
		chat     = `{"model":"m","messages":[{"role":"user","content":"hi"}],"max_tokens":100}`
		reserved = 2*len(chat) + 10*100
		usage    = `{"usage":{"in":7,"out":3}}`
		costed   = `units: {cents: {m: {input: 2, output: 10}}}`
		routes   = `
  - {match: POST /free, action: read, resource: a, json: true, cost: free}
  - {match: POST /unknown, action: read, resource: a, json: true}
  - {match: POST /fixed, action: read, resource: a, json: true, cost: {each: {cents: 5}}}
  - {match: POST /chat, action: read, resource: a, json: true, cost: {model: model, members: [messages], unbilled: [401, 429],
      output: {limit: [max_tokens], default: 50}, usage: {at: [usage], input: [in], output: out}}}`
	)
	for _, c := range []struct {
		name, units, caveat, path, body string
		answers                         int // the upstream's status; -1: the handshake fails
		answer                          string
		status, cost                    int
		shows, sends, logs              string
	}{
		{name: "usage returns the rest", answer: usage, cost: 44, shows: usage, sends: chat},
		{name: "the gateway sets a limit", body: `{"model":"m"}`, answer: usage, cost: 44, sends: `{"max_tokens":50,"model":"m"}`},
		{name: "no usage", answer: `{}`, cost: reserved},
		{name: "a cut answer", answer: strings.TrimSuffix(usage, "}"), cost: reserved},
		{name: "the upstream fails", answers: 500, status: 500, cost: reserved},
		{name: "the upstream refuses", answers: 429, status: 429},
		{name: "the upstream refuses the key", answers: 401, status: 502},
		{name: "no connection", answers: -1, status: 502},
		{name: "above the bound", answer: `{"usage":{"in":5000,"out":0}}`, cost: 10000, logs: "more than its bound"},
		{name: "too dear", body: `{"model":"m","max_tokens":100000}`, status: 403, shows: "may cost up to 1000066 cents"},
		{name: "unknown member", body: `{"model":"m","search":true}`, status: 403, shows: "search"},
		{name: "unknown model", body: `{"model":"x"}`, status: 403, shows: "no price in cents"},
		{name: "unknown unit", caveat: "max-units 9 joules", status: 403, shows: "does not list joules"},
		{name: "another caveat refuses", caveat: "action write", status: 403},
		{name: "free route", path: "/free"},
		{name: "fixed cost", path: "/fixed", cost: 5},
		{name: "route without a cost", path: "/unknown", status: 403, shows: "no cost for this route"},
		{name: "units none", units: "units: none", path: "/unknown"},
		{name: "units forgotten", units: "# nothing", path: "/free", status: 403, shows: "obligation"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var sent atomic.Value
			fake := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				sent.Store(string(body))
				w.WriteHeader(cmp.Or(c.answers, http.StatusOK))
				_, _ = io.WriteString(w, c.answer)
			}))
			defer fake.Close()
			host, scheme, list := fake.Listener.Addr().String(), "http", routes
			if c.answers < 0 {
				scheme = "https"
			}
			if c.units != "" {
				list, _, _ = strings.Cut(routes, "  - {match: POST /fixed")
			}
			u, err := description.Parse(fmt.Appendf(nil, "name: models\ncredential: {none: true}\n%s\nhosts:\n- origin: %s://%s\n  routes:%s",
				cmp.Or(c.units, costed), scheme, host, list))
			if err != nil {
				t.Fatal(err)
			}
			var log bytes.Buffer
			a := guardtest.For(t)
			g, err := gateway.New(gateway.Config{
				Upstreams: []*description.Upstream{u}, Verifiers: map[string]guard.Verifier{"models": a.Verifier},
				Logger: slog.New(slog.NewTextHandler(&log, nil)),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer g.Close()
			token := a.Token(t, fmt.Sprintf("max-units %d cents", limit))
			narrow, err := token.Attenuate(cmp.Or(c.caveat, "action read"))
			if err != nil {
				t.Fatal(err)
			}
			r := httptest.NewRequest(http.MethodPost, "/models/"+host+cmp.Or(c.path, "/chat"), strings.NewReader(cmp.Or(c.body, chat)))
			r.Header = http.Header{"Authorization": {"Bearer " + narrow.Text()}, "Content-Type": {"application/json"}}
			w := httptest.NewRecorder()
			reports := reporting.Of(a.Verifier)
			g.ServeHTTP(w, r)
			if c.cost > 0 {
				reports.Want(t, fmt.Sprintf("1 bearer POST %s read a %d cents", cmp.Or(c.path, "/chat"), c.cost))
			}

			if w.Code != cmp.Or(c.status, http.StatusOK) || !strings.Contains(w.Body.String(), c.shows) || !strings.Contains(log.String(), c.logs) {
				t.Errorf("%d %s\n%s", w.Code, w.Body, &log)
			}
			if got := sent.Load(); c.status == http.StatusForbidden && got != nil || c.sends != "" && got != c.sends {
				t.Errorf("the upstream got %v", got)
			}
			cost := sort.Search(limit, func(cost int) bool {
				return a.Verifier.Verify(t.Context(), new(verify.Grant), token.Bytes(), &verify.Request{Now: time.Now(), Meter: unitProbe(limit - cost)}) == nil
			})
			if cost != c.cost {
				t.Errorf("the call cost %d, not %d", cost, c.cost)
			}
		})
	}
}

func TestCheckPricesCalls(t *testing.T) {
	d, err := description.Shipped("anthropic")
	if err != nil {
		t.Fatal(err)
	}
	for caveat, code := range map[string]string{
		"max-units 2000 tokens": "", "max-units 1000 tokens": "budget_exhausted", "max-units 2000 usd-micro": "obligation",
	} {
		r := httptest.NewRequest(http.MethodPost, "https://api.anthropic.com/v1/messages", strings.NewReader(`{"model":"m","max_tokens":9}`))
		r.Header.Set("Content-Type", "application/json")
		if v, err := gateway.Check(d, r, []string{caveat}, nil); err != nil || v.Code != code {
			t.Errorf("%s: %+v, %v", caveat, v, err)
		}
	}
}
