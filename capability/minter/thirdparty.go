package minter

import (
	"crypto/ecdh"
	"crypto/hpke"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"gopkg.in/macaroon.v2"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/internal/wire"
)

// DischargerKey is a discharger's HPKE private key (RFC 9180: DHKEM X25519,
// HKDF-SHA256, AES-256-GCM). It prints redacted.
type DischargerKey struct {
	_ [0]func() // not comparable

	seed [32]byte
	key  hpke.PrivateKey
}

// DischargerPublicKey is the public key of a DischargerKey, 32 bytes.
type DischargerPublicKey [32]byte

// GenerateDischargerKey returns a new key with a seed from rand.
func GenerateDischargerKey(rand io.Reader) (*DischargerKey, error) {
	var seed [32]byte
	if _, err := io.ReadFull(rand, seed[:]); err != nil {
		return nil, err
	}
	return NewDischargerKey(seed)
}

// NewDischargerKey returns the key for a seed that Seed returned.
func NewDischargerKey(seed [32]byte) (*DischargerKey, error) {
	key, err := hpke.DHKEM(ecdh.X25519()).NewPrivateKey(seed[:])
	if err != nil {
		return nil, err
	}
	return &DischargerKey{seed: seed, key: key}, nil
}

// Seed returns the private key, for encrypted storage.
func (k *DischargerKey) Seed() [32]byte { return k.seed }

// Public returns the public key.
func (k *DischargerKey) Public() DischargerPublicKey {
	return DischargerPublicKey(k.key.PublicKey().Bytes())
}

// Equal reports, in constant time, whether both keys are the same.
func (k *DischargerKey) Equal(o *DischargerKey) bool {
	return subtle.ConstantTimeCompare(k.seed[:], o.seed[:]) == 1
}

const dischargerRedacted = "(discharger key redacted)"

// Format, LogValue and MarshalText print a fixed text without the seed.
func (k DischargerKey) Format(f fmt.State, _ rune)   { _, _ = f.Write([]byte(dischargerRedacted)) }
func (k DischargerKey) LogValue() slog.Value         { return slog.StringValue(dischargerRedacted) }
func (k DischargerKey) MarshalText() ([]byte, error) { return []byte(dischargerRedacted), nil }

// ThirdParty is the question of a third-party caveat to a discharger. It is sealed into
// the caveat id.
type ThirdParty struct {
	Condition  string                // such as "attested prod" or "approved payments quarter end"
	Token      capability.TokenID    // set by AddThirdParty
	Branch     capability.BranchID   // the point just before the caveat; set by AddThirdParty
	Audience   string                // set by AddThirdParty
	Expires    time.Time             // last time for a discharge; default and maximum: the token's not-after
	Holder     *capability.HolderKey // for attested: the expected holder
	Device     *capability.DeviceID  // for attested: the expected device
	AnyMachine bool                  // for attested: any machine, which must be requested explicitly
}

// maxCondition is the maximum length in bytes of a third-party caveat's condition.
const maxCondition = 1024

// AddThirdParty appends a third-party caveat. to is the discharger's key. location is a
// hint to its address. The caller knows the caveat key, so the caveat proves nothing to
// others unless the minter added it (see Mint).
//
// On a token, AddThirdParty overwrites the fields Token, Branch and Audience of tp. A
// discharge has no such values. The caller must then set them, and Expires, to the
// values of the caveat that the discharge answers.
//
// Errors: CodeMalformed for a condition that is empty, over 1024 bytes or not
// printable, and for "attested" without an expected holder or device; CodeTooLarge.
func AddThirdParty(t *capability.Token, to DischargerPublicKey, location string, tp ThirdParty) (*capability.Token, error) {
	in, err := t.Inspect()
	if err != nil {
		return nil, err
	}
	if id := &in.Identifier; !in.IsDischarge {
		tp.Token, tp.Audience, tp.Branch = id.ID, id.Audience, in.Branch
		if tp.Expires.IsZero() || tp.Expires.After(id.NotAfter) {
			tp.Expires = id.NotAfter
		}
	}
	if err := tp.check(); err != nil {
		return nil, err
	}
	var key [32]byte
	if _, err := io.ReadFull(rand.Reader, key[:]); err != nil {
		return nil, err
	}
	id, err := sealCaveat(to, &tp, &key)
	if err != nil {
		return nil, err
	}
	root, discharges := t.Root()
	var m macaroon.Macaroon
	if err := m.UnmarshalBinary(root.Bytes()); err != nil {
		return nil, capability.CodeMalformed
	}
	if err := m.AddThirdPartyCaveat(key[:], id, location); err != nil {
		return nil, err
	}
	narrowed, err := decode(&m)
	if err != nil || len(discharges) == 0 {
		return narrowed, err
	}
	return narrowed.WithDischarges(discharges...)
}

