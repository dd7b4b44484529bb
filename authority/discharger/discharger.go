package discharger

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"runtime"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/attest/verifier"
)

// Condition is the first word of the conditions that a Service answers. The name of a
// policy follows.
const Condition = "attested"

// Store provides the data for decisions and records their results.
type Store interface {
	// Policy returns the newest version of a policy, or nil.
	Policy(name string) (*attest.Policy, error)
	// Roots returns a bundle of CA certificates.
	Roots(bundle string) (*verifier.Roots, bool)
	// Device returns the stored record of a device, or nil.
	Device(id capability.DeviceID) (*attest.Stored, error)
	// Used reports whether a challenge was already used.
	Used(challenge [attest.ChallengeIDSize]byte, expires time.Time) (bool, error)
	// Accept marks the challenge as used, updates the device and records the discharge,
	// all in one step or not at all. It refuses a used challenge. It also checks again
	// everything that may have changed: the policy's version, the device and its
	// counters. It may shorten Until, and add Conditions.
	Accept(context.Context, *Accepted) error
	// Fail marks the challenge as used and records the refusal. It revokes the device
	// if Revoke is set.
	Fail(context.Context, *Failed) error
}

// Accepted is evidence that was accepted.
type Accepted struct {
	Challenge [attest.ChallengeIDSize]byte
	Expires   time.Time // of the challenge
	Result    *attest.Result
	Posture   []byte // as sent by the holder
	Evidence  []byte // an Evidence as JSON
	By        string // the caller that requested an enrolment
	// These describe the discharge; nil and zero for an enrolment.
	Caveat     *minter.OpenedCaveat
	CaveatID   []byte
	Until      time.Time
	Conditions []string
}

// Failed is evidence that a previously accepted device has changed.
type Failed struct {
	Challenge     [attest.ChallengeIDSize]byte
	Expires       time.Time // of the challenge
	Device        capability.DeviceID
	Policy        string
	PolicyVersion uint64
	Refusal       *attest.Refusal
	Revoke        bool
	Evidence      []byte // an Evidence as JSON
}

// Evidence is recorded with each discharge. It contains everything needed to verify the
// signatures again. The posture statement can be long, so only its hash is included.
type Evidence struct {
	Challenge        []byte        `json:"challenge"`
	Nonce            []byte        `json:"nonce"`
	CaveatHash       attest.Digest `json:"caveat_hash"`
	EKName           attest.Name   `json:"ek_name"`
	AK               []byte        `json:"ak"`
	Holder           []byte        `json:"holder"`
	Quote            []byte        `json:"quote"`
	QuoteSignature   []byte        `json:"quote_signature"`
	PCRs             [][]byte      `json:"pcrs"`
	Certify          []byte        `json:"certify"`
	CertifySignature []byte        `json:"certify_signature"`
	Signature        []byte        `json:"signature"`
	PostureHash      attest.Digest `json:"posture_hash"`
}

// Config configures a Service. Key, Store, Clock and Rand are required.
type Config struct {
	Key   *minter.DischargerKey
	Store Store
	Clock func() time.Time
	Rand  io.Reader
	// Observe, if set, is called with the reason of each refusal, and with "" for
	// accepted evidence.
	Observe func(attest.Reason)
}

// Service issues discharges for attested devices. It is safe for concurrent use.
type Service struct {
	cfg    Config
	sealer *sealer
	room   chan struct{} // limits concurrent computations
}

// New returns a Service.
func New(cfg Config) (*Service, error) {
	if cfg.Key == nil || cfg.Store == nil || cfg.Clock == nil || cfg.Rand == nil {
		return nil, errors.New("discharger: a key, a store, a clock and randomness are required")
	}
	s, err := newSealer(cfg.Key, cfg.Rand)
	if err != nil {
		return nil, err
	}
	return &Service{cfg: cfg, sealer: s, room: make(chan struct{}, (runtime.GOMAXPROCS(0)+1)/2)}, nil
}

// Public returns the key for encrypting caveats.
func (s *Service) Public() minter.DischargerPublicKey { return s.cfg.Key.Public() }

