package state

import (
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// scanned is the number of tokens that Reaches checks under one lock. Entries can be applied
// between two such steps.
const scanned = 1 << 16

// Reaches reports whether a revocation matches anything that exists, and whether it ends a
// credential of the audience writ that is not a grant. It reads no clock: ended tokens count
// until they are deleted.
func (m *Machine) Reaches(r *revocation.Revocation) (known, credentials bool, err error) {
	admin, subject, audience := nameHash(api.AdminAudience), nameHash(r.Subject), nameHash(r.Audience)
	var bound []capability.TokenID // credentials whose caveats may contain a key or a device
	var match func(*tokenEntry) bool
	switch r.Kind {
	case revocation.Token, revocation.Branch:
		m.read(func(mem *memory) {
			e := mem.tokens.find(r.Token)
			known, credentials = e != nil || mem.mayMiss(r.Audience), e != nil && e.audience == admin && !e.grant
		})
		return known, credentials, nil
	case revocation.Subject:
		match = func(e *tokenEntry) bool { return e.subject == subject }
	case revocation.Audience:
		match = func(e *tokenEntry) bool { return e.audience == audience }
	case revocation.Holder, revocation.Device:
		known = true // any holder may have bound a token to the key, and new devices can appear
		match = func(e *tokenEntry) bool {
			if e.audience == admin && !e.grant {
				bound = append(bound, e.id)
			}
			return false
		}
	default:
		return true, false, nil // applying the revocation checks the epoch
	}
	if r.Subject != "" { // a join secret can become a credential
		m.read(func(mem *memory) { credentials = mem.joinsOf(r.Subject) })
		known = credentials
	}
	for from, more := 0, true; more; from += scanned {
		m.read(func(mem *memory) {
			known = known || mem.mayMiss(r.Audience)
			slots := mem.tokens.slots
			end := min(from+scanned, len(slots))
			for i := from; i < end; i++ {
				if e := &slots[i]; e.used && match(e) {
					known, credentials = true, credentials || e.audience == admin && !e.grant && !e.session
				}
			}
			more = end < len(slots)
		})
	}
	for _, id := range bound {
		t, err := m.Token(id)
		if err != nil {
			return false, false, err
		}
		credentials = credentials || t != nil && m.needs(t, r)
	}
	return known, credentials, nil
}

// needs reports whether a credential needs the key or the device that a revocation names. An
// attested credential names only one of the two, and gets the other in its discharge.
func (m *Machine) needs(t *TokenRecord, r *revocation.Revocation) bool {
	attested := func(device string, keys ...string) bool {
		id, err := capability.ParseDeviceID(device)
		if err != nil || len(keys) == 0 {
			return false
		}
		d, err := m.Device(id)
		return err != nil || d != nil && slices.Contains(keys, d.Holder)
	}
	if r.Kind == revocation.Device {
		return slices.Contains(t.Devices, r.Device) || attested(r.Device, t.Holders...)
	}
	return slices.Contains(t.Holders, r.Holder) || slices.ContainsFunc(t.Devices, func(d string) bool { return attested(d, r.Holder) })
}

// mayMiss reports whether tokens may exist that the registry does not know. There are two
// causes. An epoch was kept when an older state was restored. Or a service minted tokens with
// its audience's key; if that service is gone, the audience was rekeyed.
func (m *memory) mayMiss(audience string) bool {
	return len(m.generations[audience]) > 0 || slices.ContainsFunc(m.epochs, func(e EpochRecord) bool { return !e.Revoked && e.Published < m.meta.Revived }) ||
		m.hasService(audience)
}

// hasService reports whether any service has an audience, and so its key.
func (m *memory) hasService(audience string) bool {
	return slices.ContainsFunc(sortedKeys(m.services), func(name string) bool { return slices.Contains(m.services[name].Audiences, audience) })
}
