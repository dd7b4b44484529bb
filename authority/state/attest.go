package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats/attest"
)

// Limits of the stored attestation data.
const (
	// MaxPolicies bounds the number of policies. PolicyHistory bounds the stored versions of
	// each.
	MaxPolicies   = 256
	PolicyHistory = 16
	// MaxBundles bounds the number of root bundles. MaxBundle bounds the size of each, in bytes
	// of PEM.
	MaxBundles = 64
	MaxBundle  = 256 << 10
	// MaxEvidence bounds the evidence in one audit record, in bytes of JSON.
	MaxEvidence = 4 << 10
	// AttestBurst is the number of attestations that a device can make at once. After that, it
	// can make one every AttestInterval. Each one adds to the audit log.
	AttestBurst    = 120
	AttestInterval = time.Second
)

// ChallengeID names a challenge: 128 random bits.
type ChallengeID [attest.ChallengeIDSize]byte

// MarshalText returns 32 lower-case hexadecimal digits.
func (c ChallengeID) MarshalText() ([]byte, error) { return LeaseID(c).MarshalText() }

// UnmarshalText is the inverse of MarshalText.
func (c *ChallengeID) UnmarshalText(b []byte) error { return decodeHex(c[:], b) }

// SetPolicy stores the next version of an attestation policy, or, without a
// document, removes the policy. Result: *PolicyRecord without its document.
type SetPolicy struct {
	Name     string `cbor:"1,keyasint"`
	Document []byte `cbor:"2,keyasint,omitempty"` // JSON of a checked attest.Policy, without its version
}

// PolicyRecord is one version of a policy. Without a document, it records a removal.
type PolicyRecord struct {
	Name     string `cbor:"1,keyasint"`
	Version  uint64 `cbor:"2,keyasint"` // from 1
	Document []byte `cbor:"3,keyasint,omitempty"`
	By       string `cbor:"4,keyasint"`
	At       int64  `cbor:"5,keyasint"` // stamp
}

// SetRoots stores a bundle of root certificates for endorsement keys. Without certificates, it
// removes the bundle. Result: *RootsRecord without the certificates.
type SetRoots struct {
	Name string `cbor:"1,keyasint"`
	PEM  []byte `cbor:"2,keyasint,omitempty"` // checked
}

// RootsRecord is a bundle of root certificates.
type RootsRecord struct {
	Name string `cbor:"1,keyasint"`
	PEM  []byte `cbor:"2,keyasint,omitempty"`
	By   string `cbor:"3,keyasint"`
	At   int64  `cbor:"4,keyasint"` // stamp
}

// Attest consumes a challenge whose evidence was accepted, updates the device's record, and
// records the discharge. Result: *DeviceRecord.
type Attest struct {
	Challenge     ChallengeID         `cbor:"1,keyasint"`
	Expires       int64               `cbor:"2,keyasint"` // of the challenge, Unix ms
	Device        capability.DeviceID `cbor:"3,keyasint"`
	EK            string              `cbor:"4,keyasint"` // attest.Kind
	AK            attest.Name         `cbor:"5,keyasint"`
	Activated     bool                `cbor:"6,keyasint,omitempty"` // this AK was activated with this challenge
	Holder        string              `cbor:"7,keyasint"`
	Counters      attest.Counters     `cbor:"8,keyasint"`
	Firmware      attest.Firmware     `cbor:"9,keyasint"`
	Policy        string              `cbor:"10,keyasint"`
	PolicyVersion uint64              `cbor:"11,keyasint"`
	PCRSet        string              `cbor:"12,keyasint"`
	Posture       []byte              `cbor:"13,keyasint,omitempty"` // JSON
	Evidence      []byte              `cbor:"14,keyasint,omitempty"` // JSON, for an auditor to check again
	By            string              `cbor:"15,keyasint,omitempty"` // the caller that requested an enrolment
	// The discharge; zero for an enrolment.
	Token    capability.TokenID  `cbor:"16,keyasint,omitzero"`
	Branch   capability.BranchID `cbor:"17,keyasint,omitzero"`
	Audience string              `cbor:"18,keyasint,omitempty"`
	Until    int64               `cbor:"19,keyasint,omitempty"` // Unix ms
	Caveats  []string            `cbor:"20,keyasint,omitempty"`
	Decision []byte              `cbor:"34,keyasint,omitempty"` // see checkDecision
}

