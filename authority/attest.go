package authority

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/discharger"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/attest/verifier"
)

// OwnDischarger and OwnLocation are the name and the location of the discharger that every
// authority runs. Holders reach it at the address of the authority itself.
const (
	OwnDischarger = "authority"
	OwnLocation   = "writ:authority"
)

// attestation is the authority's own discharger. It is opened on first use, and again when its
// key was replaced.
type attestation struct {
	mu      sync.Mutex
	service *discharger.Service // guarded by mu

	countsMu sync.Mutex
	counts   map[attest.Reason]uint64 // refusals by reason, and accepted evidence under ""; guarded by countsMu
}

func (t *attestation) count(r attest.Reason) {
	t.countsMu.Lock()
	defer t.countsMu.Unlock()
	if t.counts == nil {
		t.counts = make(map[attest.Reason]uint64)
	}
	t.counts[r]++
}

// outcomes returns the counts by name: "accepted", or the reason of a refusal. Package attest
// has a fixed set of reasons, which bounds the map.
func (t *attestation) outcomes() map[string]uint64 {
	t.countsMu.Lock()
	defer t.countsMu.Unlock()
	all := map[string]uint64{"accepted": t.counts[""]}
	for r, n := range t.counts {
		if r != "" {
			all[string(r)] = n
		}
	}
	return all
}

// discharger returns the authority's own discharger.
func (a *Authority) discharger() (*discharger.Service, error) {
	a.attestation.mu.Lock()
	defer a.attestation.mu.Unlock()
	k := a.machine.SealedKey(state.PurposeDischarger, 1)
	if k == nil {
		return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "this authority has no discharger"}
	}
	// A new incarnation has another key.
	current := func(s *discharger.Service) bool { p := s.Public(); return bytes.Equal(p[:], k.Public) }
	if s := a.attestation.service; s != nil && current(s) {
		return s, nil
	}
	secret, err := a.keys.Secret(state.PurposeDischarger, 1)
	if err != nil {
		return nil, serviceError(err)
	}
	seed, err := secret.Expose()
	if err != nil {
		return nil, serviceError(err)
	}
	defer clear(seed)
	key, err := minter.NewDischargerKey([32]byte(seed))
	if err != nil {
		return nil, serviceError(err)
	}
	s, err := discharger.New(discharger.Config{
		Key: key, Store: &attestStore{a: a}, Clock: a.cfg.Clock, Rand: a.cfg.Rand, Observe: a.attestation.count,
	})
	if err != nil {
		return nil, serviceError(err)
	}
	if !current(s) {
		return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "the discharger's key is being replaced"}
	}
	a.attestation.service = s
	return s, nil
}

// dischargers returns the authority's own discharger and the configured ones.
func (a *Authority) dischargers() []Discharger {
	all := a.cfg.Dischargers
	if k := a.machine.SealedKey(state.PurposeDischarger, 1); k != nil && len(k.Public) == len(minter.DischargerPublicKey{}) {
		own := Discharger{Name: OwnDischarger, Location: OwnLocation, PublicKey: minter.DischargerPublicKey(k.Public)}
		all = append([]Discharger{own}, all...)
	}
	return all
}

// AttestBegin makes a challenge. by is the name of a caller that may enroll a device without a
// caveat. It is empty for other callers.
func (a *Authority) AttestBegin(ctx context.Context, by string, req *attest.BeginRequest) (*attest.Challenge, error) {
	s, err := a.discharger()
	if err != nil {
		return nil, err
	}
	c, err := s.Begin(ctx, req, by)
	return c, attestError(err)
}

// AttestFinish checks evidence and returns the discharge for it.
func (a *Authority) AttestFinish(ctx context.Context, req *attest.FinishRequest) (*api.AttestResponse, error) {
	s, err := a.discharger()
	if err != nil {
		return nil, err
	}
	r, err := s.Finish(ctx, req)
	return r, attestError(err)
}

