package broker_test

import (
	"testing"

	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/capability/revocation"
)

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