// AttestFailed consumes a challenge whose evidence shows that a good device has changed. It
// revokes the device if the policy says so. Result: *RevokeResult.
type AttestFailed struct {
	Challenge     ChallengeID         `cbor:"1,keyasint"`
	Expires       int64               `cbor:"2,keyasint"` // of the challenge, Unix ms
	Device        capability.DeviceID `cbor:"3,keyasint"`
	Policy        string              `cbor:"4,keyasint"`
	PolicyVersion uint64              `cbor:"5,keyasint"`
	Reason        string              `cbor:"6,keyasint"` // an attest.Reason and its detail
	Revoke        bool                `cbor:"7,keyasint,omitempty"`
	Evidence      []byte              `cbor:"8,keyasint,omitempty"`
}

// ForgetDevice forgets a device, so that it can enroll again. Tokens that a revocation of the
// device ended stay revoked. Result: *ForgetResult.
type ForgetDevice struct {
	Device capability.DeviceID `cbor:"1,keyasint"`
	Reason string              `cbor:"2,keyasint"`
}

// ForgetResult has the time (Unix ms) up to which the device's tokens stay revoked. 0: none
// are.
type ForgetResult struct {
	Until int64 `cbor:"1,keyasint"`
}

// DeviceRecord describes a device by its last good evidence.
type DeviceRecord struct {
	ID            capability.DeviceID `cbor:"1,keyasint"`
	EK            string              `cbor:"2,keyasint"`
	AKs           []attest.Name       `cbor:"3,keyasint"` // enrolled, oldest first
	Holder        string              `cbor:"4,keyasint"`
	Counters      attest.Counters     `cbor:"5,keyasint"`
	Firmware      attest.Firmware     `cbor:"6,keyasint"`
	Policy        string              `cbor:"7,keyasint"`
	PolicyVersion uint64              `cbor:"8,keyasint"`
	PCRSet        string              `cbor:"9,keyasint"`
	Posture       []byte              `cbor:"10,keyasint,omitempty"`
	Enrolled      int64               `cbor:"11,keyasint"` // stamps
	EnrolledBy    string              `cbor:"12,keyasint,omitempty"`
	Attested      int64               `cbor:"13,keyasint"`
	Count         uint64              `cbor:"14,keyasint"` // of attestations
	Revoked       int64               `cbor:"15,keyasint,omitempty"`
	Reason        string              `cbor:"16,keyasint,omitempty"` // of the revocation
	Next          int64               `cbor:"17,keyasint,omitempty"` // stamp from which the device can make AttestBurst attestations again
}

// Stored converts the record for package attest.
func (d *DeviceRecord) Stored() *attest.Stored {
	return &attest.Stored{
		AKs: slices.Clone(d.AKs), Counters: d.Counters, Revoked: d.Revoked != 0, Policy: d.Policy, PolicyVersion: d.PolicyVersion,
	}
}

// bucketAttest holds, by the first byte of the key: d, device → DeviceRecord;
// p, policy → its newest PolicyRecord; h, policy, 0, version → PolicyRecord; r,
// bundle → RootsRecord; c, expiry, challenge → consumed; k, holder key → revoked.
var bucketAttest = []byte("attest")

const (
	keyDevice    = 'd'
	keyPolicy    = 'p'
	keyHistory   = 'h'
	keyRoots     = 'r'
	keyChallenge = 'c'
	keyHolder    = 'k'
)

func attestKey(what byte, name []byte) []byte { return append([]byte{what}, name...) }

func historyKey(name string, version uint64) []byte {
	return binary.BigEndian.AppendUint64(append(attestKey(keyHistory, []byte(name)), 0), version)
}

func challengeKey(expires int64, id ChallengeID) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{keyChallenge}, uint64(expires)), id[:]...)
}

// getRecord reads a record of the bucket; ok is false if there is none.
func (a *applier) getRecord(key []byte, v any) (ok bool) {
	b := a.w.get(bucketAttest, key)
	if b != nil {
		mustDecode(b, v)
	}
	return b != nil
}

func (a *applier) countPrefix(prefix []byte) (n int) {
	prefixed(a.w.tx, bucketAttest, prefix, func(_, _ []byte) { n++ })
	return n
}