// attestError hides the details of a refusal from the caller. The log has them.
func attestError(err error) error {
	if err == nil {
		return nil
	}
	r, ok := errors.AsType[*attest.Refusal](err)
	if !ok {
		return serviceError(err)
	}
	e := &api.Error{Code: api.CodeAttestation, Detail: "the attestation was refused; the operator's log says why", Err: err}
	switch r.Public() {
	case string(attest.ReasonTooLarge):
		e.Code, e.Detail = capability.CodeTooLarge, "a part of the message is too large"
	case string(attest.ReasonMalformed):
		e.Code, e.Detail = api.CodeInvalid, "a part of the message cannot be read"
	case string(attest.ReasonChallenge):
		e.Code, e.Detail = api.CodeChallenge, "the challenge is unknown, used or expired: begin again"
	}
	return e
}

// attestStore implements discharger.Store with the replicated state.
type attestStore struct {
	a     *Authority
	turns turns

	mu     sync.Mutex
	policy map[string]*parsedPolicy // guarded by mu
	roots  map[string]*parsedRoots  // guarded by mu
}

type parsedPolicy struct {
	version uint64
	at      int64 // a restored state may use a version number again
	policy  *attest.Policy
}

type parsedRoots struct {
	at    int64
	pem   [sha256.Size]byte
	roots *verifier.Roots
}

// Policy implements discharger.Store.
func (s *attestStore) Policy(name string) (*attest.Policy, error) {
	r, err := s.a.machine.Policy(name, 0)
	if err != nil || r == nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.policy[name]; p != nil && p.version == r.Version && p.at == r.At {
		return p.policy, nil
	}
	p, err := attest.ParsePolicy(r.Document)
	if err != nil {
		return nil, fmt.Errorf("policy %q, version %d: %w", name, r.Version, err)
	}
	p.Version = r.Version
	if s.policy == nil || len(s.policy) >= state.MaxPolicies {
		s.policy = make(map[string]*parsedPolicy)
	}
	s.policy[name] = &parsedPolicy{r.Version, r.At, p}
	return p, nil
}

// Roots implements discharger.Store.
func (s *attestStore) Roots(bundle string) (*verifier.Roots, bool) {
	r, err := s.a.machine.Roots(bundle)
	if err != nil || r == nil {
		return nil, false
	}
	sum := sha256.Sum256(r.PEM)
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.roots[bundle]; p != nil && p.at == r.At && p.pem == sum {
		return p.roots, true
	}
	roots, err := verifier.ParseRoots(r.PEM)
	if err != nil {
		return nil, false
	}
	if s.roots == nil || len(s.roots) >= state.MaxBundles {
		s.roots = make(map[string]*parsedRoots)
	}
	s.roots[bundle] = &parsedRoots{r.At, sum, roots}
	return roots, true
}

// Device implements discharger.Store.
func (s *attestStore) Device(id capability.DeviceID) (*attest.Stored, error) {
	r, err := s.a.machine.Device(id)
	if err != nil || r == nil {
		return nil, err
	}
	return r.Stored(), nil
}

// Used implements discharger.Store.
func (s *attestStore) Used(challenge [attest.ChallengeIDSize]byte, expires time.Time) (bool, error) {
	return s.a.machine.Consumed(state.ChallengeID(challenge), expires.UnixMilli())
}