// OpenCaveat opens a caveat id that people answer. Errors: capability.CodeDischargeInvalid.
func (s *Service) OpenCaveat(id []byte) (*minter.OpenedCaveat, error) {
	return s.cfg.Key.OpenCaveat(id)
}

// enter waits for a place to compute. Anyone can start a challenge, so half of the
// processors are reserved for the authority's other work.
func (s *Service) enter(ctx context.Context) error {
	select {
	case s.room <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Service) leave() { <-s.room }

// ask decrypts the caveat. It returns the caveat, which names the expected holder, and
// the name of the policy.
func (s *Service) ask(caveat []byte, now time.Time) (*minter.OpenedCaveat, string, error) {
	unexpected := func(format string, args ...any) error {
		return attest.Refuse(attest.ReasonUnexpected, format, args...)
	}
	o, err := s.cfg.Key.OpenCaveat(caveat)
	if err != nil {
		return nil, "", unexpected("the caveat is not sealed to this discharger")
	}
	word, policy, _ := strings.Cut(o.Condition, " ")
	switch {
	case word != Condition || !attest.ValidName(policy):
		return nil, "", unexpected("%q is no condition that this discharger answers", o.Condition)
	case !now.Before(o.Expires):
		return nil, "", unexpected("the caveat ended at %s", o.Expires.Format(time.RFC3339))
	}
	return o, policy, nil
}

// Begin creates a challenge. by is the name of a caller with permission to enroll. If
// it is empty, the request must contain a caveat. Errors: *attest.Refusal, and errors
// of the Store.
func (s *Service) Begin(ctx context.Context, req *attest.BeginRequest, by string) (*attest.Challenge, error) {
	if err := s.enter(ctx); err != nil {
		return nil, err
	}
	defer s.leave()
	c, err := s.begin(req, by)
	return c, s.told(err)
}

func (s *Service) begin(req *attest.BeginRequest, by string) (*attest.Challenge, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	now := s.cfg.Clock()
	ask, name := attest.Ask{Audience: api.AdminAudience, AnyMachine: true}, req.Policy
	if len(req.Caveat) == 0 {
		if by == "" {
			return nil, attest.Refuse(attest.ReasonUnexpected, "an enrolment without a caveat needs a credential")
		}
	} else {
		o, policy, err := s.ask(req.Caveat, now)
		if err != nil {
			return nil, err
		}
		by, name = "", policy
		ask = attest.Ask{Caveat: req.Caveat, Audience: o.Audience, Holder: o.Holder, Device: o.Device, AnyMachine: o.AnyMachine}
	}
	policy, err := s.cfg.Store.Policy(name)
	if err != nil {
		return nil, err
	}
	if policy == nil {
		return nil, attest.Refuse(attest.ReasonPolicy, "there is no policy %q", name)
	}
	var failed error
	b := verifier.Begin{
		Now: now, Rand: s.cfg.Rand, Policy: policy, Roots: s.cfg.Store.Roots, Ask: ask, Request: req,
		Known: func(id capability.DeviceID) *attest.Stored {
			d, err := s.cfg.Store.Device(id)
			failed = cmp.Or(failed, err)
			return d
		},
	}
	c, pending, err := b.Challenge()
	if failed != nil {
		return nil, failed
	}
	if err != nil {
		return nil, err
	}
	if c.State, err = s.sealer.seal(&begun{req.Caveat, by, pending}); err != nil {
		return nil, err
	}
	return c, nil
}

// Finish verifies the evidence, records the result and returns the discharge. Errors:
// *attest.Refusal, and errors of the Store.
func (s *Service) Finish(ctx context.Context, req *attest.FinishRequest) (*api.AttestResponse, error) {
	if err := s.enter(ctx); err != nil {
		return nil, err
	}
	accepted, failed, err := s.judge(req)
	s.leave() // do not hold the place while waiting for a disk
	if failed != nil {
		err = errors.Join(err, s.cfg.Store.Fail(ctx, failed))
	}
	if err == nil {
		err = s.cfg.Store.Accept(ctx, accepted)
	}
	if err != nil {
		return nil, s.told(err)
	}
	r := &api.AttestResponse{Device: accepted.Result.Device.String(), Holder: accepted.Result.Holder.String()}
	s.observe("")
	if accepted.Caveat == nil {
		return r, nil
	}
	d, err := accepted.Caveat.Discharge(accepted.Conditions...)
	if err != nil {
		return nil, err
	}
	r.Discharge, r.Expires = d.Text(), accepted.Until
	return r, nil
}

// judge verifies the evidence. It stores nothing.
func (s *Service) judge(req *attest.FinishRequest) (*Accepted, *Failed, error) {
	if err := req.Check(); err != nil {
		return nil, nil, err
	}
	b, err := s.sealer.open(req.State)
	if err != nil {
		return nil, nil, err
	}
	p, now := b.pending, s.cfg.Clock()
	// Detect a replay with a lookup, before any signature check.
	if used, err := s.cfg.Store.Used([attest.ChallengeIDSize]byte(p.ID), p.Expires); err != nil {
		return nil, nil, err
	} else if used {
		return nil, nil, attest.Refuse(attest.ReasonChallenge, "it was used")
	}
	policy, err := s.cfg.Store.Policy(p.Policy)
	if err != nil {
		return nil, nil, err
	}
	stored, err := s.cfg.Store.Device(p.Device)
	if err != nil {
		return nil, nil, err
	}
	f := verifier.Finish{Now: now, Policy: policy, Pending: p, Stored: stored, Request: req}
	result, err := f.Result()
	evidence, jsonErr := json.Marshal(&Evidence{
		Challenge: p.ID, Nonce: p.Nonce, CaveatHash: p.CaveatHash, EKName: p.EKName, AK: p.AK, Holder: p.Holder,
		Quote: req.Quote, QuoteSignature: req.QuoteSignature, PCRs: req.PCRs, Certify: req.Certify, CertifySignature: req.CertifySignature,
		Signature: req.Signature, PostureHash: sha256.Sum256(req.Posture),
	})
	if jsonErr != nil {
		return nil, nil, jsonErr
	}
	if err != nil {
		if r, ok := errors.AsType[*attest.Refusal](err); ok && r.Signed() && stored != nil {
			return nil, &Failed{
				Challenge: [attest.ChallengeIDSize]byte(p.ID), Expires: p.Expires, Device: p.Device, Policy: p.Policy, PolicyVersion: p.PolicyVersion,
				Refusal: r, Revoke: policy.OnFailure == attest.Revoke && r.Grave(stored, p.Policy, p.PolicyVersion), Evidence: evidence,
			}, err
		}
		return nil, nil, err
	}
	a := &Accepted{
		CaveatID:  b.caveat,
		Challenge: [attest.ChallengeIDSize]byte(p.ID), Expires: p.Expires, Result: result, Posture: req.Posture, Evidence: evidence, By: b.by,
	}
	if len(b.caveat) == 0 {
		return a, nil, nil
	}
	if a.Caveat, _, err = s.ask(b.caveat, now); err != nil {
		return nil, nil, err
	}
	a.Until = now.Add(result.Lifetime)
	if a.Until.After(a.Caveat.Expires) {
		a.Until = a.Caveat.Expires
	}
	a.Until = a.Until.UTC().Truncate(time.Second)
	a.Conditions, err = result.Conditions(now, a.Caveat.Expires)
	return a, nil, err
}

func (s *Service) observe(r attest.Reason) {
	if s.cfg.Observe != nil {
		s.cfg.Observe(r)
	}
}

// told counts a refusal and returns the error.
func (s *Service) told(err error) error {
	if r, ok := errors.AsType[*attest.Refusal](err); ok {
		s.observe(r.Reason)
		return err
	}
	switch capability.CodeOf(err) { // the same refusals from the Store, which makes the final check
	case api.CodeAttestation:
		s.observe(attest.ReasonRevoked)
	case api.CodeChallenge:
		s.observe(attest.ReasonChallenge)
	}
	return err
}