func (a *applier) setPolicy(h *Header, b *SetPolicy) (*PolicyRecord, error) {
	if !attest.ValidName(b.Name) || len(b.Document) > attest.MaxPolicy {
		return nil, refuse(api.CodeInvalid, "not a policy")
	}
	key := attestKey(keyPolicy, []byte(b.Name))
	var last PolicyRecord
	known := a.getRecord(key, &last)
	switch {
	case len(b.Document) == 0 && len(last.Document) == 0:
		return nil, refuse(api.CodeNotFound, "no such policy")
	case !known && a.countPrefix([]byte{keyPolicy}) >= MaxPolicies:
		return nil, refuse(api.CodeOverloaded, "too many policies")
	}
	r := PolicyRecord{Name: b.Name, Version: last.Version + 1, Document: b.Document, By: h.Actor.Name, At: h.now()}
	a.w.put(bucketAttest, key, encoded(&r))
	a.w.put(bucketAttest, historyKey(r.Name, r.Version), encoded(&r))
	if r.Version > PolicyHistory {
		a.w.delete(bucketAttest, historyKey(r.Name, r.Version-PolicyHistory))
	}
	action := "set-policy"
	if len(b.Document) == 0 {
		action = "remove-policy"
	}
	a.audit(h, auditRecord{Action: action, Policy: r.Name, PolicyVersion: r.Version, Document: digestOf(b.Document)})
	r.Document = nil
	return &r, nil
}

func (a *applier) setRoots(h *Header, b *SetRoots) (*RootsRecord, error) {
	if !attest.ValidName(b.Name) || len(b.PEM) > MaxBundle {
		return nil, refuse(api.CodeInvalid, "not a bundle of roots")
	}
	key := attestKey(keyRoots, []byte(b.Name))
	known := a.w.get(bucketAttest, key) != nil
	r := RootsRecord{Name: b.Name, PEM: b.PEM, By: h.Actor.Name, At: h.now()}
	switch {
	case len(b.PEM) == 0 && !known:
		return nil, refuse(api.CodeNotFound, "no such bundle of roots")
	case len(b.PEM) == 0:
		a.w.delete(bucketAttest, key)
		a.audit(h, auditRecord{Action: "remove-roots", Detail: b.Name})
	case !known && a.countPrefix([]byte{keyRoots}) >= MaxBundles:
		return nil, refuse(api.CodeOverloaded, "too many bundles of roots")
	default:
		a.w.put(bucketAttest, key, encoded(&r))
		a.audit(h, auditRecord{Action: "set-roots", Detail: b.Name, Document: digestOf(b.PEM)})
	}
	r.PEM = nil
	return &r, nil
}

// digestOf returns the SHA-256 of a document for the audit trail, or nothing for no document.
func digestOf(document []byte) string {
	if len(document) == 0 {
		return ""
	}
	sum := sha256.Sum256(document)
	return hex.EncodeToString(sum[:])
}

// validDocument accepts JSON of up to most bytes, or nothing.
func validDocument(b []byte, most int) bool {
	return len(b) <= most && (len(b) == 0 || json.Valid(b))
}

// expireChallenges deletes consumed challenges that have expired.
func (a *applier) expireChallenges(t int64) {
	var keys [][]byte
	end := challengeKey(max(t, 0), ChallengeID{})
	c := a.w.tx.Bucket(bucketAttest).Cursor()
	for k, _ := c.Seek([]byte{keyChallenge}); k != nil && bytes.Compare(k, end) < 0 && len(keys) < maxExpired; k, _ = c.Next() {
		keys = append(keys, bytes.Clone(k))
	}
	for _, k := range keys {
		a.w.delete(bucketAttest, k)
	}
}

// seen holds the state's records for a piece of evidence: its challenge, its device and its
// policy.
type seen struct {
	used   bool // the challenge was used
	known  bool // the device is known
	device DeviceRecord
	policy PolicyRecord
	holder bool // the holder key was revoked once
}

// look reads the records for a piece of evidence. get reads a record of bucketAttest.
func look(get func(key []byte) []byte, challenge ChallengeID, expires int64, device capability.DeviceID, policy, holder string) *seen {
	s := &seen{used: get(challengeKey(expires, challenge)) != nil, holder: get(attestKey(keyHolder, []byte(holder))) != nil}
	if b := get(attestKey(keyDevice, device[:])); b != nil {
		s.known = true
		mustDecode(b, &s.device)
	}
	if b := get(attestKey(keyPolicy, []byte(policy))); b != nil {
		mustDecode(b, &s.policy)
	}
	return s
}

