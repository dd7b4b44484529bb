package verify

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"

	"golang.org/x/crypto/nacl/secretbox"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/internal/wire"
)

// checkDischarges verifies the discharges of a root whose chain is verified. Each
// discharge must answer exactly one third-party caveat. h is nil in a keyless verifier:
// the authority has then verified the MACs, and this function checks only structure and
// bound caveats.
func (g *Grant) checkDischarges(h *wire.Hasher) capability.Code {
	root := g.layout.Root()
	if g.layout.Count == 1 && root.Last == 0 {
		return ""
	}
	clear(g.discharged[:g.layout.Count])
	id, _ := wire.ParseIdentity(root.ID.Of(g.buf))
	for i := range root.Last {
		c := &g.layout.Caveats[i]
		if !c.ThirdParty() {
			continue
		}
		var sig *[32]byte
		if h != nil {
			sig = &g.sigs[i]
		}
		if code := g.checkDischarge(h, c, sig, int(i), i < id.Issued); code != "" {
			return code
		}
	}
	for d := 1; d < g.layout.Count; d++ {
		if !g.discharged[d].used {
			return capability.CodeDischargeInvalid
		}
	}
	return ""
}

// checkDischarge verifies the discharge of one third-party caveat. sig is the signature
// of the chain before the caveat. point is the point of the root at which the caveat,
// or the discharge that contains it, was added. The recursion ends because each
// discharge is used only once.
func (g *Grant) checkDischarge(h *wire.Hasher, c *wire.CaveatSpan, sig *[32]byte, point int, issued bool) capability.Code {
	set := g.buf
	var key [32]byte
	if h != nil && !openVID(&key, sig, c.VID.Of(set)) {
		return capability.CodeDischargeInvalid
	}
	d := g.layout.Find(set, c.ID.Of(set))
	if d == 0 {
		return capability.CodeDischargeRequired
	}
	use := &g.discharged[d]
	if use.used {
		return capability.CodeDischargeInvalid
	}
	m := &g.layout.Macaroons[d]
	*use = dischargeUse{used: true, issued: issued, said: m.First}
	for i := m.First; i < m.Last; i++ {
		if c := &g.layout.Caveats[i]; !c.ThirdParty() && bytes.HasPrefix(c.ID.Of(set), []byte(wire.SealPrefix)) {
			use.said = i
			break
		}
	}
	caveatKey := key
	if h != nil {
		h.Sum(&key, &key, m.ID.Of(set))
	}
	for i := m.First; i < m.Last; i++ {
		c := &g.layout.Caveats[i]
		if c.ThirdParty() {
			if code := g.checkDischarge(h, c, &key, point, issued && i < use.said); code != "" {
				return code
			}
		}
		if h != nil && i == use.said && i > m.First {
			if seal := h.Seal(&caveatKey, &key); subtle.ConstantTimeCompare(seal[:], c.ID.Of(set)[len(wire.SealPrefix):]) != 1 {
				return capability.CodeDischargeInvalid
			}
		}
		if h != nil {
			h.Caveat(&key, &key, set, c)
		}
	}
	bound, holds := g.checkBound(m, point)
	if !holds {
		return capability.CodeDischargeInvalid
	}
	if h != nil && !g.tied(h, &key, set[m.Sig:m.Sig+32], bound) {
		return capability.CodeDischargeInvalid
	}
	return ""
}

// tied reports whether a discharge's signature is valid and ties it to this root. The
// signature is either bound to the root by macaroon.v2's Bind, or it is the chain's
// own, and a valid bound caveat ties the discharge.
func (g *Grant) tied(h *wire.Hasher, chain *[32]byte, sig []byte, bound bool) bool {
	root := &g.sigs[g.points()-1]
	if subtle.ConstantTimeCompare(chain[:], sig) == 1 {
		return bound || subtle.ConstantTimeCompare(root[:], sig) == 1 // Bind leaves a signature equal to the root's
	}
	var zero, want [32]byte
	h.Sum2(&want, &zero, root[:], chain[:])
	return subtle.ConstantTimeCompare(want[:], sig) == 1
}

// checkBound reports whether a discharge has bound caveats, and whether all of them
// name points of the root.
func (g *Grant) checkBound(m *wire.MacaroonSpan, point int) (bound, holds bool) {
	for i := m.First; i < m.Last; i++ {
		c := &g.layout.Caveats[i]
		condition := c.ID.Of(g.buf)
		if c.ThirdParty() || !wire.IsBound(condition) {
			continue
		}
		bound = true
		var want capability.BranchID
		if len(condition) != len(wire.BoundWord)+1+32 || !hexBranch(&want, condition[len(wire.BoundWord)+1:]) {
			return true, false
		}
		if !g.passes(want, point) {
			return true, false
		}
	}
	return bound, true
}

// passes reports whether b is a point of the root. It tries guess first.
func (g *Grant) passes(b capability.BranchID, guess int) bool {
	if g.branchAt(guess) == b {
		return true
	}
	for i := range g.points() {
		if g.branchAt(i) == b {
			return true
		}
	}
	return false
}

func hexBranch(b *capability.BranchID, s []byte) bool {
	for i := range b {
		hi, lo := wire.Unhex(s[2*i]), wire.Unhex(s[2*i+1])
		if hi > 15 || lo > 15 {
			return false
		}
		b[i] = hi<<4 | lo
	}
	return true
}

// openVID opens a verification id: the caveat key, sealed with NaCl's secretbox under
// the signature before the caveat, as in every macaroon library.
func openVID(key, sig *[32]byte, vid []byte) bool {
	if len(vid) != wire.VIDSize {
		return false
	}
	nonce := [24]byte(vid)
	_, ok := secretbox.Open(key[:0], vid[len(nonce):], &nonce, sig)
	return ok
}

const dischargePointTag = "writ/v1/discharge-point"

// dischargePoint returns an id for a caveat of a discharge. It is a hash of data that
// the MAC covers: the discharge's identifier, and every condition up to and including
// the caveat.
func (g *Grant) dischargePoint(c Caveat) capability.BranchID {
	h := sha256.New()
	h.Write([]byte(dischargePointTag))
	m := &g.layout.Macaroons[c.macaroon]
	add := func(s wire.Span) {
		b := s.Of(g.buf)
		h.Write([]byte{byte(len(b) >> 8), byte(len(b))})
		h.Write(b)
	}
	add(m.ID)
	for i := m.First; i <= c.index; i++ {
		add(g.layout.Caveats[i].VID)
		add(g.layout.Caveats[i].ID)
	}
	return capability.BranchID(h.Sum(nil)[:16])
}
