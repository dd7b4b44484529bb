package wire

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"log/slog"
)

// RootKey is the 32-byte secret that mints and verifies an audience's tokens. It prints
// redacted and cannot be compared with ==.
type RootKey struct {
	_ [0]func() // not comparable

	secret  [32]byte
	derived [32]byte // HMAC(keyGen, secret): the first key of the chain, as in all macaroons
}

// NewRootKey returns the key for a secret of 32 uniformly random bytes.
func NewRootKey(secret [32]byte) *RootKey {
	k := &RootKey{secret: secret}
	m := hmac.New(sha256.New, []byte("macaroons-key-generator"))
	m.Write(secret[:])
	m.Sum(k.derived[:0])
	return k
}

const redacted = "(root key redacted)"

// Format, LogValue and MarshalText print a fixed text without the secret.
func (k RootKey) Format(f fmt.State, _ rune)   { _, _ = f.Write([]byte(redacted)) }
func (k RootKey) LogValue() slog.Value         { return slog.StringValue(redacted) }
func (k RootKey) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// Equal reports, in constant time, whether both keys are the same.
func (k *RootKey) Equal(o *RootKey) bool {
	return subtle.ConstantTimeCompare(k.secret[:], o.secret[:]) == 1
}

// Secret returns the key's secret.
func Secret(k *RootKey) *[32]byte { return &k.secret }

// Chain returns the first key of the chains that k signs.
func Chain(k *RootKey) *[32]byte { return &k.derived }

// BindingMAC returns the MAC of a service's statement about a call that needs an approval. Its key
// is derived from k, so the MAC is worthless in a token.
func BindingMAC(k *RootKey, binding []byte) []byte {
	key, err := hkdf.Key(sha256.New, k.secret[:], nil, "writ/v1/approval", sha256.Size)
	if err != nil {
		panic(err) // the lengths are constant
	}
	m := hmac.New(sha256.New, key)
	m.Write(binding)
	return m.Sum(nil)
}
