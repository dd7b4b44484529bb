package state

import (
	"fmt"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

const (
	MaxAudiences = 64   // of one service
	maxServices  = 4096 // each takes up to 8 KB of memory on every node
	maxService   = 64   // bytes of a service's name
)

// AddService records a service and the hash of its join secret. Result: *ServiceRecord.
type AddService struct {
	Name      string   `cbor:"1,keyasint"`
	Audiences []string `cbor:"2,keyasint"`
	Derive    []string `cbor:"3,keyasint,omitempty"`
	Keyless   bool     `cbor:"4,keyasint,omitempty"`
	JoinHash  Digest   `cbor:"5,keyasint"` // SHA-256 of the secret; zero once it is spent
	JoinUntil int64    `cbor:"6,keyasint"`
	Bindings  []string `cbor:"7,keyasint,omitempty"` // holder keys and devices of the actor's credential
}

// ServiceRecord describes a service.
type ServiceRecord struct {
	AddService
	Added   int64  `cbor:"32,keyasint"`
	AddedBy string `cbor:"33,keyasint"`
	Joined  bool   `cbor:"34,keyasint,omitempty"`
	// Maker is the credential that created the join secret. If it is revoked, the secret is
	// void.
	Maker *Parent `cbor:"35,keyasint,omitempty"`
}

// JoinService spends a join secret and registers the service's credential. With a zero Hash, it
// renews the credential instead; then Actor is the service's own credential. Result:
// *TokenRecord.
type JoinService struct {
	Name    string      `cbor:"1,keyasint"`
	Hash    Digest      `cbor:"2,keyasint,omitzero"`
	Record  TokenRecord `cbor:"3,keyasint"`
	Caveats []string    `cbor:"4,keyasint,omitempty"`
}

// RemoveService removes a service and revokes its credentials. Result: *RevokeResult.
type RemoveService struct {
	Name   string `cbor:"1,keyasint"`
	Reason string `cbor:"2,keyasint"`
}

func (a *applier) putService(s *ServiceRecord) {
	a.w.put(bucketServices, []byte(s.Name), encoded(s))
	a.services[s.Name] = s
}

// mayAddService reports whether a caller may add one more service. A caller may not take more
// places than it leaves to the others.
func (a *applier) mayAddService(caller string) bool {
	own, name := 0, issuerHash(caller)
	for _, service := range sortedKeys(a.services) {
		if issuerHash(a.services[service].AddedBy) == name {
			own++
		}
	}
	return own < maxServices-len(a.services)
}

func (a *applier) addService(h *Header, b *AddService) (*ServiceRecord, error) {
	invalid := func(what string) error { return refuse(api.CodeInvalid, what) }
	if !capability.ValidName(b.Name, maxService) {
		return nil, invalid("name: 1 to 64 bytes of visible ASCII")
	}
	if len(b.Audiences) == 0 || len(b.Audiences) > MaxAudiences || len(b.Derive) > MaxAudiences {
		return nil, invalid("audiences: 1 to 64; derive: at most 64")
	}
	for _, aud := range slices.Concat(b.Audiences, b.Derive) {
		if !capability.ValidName(aud, capability.MaxAudience) || aud == api.AdminAudience {
			return nil, invalid(fmt.Sprintf("audience %q: 1 to 100 bytes of visible ASCII, and not writ", aud))
		}
	}
	if b.JoinHash == (Digest{}) || b.JoinUntil <= h.now() || b.JoinUntil > h.now()+MaxAdminTTL.Milliseconds() {
		return nil, invalid("the join secret is missing or lives too long")
	}
	if err := a.checkBindings(h, b.Bindings); err != nil {
		return nil, err
	}
	if old := a.services[b.Name]; old != nil && (old.Joined || old.JoinHash != Digest{}) {
		return nil, refuse(api.CodeConflict, "there is a service of this name")
	} else if old == nil && !a.mayAddService(h.Actor.Name) {
		return nil, refuse(api.CodeOverloaded, "there is no room for more services of this caller: remove some")
	}
	s := &ServiceRecord{AddService: *b, Added: h.now(), AddedBy: h.Actor.Name, Maker: h.Actor.credential()}
	a.putService(s)
	a.audit(h, auditRecord{Action: "add-service", Service: b.Name, Audiences: b.Audiences, Derive: b.Derive, Keyless: b.Keyless})
	return s, nil
}

// ErrJoinSecret refuses a joining service. The error is the same for all reasons, so that names
// cannot be probed.
var ErrJoinSecret = refuse(api.CodeUnauthorized, "the join secret is wrong, spent or expired")

// joinsWith reports whether a service can join with a secret at a stamp. s may be nil.
func (s *ServiceRecord) joinsWith(hash Digest, stamp int64) bool {
	return s != nil && !s.Joined && stamp < s.JoinUntil && s.JoinHash == hash
}

// MayJoinService returns ErrJoinSecret if a service could not join with a secret at a time
// (Unix ms), unless the same request has already spent it. Such a call is refused without a log
// entry.
func (m *Machine) MayJoinService(name string, hash Digest, request capability.TokenID, body Digest, at int64) error {
	var ok bool
	var earlier capability.TokenID
	m.read(func(mem *memory) {
		ok = mem.services[name].joinsWith(hash, at)
		earlier = mem.tokens.slots[mem.tokens.requests[requestKey(ServicePrefix+name, request)]].id
	})
	if ok {
		return nil
	}
	r, err := m.Token(earlier)
	if err == nil && (r == nil || r.Body != body) {
		return ErrJoinSecret
	}
	return err
}

// joinService spends a join secret, or renews the caller's credential.
func (a *applier) joinService(h *Header, b *JoinService) (*TokenRecord, error) {
	s := a.services[b.Name]
	action := "join-service"
	if b.Hash == (Digest{}) {
		if s == nil || !s.Joined || h.Actor.Name != ServicePrefix+b.Name {
			return nil, refuse(api.CodeNotFound, "no service that has joined calls with its own credential")
		}
		action = "renew-service"
	} else if !s.joinsWith(b.Hash, h.now()) {
		return nil, ErrJoinSecret
	}
	r := &b.Record
	if r.Audience != api.AdminAudience || r.Subject != ServicePrefix+b.Name || r.Parent != nil {
		return nil, refuse(api.CodeInvalid, "not the credential of this service")
	}
	if err := a.checkRecord(h, r); err != nil {
		return nil, err
	}
	// A renewed credential outlives the previous one, but is revoked with it: a thief may have
	// renewed a stolen credential.
	r.Parent = h.Actor.credential()
	if !s.Joined {
		joined := *s
		joined.Joined, joined.JoinHash = true, Digest{}
		a.putService(&joined)
	}
	a.register(h, r)
	a.audit(h, auditRecord{
		Action: action, Service: b.Name, Token: r.ID.String(), Audience: r.Audience, Subject: r.Subject, Owner: r.Owner,
		Purpose: r.Purpose, NotAfter: r.NotAfter, Branch: r.Tail.String(), Caveats: b.Caveats,
	})
	return r, nil
}

// removeService removes a service and revokes its credentials.
func (a *applier) removeService(h *Header, b *RemoveService) (*RevokeResult, error) {
	if a.services[b.Name] == nil {
		return nil, refuse(api.CodeNotFound, "no such service")
	}
	if !validText(b.Reason) {
		return nil, refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	}
	result, err := a.revoke(h, &revocation.Revocation{
		Kind: revocation.Subject, Subject: ServicePrefix + b.Name, Reason: b.Reason,
		Expires: h.Stamp + MaxAdminTTL.Milliseconds(),
	})
	if err != nil {
		return nil, err
	}
	a.w.delete(bucketServices, []byte(b.Name))
	delete(a.services, b.Name)
	a.audit(h, auditRecord{Action: "remove-service", Service: b.Name, Reason: b.Reason})
	return result, nil
}

// IsGuest reports whether a reporter is not a service with keys, and another service has the audience. A
// guest is not trusted with that service's callers.
func (m *Machine) IsGuest(service, audience string) (guest bool) {
	m.read(func(mem *memory) {
		s := mem.services[service]
		guest = (s == nil || s.Keyless) && slices.ContainsFunc(sortedKeys(mem.services), func(other string) bool {
			return other != service && slices.Contains(mem.services[other].Audiences, audience)
		})
	})
	return guest
}

// wasRemoved reports whether a service was removed in the last 30 days, and not added again.
func (m *memory) wasRemoved(service string) bool {
	_, revoked := m.revoked.subjects[nameHash(ServicePrefix+service)]
	return revoked && m.services[service] == nil
}
