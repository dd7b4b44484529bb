// Package holder is the attested side of package attest. It opens a TPM, keeps an attestation
// key and a holder key in it, answers challenges, and signs.
//
// The attestation key is a primary key of the endorsement hierarchy: a TPM derives the same key
// each time. The holder key is random. It is a child of a storage key in the owner's hierarchy,
// and is stored as a blob that only this TPM can load. TPM2_Clear makes the blob useless.
//
// Hardware TPMs make only a few signatures a second. If that is too slow, put a session in
// front of the key:
//
//	h, err := holder.Open(holder.Config{Dir: dir})
//	key, err := pop.NewKey(h.Key())
//	session := pop.NewSession(key, 0, nil)
package holder

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/google/go-tpm/tpm2"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/attest/internal/tpm"
	"github.com/writ-dev/writ/caveats/pop"
)

// Errors that a caller can act on.
var (
	// ErrNoEndorsement: the TPM has no endorsement key certificate of a requested kind.
	ErrNoEndorsement = errors.New("the TPM has no endorsement key certificate")
	// ErrOtherTPM: another TPM made the holder key, or this TPM was cleared since. Remove the
	// key's file to get a new key.
	ErrOtherTPM = errors.New("the holder key is not of this TPM, or the TPM was cleared")
	// ErrPassword: the owner's or the endorsement hierarchy of the TPM has a password.
	ErrPassword = errors.New("a hierarchy of the TPM has a password")
	// ErrChallenge: the discharger's challenge does not match the holder's request.
	ErrChallenge = errors.New("the challenge is not for this attestation")
)

// Discharger is the other side of the protocol: the authority's client over HTTP, or in tests
// the verifier itself. It keeps the result of Finish (a discharge or a record) itself.
type Discharger interface {
	Begin(context.Context, *attest.BeginRequest) (*attest.Challenge, error)
	Finish(context.Context, *attest.FinishRequest) error
}

// Config configures a Holder.
type Config struct {
	// TPM is a device such as "/dev/tpmrm0", or the "unix:PATH" or "tcp:HOST:PORT" of a
	// software TPM. Empty: /dev/tpmrm0.
	TPM string
	// Dir stores the holder key's blob. If the directory is missing, it is created with mode
	// 0700.
	Dir string
	// Kind is the endorsement key to use. Empty: the first of attest.Kinds for which the TPM
	// has a certificate and which the policy accepts.
	Kind attest.Kind
	// Intermediates are the certificates, in DER, between the endorsement key's certificate and
	// the roots. They are sent with it.
	Intermediates [][]byte
}

// Holder is a TPM and its keys. It is safe for concurrent use; the TPM runs one command at a
// time.
type Holder struct {
	conn          *tpm.Conn
	intermediates [][]byte

	endorsements []endorsement // in the order of attest.Kinds; at least one
	holderKey    capability.HolderKey
	signer       *signer

	mu     sync.Mutex // held during all commands of one operation; guards the fields below
	ak     key
	holder key
}

// Open opens the TPM and loads or creates the holder key.
//
// Errors: ErrNoEndorsement, ErrOtherTPM, and those of the file system and of the TPM.
func Open(c Config) (_ *Holder, err error) {
	if c.TPM == "" {
		c.TPM = tpm.DefaultDevice
	}
	conn, err := tpm.Open(c.TPM)
	if err != nil {
		return nil, err
	}
	h := &Holder{conn: conn, intermediates: c.Intermediates}
	h.ak.load = h.makeAK
	defer func() {
		if err != nil {
			err = errors.Join(err, conn.Close())
		}
	}()
	if err := h.exclusive(func() error { return h.readEndorsements(c.Kind) }); err != nil {
		return nil, err
	}
	if err := h.exclusive(func() error { return h.use(&h.ak, func(tpm2.NamedHandle) error { return nil }) }); err != nil {
		return nil, fmt.Errorf("make attestation key: %w", passworded(err, "endorsement"))
	}
	if err := h.openHolderKey(c.Dir); err != nil {
		return nil, err
	}
	return h, nil
}

// Close closes the connection to the TPM. The keys remain.
func (h *Holder) Close() error { return h.conn.Close() }

// HolderKey returns the key in the form of a holder caveat.
func (h *Holder) HolderKey() capability.HolderKey { return h.holderKey }

// Device returns the id of the TPM: the SHA-256 of the SPKI of its first endorsement key. If a
// policy does not accept keys of that Kind, the TPM has another device id there.
func (h *Holder) Device() capability.DeviceID { return h.endorsements[0].key.Device }

// Kind returns the kind of the first endorsement key.
func (h *Holder) Kind() attest.Kind { return h.endorsements[0].key.Kind }

