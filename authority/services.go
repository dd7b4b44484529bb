package authority

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
)

const (
	// ServiceTTL is the lifetime of a service's credential. The service renews it.
	ServiceTTL = 7 * 24 * time.Hour
	// JoinTTL is how long a join secret can be used.
	JoinTTL = 24 * time.Hour
)

// JoinPrefix begins every join secret, so that secret scanners recognize it.
const JoinPrefix = "writ_join_"

// AddService adds a service and makes its single-use join secret.
func (a *Authority) AddService(ctx context.Context, c Call, req *api.ServiceRequest) (*api.ServiceResponse, error) {
	if _, err := serviceCaveats(&state.AddService{
		Name: req.Name, Audiences: req.Audiences, Derive: req.Derive, Keyless: req.Keyless,
	}); err != nil {
		return nil, err
	}
	bindings := c.bindings()
	secret, err := a.joinSecret(c, req.Name)
	if err != nil {
		return nil, err
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindAddService, c),
		Compose: func(at propose.Time) (any, error) {
			return &state.AddService{
				Name: req.Name, Audiences: req.Audiences, Derive: req.Derive, Keyless: req.Keyless,
				JoinHash: sha256.Sum256([]byte(secret)), JoinUntil: at.Now + JoinTTL.Milliseconds(), Bindings: bindings,
			}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	r := value.(*state.ServiceRecord)
	return &api.ServiceResponse{Name: r.Name, JoinSecret: secret, Expires: time.UnixMilli(r.JoinUntil).UTC()}, nil
}

// joinSecret creates a join secret. The state keeps only its hash. So that a retry gets the
// same secret, it is derived from the request's id with a key of the cluster.
func (a *Authority) joinSecret(c Call, name string) (string, error) {
	var b [32]byte
	if c.Request == (capability.TokenID{}) {
		if err := a.random(b[:]); err != nil {
			return "", err
		}
	} else {
		admin, err := a.keys.Secret(state.PurposeAdmin, keyring.AdminEpoch(a.machine))
		if err != nil {
			return "", serviceError(err)
		}
		key, err := seal.PurposeKey(admin, 0, "join").Expose()
		if err != nil {
			return "", serviceError(err)
		}
		defer clear(key)
		mac := hmac.New(sha256.New, key)
		mac.Write(c.Request[:])
		fmt.Fprintf(mac, "%d %s %d %s", len(c.Name), c.Name, len(name), name)
		mac.Sum(b[:0])
	}
	return JoinPrefix + base64.RawURLEncoding.EncodeToString(b[:]), nil
}

// serviceCaveats returns the caveats of a service's credential: its actions, and its resources
// with their audiences. As two separate conditions, they allow every action on every resource.
// Where that is too much, the registry decides: on keys of an audience that the service only
// derives for, and on keys for a keyless service.
func serviceCaveats(s *state.AddService) ([]string, error) {
	actions := []string{"feed", "lease", "verify", "renew", "read", "pool"}
	if !s.Keyless {
		actions = append(actions, "keys")
	}
	resources := []string{"services/self", "dischargers", "audit/proofs"}
	for _, aud := range s.Audiences {
		resources = append(resources, "audiences/"+aud, "audiences/"+aud+"/budgets")
	}
	if len(s.Derive) > 0 {
		actions = append(actions, "derive")
		for _, aud := range s.Derive {
			resources = append(resources, "audiences/"+aud+"/tokens")
		}
	}
	for _, name := range slices.Concat([]string{s.Name}, s.Audiences, s.Derive) {
		// A name is one segment of a resource, not a pattern.
		segments, err := caveats.SplitResource("x/" + name)
		if err != nil || len(segments) != 2 || segments[1] != name || strings.Contains(name, "*") {
			return nil, invalid(fmt.Sprintf("%q cannot be the name of a service or of an audience: no slash, percent sign or asterisk", name))
		}
	}
	action, err := caveats.Action(actions...)
	if err != nil {
		return nil, invalid(err.Error())
	}
	resource, err := caveats.Resource(resources...)
	if err != nil {
		return nil, invalid(err.Error())
	}
	return []string{action, resource}, nil
}

// ServiceAudiences returns the audiences of a service, or none if there is no such service.
func (a *Authority) ServiceAudiences(name string) []string {
	s, _ := a.machine.Service(name)
	return s.Audiences
}

// Join exchanges a join secret for a credential, once. The secret is the authorization, so only
// Request and Body of the Call are used.
func (a *Authority) Join(ctx context.Context, c Call, req *api.JoinRequest) (*api.CredentialResponse, error) {
	hash := state.Digest(sha256.Sum256([]byte(req.JoinSecret)))
	if err := a.machine.MayJoinService(req.Name, hash, c.Request, c.Body, a.now()); err != nil {
		return nil, serviceError(err)
	}
	s, ok := a.machine.Service(req.Name)
	if !ok {
		return nil, serviceError(state.ErrJoinSecret) // the service was removed in the meantime
	}
	var holders []string
	if req.Holder != "" {
		// The API does not ask for client certificates.
		if k, err := capability.ParseHolderKey(req.Holder); err != nil || k.Method != capability.HolderDPoP {
			return nil, invalid("holder: not a key's thumbprint (jkt:…)")
		}
		holders = []string{req.Holder}
	}
	c.Caller = Caller{Name: state.ServicePrefix + req.Name}
	return a.credential(ctx, c, &s, holders, hash)
}

// Renew gives a service a new credential. The service calls with its present one. If that is
// bound to a key, the new one is bound to the same key.
func (a *Authority) Renew(ctx context.Context, c Call) (*api.CredentialResponse, error) {
	s, ok := a.service(c.Caller)
	if !ok {
		return nil, &api.Error{Code: capability.CodeActionDenied, Detail: "only a service renews its credential"}
	}
	if !a.renewals.may(c.Name, a.cfg.Clock()) { // each stays in the registry for a week
		return nil, &api.Error{Code: api.CodeOverloaded, Detail: "this service has renewed its credentials too often; nothing was done"}
	}
	r, err := a.machine.Token(c.Token)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil {
		return nil, &api.Error{Code: capability.CodeUnregistered, Detail: "the authority did not issue this token"}
	}
	return a.credential(ctx, c, &s, r.Holders, state.Digest{})
}

func (a *Authority) credential(ctx context.Context, c Call, s *state.ServiceRecord, holders []string, hash state.Digest) (*api.CredentialResponse, error) {
	conditions, err := serviceCaveats(&s.AddService)
	if err != nil {
		return nil, err
	}
	if len(holders) > 0 {
		conditions = append(conditions, "holder "+strings.Join(holders, " "))
	}
	m := &minting{ttl: ServiceTTL, record: state.TokenRecord{
		Audience: api.AdminAudience, Subject: state.ServicePrefix + s.Name, Owner: owner(s.AddedBy), Purpose: "service credential",
	}}
	if err := addConditions(m, conditions, nil); err != nil {
		return nil, err
	}
	if err := a.random(m.random[:]); err != nil {
		return nil, err
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Lane:   propose.LaneIssue,
		Header: header(state.KindJoinService, c),
		Compose: func(at propose.Time) (any, error) {
			r, words, err := a.mint(m, at)
			if err != nil {
				return nil, err
			}
			return &state.JoinService{Name: s.Name, Hash: hash, Record: *r, Caveats: words}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	t, err := a.response(value.(*state.TokenRecord), m)
	if err != nil {
		return nil, err
	}
	return &api.CredentialResponse{Token: t.Token, NotAfter: t.NotAfter}, nil
}

func owner(name string) string {
	if name == "" {
		return state.SystemActor
	}
	return name
}

// RemoveService removes a service and revokes its credentials.
func (a *Authority) RemoveService(ctx context.Context, c Call, name string) error {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindRemoveService, c),
		Cutoff: true,
		Compose: func(propose.Time) (any, error) {
			return &state.RemoveService{Name: name, Reason: "service removed"}, nil
		},
	})
	if err == nil {
		_, err = a.reachRest(ctx, value)
	}
	return err
}

// Services lists the services by name.
func (a *Authority) Services(ctx context.Context) (*api.ServiceList, error) {
	all := a.machine.Services()
	list := &api.ServiceList{Services: make([]api.ServiceInfo, len(all))}
	for i, s := range all {
		list.Services[i] = api.ServiceInfo{
			Name: s.Name, Audiences: s.Audiences, Derive: s.Derive, Keyless: s.Keyless, Joined: s.Joined,
			Added: time.UnixMilli(s.Added).UTC(), AddedBy: s.AddedBy,
		}
	}
	return list, nil
}

// Dischargers lists the dischargers that caveats can name: the authority's own and the
// configured ones.
func (a *Authority) Dischargers() *api.DischargerList {
	all := a.dischargers()
	list := &api.DischargerList{Dischargers: make([]api.DischargerInfo, len(all))}
	for i, d := range all {
		list.Dischargers[i] = api.DischargerInfo{Name: d.Name, Location: d.Location, PublicKey: d.PublicKey[:]}
	}
	return list
}
