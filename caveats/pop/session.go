package pop

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/writ-dev/writ/capability"
)

// sessionType is the typ of the statement with which a key authorizes a session key.
const sessionType = "writ-session+jwt"

// maxSession is the longest lifetime of a session key.
const maxSession = 5 * time.Minute

// sessionSigner is the Signer of NewSession.
type sessionSigner struct {
	key      *Key
	lifetime time.Duration
	now      func() time.Time

	mu        sync.Mutex // guards the fields below
	current   *Key
	statement string
	ends      time.Time
}

// NewSession returns a Signer with its own key in memory. The given key, which may be slow or
// remote, signs that session key. This is weaker than the key itself: an attacker who reads the
// process's memory can make proofs until the session ends. So these proofs are marked, and a
// service (Config.RefuseSessions) or a token (`context pop is direct`) can refuse them.
//
// The longest lifetime is 5 minutes; 0 or more than that means 5 minutes. If now is nil, it uses
// time.Now. The Signer signs nothing before the first call, and renews the session when a call
// needs it. It is safe for concurrent use, and prints redacted.
func NewSession(key *Key, lifetime time.Duration, now func() time.Time) Signer {
	if lifetime <= 0 || lifetime > maxSession {
		lifetime = maxSession
	}
	if now == nil {
		now = time.Now
	}
	return &sessionSigner{key: key, lifetime: lifetime, now: now}
}

// HolderKey returns that of the key which signs the sessions.
func (s *sessionSigner) HolderKey() capability.HolderKey { return s.key.HolderKey() }

// Format shows only the public key, for every verb.
func (s *sessionSigner) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "(session of %v)", s.key) }

// Prove implements Signer.
func (s *sessionSigner) Prove(_ context.Context, c Call) (string, error) {
	if c.Issued.IsZero() {
		c.Issued = s.now()
	}
	key, statement, err := s.renewed()
	if err != nil {
		return "", err
	}
	return key.prove(c, statement)
}

// renewed returns a session key that is valid for some time, and its statement.
func (s *sessionSigner) renewed() (*Key, string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	if s.current != nil && now.Before(s.ends.Add(-s.lifetime/5)) && !now.Before(s.ends.Add(-s.lifetime-time.Minute)) {
		return s.current, s.statement, nil
	}
	key, err := GenerateKey(Ed25519)
	if err != nil {
		return nil, "", err
	}
	begins := now.Truncate(time.Second)
	ends := begins.Add(s.lifetime.Truncate(time.Second))
	print := key.public.thumbprint()
	payload := struct {
		Issued  int64             `json:"iat"`
		Expires int64             `json:"exp"`
		Confirm map[string]string `json:"cnf"`
	}{begins.Unix(), ends.Unix(), map[string]string{"jkt": base64.RawURLEncoding.EncodeToString(print[:])}}
	statement, err := s.key.sign(sessionType, "", payload)
	if err != nil {
		return nil, "", err
	}
	s.current, s.statement, s.ends = key, statement, ends
	return key, statement, nil
}

// statement is the holder's authorization of a session key.
type statement struct {
	name            [32]byte // SHA-256 of its exact text
	holder, key     [32]byte // thumbprints
	issued, expires int64    // Unix seconds
	unverified      *signed  // nil: its signature has been verified
}

// readStatement parses the statement of a session. If the same text was verified before, it
// only computes a hash. It returns an error if the text cannot be parsed.
func (v *Verifier) readStatement(compact []byte) (*statement, error) {
	name := sha256.Sum256(compact)
	if s := v.sessions.get(name); s != nil {
		return s, nil
	}
	j, err := parse(compact, nil, sessionType)
	if err != nil {
		return nil, err
	}
	if j.session != nil {
		return nil, malformed("a session of a session")
	}
	c, err := readClaims(j.payload)
	switch {
	case err != nil:
		return nil, err
	case !c.hasIssued || c.expires == 0 || c.expires <= c.issued || time.Duration(c.expires-c.issued) > maxSession/time.Second:
		return nil, malformed("its session is not of at most 5 minutes")
	case !c.hasSession:
		return nil, malformed("its session names no key")
	}
	return &statement{name, j.key.thumbprint(), c.session, c.issued, c.expires, &j}, nil
}

// checkSession verifies that the statement authorizes key at now.
func (v *Verifier) checkSession(s *statement, key [32]byte, now time.Time) error {
	switch {
	case v.cfg.RefuseSessions:
		return malformed("by a session key, which the service refuses")
	case time.Unix(s.issued, 0).After(now.Add(v.cfg.Skew)):
		return malformed("its session is from the future")
	case !now.Before(time.Unix(s.expires, 0)):
		return malformed("its session has ended")
	case s.key != key:
		return malformed("its session is of another key")
	case s.unverified == nil:
		return nil
	case !s.unverified.verify():
		return malformed("its session's signature does not match")
	}
	verified := *s
	verified.unverified = nil
	v.sessions.add(&verified, now.Unix())
	return nil
}

// maxSessions is the number of verified statements that are remembered, so that each session
// costs its second signature check only once. A statement that was removed is verified again.
const maxSessions = 4096

// sessionCache stores verified statements by name.
type sessionCache struct {
	mu       sync.Mutex
	verified map[[32]byte]*statement // guarded by mu; the statements do not change
}

func (c *sessionCache) get(name [32]byte) *statement {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.verified[name]
}

func (c *sessionCache) add(s *statement, now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.verified == nil {
		c.verified = make(map[[32]byte]*statement)
	}
	if len(c.verified) >= maxSessions {
		maps.DeleteFunc(c.verified, func(_ [32]byte, s *statement) bool { return s.expires <= now })
	}
	if len(c.verified) >= maxSessions {
		clear(c.verified) // this refuses no call
	}
	c.verified[s.name] = s
}
