package pop

import (
	"crypto/sha256"
	"encoding/base64"
	"io"
	"net/http"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// requestHeader carries the id of a change at the authority.
const requestHeader = "Writ-Request-Id"

// cover makes the proof cover the request's id and body, if the request has both.
func (c *Call) cover(r *http.Request) error {
	id := r.Header.Get(requestHeader)
	if id == "" || r.GetBody == nil {
		return nil
	}
	body, err := r.GetBody()
	if err != nil {
		return err
	}
	defer body.Close()
	h := sha256.New()
	if _, err := io.Copy(h, body); err != nil {
		return err
	}
	c.request, c.body = id, base64.RawURLEncoding.EncodeToString(h.Sum(nil))
	return nil
}

// Signs reports whether the proof was verified, and has this request id and this SHA-256 of the
// body. The authority demands that when it exchanges a grant.
func (p *proof) Signs(request string, body [sha256.Size]byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.proved() {
		return false
	}
	c, err := readClaims(p.dpop.payload)
	return err == nil && request != "" && string(c.request) == request && c.body == body
}

// OwnKey verifies the proof of a call to a token endpoint, and returns the key that it proves. Such
// a proof names no token (RFC 9449 section 5). Session keys do not count here.
func (p *proof) OwnKey(party verify.Party) (capability.HolderKey, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tokenless = p.e.Token == ""
	key := capability.HolderKey{Method: capability.HolderDPoP, Thumbprint: p.key}
	return key, p.proveDPoP(key, party)
}