// Accept implements discharger.Store.
func (s *attestStore) Accept(ctx context.Context, e *discharger.Accepted) error {
	r := e.Result
	body := &state.Attest{
		Challenge: state.ChallengeID(e.Challenge), Expires: e.Expires.UnixMilli(), Device: r.Device, EK: string(r.Kind), AK: r.AKName,
		Activated: r.Activated, Holder: r.Holder.String(), Counters: r.Counters, Firmware: r.Firmware, Policy: r.Policy, PolicyVersion: r.Version,
		PCRSet: r.PCRSet, Posture: e.Posture, Evidence: e.Evidence, By: e.By,
	}
	until, conditions := e.Until, slices.Clip(e.Conditions)
	return askAgain(func() error {
		if c := e.Caveat; c != nil {
			if err := s.mayEnroll(e); err != nil {
				return err
			}
			now, evidence := s.a.Now(), policy.Evidence{Holder: body.Holder, Attested: []string{r.Policy}}
			v, err := s.a.judgeDischarge(ctx, c.Token, c.Condition, policy.FlowAttest, evidence, until.Sub(now), conditions)
			if err != nil {
				return err
			}
			e.Until, e.Conditions = until, append(conditions, v.Conditions...)
			if sooner := now.Add(v.Shorten(until.Sub(now))); sooner.Before(until) {
				e.Until = sooner.UTC().Truncate(time.Second)
				e.Conditions = append(e.Conditions, "time-before "+e.Until.Format(time.RFC3339))
			}
			body.Token, body.Branch, body.Audience = c.Token, c.Branch, c.Audience
			body.Until, body.Caveats, body.Decision = e.Until.UnixMilli(), e.Conditions, v.Record()
		}
		return s.propose(ctx, r.Device, state.KindAttest, body, false, func(now int64) error { return s.a.machine.MayAttest(body, now) })
	})
}

// mayEnroll refuses an unknown device, unless this authority issued its caveat. Anyone can seal a
// caveat to the discharger's public key.
func (s *attestStore) mayEnroll(e *discharger.Accepted) error {
	if d, err := s.a.machine.Device(e.Result.Device); err != nil || d != nil {
		return err
	}
	r, err := s.a.machine.Token(e.Caveat.Token)
	if err == nil && (r == nil || !bytes.Contains(r.Unsigned, e.CaveatID)) {
		return attest.Refuse(attest.ReasonUnexpected, "the device is not enrolled, and this authority did not issue the caveat: writ device enroll")
	}
	return err
}

// Fail implements discharger.Store.
func (s *attestStore) Fail(ctx context.Context, f *discharger.Failed) error {
	reason := string(f.Refusal.Reason) + ": " + f.Refusal.Detail
	body := &state.AttestFailed{
		Challenge: state.ChallengeID(f.Challenge), Expires: f.Expires.UnixMilli(), Device: f.Device, Policy: f.Policy, PolicyVersion: f.PolicyVersion,
		Reason: clipReason(reason), Revoke: f.Revoke, Evidence: f.Evidence,
	}
	return s.propose(ctx, f.Device, state.KindAttestFailed, body, f.Revoke, func(now int64) error { return s.a.machine.MayRecord(body, now) })
}

// clipReason turns the text of a refusal into a reason that the state accepts.
func clipReason(s string) string {
	b := []rune(fmt.Sprintf("%+q", s)) // ASCII, without control characters
	return string(b[1:min(len(b)-1, state.MaxText)])
}

// propose records a device's evidence, unless the state would refuse it: a request that a
// holder can repeat must not cost a log entry. Evidence of one device is recorded one at a
// time, so that each check sees the evidence before it. Only evidence that revokes uses the
// lane of revocations, because a device can cause that only once.
func (s *attestStore) propose(ctx context.Context, id capability.DeviceID, kind state.Kind, body any, revokes bool, may func(now int64) error) error {
	done, err := s.turns.take(ctx, id)
	if err != nil {
		return err
	}
	defer done()
	if err := may(s.a.now()); err != nil {
		return err
	}
	l := propose.LaneIssue
	if revokes {
		l = propose.LaneRevoke
	}
	_, err = s.a.proposer.Propose(ctx, &propose.Change{
		Lane:   l,
		Header: header(kind, system()),
		Cutoff: revokes,
		Body:   body,
	})
	return err
}

// turns lets one request at a time work on a device.
type turns struct {
	mu   sync.Mutex
	held map[capability.DeviceID]chan struct{} // closed when the turn is over; guarded by mu
}

