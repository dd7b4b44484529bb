package broker_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/capability/revocation"
)

func TestPushDuringSignIn(t *testing.T) {
	e := brokertest.Start(t, "")
	var redeeming atomic.Bool
	push := sync.OnceFunc(func() { e.Push("when = { hd = 'corp.example' }") })
	e.Provider.Now = func() time.Time {
		if redeeming.Load() {
			push()
		}
		return time.Now()
	}
	mallory := e.Browser(claims{"sub": "mallory"})
	callback := until(mallory, "/", "/callback")
	redeeming.Store(true)
	expect(t, mallory.Get(callback.String()), 403, "")
}

func TestRevocationDuringSignIn(t *testing.T) {
	e := brokertest.Start(t, "")
	root, mallory := e.Root(), e.Browser(claims{"sub": "mallory"})
	defer root.Close()
	e.Browser(mallory.Claims).Get("/")
	kept := until(mallory, "/", "/callback")
	_, err := root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "corp:mallory", Reason: "left"})
	check(t, err)
	mallory.Claims = nil // the provider has disabled the account
	expect(t, mallory.Get(kept.String()), 403, "access_denied")
}

func TestSignOutEndsEarlierSessions(t *testing.T) {
	e := brokertest.Start(t, "")
	needing(e, "/strong", broker.Need{AMR: []string{"otp"}})
	alice := e.Browser(claims{"sub": "alice"})
	alice.Get("/")
	copied := thief(e, alice)
	alice.Claims["amr"] = []string{"otp"}
	expect(t, alice.Get("/strong"), 200, "Welcome")
	if expect(t, alice.Post("/signout", nil), 200, "signed out"); signedIn(copied) {
		t.Error("the session from before the second factor goes on")
	}
}