// fresh refuses a used or expired challenge, and a device that adds to the log too often.
func (s *seen) fresh(expires, stamp int64) error {
	switch {
	case expires <= stamp || expires > stamp+2*attest.ChallengeLifetime.Milliseconds():
		return refuse(api.CodeChallenge, "the challenge has expired: begin again")
	case s.used:
		return refuse(api.CodeChallenge, "the challenge was used: begin again")
	case s.device.Next-stamp > (AttestBurst-1)*AttestInterval.Milliseconds():
		return refuse(api.CodeOverloaded, "this device attests too often")
	}
	return nil
}

// consume marks a challenge as used, and counts it for the device's rate limit.
func (a *applier) consume(h *Header, id ChallengeID, expires int64, d *DeviceRecord) {
	a.w.put(bucketAttest, challengeKey(expires, id), []byte{1})
	d.Next = max(d.Next, h.now()) + AttestInterval.Milliseconds()
}

// judge checks again the facts that may have changed since the evidence was checked: the
// policy's version, the device, its counters, and revocations.
func (m *memory) judge(s *seen, b *Attest, stamp int64) error {
	if err := s.fresh(b.Expires, stamp); err != nil {
		return err
	}
	if len(s.policy.Document) == 0 || s.policy.Version != b.PolicyVersion {
		return refuse(api.CodeChallenge, "the policy has changed: begin again")
	}
	refused := func(detail string) error { return refuse(api.CodeAttestation, detail) }
	e := m.tokens.find(b.Token)
	cut, dead := m.revoked.devices[b.Device]
	switch {
	case s.device.Revoked != 0:
		return refused("the device was revoked")
	case s.holder:
		return refused("the holder key was revoked")
	case e != nil && m.isRevoked(e, []capability.BranchID{b.Branch}):
		return refused("the token was revoked")
	case dead && b.Token != capability.TokenID{} && b.Token.Millis() <= cut.until:
		return refused("the device was revoked after the token was issued: the holder needs a new token")
	case s.known && b.Counters.After(s.device.Counters) != nil:
		return refuse(api.CodeChallenge, "newer evidence of this device came first: begin again")
	case !b.Activated && !s.device.Stored().Enrolled(b.AK):
		return refuse(api.CodeChallenge, "the device was forgotten meanwhile: begin again")
	}
	return nil
}

// MayAttest returns the error that applying the evidence would return, without writing a log
// entry.
func (m *Machine) MayAttest(b *Attest, now int64) error {
	s, err := m.look(b.Challenge, b.Expires, b.Device, b.Policy, b.Holder)
	if err != nil {
		return err
	}
	m.read(func(mem *memory) { err = mem.judge(s, b, now) })
	return err
}

// MayRecord is like MayAttest, for refused evidence.
func (m *Machine) MayRecord(b *AttestFailed, now int64) error {
	s, err := m.look(b.Challenge, b.Expires, b.Device, b.Policy, "")
	if err != nil {
		return err
	}
	return b.judge(s, now)
}

// Consumed reports whether a challenge was used.
func (m *Machine) Consumed(id ChallengeID, expires int64) (used bool, err error) {
	s, err := m.look(id, expires, capability.DeviceID{}, "", "")
	return err == nil && s.used, err
}

// HolderEnded reports whether a holder key was ever revoked.
func (m *Machine) HolderEnded(holder string) (revoked bool, err error) {
	s, err := m.look(ChallengeID{}, 0, capability.DeviceID{}, "", holder)
	return err == nil && s.holder, err
}

func (m *Machine) look(challenge ChallengeID, expires int64, device capability.DeviceID, policy, holder string) (s *seen, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		s = look(tx.Bucket(bucketAttest).Get, challenge, expires, device, policy, holder)
		return nil
	})
	return s, err
}

