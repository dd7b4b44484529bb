package pop

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
)

// proofType is the typ of a DPoP proof (RFC 9449 section 4.2).
const proofType = "dpop+jwt"

// factKey is the name of the fact with which a token can forbid session keys: the caveat
// `context pop is direct` beside a holder caveat. The fact tells how the call proves its key.
// Without a holder caveat it has no meaning, because nothing checks the proof.
const factKey = caveats.FactProof

// The values of the fact.
const (
	factDirect  = "direct"  // signed by the key itself: DPoP or a TLS client certificate
	factSession = "session" // signed by a session key
)

// maxID is the longest jti, in bytes.
const maxID = 256

// proof is the evidence of one call.
type proof struct {
	v *Verifier
	e Evidence

	// Set by read and constant afterwards.
	present   bool
	misplaced bool // a proof came with another scheme than DPoP, so it does not count
	malformed error
	dpop      signed
	session   *statement // nil: none
	key       [32]byte   // thumbprint of the key that signs the proof
	holder    [32]byte   // thumbprint of the key for the holder caveat
	facts     [1]capability.Field

	mu          sync.Mutex // guards the fields below: a Grant rechecks from any goroutine
	done        bool
	err         error
	tokenless   bool // the call asks for a token, and has none yet
	asked       bool // a caveat asked for a DPoP key
	wanted      bool // the service demands a nonce
	newest      bool // the nonce was the newest
	certificate bool // x5t is set
	x5t         [32]byte
}

// Format omits the evidence, for every verb.
func (p *proof) Format(f fmt.State, _ rune) { fmt.Fprint(f, "(proof redacted)") }

// read parses the proof and verifies nothing.
func (p *proof) read() {
	if len(p.e.Proofs) > 0 {
		p.present = true
		p.malformed = p.parse()
	}
	p.setFacts()
}

func (p *proof) parse() (err error) {
	if len(p.e.Proofs) > 1 {
		return malformed("more than one")
	}
	n := len(p.e.Proofs[0])
	if n > maxProof {
		return malformed("longer than 8 KiB")
	}
	text := append(make([]byte, 0, 2*n), p.e.Proofs[0]...)
	if p.dpop, err = parse(text[:n:n], text[n:], proofType); err != nil {
		return err
	}
	p.key = p.dpop.key.thumbprint()
	p.holder = p.key
	if p.dpop.session == nil {
		return nil
	}
	if p.session, err = p.v.readStatement(p.dpop.session); err != nil {
		return err
	}
	p.holder = p.session.holder
	return nil
}

// Facts returns the facts that a guard adds to the context of the call.
func (p *proof) Facts() capability.Fields {
	if p.facts[0].Name == "" {
		return nil
	}
	return p.facts[:]
}

// setFacts is a part of read.
func (p *proof) setFacts() {
	switch {
	case p.malformed != nil:
	case p.session != nil:
		p.facts[0] = capability.Field{Name: factKey, Value: capability.StringValue(factSession)}
	case p.present || p.e.Certificate != nil:
		p.facts[0] = capability.Field{Name: factKey, Value: capability.StringValue(factDirect)}
	}
}

// Facts returns the facts about p for the context of a request. A service needs it only if it
// calls a token verifier directly; a guard adds these facts itself.
func Facts(p verify.HolderProof) capability.Fields {
	if own, ok := p.(*proof); ok {
		return own.Facts()
	}
	return nil
}

// Prove implements verify.HolderProof.
func (p *proof) Prove(_ context.Context, key capability.HolderKey, party verify.Party) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch key.Method {
	case capability.HolderMTLS:
		return p.proveCertificate(key)
	case capability.HolderDPoP:
		return p.proveDPoP(key, party)
	}
	return malformed("a method that nobody here knows")
}

// errOtherKey is the refusal of a key that the caller did not try to prove.
const errOtherKey = capability.CodeHolderProof

func (p *proof) proveCertificate(key capability.HolderKey) error {
	if p.e.Certificate == nil {
		return errOtherKey
	}
	if !p.certificate {
		p.x5t, p.certificate = sha256.Sum256(p.e.Certificate), true
	}
	if subtle.ConstantTimeCompare(p.x5t[:], key.Thumbprint[:]) != 1 {
		return errOtherKey
	}
	return nil
}

func (p *proof) proveDPoP(key capability.HolderKey, party verify.Party) error {
	p.asked = true
	switch {
	case p.misplaced:
		return malformed("it came beside another scheme: the token has to come as Authorization: DPoP TOKEN")
	case !p.present:
		return errOtherKey
	case p.malformed != nil:
		return p.malformed
	case subtle.ConstantTimeCompare(p.holder[:], key.Thumbprint[:]) != 1:
		return errOtherKey
	}
	if !p.done {
		p.done, p.err = true, p.check(party)
	}
	return p.err
}

