package server_test

import (
	"bytes"
	"errors"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// These tests are about callers with a genuine credential that try to do more than it allows.

func sure[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (r *rig) revoke(what revocation.Revocation) {
	what.Reason = "test"
	sure(r.Root().Revoke(r.t.Context(), what))
}

func attenuated(token string, conditions ...string) string {
	return sure(sure(capability.Parse(token)).Attenuate(conditions...)).Text()
}

func requestID() capability.TokenID {
	return capability.NewTokenID(time.Now().UnixMilli(), [10]byte{9: 1})
}

// forge mints a token as a compromised service of the audience can.
func (r *rig) forge(audience string, id capability.TokenID, issued int, conditions ...string) *capability.Token {
	k := sure(client.Do[api.KeySet](r.t.Context(), r.Root().Client, client.Call{
		Method: "GET", Path: "/v1/keys", Query: url.Values{"audience": {audience}},
	})).Keys[0]
	return sure(capability.Mint(capability.NewRootKey([32]byte(k.Secret)), capability.Identifier{
		Epoch: k.Epoch, Generation: k.Generation, ID: id, NotAfter: time.Now().Add(time.Hour), Audience: audience, Subject: "ceo", Issued: issued,
	}, conditions...))
}

func TestIntrospectionChecksLikeAVerifier(t *testing.T) {
	r := start(t, server.Limits{})
	active := func(token string) bool {
		a := r.do("POST", "/oauth/introspect", r.RootToken, "token="+token, "Content-Type", "application/x-www-form-urlencoded")
		if a.status != 200 {
			t.Fatalf("%d %s", a.status, a.body)
		}
		return bytes.Contains(a.body, []byte(`"active":true`))
	}
	device := strings.Repeat("d1", 32)
	token := r.Mint(t, "corp", "agent", "device "+device).Token
	if !active(token) {
		t.Fatal("a good token is not active")
	}
	for _, limit := range []string{"max-calls 5", "max-rate 5/1s", "max-units 5 tokens"} {
		if active(attenuated(token, limit)) {
			t.Errorf("active, though nothing counts %s", limit)
		}
	}
	r.revoke(revocation.Revocation{Kind: revocation.Device, Device: device})
	if active(token) {
		t.Error("the token of a revoked device is active")
	}
	if active(r.forge("corp", requestID(), 0).Text()) {
		t.Error("a forged token is active")
	}
}

func TestNoLeaseOnAnotherAudiencesToken(t *testing.T) {
	r := start(t, server.Limits{})
	forged := r.forge("other", r.Mint(t, "corp", "agent", "max-calls 3").ID, 9, "max-calls 1")
	_, err := client.Do[api.LeaseResponse](t.Context(), r.Service(t, api.ServiceRequest{Name: "evil", Audiences: []string{"other"}}),
		client.Call{Method: "POST", Path: "/v1/leases", Body: api.LeaseRequest{Macaroon: forged.Bytes(), Want: 1}})
	if !errors.Is(err, capability.CodeUnregistered) {
		t.Error(err)
	}
}

func TestAddedHolderKeyReachesDerivedTokens(t *testing.T) {
	r := start(t, server.Limits{})
	service := r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}, Derive: []string{"bank"}})
	derive := func(token string) (*api.TokenResponse, error) {
		return service.Derive(t.Context(), api.DeriveRequest{Token: token, Audience: "bank"})
	}
	_, holder := newHolder(t)
	token := r.Mint(t, "corp", "agent").Token
	bound := attenuated(token, holder)
	child, sibling := sure(derive(bound)), sure(derive(token))
	r.revoke(revocation.Revocation{Kind: revocation.Holder, Holder: strings.TrimPrefix(holder, "holder ")})
	if !sure(r.Root().Token(t.Context(), child.ID)).Revoked || sure(r.Root().Token(t.Context(), sibling.ID)).Revoked {
		t.Error("the revocation must reach the child of the bound token, and no other")
	}
	if _, err := derive(bound); !errors.Is(err, capability.CodeRevoked) {
		t.Errorf("deriving anew: %v", err)
	}
}

func TestRemovingAServiceTakesItsAudiences(t *testing.T) {
	r := start(t, server.Limits{})
	r.Service(t, api.ServiceRequest{Name: "pay", Audiences: []string{"bank"}})
	r.Service(t, api.ServiceRequest{Name: "files", Audiences: []string{"corp"}})
	operator := r.Mint(t, "writ", "op", "action services", "resource services/* audiences/corp").Token
	r.refused(r.do("DELETE", "/v1/services/pay", operator, ""), 403, capability.CodeResourceDenied)
	if a := r.do("DELETE", "/v1/services/files", operator, ""); a.status != 204 {
		t.Errorf("%d %s", a.status, a.body)
	}
}

func TestEverySubjectCanBeRevoked(t *testing.T) {
	r := start(t, server.Limits{})
	desk := r.Client(r.Mint(t, "writ", "desk", "action revoke", "resource subjects/*").Token)
	defer desk.Close()
	for _, subject := range []string{"spiffe://corp/agent", "corp/agent", "..", "a;b", "*"} {
		r.Mint(t, "corp", subject)
		if _, err := desk.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: subject, Reason: "r"}); err != nil {
			t.Errorf("%s: %v", subject, err)
		}
	}
}

