package broker

import (
	"bytes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"math"
	"strings"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/writ-dev/writ/authority/api"
)

const maxSealed = 96 << 10 // bytes of text

var errSealed = &api.Error{Code: api.CodeInvalid, Detail: "the request has expired, or was not made here", Hint: "begin again"}

// cipher uses long nonces, because strangers decide how often one key seals.
func (b *Broker) cipher(purpose string) (cipher.AEAD, error) {
	key, err := b.Authority.BrokerKey("seal/" + purpose)
	if err != nil {
		return nil, err
	}
	return chacha20poly1305.NewX(key[:])
}

// Seal encrypts the JSON of v for one purpose, and returns it in base64url. Each node can open it
// until ttl has passed (0: no limit), or the cluster replaces all its keys.
func (b *Broker) Seal(purpose string, v any, ttl time.Duration) (string, error) {
	aead, err := b.cipher(purpose)
	if err != nil {
		return "", err
	}
	ends := int64(math.MaxInt64)
	if ttl != 0 {
		ends = b.Authority.Now().Add(ttl).UnixMilli()
	}
	plain := bytes.NewBuffer(binary.BigEndian.AppendUint64(nil, uint64(ends)))
	e := json.NewEncoder(plain)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return "", err
	}
	nonce := make([]byte, aead.NonceSize())
	rand.Read(nonce)
	return base64.RawURLEncoding.EncodeToString(aead.Seal(nonce, nonce, plain.Bytes(), nil)), nil
}

// Open is the reverse of Seal. It accepts only one spelling of a text. Errors: *api.Error.
func (b *Broker) Open(purpose, text string, into any) error {
	if len(text) > maxSealed || strings.ContainsAny(text, "\r\n") {
		return errSealed
	}
	aead, err := b.cipher(purpose)
	if err != nil {
		return err
	}
	sealed, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(sealed) < aead.NonceSize() {
		return errSealed
	}
	plain, err := aead.Open(nil, sealed[:aead.NonceSize()], sealed[aead.NonceSize():], nil)
	if err != nil || int64(binary.BigEndian.Uint64(plain)) <= b.Authority.Now().UnixMilli() || json.Unmarshal(plain[8:], into) != nil {
		return errSealed
	}
	return nil
}