// check verifies the proof (RFC 9449 section 4.3), cheapest checks first. It records the proof
// as used after everything else has passed.
func (p *proof) check(party verify.Party) error {
	now := p.v.cfg.Now()
	c, err := readClaims(p.dpop.payload)
	if err != nil {
		return err
	}
	if err := p.checkCall(&c); err != nil {
		return err
	}
	if err := c.checkTime(now, p.v.cfg.MaxAge, p.v.cfg.Skew); err != nil {
		return err
	}
	if n := p.v.cfg.Nonces; n != nil {
		ok, newest := n.check(string(c.nonce), now)
		if p.newest = newest; !ok {
			p.wanted = true
			return malformed("a nonce of the server is missing, or too old")
		}
	}
	if p.session != nil {
		if err := p.v.checkSession(p.session, p.key, now); err != nil {
			return err
		}
	}
	if !p.dpop.verify() {
		return malformed("its signature does not match")
	}
	// Use key and jti, not the text: an ECDSA signature has a valid twin.
	h := sha256.New()
	h.Write(p.key[:])
	h.Write(c.id)
	var id [32]byte
	h.Sum(id[:0])
	until := time.Unix(c.issued, 0).Add(p.v.cfg.MaxAge + time.Second)
	return p.v.replays.Use(party, id, now, until)
}

// checkCall compares the claims with the call that carried the proof.
func (p *proof) checkCall(c *claims) error {
	if string(c.method) != p.e.Method {
		return malformed("for another method")
	}
	htu, ok := splitURI(string(c.uri))
	if !ok {
		return malformed("its htu is no absolute URI")
	}
	if !p.v.ours(htu, target{p.e.Scheme, p.e.Authority, p.e.Path}) {
		return malformed("for another origin")
	}
	if !samePath(htu.path, p.e.Path) {
		return malformed("for another path: the call arrived as " + strconv.QuoteToASCII(p.e.Path))
	}
	if p.tokenless && !c.hasToken {
		return nil
	}
	var buf [1 << 10]byte // large enough for most tokens, so they stay off the heap
	ath := sha256.Sum256(append(buf[:0], p.e.Token...))
	if !c.hasToken || subtle.ConstantTimeCompare(ath[:], c.token[:]) != 1 {
		return malformed("for another token")
	}
	return nil
}

// ours reports whether the URI's origin is one of the service's.
func (v *Verifier) ours(htu, call target) bool {
	if v.cfg.UnsafeTrustHost {
		return htu.sameOrigin(call)
	}
	for _, o := range v.origins {
		if htu.sameOrigin(o) {
			return true
		}
	}
	return false
}

// reason returns the error code for a challenge (RFC 9449 sections 7.1 and 9), or "".
func (p *proof) reason() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.wanted:
		return "use_dpop_nonce"
	case p.asked && p.present && !p.proved():
		return "invalid_dpop_proof"
	}
	return ""
}

// proved reports whether the proof was verified. The caller must hold mu.
func (p *proof) proved() bool { return p.done && p.err == nil }

func (p *proof) wantsNonce() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.wanted
}

func (p *proof) hasNewestNonce() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.newest
}

// claims is the payload of a proof, or of a session's statement.
type claims struct {
	method, uri, id, nonce []byte
	issued                 int64
	expires, notBefore     int64 // 0: missing
	hasIssued              bool
	token                  [32]byte // ath
	hasToken               bool
	session                [32]byte // cnf.jkt
	hasSession             bool
	request                []byte   // writ_rid
	body                   [32]byte // writ_body
}

var errClaim = malformed("a claim cannot be read")

// readClaims parses a payload. It ignores unknown claims (RFC 7519 section 4).
func readClaims(payload []byte) (c claims, err error) {
	m, err := object(payload)
	if err != nil {
		return c, err
	}
	for {
		name, value, err := m.next()
		if err != nil {
			return c, err
		}
		if name == nil {
			return c, nil
		}
		ok := true
		switch string(name) {
		case "htm":
			c.method, ok = text(value)
		case "htu":
			c.uri, ok = text(value)
		case "jti":
			c.id, ok = text(value)
		case "nonce":
			c.nonce, ok = text(value)
		case "iat":
			c.issued, ok = seconds(value)
			c.hasIssued = true
		case "exp":
			c.expires, ok = seconds(value)
			ok = ok && c.expires > 0
		case "nbf":
			c.notBefore, ok = seconds(value)
		case "ath":
			c.token, c.hasToken = decode32(value)
			ok = c.hasToken
		case "writ_rid":
			c.request, ok = text(value)
		case "writ_body":
			c.body, ok = decode32(value)
		case "cnf":
			c.session, c.hasSession = readConfirmation(value)
			ok = c.hasSession
		}
		if !ok {
			return c, errClaim
		}
	}
}

// readConfirmation parses {"jkt":…} (RFC 9449 section 6.1).
func readConfirmation(value []byte) (thumbprint [32]byte, found bool) {
	if value[0] != '{' {
		return thumbprint, false
	}
	for m := nested(value); ; {
		name, value, err := m.next()
		if name == nil {
			return thumbprint, found && err == nil
		}
		if string(name) == "jkt" {
			if thumbprint, found = decode32(value); !found {
				return thumbprint, false
			}
		}
	}
}

// checkTime checks that the proof is within its time window.
func (c *claims) checkTime(now time.Time, age, skew time.Duration) error {
	switch {
	case len(c.id) == 0 || len(c.id) > maxID:
		return malformed("no jti, or one of more than 256 bytes")
	case !c.hasIssued:
		return malformed("no iat")
	case now.Add(-age).After(time.Unix(c.issued, 0).Add(time.Second - 1)):
		return malformed("too old")
	case time.Unix(c.issued, 0).After(now.Add(skew)):
		return malformed("from the future")
	case c.expires != 0 && now.Unix() >= c.expires:
		return malformed("its exp is past")
	case c.notBefore > now.Add(skew).Unix():
		return malformed("its nbf is ahead")
	}
	return nil
}