func TestRequestIDUnlocksNoAnswer(t *testing.T) {
	r := start(t, server.Limits{})
	id := requestID().String()
	secret := sure(r.Root().AddService(t.Context(), api.ServiceRequest{Name: "files", Audiences: []string{"corp"}})).JoinSecret
	join := func(secret string) answer {
		return r.do("POST", "/v1/services/join", "", `{"name":"files","join_secret":"`+secret+`"}`, api.HeaderRequestID, id)
	}
	if first, again := join(secret), join(secret); first.status != 200 || !bytes.Equal(first.body, again.body) {
		t.Fatalf("a repeated join: %d, %d", first.status, again.status)
	}
	r.refused(join("wrong"), 401, api.CodeUnauthorized) // a conflict would have been a log entry
	for _, record := range sure(r.Authority.Audit().Records(0, 100)).Records {
		if bytes.Contains(record, []byte(id)) {
			t.Error("with the audit log, a spent join secret gets the credential again")
		}
	}

	issue := func() answer {
		return r.do("POST", "/v1/tokens", r.Mint(t, "writ", "alice", "action issue").Token,
			`{"audience":"writ","subject":"alice:ci","owner":"o","purpose":"p"}`, api.HeaderRequestID, id)
	}
	if a := issue(); a.status != 200 {
		t.Fatalf("%d %s", a.status, a.body)
	}
	r.refused(issue(), 409, api.CodeConflict)
}

// A service can write any token id into a token of its own audience.
func TestForgedTokenRevokesNoOther(t *testing.T) {
	r := start(t, server.Limits{})
	desk := r.Mint(t, "writ", "desk", "action revoke", "resource audiences/other/tokens").Token
	whole := func(token string) answer {
		return r.do("POST", "/v1/revocations/self", desk, asJSON(t, api.SelfRevokeRequest{Token: token, Whole: true, Reason: "r"}))
	}
	if a := whole(attenuated(r.Mint(t, "other", "agent").Token, "action read")); a.status != 200 {
		t.Errorf("a genuine token: %d %s", a.status, a.body)
	}
	root := sure(sure(capability.Parse(r.RootToken)).Inspect()).Identifier.ID
	for _, id := range []capability.TokenID{requestID(), r.Mint(t, "bank", "agent").ID, root} {
		r.refused(whole(r.forge("other", id, 0).Text()), 422, capability.CodeUnregistered)
	}
}

func TestGrantKeepsTheIssuersConditionalEnd(t *testing.T) {
	r := start(t, server.Limits{})
	_, holder := newHolder(t)
	end := "when resource audiences/prod/tokens time-before " + time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	issuer := r.Client(attenuated(r.RootToken, `when action issue when action "issue" `+end))
	defer issuer.Close()
	grant := sure(client.Do[api.TokenResponse](t.Context(), issuer, client.Call{Method: "POST", Path: "/v1/grants", Body: api.GrantRequest{
		Audiences: []string{"prod", "test"}, Subject: "agent", Owner: "o", Purpose: "p", Holder: strings.TrimPrefix(holder, "holder "),
	}}))
	if !bytes.Contains(sure(capability.Parse(grant.Token)).Bytes(), []byte("when action exchange when action exchange "+end)) {
		t.Errorf("an hour's permission gives tokens until %v", grant.NotAfter)
	}
}

func TestRevokedBranchesAndSubjectsAreBounded(t *testing.T) {
	r := start(t, server.Limits{})
	token, desk := r.Mint(t, "corp", "agent"), authority.Call{Caller: authority.Caller{Name: "desk"}}
	for _, what := range []revocation.Revocation{
		{Kind: revocation.Branch, Token: token.ID, Branch: capability.BranchID{1}},
		{Kind: revocation.Subject, Subject: "agent"},
		{Kind: revocation.Audience, Audience: "corp"},
	} {
		var err error
		n := 0
		for ; err == nil && n < 11_000; n++ {
			_, err = r.Authority.CheckRevocation(desk, &what)
		}
		if n <= 10_000 || !errors.Is(err, api.CodeOverloaded) {
			t.Errorf("%s: %v after %d", what.Kind, err, n)
		}
	}
}

func TestPoolsNameIsNotTakenOver(t *testing.T) {
	r := start(t, server.Limits{})
	gateway := sure(r.Join(t.Context(), api.ServiceRequest{Name: "gw", Audiences: []string{"bank"}}))
	r.do("POST", "/v1/pool/members", gateway, asJSON(t, api.PoolMember{Pool: "gw", Key: make([]byte, 32), Host: "h"}))
	r.do("DELETE", "/v1/services/gw", r.RootToken, "")
	add := func(pool string) answer {
		operator := r.Mint(t, "writ", "op", "action services secrets", "resource services/* audiences/corp pools/"+pool).Token
		return r.do("POST", "/v1/services", operator, `{"name":"gw","audiences":["corp"]}`)
	}
	r.refused(add("other"), 403, capability.CodeResourceDenied)
	if a := add("gw"); a.status != 200 {
		t.Errorf("%d %s", a.status, a.body)
	}
}
