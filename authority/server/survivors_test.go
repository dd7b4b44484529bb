package server_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats/pop"
)

// The registry does not know a key or a device that a holder or a discharge added.
func TestJoinSecretEndsWithKeyAndDevice(t *testing.T) {
	key, holder := newHolder(t)
	device, file := strings.Repeat("d1", 32), filepath.Join(t.TempDir(), "key")
	if err := pop.WriteKeyFile(file, key); err != nil {
		t.Fatal(err)
	}
	for _, what := range []revocation.Revocation{
		{Kind: revocation.Holder, Holder: strings.TrimPrefix(holder, "holder ")},
		{Kind: revocation.Device, Device: device},
	} {
		r := start(t, server.Limits{})
		cfg := r.Config(attenuated(r.RootToken, holder, "device "+device))
		cfg.KeyFile = file
		thief := sure(client.New(cfg))
		secret := sure(operator.New(thief).AddService(t.Context(), api.ServiceRequest{Name: "back", Audiences: []string{"corp"}})).JoinSecret
		thief.Close()
		r.revoke(what)
		if a := r.do("POST", "/v1/services/join", "", `{"name":"back","join_secret":"`+secret+`"}`); a.status != 401 {
			t.Errorf("a join after the %s was revoked: %d", what.Kind, a.status)
		}
	}
}

func TestForgottenDeviceRevivesNoToken(t *testing.T) {
	r := start(t, server.Limits{})
	service := r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}, Derive: []string{"bank"}})
	device := strings.Repeat("d1", 32)
	old := r.Mint(t, "corp", "agent", "device "+device).Token
	r.revoke(revocation.Revocation{Kind: revocation.Device, Device: device})
	r.do("POST", "/v1/devices/"+device+"/forget", r.RootToken, `{"reason":"repaired"}`)
	if _, err := service.Derive(t.Context(), api.DeriveRequest{Token: old, Audience: "bank"}); !errors.Is(err, capability.CodeRevoked) {
		t.Errorf("deriving from a revoked token: %v", err)
	}
	sure(service.Derive(t.Context(), api.DeriveRequest{Token: r.Mint(t, "corp", "agent", "device "+device).Token, Audience: "bank"}))
}

// A refused revocation uses none of the holder's places, so the holder can repeat it without end.
func TestHoldersRefusalsAreNotLogged(t *testing.T) {
	r := start(t, server.Limits{})
	token, id := r.Mint(t, "corp", "agent").Token, requestID().String()
	revoke := func(token, reason string) answer {
		return r.do("POST", "/v1/revocations/self", "", asJSON(t, api.SelfRevokeRequest{Token: token, Reason: reason}), api.HeaderRequestID, id)
	}
	r.refused(revoke(token, strings.Repeat("x", 60_000)), 400, api.CodeInvalid)
	revoke(attenuated(token, "action a"), "r")
	revoke(attenuated(token, "action b"), "the same request id")
	if n := r.Authority.Metrics().Refusals; n != 0 {
		t.Errorf("%d refused commands are in the log", n)
	}
}

// streamReader calls seen with each part of an answer.
type streamReader struct {
	*httptest.ResponseRecorder
	seen func(line []byte)
}

func (w streamReader) Write(line []byte) (int, error) { w.seen(line); return len(line), nil }

func TestUnreadSnapshotsAreBounded(t *testing.T) {
	r := start(t, server.Limits{})
	follow := func(ctx context.Context, token string, seen func(snapshot bool)) {
		req := httptest.NewRequestWithContext(ctx, "POST", "https://writ/v1/feed?audience=corp", nil)
		req.Header.Set("Authorization", "Bearer "+token)
		r.Server.Handler().ServeHTTP(streamReader{httptest.NewRecorder(), func(line []byte) { seen(bytes.Contains(line, []byte(`"begin"`))) }}, req)
	}
	var feeds sync.WaitGroup
	t.Cleanup(feeds.Wait)
	stalled := make(chan struct{})
	for range 4 {
		feeds.Go(func() {
			follow(t.Context(), r.RootToken, func(snapshot bool) {
				if snapshot {
					stalled <- struct{}{}
					<-t.Context().Done()
				}
			})
		})
		<-stalled
	}
	getsOne := func(token string) (got bool) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		follow(ctx, token, func(snapshot bool) { got = got || snapshot; cancel() })
		return got
	}
	if same, other := getsOne(r.RootToken), getsOne(r.Mint(t, "writ", "other").Token); same || !other {
		t.Errorf("a fifth snapshot for the caller: %v; one for another caller: %v", same, other)
	}
}

func TestRevocationEndsABackup(t *testing.T) {
	r := start(t, server.Limits{})
	thief := r.Mint(t, "writ", "backup", "action backup")
	req := httptest.NewRequestWithContext(t.Context(), "GET", "https://writ/v1/cluster/backup", nil)
	req.Header.Set("Authorization", "Bearer "+thief.Token)
	defer func() {
		if err, _ := recover().(error); !errors.Is(err, http.ErrAbortHandler) {
			t.Errorf("the backup was not cut off: %v", err)
		}
	}()
	revoke := func([]byte) { r.revoke(revocation.Revocation{Kind: revocation.Token, Token: thief.ID}) }
	r.Server.Handler().ServeHTTP(streamReader{httptest.NewRecorder(), revoke}, req)
}

func TestExpiryEndsABackup(t *testing.T) {
	r := start(t, server.Limits{})
	var ahead atomic.Int64
	s := sure(server.New(server.Config{Authority: r.Authority, Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }}))
	req := httptest.NewRequestWithContext(t.Context(), "GET", "https://writ/v1/cluster/backup", nil)
	req.Header.Set("Authorization", "Bearer "+r.Mint(t, "writ", "backup", "action backup").Token)
	defer func() {
		if err, _ := recover().(error); !errors.Is(err, http.ErrAbortHandler) || ahead.Load() == 0 {
			t.Errorf("the backup was not cut off: %v", err)
		}
	}()
	s.Handler().ServeHTTP(streamReader{httptest.NewRecorder(), func([]byte) { ahead.Store(int64(24 * time.Hour)) }}, req)
}

// Introspection counts no calls, so it would let any number pass.
func TestIntrospectionRefusesRateOfDischarge(t *testing.T) {
	r := start(t, server.Limits{})
	key := sure(minter.GenerateDischargerKey(rand.Reader))
	token := sure(capability.Parse(r.Mint(t, "corp", "agent").Token))
	token = sure(minter.AddThirdParty(token, key.Public(), "https://approver", minter.ThirdParty{Condition: "approved"}))
	for condition, want := range map[string]bool{"action read": true, "max-rate 1/1h": false} {
		set := sure(token.WithDischarges(sure(sure(key.OpenCaveat(token.Missing()[0].CaveatID)).Discharge(condition))))
		form := url.Values{"token": {set.Text()}, "action": {"read"}}.Encode()
		a := r.do("POST", "/oauth/introspect", r.RootToken, form, "Content-Type", "application/x-www-form-urlencoded")
		if a.status != 200 || strings.Contains(string(a.body), `"active":true`) != want {
			t.Errorf("%s: %d %s", condition, a.status, a.body)
		}
	}
}