func decode(m *macaroon.Macaroon) (*capability.Token, error) {
	raw, err := m.MarshalBinary()
	if err != nil {
		return nil, err
	}
	return capability.Decode(raw)
}

// check refuses questions that no discharger could answer safely.
func (tp *ThirdParty) check() error {
	malformed := func(detail string) error {
		return &capability.Refusal{Code: capability.CodeMalformed, Caveat: tp.Condition, Detail: detail}
	}
	ms := tp.Expires.UnixMilli()
	switch word, _, _ := strings.Cut(tp.Condition, " "); {
	case !validCondition(tp.Condition):
		return malformed("a third-party condition is 1 to 1024 bytes of printable text")
	case !capability.ValidName(tp.Audience, capability.MaxAudience):
		return malformed("no audience")
	case ms <= 0 || ms >= 1<<48:
		return malformed("no expiry")
	case tp.Holder != nil && tp.Holder.Method != capability.HolderDPoP && tp.Holder.Method != capability.HolderMTLS:
		return malformed("a holder of an unknown method")
	case tp.AnyMachine && (tp.Holder != nil || tp.Device != nil):
		return malformed("any machine, and one in particular")
	case word == "attested" && tp.Holder == nil && tp.Device == nil && !tp.AnyMachine:
		return malformed("an attestation needs an expected holder or device; any machine must be asked for by name")
	}
	return nil
}

func validCondition(s string) bool {
	return s != "" && len(s) <= maxCondition && utf8.ValidString(s) &&
		!strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// The caveat id is a version byte, then HPKE base mode's enc ‖ ciphertext (RFC 9180
// section 6.1) with caveatInfo as info and no associated data. The plaintext is,
// big-endian: flags 1, caveat key 32, token id 16, branch id 16, expiry 8 (Unix
// milliseconds), audience length 1, audience, condition length 2, condition; with flag
// 1 the holder's method 1 and thumbprint 32; with flag 2 the device 32; then zeros up
// to a multiple of 64, so that the length discloses little about the question.
const (
	// caveatVersion is the version byte. History: 0xc1 is the first. No token's
	// identifier begins with it.
	caveatVersion = 0xc1
	caveatInfo    = "writ/v1/caveat-id"
	caveatPad     = 64

	flagHolder     = 1
	flagDevice     = 2
	flagAnyMachine = 4

	// maxCaveatID is the maximum size in bytes of a caveat id that a discharger opens.
	maxCaveatID = 2048
)

func sealCaveat(to DischargerPublicKey, tp *ThirdParty, key *[32]byte) ([]byte, error) {
	pub, err := hpke.DHKEM(ecdh.X25519()).NewPublicKey(to[:])
	if err != nil {
		return nil, err
	}
	sealed, err := hpke.Seal(pub, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(caveatInfo), tp.encode(key))
	if err != nil {
		return nil, err
	}
	return append([]byte{caveatVersion}, sealed...), nil
}

func (tp *ThirdParty) encode(key *[32]byte) []byte {
	var flags byte
	if tp.Holder != nil {
		flags |= flagHolder
	}
	if tp.Device != nil {
		flags |= flagDevice
	}
	if tp.AnyMachine {
		flags |= flagAnyMachine
	}
	b := append([]byte{flags}, key[:]...)
	b = append(b, tp.Token[:]...)
	b = append(b, tp.Branch[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(tp.Expires.UnixMilli()))
	b = append(b, byte(len(tp.Audience)))
	b = append(b, tp.Audience...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(tp.Condition)))
	b = append(b, tp.Condition...)
	if tp.Holder != nil {
		b = append(b, byte(tp.Holder.Method))
		b = append(b, tp.Holder.Thumbprint[:]...)
	}
	if tp.Device != nil {
		b = append(b, tp.Device[:]...)
	}
	return append(b, make([]byte, -len(b)&(caveatPad-1))...)
}

// errBadPlaintext is returned for a plaintext that encode cannot have made.
var errBadPlaintext = errors.New("malformed caveat id")

func (o *OpenedCaveat) decode(b []byte) error {
	take := func(n int) (out []byte) {
		if n > len(b) {
			b = nil
			return make([]byte, n) // zeros; re-encoding will differ
		}
		out, b = b[:n], b[n:]
		return out
	}
	whole := b
	flags := take(1)[0]
	o.key = [32]byte(take(32))
	o.Token = capability.TokenID(take(16))
	o.Branch = capability.BranchID(take(16))
	o.Expires = time.UnixMilli(int64(binary.BigEndian.Uint64(take(8)))).UTC()
	o.Audience = string(take(int(take(1)[0])))
	o.Condition = string(take(int(binary.BigEndian.Uint16(take(2)))))
	if flags&flagHolder != 0 {
		o.Holder = &capability.HolderKey{Method: capability.HolderMethod(take(1)[0]), Thumbprint: [32]byte(take(32))}
	}
	if flags&flagDevice != 0 {
		d := capability.DeviceID(take(32))
		o.Device = &d
	}
	o.AnyMachine = flags&flagAnyMachine != 0
	// The plaintext must be exactly the output of encode. This refuses unknown flags,
	// other padding and truncated fields.
	if o.check() != nil || !slices.Equal(o.encode(&o.key), whole) {
		return errBadPlaintext
	}
	return nil
}

// OpenedCaveat is a caveat id that a discharger has opened. Its content comes from the
// party that added the caveat. Nothing proves that the caveat is part of a token. The
// discharge is valid only for the token that the content names.
type OpenedCaveat struct {
	ThirdParty
	id  []byte
	key [32]byte
}

// String, Format and LogValue do not print the caveat key.
func (o OpenedCaveat) String() string {
	return fmt.Sprintf("(caveat %q of token %s)", o.Condition, o.Token)
}
func (o OpenedCaveat) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(o.String())) }
func (o OpenedCaveat) LogValue() slog.Value       { return slog.StringValue(o.String()) }

