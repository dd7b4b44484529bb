package state

import (
	"fmt"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// TestOneCallerFillsNoTable: the tables in every node's memory are bounded. One caller leaves
// room for the services of others, and for rekeying any audience in use.
func TestOneCallerFillsNoTable(t *testing.T) {
	r := formed(t)
	actor := func(name string) Actor {
		return Actor{Name: name, Token: r.issue(name, api.AdminAudience, name), Audience: api.AdminAudience}
	}
	add := func(by Actor, name string) error {
		_, err := r.as(by, capability.TokenID{}, Digest{}, KindAddService, &AddService{
			Name: name, Audiences: []string{"of-" + name}, JoinHash: Digest{1}, JoinUntil: r.stamp + 60_000,
		})
		return err
	}
	greedy, others := []Actor{actor("greedy"), actor("greedy:more")}, actor("other")
	services := 0
	for err := error(nil); services <= maxServices; services++ {
		if err = add(greedy[services%2], fmt.Sprint("s", services)); err != nil {
			break
		}
	}
	if services != maxServices/2 {
		t.Errorf("one caller has added %d services", services)
	}
	if err := add(others, "files"); err != nil {
		t.Errorf("another caller: %v", err)
	}
	rekey := func(audience string) error {
		from := r.stamp + 10_000
		_, err := r.do(KindRekey, &Rekey{Audience: audience, Reason: "r", MintsFrom: from, OldUntil: from + MaxTTL.Milliseconds()})
		return err
	}
	audiences := 0
	for audiences <= maxRekeyed && rekey(fmt.Sprint("a", audiences)) == nil {
		audiences++
	}
	if audiences != maxRekeyed {
		t.Errorf("%d audiences were rekeyed", audiences)
	}
	if err := rekey("of-files"); err != nil {
		t.Errorf("the audience of a service: %v", err)
	}
}

// TestJoinSecretsAreRevoked: an operator's credential has expired, but a join secret that it
// created is left. The operator can still be revoked. That takes the right to revoke
// credentials.
func TestJoinSecretsAreRevoked(t *testing.T) {
	r := formed(t)
	by := Actor{Name: "brief", Token: r.issue("brief", api.AdminAudience, "brief"), Audience: api.AdminAudience}
	if _, err := r.as(by, capability.TokenID{}, Digest{}, KindAddJoinToken, &AddJoinToken{Hash: Digest{1}, Until: r.stamp + 24*3_600_000}); err != nil {
		t.Fatal(err)
	}
	r.stamp += 2 * 3_600_000
	r.must(KindExpire, &Expire{T: r.stamp})
	if kept, err := r.m.Token(by.Token); err != nil || kept == nil {
		t.Fatalf("the credential cannot be revoked by its id: %v", err)
	}
	revoke := &revocation.Revocation{Kind: revocation.Subject, Subject: "brief", Reason: "left", Expires: r.stamp + 3_600_000}
	if known, credentials, err := r.m.Matches(revoke); err != nil || !known || !credentials {
		t.Errorf("known: %v, credentials: %v, %v", known, credentials, err)
	}
	r.must(KindRevoke, revoke)
	r.must(KindExpire, &Expire{T: r.stamp})
	if known, _, err := r.m.Matches(revoke); err != nil || known {
		t.Errorf("a join token is left: %v", err)
	}
}
