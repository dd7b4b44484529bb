package oidc

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/golang-jwt/jwt/v5"
)

const corp = "https://corp.invalid"

type object = map[string]any

func keyOf(name string) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(fmt.Appendf(nil, "%32s", name))
}

func setOf(keys ...jose.JSONWebKey) string {
	b, _ := json.Marshal(jose.JSONWebKeySet{Keys: keys})
	return string(b)
}

func public(name string) jose.JSONWebKey {
	return jose.JSONWebKey{Key: keyOf(name).Public(), KeyID: name}
}

// signWith uses another library than the verifier does.
func signWith(method jwt.SigningMethod, key any, header, claims object) string {
	all := jwt.MapClaims{"iss": corp, "sub": "alice", "aud": "writ", "iat": time.Now().Unix(), "exp": time.Now().Unix() + 3600}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })
	t := jwt.NewWithClaims(method, all)
	maps.Copy(t.Header, header)
	text, err := t.SignedString(key)
	if err != nil {
		panic(err)
	}
	return text
}

func sign(key string, claims object) string {
	return signWith(jwt.SigningMethodEdDSA, keyOf(key), object{"kid": key}, claims)
}

func TestForgedAndWrongTokens(t *testing.T) {
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	encrypts, other, secret := public("enc"), public("other"), make([]byte, 32)
	encrypts.Use, other.Algorithm = "enc", "ES256"
	issuer := Issuer{URL: corp, Keys: setOf(public("a"), encrypts, other,
		jose.JSONWebKey{Key: secret, KeyID: "shared"}, jose.JSONWebKey{Key: &weak.PublicKey, KeyID: "weak"})}
	now, eddsa, encode := time.Now().Unix(), jwt.SigningMethodEdDSA, base64.RawURLEncoding.EncodeToString
	twice := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode([]byte(`{"sub":"alice","sub":"root"}`))
	v := NewVerifier(time.Now)
	for name, c := range map[string]struct{ token, want string }{
		"good":                   {sign("a", nil), ""},
		"no key id":              {signWith(eddsa, keyOf("a"), nil, nil), ""},
		"several audiences":      {sign("a", object{"aud": []string{"x", "writ"}}), ""},
		"alg none":               {signWith(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, object{"kid": "a"}, nil), "public-key"},
		"public key as a secret": {signWith(jwt.SigningMethodHS256, []byte(keyOf("a")[32:]), object{"kid": "a"}, nil), "public-key"},
		"published secret":       {signWith(jwt.SigningMethodHS256, secret, object{"kid": "shared"}, nil), "public-key"},
		"another key":            {signWith(eddsa, keyOf("b"), object{"kid": "a"}, nil), "no key"},
		"key in the header":      {signWith(eddsa, keyOf("b"), object{"jwk": public("b")}, nil), "no key"},
		"key for encryption":     {sign("enc", nil), "no key"},
		"key of another alg":     {sign("other", nil), "no key"},
		"short key":              {signWith(jwt.SigningMethodRS256, weak, object{"kid": "weak"}, nil), "no key"},
		"critical header":        {signWith(eddsa, keyOf("a"), object{"crit": []string{"x"}, "x": 1}, nil), "no key"},
		"another type":           {signWith(eddsa, keyOf("a"), object{"typ": "logout+jwt"}, nil), "typ"},
		"another issuer":         {sign("a", object{"iss": corp + "/"}), "another issuer"},
		"another audience":       {sign("a", object{"aud": "writ2"}), "audience"},
		"no subject":             {sign("a", object{"sub": nil}), "subject"},
		"expired":                {sign("a", object{"exp": now - 1}), "expired"},
		"endless":                {sign("a", object{"exp": nil}), "expired"},
		"issued in the future":   {sign("a", object{"iat": now + 900}), "future"},
		"not valid yet":          {sign("a", object{"nbf": now + 900}), "future"},
		"fresh for ever":         {sign("a", object{"auth_time": now + 900}), "future"},
		"nbf overflows":          {sign("a", object{"nbf": 1e300}), "malformed"},
		"ancient":                {sign("a", object{"iat": 1}), "too old"},
		"ageless":                {sign("a", object{"iat": nil}), "too old"},
		"huge":                   {sign("a", object{"x": strings.Repeat("x", maxToken)}), "larger"},
		"a claim twice":          {twice + "." + encode(ed25519.Sign(keyOf("a"), []byte(twice))), "malformed"},
	} {
		_, err := v.Verify(t.Context(), issuer, c.token, Expect{Audience: "writ", MaxAge: time.Hour})
		if (err == nil) != (c.want == "") || err != nil && (!errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	issuer.URL = "spiffe://corp"
	for subject, good := range map[string]bool{"spiffe://corp/ci": true, "spiffe://corp.evil/ci": false} {
		if _, err := v.Verify(t.Context(), issuer, sign("a", object{"sub": subject}), Expect{Audience: "writ"}); (err == nil) != good {
			t.Errorf("%s: %v", subject, err)
		}
	}
	issuer.URL, issuer.Algorithms = corp, []string{"RS256"}
	if _, err := v.Verify(t.Context(), issuer, sign("a", nil), Expect{Audience: "writ"}); err == nil {
		t.Error("an algorithm that the issuer does not name was accepted")
	}
}

// site is an issuer without a network.
type site struct {
	metadata, keys string
	status         int // of /keys
	slow           bool
	fetches        atomic.Int32
	v              *Verifier
}

func newSite() *site {
	s := &site{metadata: `{"issuer":"` + corp + `","jwks_uri":"` + corp + `/keys"}`, keys: setOf(public("a")), v: NewVerifier(time.Now)}
	s.v.transport = s
	return s
}

func (s *site) RoundTrip(r *http.Request) (*http.Response, error) {
	status, body := http.StatusOK, s.keys
	switch r.URL.Path {
	case "/.well-known/openid-configuration":
		s.fetches.Add(1)
		body = s.metadata
	case "/keys":
		if status = cmp.Or(s.status, status); s.slow {
			<-r.Context().Done()
			return nil, r.Context().Err()
		}
	}
	return &http.Response{StatusCode: status, Header: http.Header{"Location": {"/moved"}}, Body: io.NopCloser(strings.NewReader(body))}, nil
}

// expect verifies 20 tokens of one key at once. fetches counts from the start of the test.
func (s *site) expect(t *testing.T, key string, want error, fetches int32) {
	t.Helper()
	var all sync.WaitGroup
	errs := make([]error, 20)
	for i := range errs {
		all.Go(func() {
			_, errs[i] = s.v.Verify(t.Context(), Issuer{URL: corp}, sign(key, nil), Expect{Audience: "writ"})
		})
	}
	all.Wait()
	synctest.Wait()
	for _, err := range errs {
		if (err == nil) != (want == nil) || !errors.Is(errors.Join(errs...), want) || s.fetches.Load() != fetches {
			t.Fatalf("key %s: %v after %d fetches, want %v after %d", key, err, s.fetches.Load(), want, fetches)
		}
	}
}

func TestKeysRotateAndGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite()
		s.expect(t, "a", nil, 1)
		s.keys = setOf(public("a"), public("b"))
		s.expect(t, "b", nil, 2)
		s.expect(t, "stranger", ErrUnavailable, 2)
		time.Sleep(fetchPause)
		s.expect(t, "stranger", ErrInvalid, 3)

		s.keys = setOf(public("b"))
		time.Sleep(keysFresh)
		s.expect(t, "b", nil, 4)
		s.expect(t, "a", ErrInvalid, 5)

		s.slow = true
		time.Sleep(keysFresh)
		s.expect(t, "b", nil, 6)
		time.Sleep(time.Hour)
		before := time.Now()
		if s.expect(t, "b", nil, 7); time.Since(before) != 0 {
			t.Error("callers waited for an issuer that is known to be away")
		}
		time.Sleep(keysKept)
		s.expect(t, "b", ErrUnavailable, 8)
		s.slow = false
		time.Sleep(fetchPause)
		s.expect(t, "b", nil, 9)
	})
}

