// Package oidc verifies the JWTs of other issuers, and signs people in at an OpenID provider.
//
// One [Verifier] serves all issuers, and caches their keys. It does not decide which issuers are
// trusted, and it does not remember tokens against replay.
package oidc

import (
	"context"
	"crypto/rsa"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-json-experiment/json"
)

// Each error of this package wraps one of these. Its text contains no part of a token.
var (
	ErrInvalid     = errors.New("the token is not valid")
	ErrUnavailable = errors.New("the issuer cannot be asked now")
)

// These errors wrap ErrInvalid.
var (
	ErrKey      = invalid("no key of the issuer signed it")
	ErrIssuer   = invalid("it names another issuer")
	ErrAudience = invalid("it is for another audience")
	ErrEarly    = invalid("it comes too early")
)

// SecurityEvent is the type of a security event token (RFC 8417). It needs neither sub nor exp.
const SecurityEvent = "secevent+jwt"

func invalid(why string) error { return fmt.Errorf("%w: %s", ErrInvalid, why) }

const (
	maxToken = 32 << 10 // bytes
	// Skew is how far an issuer's clock may differ from the node's.
	Skew = time.Minute
)

// algorithms are the only ones that verify. None of them has a shared key.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// Expect says which tokens of an issuer are accepted.
type Expect struct {
	Audience string        // required; aud contains it
	Type     string        // the header typ; empty: none, JWT or JOSE
	MaxAge   time.Duration // since iat; 0: any
}

// Token is a verified JWT.
type Token struct {
	Issuer, Subject, ID string
	Audience            []string
	IssuedAt, Expiry    time.Time      // IssuedAt may be zero
	Claims              map[string]any // numbers are float64
}

// String returns a claim, or "" if the claim is not a string.
func (t *Token) String(claim string) string {
	s, _ := t.Claims[claim].(string)
	return s
}

// Strings returns the strings in a claim that is a list or one string.
func (t *Token) Strings(claim string) (all []string) {
	list, ok := t.Claims[claim].([]any)
	if !ok {
		list = []any{t.Claims[claim]}
	}
	for _, v := range list {
		if s, ok := v.(string); ok {
			all = append(all, s)
		}
	}
	return all
}

// Time returns a claim that counts seconds since 1970, or else the zero time.
func (t *Token) Time(claim string) time.Time {
	if s, ok := t.Claims[claim].(float64); ok && s >= 0 && s < 1<<37 {
		return time.Unix(int64(s), 0)
	}
	return time.Time{}
}

// Peek returns iss and sub without verifying them. Use them only to choose the issuer.
func Peek(raw string) (iss, sub string, err error) {
	signed, err := parse(raw)
	if err != nil {
		return "", "", err
	}
	var claims struct {
		Iss string `json:"iss"`
		Sub string `json:"sub"`
	}
	if json.Unmarshal(signed.UnsafePayloadWithoutVerification(), &claims) != nil {
		return "", "", errClaims
	}
	return claims.Iss, claims.Sub, nil
}

var errClaims = invalid("its claims are malformed")

func parse(raw string) (*jose.JSONWebSignature, error) {
	if len(raw) > maxToken {
		return nil, invalid("it is larger than 32 KiB")
	}
	signed, err := jose.ParseSignedCompact(raw, algorithms)
	if err != nil {
		return nil, invalid("it is not a JWT with a public-key signature")
	}
	return signed, nil
}

// Verify verifies a token's signature, issuer, audience, type and times. Keys and key addresses
// in the token's header are never used.
func (v *Verifier) Verify(ctx context.Context, issuer Issuer, raw string, want Expect) (*Token, error) {
	return v.verify(ctx, issuer, raw, want, fetchPause)
}