// AKName returns the name of the attestation key.
func (h *Holder) AKName() attest.Name { return slices.Clone(h.ak.name) }

// Want is the purpose of an attestation.
type Want struct {
	Caveat   []byte // the caveat id; empty for an enrolment
	Policy   string // for an enrolment: the policy to enrol under
	Audience string // audience of the token, which the challenge must name; empty: accept any
	Posture  attest.Posture
}

// Attest runs the protocol once. Errors: ErrChallenge, and those of the discharger and of the
// TPM.
func (h *Holder) Attest(ctx context.Context, d Discharger, w Want) error {
	posture, err := w.Posture.Encode()
	if err != nil {
		return err
	}
	c, err := d.Begin(ctx, h.Begin(w))
	if err != nil {
		return err
	}
	answer, err := h.Answer(w, c, posture)
	if err != nil {
		return err
	}
	return d.Finish(ctx, answer)
}

// Begin returns the first message.
func (h *Holder) Begin(w Want) *attest.BeginRequest {
	r := &attest.BeginRequest{Caveat: w.Caveat, Policy: w.Policy, Intermediates: h.intermediates, AK: h.ak.raw, Holder: h.holder.raw}
	for _, e := range h.endorsements {
		r.EKCertificates = append(r.EKCertificates, e.certificate)
	}
	return r
}

// Answer creates the evidence that a challenge asks for. posture is a statement encoded by
// attest.Posture.Encode. Errors: ErrChallenge and those of the TPM.
func (h *Holder) Answer(w Want, c *attest.Challenge, posture []byte) (*attest.FinishRequest, error) {
	switch err := c.Check(); {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrChallenge, err)
	case w.Audience != "" && c.Audience != w.Audience:
		return nil, fmt.Errorf("%w: it is for audience %q", ErrChallenge, c.Audience)
	case w.Policy != "" && c.Policy != w.Policy:
		return nil, fmt.Errorf("%w: it is for policy %q", ErrChallenge, c.Policy)
	}
	i := slices.IndexFunc(h.endorsements, func(e endorsement) bool { return e.key.Kind == c.EK })
	if i < 0 {
		return nil, fmt.Errorf("%w: it is for an endorsement key of kind %s", ErrChallenge, c.EK)
	}
	e := h.endorsements[i].key
	t := (&attest.Transcript{
		Audience: c.Audience, ChallengeID: c.ID, Nonce: c.Nonce, CaveatHash: sha256.Sum256(w.Caveat),
		EKName: e.Name, AKName: h.ak.name, HolderName: h.holder.name,
		Policy: c.Policy, PolicyVersion: c.PolicyVersion, PostureHash: sha256.Sum256(posture),
	}).Hash()
	r := &attest.FinishRequest{ID: c.ID, State: c.State, Posture: posture}
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"activate credential", func() error { return h.activate(r, c, e, t) }},
		{"quote", func() error { return h.quote(r, c.PCRs, attest.QuoteData(t)) }},
		{"certify holder key", func() error { return h.certify(r, attest.CertifyData(t)) }},
		{"sign", func() (err error) { r.Signature, err = h.sign(t); return err }},
	} {
		if err := h.exclusive(step.do); err != nil {
			return nil, fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return r, nil
}

// CapturePCRs reads the current values of these PCRs, ascending, from the SHA-256 bank. Use
// them as an accepted set in a policy.
func (h *Holder) CapturePCRs(name string, pcrs []int) (attest.PCRSet, error) {
	set := attest.PCRSet{Name: name, Values: make(map[string]attest.Digest)}
	err := h.exclusive(func() error {
		values, err := h.readPCRs(pcrs)
		for i, v := range values {
			set.Values[strconv.Itoa(pcrs[i])] = attest.Digest(v)
		}
		return err
	})
	return set, err
}

// openHolderKey loads the blob in dir, or creates a key and writes its blob.
func (h *Holder) openHolderKey(dir string) error {
	blob, err := readBlob(dir)
	if err == nil && blob == nil {
		if err := h.exclusive(func() (err error) { blob, err = h.createHolderKey(); return err }); err != nil {
			return fmt.Errorf("make holder key: %w", err)
		}
		blob, err = writeBlob(dir, blob)
	}
	if err != nil {
		return err
	}
	h.holder.load = func() (*loaded, error) { return h.loadHolderKey(blob) }
	if err := h.exclusive(func() error { return h.use(&h.holder, func(tpm2.NamedHandle) error { return nil }) }); err != nil {
		return fmt.Errorf("load holder key: %w", err)
	}
	h.signer = &signer{h}
	key, err := pop.NewKey(h.signer)
	if err != nil {
		return err
	}
	h.holderKey = key.HolderKey()
	return nil
}