func TestHostileKeySets(t *testing.T) {
	for name, spoil := range map[string]func(*site){
		"slow":           func(s *site) { s.slow = true },
		"huge":           func(s *site) { s.keys += strings.Repeat(" ", maxDocument) },
		"gone":           func(s *site) { s.status = http.StatusNotFound },
		"redirected":     func(s *site) { s.status = http.StatusFound },
		"malformed":      func(s *site) { s.keys = "<html>" },
		"another issuer": func(s *site) { s.metadata = strings.Replace(s.metadata, "corp", "other", 1) },
		"without TLS":    func(s *site) { s.metadata = strings.Replace(s.metadata, corp+"/keys", "http://127.0.0.1/keys", 1) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, before := newSite(), time.Now()
				spoil(s)
				s.expect(t, "a", ErrUnavailable, 1)
				s.expect(t, "a", ErrUnavailable, 1)
				if time.Since(before) > fetchTimeout {
					t.Errorf("callers waited for %s", time.Since(before))
				}
			})
		})
	}
}

func FuzzVerify(f *testing.F) {
	f.Add(sign("a", nil), setOf(public("a")))
	f.Fuzz(func(t *testing.T, token, keys string) {
		got, err := newSite().v.Verify(t.Context(), Issuer{URL: corp, Keys: keys}, token, Expect{Audience: "writ"})
		if iss, sub, _ := Peek(token); err == nil && (iss != corp || sub != got.Subject) {
			t.Errorf("Peek reads %q and %q, Verify %+v", iss, sub, got)
		}
	})
}