func (v *Verifier) verify(ctx context.Context, issuer Issuer, raw string, want Expect, pause time.Duration) (*Token, error) {
	signed, err := parse(raw)
	if err != nil {
		return nil, err
	}
	h := &signed.Signatures[0].Protected
	if len(issuer.Algorithms) > 0 && !slices.Contains(issuer.Algorithms, h.Algorithm) {
		return nil, invalid("its algorithm is not allowed for this issuer")
	}
	typ, _ := h.ExtraHeaders[jose.HeaderType].(string)
	if typ = strings.TrimPrefix(strings.ToLower(typ), "application/"); typ == "jwt" || typ == "jose" {
		typ = ""
	}
	if typ != want.Type {
		return nil, invalid("it is another type of token (typ)")
	}
	s, err := v.source(issuer)
	if err != nil {
		return nil, err
	}
	var payload []byte
	_, err = s.get(ctx, pause, func(p *published) (known bool) {
		payload, known = verifySignature(signed, p.keys)
		return known
	})
	if err != nil {
		return nil, err
	}
	if payload == nil {
		return nil, ErrKey
	}
	t := new(Token)
	if json.Unmarshal(payload, &t.Claims) != nil {
		return nil, errClaims
	}
	t.Issuer, t.Subject, t.ID, t.Audience = t.String("iss"), t.String("sub"), t.String("jti"), t.Strings("aud")
	t.IssuedAt, t.Expiry = t.Time("iat"), t.Time("exp")
	if err := t.check(issuer.URL, want, v.now()); err != nil {
		return nil, err
	}
	return t, nil
}

// maxTries bounds the signature checks for a token that names no key.
const maxTries = 4

// verifySignature returns the payload if one of the keys signed it. known is false if a newer
// key set could change the result.
func verifySignature(signed *jose.JSONWebSignature, keys []jose.JSONWebKey) (payload []byte, known bool) {
	h, tries := &signed.Signatures[0].Protected, 0
	for i := range keys {
		k := &keys[i]
		if h.KeyID != "" && k.KeyID != h.KeyID {
			continue
		}
		known = h.KeyID != ""
		if k.Algorithm != "" && k.Algorithm != h.Algorithm || tries == maxTries {
			continue
		}
		tries++
		if payload, err := signed.Verify(k.Key); err == nil {
			return payload, true
		}
	}
	return nil, known
}

func (t *Token) check(issuer string, want Expect, now time.Time) error {
	ours := t.Issuer == issuer
	if strings.HasPrefix(issuer, spiffe) { // a JWT-SVID needs no iss
		ours = strings.HasPrefix(t.Subject, issuer+"/")
	}
	for _, claim := range []string{"iat", "nbf", "auth_time"} {
		if _, has := t.Claims[claim]; has && t.Time(claim).IsZero() {
			return errClaims
		}
		if t.Time(claim).After(now.Add(Skew)) {
			return fmt.Errorf("%w: its %s is in the future", ErrEarly, claim)
		}
	}
	switch {
	case !ours:
		return ErrIssuer
	case t.Subject == "" && want.Type != SecurityEvent:
		return invalid("it has no subject")
	case want.Audience == "" || !slices.Contains(t.Audience, want.Audience):
		return ErrAudience
	case !t.Expiry.After(now) && (want.Type != SecurityEvent || t.Claims["exp"] != nil):
		return invalid("it has expired, or has no exp")
	case want.MaxAge != 0 && now.Sub(t.IssuedAt) > want.MaxAge+Skew:
		return invalid("it is too old, or has no iat")
	}
	return nil
}

// parseKeys returns the public signature keys of a key set (RFC 7517). It skips all other keys.
func parseKeys(document []byte) (keys []jose.JSONWebKey, err error) {
	var set struct {
		Keys []lenientKey `json:"keys"`
	}
	if json.Unmarshal(document, &set) != nil || set.Keys == nil {
		return nil, errors.New("the key set is malformed")
	}
	for _, k := range set.Keys {
		if k.key != nil {
			keys = append(keys, *k.key)
		}
	}
	return keys, nil
}

// lenientKey is one member of a key set. key is nil if the member cannot verify tokens.
type lenientKey struct{ key *jose.JSONWebKey }

// UnmarshalJSON implements json.Unmarshaler.
func (l *lenientKey) UnmarshalJSON(b []byte) error {
	k := new(jose.JSONWebKey)
	usable := k.UnmarshalJSON(b) == nil && k.IsPublic() && k.Valid() && slices.Contains([]string{"", "sig", "jwt-svid"}, k.Use)
	if r, ok := k.Key.(*rsa.PublicKey); usable && (!ok || r.N.BitLen() >= 2048 && r.N.BitLen() <= 8192) {
		l.key = k
	}
	return nil
}