// take waits for the device's turn. Errors: those of ctx.
func (t *turns) take(ctx context.Context, id capability.DeviceID) (done func(), err error) {
	for {
		t.mu.Lock()
		held := t.held[id]
		if held == nil {
			if t.held == nil {
				t.held = make(map[capability.DeviceID]chan struct{})
			}
			mine := make(chan struct{})
			t.held[id] = mine
			t.mu.Unlock()
			return func() {
				t.mu.Lock()
				defer t.mu.Unlock()
				delete(t.held, id)
				close(mine)
			}, nil
		}
		t.mu.Unlock()
		select {
		case <-held:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// SetPolicy stores the next version of an attestation policy.
func (a *Authority) SetPolicy(ctx context.Context, c Call, req *api.PolicyRequest) (*api.PolicyInfo, error) {
	p, err := attest.ParsePolicy([]byte(req.Document))
	if err != nil {
		return nil, invalidAttest(err)
	}
	if p.Version != 0 {
		return nil, invalid("a policy's version is the authority's to give: leave it out")
	}
	for _, bundle := range p.EKRoots {
		if r, err := a.machine.Roots(bundle); err != nil || r == nil {
			return nil, &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("no bundle of roots %q is known", bundle), Hint: "store it first: writ device roots set", Err: err}
		}
	}
	return a.setPolicy(ctx, c, &state.SetPolicy{Name: p.Name, Document: []byte(req.Document)})
}

// RemovePolicy removes a policy. Devices can no longer attest under it.
func (a *Authority) RemovePolicy(ctx context.Context, c Call, name string) error {
	_, err := a.setPolicy(ctx, c, &state.SetPolicy{Name: name})
	return err
}

func (a *Authority) setPolicy(ctx context.Context, c Call, body *state.SetPolicy) (*api.PolicyInfo, error) {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindSetPolicy, c),
		Body:   body,
	})
	if err != nil {
		return nil, err
	}
	info := policyInfo(value.(*state.PolicyRecord))
	return &info, nil
}

func policyInfo(r *state.PolicyRecord) api.PolicyInfo {
	return api.PolicyInfo{Name: r.Name, Version: r.Version, Document: string(r.Document), By: r.By, At: millis(r.At)}
}

// invalidAttest reports a fault in a document. The operator sees the full detail.
func invalidAttest(err error) error {
	if r, ok := errors.AsType[*attest.Refusal](err); ok {
		return invalid(r.Detail)
	}
	return invalid(err.Error())
}

// Policy returns one version of a policy. Version 0 is the newest.
func (a *Authority) Policy(ctx context.Context, name string, version uint64) (*api.PolicyInfo, error) {
	r, err := a.machine.Policy(name, version)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil {
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such policy, or a version that is kept no longer"}
	}
	info := policyInfo(r)
	return &info, nil
}

// Policies lists the newest version of each policy, without the documents.
func (a *Authority) Policies(ctx context.Context) (*api.PolicyList, error) {
	all, err := a.machine.Policies()
	if err != nil {
		return nil, serviceError(err)
	}
	list := &api.PolicyList{Policies: make([]api.PolicyInfo, len(all))}
	for i := range all {
		all[i].Document = nil
		list.Policies[i] = policyInfo(&all[i])
	}
	return list, nil
}

// SetRoots stores a bundle of root certificates.
func (a *Authority) SetRoots(ctx context.Context, c Call, name string, req *api.RootsRequest) (*api.RootsInfo, error) {
	roots, err := verifier.ParseRoots([]byte(req.PEM))
	if err != nil {
		return nil, invalid(err.Error())
	}
	if err := a.setRoots(ctx, c, &state.SetRoots{Name: name, PEM: roots.PEM()}); err != nil {
		return nil, err
	}
	return a.Roots(ctx, name)
}

// RemoveRoots removes a bundle of root certificates. Certificates under them are no longer
// trusted.
func (a *Authority) RemoveRoots(ctx context.Context, c Call, name string) error {
	return a.setRoots(ctx, c, &state.SetRoots{Name: name})
}

func (a *Authority) setRoots(ctx context.Context, c Call, body *state.SetRoots) error {
	_, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindSetRoots, c),
		Body:   body,
	})
	return err
}

// Roots returns a bundle of root certificates.
func (a *Authority) Roots(ctx context.Context, name string) (*api.RootsInfo, error) {
	r, err := a.machine.Roots(name)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil {
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such bundle of roots"}
	}
	return rootsInfo(r)
}

