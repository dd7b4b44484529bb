package server_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

func TestNodeDoesNotForwardItsOwnRemoval(t *testing.T) {
	c := authoritytest.StartCluster(t, 3)
	n := sure(c.Followers(t.Context()))[0]
	own := n.Root()
	defer own.Close()
	cfg := c.Config(c.RootToken)
	cfg.Addrs, cfg.Attempts = own.Addrs(), 1
	op := operator.New(sure(client.New(cfg)))
	defer op.Close()
	_, err := op.RemoveCompromised(t.Context(), n.Name, api.RemoveCompromisedRequest{Reason: "stolen"})
	if !errors.Is(err, api.CodeNotLeader) && !errors.Is(err, api.CodeConflict) { // conflict: it leads by now
		t.Errorf("the client is not sent to another node: %v", err)
	}
}

func TestForgottenDeviceRevivesNoGrant(t *testing.T) {
	r, ctx, device := start(t, server.Limits{}), t.Context(), capability.DeviceID{1}
	_, holder := newHolder(t)
	holder = strings.TrimPrefix(holder, "holder ")
	system := authority.Call{Caller: authority.Caller{Name: state.SystemActor}}
	grant := func() string {
		return sure(r.Authority.Grant(ctx, system, &api.GrantRequest{
			Audiences: []string{"prod", "test"}, Subject: "agent", Owner: "o", Purpose: "p", Holder: holder, Caveats: []string{"for prod device " + device.String()},
		})).Token
	}
	exchange := func(text, audience string) (*api.GrantExchangeResponse, error) {
		g := sure(capability.Parse(text))
		c := authority.Caller{Name: "agent", Token: sure(g.Inspect()).Identifier.ID, Branches: []capability.BranchID{g.Branch()}, Audience: "writ", Credential: g}
		return r.Authority.Exchange(ctx, authority.Call{Caller: c}, netip.Addr{}, &api.GrantExchangeRequest{Audience: audience, Holder: holder})
	}
	old := grant()
	r.revoke(revocation.Revocation{Kind: revocation.Device, Device: device.String()})
	sure(r.Authority.ForgetDevice(ctx, system, device, "repaired"))
	for _, g := range []string{old, sure(exchange(old, "writ")).Token} {
		if _, err := exchange(g, "prod"); !errors.Is(err, capability.CodeRevoked) {
			t.Errorf("a grant from before the revocation: %v", err)
		}
		sure(exchange(g, "test"))
	}
	sure(exchange(grant(), "prod"))
}