// attest stores accepted evidence.
func (a *applier) attest(h *Header, b *Attest) (*DeviceRecord, error) {
	if h.Actor.Name != SystemActor {
		return nil, errNotJudge
	}
	if len(b.AK) == 0 || len(b.AK) > 64 || !validDocument(b.Posture, attest.MaxPosture) || !validDocument(b.Evidence, MaxEvidence) {
		return nil, refuse(api.CodeInvalid, "not evidence")
	}
	s := look(a.getAttest, b.Challenge, b.Expires, b.Device, b.Policy, b.Holder)
	if err := a.judge(s, b, h.now()); err != nil {
		return nil, err
	}
	if err := a.checkDecision(b.Decision); err != nil {
		return nil, err
	}
	d := s.device
	if !s.known {
		d = DeviceRecord{ID: b.Device, EK: b.EK, Enrolled: h.now(), EnrolledBy: b.By}
	}
	a.consume(h, b.Challenge, b.Expires, &d)
	action := "attest"
	if !d.Stored().Enrolled(b.AK) {
		action = "enroll"
		d.AKs = append(d.AKs, b.AK)
		d.AKs = d.AKs[max(0, len(d.AKs)-attest.MaxAKs):] // the oldest AK can be activated again
	}
	d.Holder, d.Counters, d.Firmware = b.Holder, b.Counters, b.Firmware
	d.Policy, d.PolicyVersion, d.PCRSet, d.Posture = b.Policy, b.PolicyVersion, b.PCRSet, b.Posture
	d.Attested = h.now()
	d.Count++
	a.putDevice(&d)
	a.audit(h, auditRecord{
		Action: action, Token: textOf(b.Token), Branch: textOfBranch(b.Branch), Audience: b.Audience, NotAfter: b.Until, Caveats: b.Caveats,
		Holder: b.Holder, Device: b.Device.String(), Owner: b.By, Policy: b.Policy, PolicyVersion: b.PolicyVersion, Evidence: b.Evidence,
		Decision: b.Decision,
	})
	return &d, nil
}

var errNotJudge = refuse(api.CodeUnauthorized, "evidence is the discharger's to judge")

func (a *applier) getAttest(key []byte) []byte { return a.w.get(bucketAttest, key) }

func (a *applier) putDevice(d *DeviceRecord) {
	a.w.put(bucketAttest, attestKey(keyDevice, d.ID[:]), encoded(d))
}

func (b *AttestFailed) judge(s *seen, stamp int64) error {
	if !s.known {
		return refuse(api.CodeNotFound, "no such device")
	}
	err := s.fresh(b.Expires, stamp)
	if b.Revoke && s.device.Revoked == 0 && capability.CodeOf(err) == api.CodeOverloaded {
		return nil // this happens only once
	}
	return err
}

func (a *applier) attestFailed(h *Header, b *AttestFailed) (*RevokeResult, error) {
	if h.Actor.Name != SystemActor {
		return nil, errNotJudge
	}
	if !validText(b.Reason) || !validDocument(b.Evidence, MaxEvidence) {
		return nil, refuse(api.CodeInvalid, "not evidence")
	}
	s := look(a.getAttest, b.Challenge, b.Expires, b.Device, b.Policy, "")
	if err := b.judge(s, h.now()); err != nil {
		return nil, err
	}
	a.consume(h, b.Challenge, b.Expires, &s.device)
	a.putDevice(&s.device)
	a.audit(h, auditRecord{
		Action: "attest-refused", Device: b.Device.String(), Policy: b.Policy, PolicyVersion: b.PolicyVersion, Reason: b.Reason, Evidence: b.Evidence,
	})
	if !b.Revoke {
		return &RevokeResult{Index: a.index}, nil
	}
	return a.revoke(h, &revocation.Revocation{
		Kind: revocation.Device, Device: b.Device.String(), Reason: b.Reason,
		Expires: h.now() + MaxAdminTTL.Milliseconds(),
	})
}

// endDevice marks a device as revoked, even if it was never enrolled. The revocation ends with
// the tokens that were issued before it. The mark stays until an operator forgets the device.
func (a *applier) endDevice(h *Header, b *revocation.Revocation) {
	id, _ := capability.ParseDeviceID(b.Device) // CheckRevoke has parsed it
	d := DeviceRecord{ID: id}
	if a.getRecord(attestKey(keyDevice, id[:]), &d); d.Revoked == 0 {
		d.Revoked, d.Reason = h.now(), b.Reason
		a.putDevice(&d)
	}
}