func rootsInfo(r *state.RootsRecord) (*api.RootsInfo, error) {
	roots, err := verifier.ParseRoots(r.PEM)
	if err != nil {
		return nil, serviceError(err)
	}
	info := &api.RootsInfo{Name: r.Name, PEM: string(r.PEM), By: r.By, At: millis(r.At)}
	for _, c := range roots.Certificates() {
		sum := sha256.Sum256(c.Raw)
		info.Certificates = append(info.Certificates, api.RootInfo{
			Subject: c.Subject.String(), Fingerprint: hex.EncodeToString(sum[:]), NotAfter: c.NotAfter.UTC(),
		})
	}
	return info, nil
}

// AllRoots lists the bundles of root certificates, without the certificates.
func (a *Authority) AllRoots(ctx context.Context) (*api.RootsList, error) {
	all, err := a.machine.AllRoots()
	if err != nil {
		return nil, serviceError(err)
	}
	list := &api.RootsList{Bundles: make([]api.RootsInfo, len(all))}
	for i := range all {
		info, err := rootsInfo(&all[i])
		if err != nil {
			return nil, err
		}
		info.PEM = ""
		list.Bundles[i] = *info
	}
	return list, nil
}

// Device returns the record of a device.
func (a *Authority) Device(ctx context.Context, id capability.DeviceID) (*api.DeviceInfo, error) {
	r, err := a.machine.Device(id)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil {
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such device"}
	}
	info := deviceInfo(r)
	return &info, nil
}

func deviceInfo(r *state.DeviceRecord) api.DeviceInfo {
	info := api.DeviceInfo{
		Device: r.ID.String(), EK: r.EK, AKs: make([]string, len(r.AKs)), Holder: r.Holder, Reset: r.Counters.Reset, Restart: r.Counters.Restart,
		Clock: r.Counters.Clock, Firmware: r.Firmware.String(), Policy: r.Policy, PolicyVersion: r.PolicyVersion, PCRSet: r.PCRSet,
		Posture: string(r.Posture), Enrolled: millis(r.Enrolled), EnrolledBy: r.EnrolledBy, Attested: millis(r.Attested), Count: r.Count,
		Revoked: millis(r.Revoked), Reason: r.Reason,
	}
	for i, ak := range r.AKs {
		info.AKs[i] = hex.EncodeToString(ak)
	}
	return info
}

// Devices lists devices by id, after the cursor. A limit of 0 means 100.
func (a *Authority) Devices(ctx context.Context, cursor string, limit int) (*api.DeviceList, error) {
	limit, err := state.PageSize(limit)
	if err != nil {
		return nil, err
	}
	var after capability.DeviceID
	if cursor != "" {
		if after, err = capability.ParseDeviceID(cursor); err != nil {
			return nil, invalid("cursor: not one of this list's")
		}
	}
	page, err := a.machine.Devices(after, limit)
	if err != nil {
		return nil, serviceError(err)
	}
	list := &api.DeviceList{Devices: make([]api.DeviceInfo, len(page))}
	for i := range page {
		list.Devices[i] = deviceInfo(&page[i])
	}
	if len(page) == limit {
		list.Next = page[limit-1].ID.String()
	}
	return list, nil
}

// ForgetDevice forgets a device, so that it can enroll again at once: after a repair or an
// update, or when its TPM was cleared on purpose. Tokens that a revocation of the device ended
// stay revoked.
func (a *Authority) ForgetDevice(ctx context.Context, c Call, id capability.DeviceID, reason string) (*api.ForgetDeviceResponse, error) {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindForgetDevice, c),
		Body:   &state.ForgetDevice{Device: id, Reason: reason},
	})
	if err != nil {
		return nil, err
	}
	var until time.Time
	if r := value.(*state.ForgetResult); r.Until != 0 {
		until = millis(r.Until)
	}
	return &api.ForgetDeviceResponse{RevokedBefore: until}, nil
}
