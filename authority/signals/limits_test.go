package signals

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/oidc/oidctest"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
)

func TestBurstAndRateOfAnIssuer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := New(Config{
			Now: time.Now, Knows: func(*state.Signal) (bool, error) { return false, nil },
			Apply: func(context.Context, *state.Signal) (*state.SignalResult, error) { return new(state.SignalResult), nil },
		})
		flood := func(issuer string, want int) {
			t.Helper()
			for n := range want + 1 {
				_, err := rc.apply(t.Context(), rc.hear(issuer, time.Now()), &state.Signal{Aliases: make([]state.Alias, 1)})
				if errors.Is(err, errRate) != (n == want) {
					t.Fatalf("event %d: %v", n+1, err)
				}
			}
		}
		flood("corp", 2000)
		flood("other", 2000)
		time.Sleep(time.Second)
		flood("corp", 50)
	})
}

// The receiver has no functions that reach the state: a call of one would panic.
func TestStrangersSignalsLeaveNothing(t *testing.T) {
	p, i := oidctest.New(t), *corp
	i.Signals = &trust.Signals{Audience: "writ", Transmitter: oidc.Issuer{URL: p.URL}}
	rc := New(Config{Trust: trusting(&i), Now: time.Now})
	genuine := p.Sign(oidc.SecurityEvent, claimsOf(revoked, alice))
	for _, issuer := range []string{"corp", "invented"} {
		for _, text := range []string{genuine[:len(genuine)-8] + "AAAAAAAA", strings.Repeat("a", 128<<10)} {
			body := strings.NewReader(text)
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", body)
			r.SetPathValue("issuer", issuer)
			r.Header.Set("Content-Type", "application/secevent+jwt")
			err := rc.Receive(w, r)
			if read := len(text) - body.Len(); w.Code != 400 || read > 64<<10 || len(rc.streams) != 0 {
				t.Errorf("%s: status %d, %d bytes read, %d streams: %v", issuer, w.Code, read, len(rc.streams), err)
			}
		}
	}
}
