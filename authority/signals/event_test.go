package signals

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/oidc/oidctest"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
)

const (
	revoked = `session-revoked":{}`
	broken  = `device-compliance-change":{"current_status":"not-compliant"}`
	alice   = `{"format":"iss_sub","iss":"https://idp","sub":"alice"}`
	laptop  = `{"format":"complex","user":` + alice + `,"device":{"format":"opaque","id":"laptop"}}`
)

var (
	corp   = &trust.Issuer{Name: "corp", URL: "https://idp", Signals: &trust.Signals{MaxSilence: 2 * time.Hour, Devices: map[string]string{"laptop": "d1"}}}
	events = []struct {
		event, subject, name string
		until                int64 // 0: the event ends nothing
	}{
		{revoked, alice, "sub alice", 2e9},
		{revoked, laptop, "sub alice", 2e9},
		{revoked, `{"format":"opaque","id":"s1"}`, "session s1", 2e9},
		{revoked, `{"format":"aliases","identifiers":[{"format":"phone_number"},{"format":"email","email":"A@b"}]}`, "email a@b", 2e9},
		{revoked, `{"format":"iss_sub","iss":"https://other","sub":"alice"}`, "", 2e9},
		{revoked, `{"format":"complex","tenant":{"format":"opaque","id":"alice"}}`, "", 2e9},
		{revoked, `{"format":{}}`, "", 2e9},
		{`session-revoked":{"event_timestamp":1000000000}`, alice, "sub alice", 1e9},
		{`session-revoked":{"event_timestamp":1000000000000}`, alice, "sub alice", 1e9},
		{`session-revoked":{"event_timestamp":1e300}`, alice, "sub alice", 2e9},
		{`credential-change":{"change_type":"update"}`, alice, "sub alice", 2e9},
		{`credential-change":{"change_type":"create"}`, alice, "", 0},
		{broken, laptop, "device laptop", 2e9},
		{broken, `{"format":"opaque","id":"phone"}`, "", 2e9},
		{`device-compliance-change":{"current_status":"compliant"}`, laptop, "", 0},
		{`risk-level-change":{}`, alice, "", 0},
	}
)

func claimsOf(event, subject string) (claims object) {
	_ = json.Unmarshal(fmt.Appendf(nil, `{"jti":"1","aud":"writ","sub_id":%s,"events":{"%s%s}}`, subject, caep, event), &claims)
	return claims
}

func readEvent(event, subject string) (*state.Signal, error) {
	return read(corp, &oidc.Token{ID: "1", IssuedAt: time.Unix(2e9, 0), Claims: claimsOf(event, subject)})
}

func TestRead(t *testing.T) {
	for _, c := range events {
		var want []state.Alias
		if c.name != "" {
			want = state.Aliases("corp", c.name)
		}
		b, err := readEvent(c.event, c.subject)
		if err != nil || (b == nil) != (c.until == 0) ||
			b != nil && (b.Until != c.until || !slices.Equal(b.Aliases, want) || (b.Device == "d1") != (c.name == "device laptop")) {
			t.Errorf("%v: %+v, %v", c, b, err)
		}
	}
}

func FuzzRead(f *testing.F) {
	for _, c := range events {
		f.Add(c.event, c.subject)
	}
	f.Fuzz(func(t *testing.T, event, subject string) {
		b, _ := readEvent(event, subject)
		if b != nil && (b.Until < 1 || b.Until > 2e9 || len(b.Detail) > 200 || strings.ContainsFunc(b.Detail, func(r rune) bool { return r < ' ' || r > '~' })) {
			t.Fatalf("%+v", b)
		}
	})
}

func trusting(i *trust.Issuer) func() *trust.File {
	return func() *trust.File { return &trust.File{Issuers: map[string]*trust.Issuer{"corp": i}} }
}

func TestSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		alerts, start := make(chan string, 1), time.Now()
		rc := New(Config{Trust: trusting(corp), Now: time.Now, Leads: func() bool { return true }, Alert: func(_ context.Context, name, _, _ string) error {
			alerts <- name
			return nil
		}})
		go rc.Run(t.Context())
		for range 2 { // an event, and its replay
			time.Sleep(time.Hour)
			rc.hear("corp", start.Add(time.Hour))
		}
		if name := <-alerts; name != "signals-silent" || time.Since(start) != 3*time.Hour+checkEvery {
			t.Error(name, time.Since(start))
		}
	})
}

// The transmitter must repeat an event that is over the rate, or ahead of the node's clock, or that
// was not committed, or that has tokens left to revoke.
func TestIssuersRate(t *testing.T) {
	p, i, known, errCommit := oidctest.New(t), *corp, false, errors.New("no quorum")
	i.Signals = &trust.Signals{Audience: "writ", Transmitter: oidc.Issuer{URL: p.URL}}
	rc := New(Config{
		Trust: trusting(&i), Now: time.Now, Knows: func(*state.Signal) (bool, error) { return known, nil },
		Apply: func(context.Context, *state.Signal) (*state.SignalResult, error) { return nil, errCommit },
	})
	expect := func(status int, want error) {
		t.Helper()
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", strings.NewReader(p.Sign(oidc.SecurityEvent, claimsOf(revoked, alice))))
		r.SetPathValue("issuer", "corp")
		r.Header.Set("Content-Type", "application/secevent+jwt")
		if err := rc.Receive(w, r); w.Code != status || !errors.Is(err, want) {
			t.Error(w.Code, err)
		}
	}
	expect(503, errCommit)
	rc.streams["corp"].changes.SetBurst(0)
	expect(503, errRate)
	known, rc.cfg.Finish = true, func(context.Context) error { return errCommit }
	expect(503, errCommit)
	rc.cfg.Finish = func(context.Context) error { return nil }
	expect(202, nil)
	rc.jwt = oidc.NewVerifier(func() time.Time { return time.Now().Add(-time.Hour) })
	expect(503, oidc.ErrEarly)
	rc.cfg.Trust = func() *trust.File { return trust.Suspended }
	expect(503, errSuspended)
}
