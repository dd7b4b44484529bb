package guard_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/guardtest"
	"github.com/writ-dev/writ/guard/internal/reporting"
)

func TestUseReports(t *testing.T) {
	a := guardtest.For(t)
	reports := reporting.Of(a.Verifier)
	g, err := guard.New(a.Verifier, guard.Logger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	g.Handle("GET /{n}", guard.Route{Action: "read", Resource: "{n}", ReportArguments: []string{"to"},
		Query: map[string]capability.Kind{"to": capability.KindString, "pin": capability.KindString}}, http.NotFoundHandler())
	h, token := build(t, g), a.Token(t, "resource a")
	call := func(token string, targets ...string) {
		for _, target := range targets {
			r := httptest.NewRequest("GET", target, nil)
			r.Header.Set("Authorization", "Bearer "+token)
			h.ServeHTTP(httptest.NewRecorder(), r)
		}
	}
	call(token.Text(), "/a", "/a?pin=1234", "/a?pin=1234&to=b%26c", "/"+token.Text(), "/a?unknown=1", "/a/../b")
	reports.Want(t, "2 bearer GET /{n} read a", "1 bearer GET /{n} read a to=b%26c", "1 bearer GET /{n} read (token redacted) resource_denied",
		"1 bearer GET /{n} read a bad_request", "1 bearer bad_request")

	raw := append([]byte{}, token.Bytes()...)
	raw[len(raw)-1]++
	forged, err := capability.Decode(raw)
	if err != nil {
		t.Fatal(err)
	}
	call(forged.Text(), "/a?to=b", "/a/../b")
	a.RevokeBranch(t, token)
	call(token.Text(), "/a")
	reports.Want(t, "1 stranger GET /{n} read a bad_signature", "1 stranger bad_request", "1 bearer GET /{n} read a revoked")
}

func TestReportsTellTheHolderFromAThief(t *testing.T) {
	a, ts, _ := possessed(t, pop.Config{})
	reports, key := reporting.Of(a.Verifier), newKey(t, pop.Ed25519)
	for _, signer := range []pop.Signer{key, newKey(t, pop.Ed25519)} {
		for _, action := range []string{"action write", "action read"} {
			token := a.Token(t, action, holderOf(t, key.HolderKey()))
			post(t, ts, &guard.Transport{Source: guard.Static(token), Base: &pop.Transport{Signer: signer, Base: ts.Client().Transport}}).Body.Close()
		}
	}
	const call = " POST /files/{path...} write files/q3"
	reports.Want(t, "1 proven"+call, "1 proven"+call+" action_denied", "1 unproven"+call+" holder_proof", "1 unproven"+call+" action_denied")
}

// BenchmarkReports measures a guard without and with reports. They may cost 0.3 µs.
func BenchmarkReports(b *testing.B) {
	a := guardtest.For(b)
	_, h, token := pairOf(b, a)
	for _, name := range []string{"off", "on"} {
		b.Run(name, func(b *testing.B) {
			call := calling(b, h, token)
			for b.Loop() {
				call()
			}
		})
		reporting.Of(a.Verifier)
	}
}