// deviceEnded reports whether a device has the mark of endDevice.
func (a *applier) deviceEnded(device string) bool {
	var d DeviceRecord
	id, err := capability.ParseDeviceID(device)
	return err == nil && a.getRecord(attestKey(keyDevice, id[:]), &d) && d.Revoked != 0
}

// endHolder marks a holder key as revoked. It can never be attested again: the holder needs a
// new key.
func (a *applier) endHolder(b *revocation.Revocation) {
	a.w.put(bucketAttest, attestKey(keyHolder, []byte(b.Holder)), []byte{1})
}

func (a *applier) forgetDevice(h *Header, b *ForgetDevice) (*ForgetResult, error) {
	key := attestKey(keyDevice, b.Device[:])
	switch {
	case a.w.get(bucketAttest, key) == nil:
		return nil, refuse(api.CodeNotFound, "no such device")
	case !validText(b.Reason):
		return nil, refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	}
	a.w.delete(bucketAttest, key)
	a.audit(h, auditRecord{Action: "forget-device", Device: b.Device.String(), Reason: b.Reason})
	return &ForgetResult{Until: a.revoked.devices[b.Device].until}, nil
}

// loadAttest checks a record of a snapshot.
func loadAttest(k, v []byte) error {
	if len(k) == 0 {
		return errors.New("a record of nothing")
	}
	switch k[0] {
	case keyDevice:
		return decodeStrict(v, new(DeviceRecord))
	case keyPolicy, keyHistory:
		return decodeStrict(v, new(PolicyRecord))
	case keyRoots:
		return decodeStrict(v, new(RootsRecord))
	case keyChallenge, keyHolder:
		return nil
	}
	return errors.New("a record of an unknown kind")
}

// viewRecord reads a record from the state file. It returns nil if there is none.
func viewRecord[T any](m *Machine, key []byte) (*T, error) {
	var v *T
	err := m.view(func(tx *bolt.Tx) error {
		if b := tx.Bucket(bucketAttest).Get(key); b != nil {
			v = new(T)
			mustDecode(b, v)
		}
		return nil
	})
	return v, err
}

// Device returns a device's record, or nil.
func (m *Machine) Device(id capability.DeviceID) (*DeviceRecord, error) {
	return viewRecord[DeviceRecord](m, attestKey(keyDevice, id[:]))
}

// Policy returns one version of a policy. Version 0 is the newest. It returns nil if there is
// none, if the policy was removed, or if that version is no longer kept.
func (m *Machine) Policy(name string, version uint64) (*PolicyRecord, error) {
	key := attestKey(keyPolicy, []byte(name))
	if version != 0 {
		key = historyKey(name, version)
	}
	r, err := viewRecord[PolicyRecord](m, key)
	if r != nil && len(r.Document) == 0 {
		return nil, err
	}
	return r, err
}

// Roots returns a bundle of root certificates, or nil.
func (m *Machine) Roots(name string) (*RootsRecord, error) {
	return viewRecord[RootsRecord](m, attestKey(keyRoots, []byte(name)))
}

// Policies returns the newest version of each policy, by name.
func (m *Machine) Policies() (all []PolicyRecord, err error) {
	return viewAll(m, keyPolicy, func(r *PolicyRecord) bool { return len(r.Document) > 0 })
}

// AllRoots returns the bundles of root certificates, by name.
func (m *Machine) AllRoots() ([]RootsRecord, error) {
	return viewAll(m, keyRoots, func(*RootsRecord) bool { return true })
}

func viewAll[T any](m *Machine, what byte, keep func(*T) bool) (all []T, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		prefixed(tx, bucketAttest, []byte{what}, func(_, v []byte) {
			var r T
			if mustDecode(v, &r); keep(&r) {
				all = append(all, r)
			}
		})
		return nil
	})
	return all, err
}

// Devices returns up to limit devices by id, after the cursor. A zero cursor begins with the
// first. After a full page, continue with the id of its last device.
func (m *Machine) Devices(cursor capability.DeviceID, limit int) (page []DeviceRecord, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketAttest).Cursor()
		start := attestKey(keyDevice, cursor[:])
		for k, v := c.Seek(start); k != nil && k[0] == keyDevice && len(page) < limit; k, v = c.Next() {
			if bytes.Equal(k, start) {
				continue
			}
			var r DeviceRecord
			mustDecode(v, &r)
			page = append(page, r)
		}
		return nil
	})
	return page, err
}