// OpenCaveat opens a caveat id. Errors: CodeDischargeInvalid.
func (k *DischargerKey) OpenCaveat(id []byte) (*OpenedCaveat, error) {
	if len(id) > maxCaveatID || len(id) < 1 || id[0] != caveatVersion {
		return nil, capability.CodeDischargeInvalid
	}
	plain, err := hpke.Open(k.key, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(caveatInfo), id[1:])
	if err != nil {
		return nil, capability.CodeDischargeInvalid
	}
	o := &OpenedCaveat{id: slices.Clone(id)}
	if err := o.decode(plain); err != nil {
		return nil, capability.CodeDischargeInvalid
	}
	return o, nil
}

// Discharge returns the discharge. It has these conditions, followed by a bound caveat
// for the branch in the caveat id. Every holder can append caveats to a discharge, so a
// declare caveat counts only before a seal, which Discharge adds if there is one.
// Discharge does not check Expires: the caller must compare it with its own clock first.
//
// Errors: CodeMalformed for a condition that is empty or a bound caveat; CodeTooLarge.
func (o *OpenedCaveat) Discharge(conditions ...string) (*capability.Token, error) {
	m, err := macaroon.New(o.key[:], o.id, wire.Location, macaroon.V2)
	if err != nil {
		return nil, err
	}
	for _, c := range conditions {
		if wire.IsBound([]byte(c)) {
			return nil, &capability.Refusal{Code: capability.CodeMalformed, Caveat: c, Detail: "a discharge is bound by its own branch alone"}
		}
	}
	d, err := decode(m)
	if err != nil {
		return nil, err
	}
	conditions = slices.Clone(conditions)
	if slices.ContainsFunc(conditions, func(c string) bool { return strings.HasPrefix(c, "declare ") }) {
		conditions = append(conditions, o.seal(conditions))
	}
	return d.AttenuateExact(append(conditions, wire.BoundWord+" "+o.Branch.String())...)
}

// seal returns the condition that shows a verifier that the discharger wrote these conditions.
func (o *OpenedCaveat) seal(conditions []string) string {
	var h wire.Hasher
	var key, sig [32]byte
	h.Init()
	copy(key[:], "macaroons-key-generator") // as macaroon.New derives the key of a chain
	h.Sum(&key, &key, o.key[:])
	h.Sum(&sig, &key, o.id)
	for _, c := range conditions {
		h.Sum(&sig, &sig, []byte(c))
	}
	text := h.Seal(&key, &sig)
	return wire.SealPrefix + string(text[:])
}

// BindingMAC returns the MAC that verify.Unapproved.Sign returns at a service with this key.
func BindingMAC(key *capability.RootKey, binding []byte) []byte { return wire.BindingMAC(key, binding) }
