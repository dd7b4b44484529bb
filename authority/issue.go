package authority

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/authority/internal/budget"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/approval"
)

// DefaultTTL is the lifetime of a token if the request gives none.
const DefaultTTL = 5 * time.Minute

const (
	maxConditions = 48 // of an issued token; holders need room to add their own
	maxThirdParty = 8
	// maxIssued bounds the size of an issued token. The other half is for its holders' caveats.
	maxIssued = capability.MaxTokenSize / 2
)

// minting is a token that is being minted.
type minting struct {
	kind    state.Kind        // of the command; 0: KindIssue
	record  state.TokenRecord // without id, not-after, keys
	ttl     time.Duration
	notPast int64 // Unix ms: the latest not-after; 0: any
	caveats []minter.Caveat
	devices []capability.DeviceID // devices in the caveats
	random  [10]byte              // of the token id
	payer   capability.TokenID    // see propose.Change.Payer

	input    policy.Input    // the facts for the policy that the record does not have
	identity *trust.Identity // of the subject, if it is a person or a workload
	unjudged bool            // the policy is not asked

	id     capability.TokenID // of token
	minted *capability.Token  // by the last call of mint; nil before
}

func (a *Authority) random(b []byte) error {
	if _, err := io.ReadFull(a.cfg.Rand, b); err != nil {
		return &api.Error{Code: api.CodeInternal, Err: fmt.Errorf("reading randomness: %w", err)}
	}
	return nil
}

// mint mints the token and completes its record.
func (a *Authority) mint(m *minting, at propose.Time) (*state.TokenRecord, []string, error) {
	r := m.record
	if err := a.checkBindings(m); err != nil {
		return nil, nil, err
	}
	for _, d := range m.devices {
		r.Devices = append(r.Devices, d.String())
	}
	var err error
	if r.Epoch, r.Generation, err = a.keys.Mints(r.Audience, at.Stamp); err != nil {
		return nil, nil, err
	}
	key, err := a.keys.Derive(r.Audience, r.Epoch, r.Generation)
	if err != nil {
		return nil, nil, err
	}
	r.ID = capability.NewTokenID(at.Stamp, m.random)
	r.NotAfter = at.Now + m.ttl.Milliseconds()
	if m.notPast != 0 {
		r.NotAfter = min(r.NotAfter, m.notPast)
	}
	approvals, err := a.addApprovals(&r)
	if err != nil {
		return nil, nil, err
	}
	all := append(slices.Clip(m.caveats), approvals...)
	if r.Slowed != 0 {
		all = slices.Insert(all, len(m.caveats), minter.Caveat{Condition: r.SlowCondition()})
	}
	carried := all
	if len(r.Grant) > 0 {
		carried = m.caveats // only its tokens wait for people
	}
	t, err := minter.Mint(key, capability.Identifier{
		Epoch: r.Epoch, Generation: r.Generation, ID: r.ID, NotAfter: time.UnixMilli(r.NotAfter),
		Audience: r.Audience, Subject: r.Subject,
	}, carried...)
	if err != nil {
		return nil, nil, err
	}
	m.id, m.minted = r.ID, t
	r.Unsigned, r.Tail = minter.Unsigned(t), t.Branch()
	if len(r.Unsigned) > maxIssued {
		return nil, nil, &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("the token would be larger than %d bytes", maxIssued)}
	}
	return &r, words(all), nil
}

// checkBindings refuses to mint for a revoked device or holder key. A revocation ends when the
// tokens minted before it have ended, so a token minted after it could outlive it.
func (a *Authority) checkBindings(m *minting) error {
	for _, id := range m.devices {
		d, err := a.machine.Device(id)
		if err != nil {
			return serviceError(err)
		}
		if d != nil && d.Revoked != 0 {
			return &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("device %s was revoked", id), Hint: "if it is good again: writ device forget"}
		}
	}
	for _, holder := range m.record.Holders {
		revoked, err := a.machine.HolderEnded(holder)
		if err != nil {
			return serviceError(err)
		}
		if revoked {
			return &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("holder key %s was revoked", holder), Hint: "its holder makes a new key: writ key new"}
		}
	}
	return nil
}

// words renders caveats as text for people.
func words(list []minter.Caveat) []string {
	out := make([]string, len(list))
	for i, c := range list {
		if out[i] = c.Condition; c.ThirdParty != nil {
			out[i] = "third-party " + c.ThirdParty.Condition
		}
	}
	return out
}

// response returns the token of a record. If m did not just mint it, the request was a retry:
// then response mints the earlier token again, with the same bytes.
func (a *Authority) response(r *state.TokenRecord, m *minting) (*api.TokenResponse, error) {
	t := m.minted
	if t == nil || m.id != r.ID {
		key, err := a.keys.Derive(r.Audience, r.Epoch, r.Generation)
		if err != nil {
			return nil, serviceError(err)
		}
		if t, err = minter.Remint(key, r.Unsigned); err != nil {
			return nil, &api.Error{Code: api.CodeInternal, Err: err}
		}
	}
	if len(r.Approvals) > 0 && len(r.Grant) == 0 {
		var err error
		if t, err = a.approvals.Complete(t, r); err != nil {
			return nil, serviceError(err)
		}
	}
	return &api.TokenResponse{
		Token: t.Text(), ID: r.ID, Branch: r.Tail, NotAfter: time.UnixMilli(r.NotAfter).UTC(), Index: r.Index,
	}, nil
}

// register asks the policy, registers the token with the policy's limits, and returns it.
func (a *Authority) register(ctx context.Context, l propose.Lane, c Call, m *minting) (t *api.TokenResponse, err error) {
	err = askAgain(func() error {
		narrowed, _, err := a.judge(ctx, c, m)
		if err == nil {
			err = narrowed.checkScope()
		}
		if err == nil {
			t, err = a.registerJudged(ctx, l, c, narrowed)
		}
		return err
	})
	return t, err
}

func (a *Authority) registerJudged(ctx context.Context, l propose.Lane, c Call, m *minting) (*api.TokenResponse, error) {
	if err := a.random(m.random[:]); err != nil {
		return nil, err
	}
	asIssued := m.record
	asIssued.IssuedBy = c.Name
	m.record.Slowed = a.machine.SlowedBy(&asIssued, a.now())
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Lane:   l,
		Payer:  m.payer,
		Header: header(cmp.Or(m.kind, state.KindIssue), c),
		Compose: func(at propose.Time) (any, error) {
			r, words, err := a.mint(m, at)
			if err != nil {
				return nil, err
			}
			return &state.Issue{Record: *r, Caveats: words}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return a.response(value.(*state.TokenRecord), m)
}

// Issue issues a token. The token is committed before it is returned.
//
// A token for the audience "writ" carries at least the caveats of the caller's own credential,
// its holder keys included, and is revoked with it. Its subject is the caller's, or begins with
// the caller's and a colon. These rules do not apply to the root token as it was issued.
func (a *Authority) Issue(ctx context.Context, c Call, req *api.IssueRequest) (*api.TokenResponse, error) {
	m, err := a.prepareIssue(c, req)
	if err != nil {
		return nil, err
	}
	return a.register(ctx, propose.LaneIssue, c, m)
}

// newMinting checks the names and the lifetime in a request, and begins the record.
func newMinting(req *api.IssueRequest) (*minting, error) {
	admin := req.Audience == api.AdminAudience
	m := &minting{record: state.TokenRecord{
		Audience: req.Audience, Subject: req.Subject, Owner: req.Owner, Purpose: req.Purpose, Auditor: req.Auditor,
	}}
	switch {
	case !capability.ValidName(req.Audience, capability.MaxAudience):
		return nil, invalid("audience: 1 to 100 bytes of visible ASCII")
	case !capability.ValidName(req.Subject, capability.MaxSubject):
		return nil, invalid("subject: 1 to 200 bytes of visible ASCII")
	case req.Owner == "" || req.Purpose == "":
		return nil, invalid("owner and purpose are required")
	}
	if req.Subject == state.SystemActor || req.Subject == state.RootSubject || strings.HasPrefix(req.Subject, state.ServicePrefix) {
		return nil, invalid("the subject is one of the authority's own")
	}
	var err error
	if m.ttl, err = ttl(req.TTLSeconds, admin); err != nil {
		return nil, err
	}
	if req.Agent != nil {
		if m.record.Agent, err = json.Marshal(req.Agent); err != nil {
			return nil, invalid("agent")
		}
	}
	return m, nil
}

func (a *Authority) prepareIssue(c Call, req *api.IssueRequest) (*minting, error) {
	m, err := newMinting(req)
	if err != nil {
		return nil, err
	}
	if err := a.issuedBy(c, m); err != nil {
		return nil, err
	}
	var conditions []string
	if req.Audience == api.AdminAudience {
		if conditions, err = a.narrowedBy(c, m); err != nil {
			return nil, err
		}
		if err := commonHolder(conditions, req.Caveats); err != nil {
			return nil, err
		}
	}
	if err := addConditions(m, conditions, req.Caveats); err != nil {
		return nil, err
	}
	return m, a.addThirdParties(m, req.ThirdParty)
}

// narrowedBy returns the caveats that a credential for the audience "writ" must inherit from
// the caller's credential. Without them, a narrow credential could issue a broad one, and one
// with an hour left could issue one for a month.
func (a *Authority) narrowedBy(c Call, m *minting) ([]string, error) {
	if c.unlimited() {
		return nil, nil
	}
	if c.Credential == nil {
		return nil, &api.Error{Code: capability.CodeActionDenied, Detail: "issuing a credential needs the caller's own credential, whose caveats it inherits"}
	}
	in, err := c.Credential.Inspect()
	if err != nil || in.Identifier.ID != c.Token {
		return nil, &api.Error{Code: api.CodeInternal, Detail: "the credential is not the caller's"}
	}
	if s := m.record.Subject; s != c.Name && !strings.HasPrefix(s, c.Name+":") {
		return nil, &api.Error{
			Code: capability.CodeResourceDenied, Detail: "only the root token issues credentials in another's name",
			Hint: fmt.Sprintf("choose %s as subject, or one that begins with %s:", c.Name, c.Name),
		}
	}
	conditions, ends, err := inherited(in, false)
	if err != nil {
		return nil, err
	}
	m.notPast = ends
	m.record.Parent = &state.Parent{Token: c.Token, Branches: c.Branches}
	return conditions, nil
}

// commonHolder refuses a credential that no single key could use. If the caller's credential is
// bound to a key, the credentials that it issues are bound to that key too.
func commonHolder(inherited, asked []string) error {
	for _, own := range inherited {
		keys, bound := strings.CutPrefix(own, "holder ")
		for _, other := range asked {
			others, ok := strings.CutPrefix(other, "holder ")
			if bound && ok && !slices.ContainsFunc(strings.Fields(others), func(k string) bool { return slices.Contains(strings.Fields(keys), k) }) {
				return &api.Error{
					Code: api.CodeInvalid, Detail: "the caller's credential is bound to a key, and so is all that it issues",
					Hint: "issue credentials for other keys with the root token",
				}
			}
		}
	}
	return nil
}

func ttl(seconds int64, admin bool) (time.Duration, error) {
	most := state.MaxTTL
	if admin {
		most = state.MaxAdminTTL
	}
	switch {
	case seconds == 0:
		return DefaultTTL, nil
	case seconds < 0 || seconds > int64(most/time.Second):
		return 0, invalid(fmt.Sprintf("ttl_seconds: 1 to %d seconds, which is %s", int64(most/time.Second), most))
	}
	return time.Duration(seconds) * time.Second, nil
}

// addConditions adds the inherited and the requested first-party caveats. It records their
// holders, devices and budgets.
func addConditions(m *minting, inherited, asked []string) error {
	if len(inherited)+len(asked) > maxConditions {
		return &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("more than %d caveats", maxConditions)}
	}
	for i, condition := range slices.Concat(inherited, asked) {
		if err := caveats.Validate(condition); err != nil {
			return invalid(fmt.Sprintf("caveat %d: %v", i+1-len(inherited), err))
		}
		word, rest, _ := strings.Cut(condition, " ")
		switch word {
		case "for":
			if len(m.record.Grant) == 0 {
				return &api.Error{Code: api.CodeInvalid, Detail: "only a grant can have the condition for", Hint: "write the condition without for AUDIENCE"}
			}
		case "agent":
			// A derive inherits the caveats that holders added, too. Only the record is trusted.
			if i >= len(inherited) || rest != cmp.Or(m.record.Agents...) {
				return &api.Error{Code: api.CodeInvalid, Detail: "only the authority writes an agent condition", Hint: "name the agent at the sign-in or the exchange"}
			}
		case "holder":
			m.record.Holders = append(m.record.Holders, strings.Fields(rest)...)
		case "device":
			id, err := capability.ParseDeviceID(rest)
			if err != nil {
				return invalid(fmt.Sprintf("caveat %d: %v", i+1-len(inherited), err))
			}
			m.devices = append(m.devices, id)
		}
		m.caveats = append(m.caveats, minter.Caveat{Condition: condition})
	}
	return budget.Record(&m.record, inherited, asked)
}

func (a *Authority) addThirdParties(m *minting, asked []api.ThirdPartyRequest) error {
	if len(asked) > maxThirdParty {
		return &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("more than %d third-party caveats", maxThirdParty)}
	}
	dischargers := a.dischargers()
	for _, req := range asked {
		i := slices.IndexFunc(dischargers, func(d Discharger) bool { return d.Name == req.Discharger })
		if i < 0 {
			return invalid(fmt.Sprintf("no discharger %q is configured", req.Discharger))
		}
		if req.Condition == "" || len(req.Condition) > state.MaxText {
			return invalid("third-party condition: 1 to 500 bytes")
		}
		if isApproval(req) {
			if err := m.demandApproval(req.Condition); err != nil {
				return err
			}
			continue
		}
		tp := &minter.ThirdParty{Condition: req.Condition, AnyMachine: req.AnyMachine}
		if req.Holder != "" {
			k, err := capability.ParseHolderKey(req.Holder)
			if err != nil {
				return invalid("third-party holder: jkt:… or x5t:…")
			}
			tp.Holder = &k
		}
		if req.Device != "" {
			d, err := capability.ParseDeviceID(req.Device)
			if err != nil {
				return invalid("third-party device: 64 hexadecimal digits")
			}
			tp.Device = &d
			m.devices = append(m.devices, d)
		}
		if strings.HasPrefix(req.Condition, "attested ") && tp.Holder == nil && tp.Device == nil && !tp.AnyMachine {
			return invalid("attested needs the expected holder or device, or any_machine in so many words")
		}
		d := dischargers[i]
		m.caveats = append(m.caveats, minter.Caveat{ThirdParty: tp, To: d.PublicKey, Location: d.Location})
	}
	return nil
}

// inherited returns the conditions that a replacement for a token must carry, so that it allows
// no more than the original, and its latest end (Unix ms). They come from the root macaroon and
// its discharges. It leaves out branch and bound, which mark a position in a chain, and
// declare, which only adds a fact.
//
// With nextHop, the new token is for calls of another service. Then it also leaves out holder
// and request, which bind this hop. A budget without an owner (see budget.Own) makes a token
// not_forwardable, because the new chain would count anew. So does such a max-rate, if the caller
// can issue any number of copies.
func inherited(in *capability.Inspection, nextHop bool) (conditions []string, ends int64, err error) {
	ends = in.Identifier.NotAfter.UnixMilli()
	for _, c := range allCaveats(in) {
		if c.ThirdParty {
			continue // the caller presented its discharge, and its conditions follow
		}
		word, rest, _ := strings.Cut(c.Condition, " ")
		l, err := budget.Parse(c.Condition)
		if err != nil {
			return nil, 0, err
		}
		switch {
		case word == approval.Unapproved:
			continue // see addApprovals
		case word == "branch" || word == "bound" || word == "declare", nextHop && (word == "holder" || word == "request"):
			continue
		case !l.Owned && (l.IsBudget() || !nextHop && l.Word == "max-rate"):
			return nil, 0, &api.Error{
				Code: capability.CodeNotForwardable, Detail: "nothing can be issued from a token whose calls are counted",
				Hint: "narrow and forward it, or have the next one issued with another credential",
			}
		case word == "time-before":
			if t, err := time.Parse(time.RFC3339Nano, rest); err == nil {
				ends = min(ends, t.UnixMilli())
			}
		}
		if !slices.Contains(conditions, c.Condition) {
			conditions = append(conditions, c.Condition)
		}
	}
	return conditions, ends, nil
}

// allCaveats returns the caveats of a token and of its discharges.
func allCaveats(in *capability.Inspection) []capability.InspectedCaveat {
	all := slices.Clone(in.Caveats)
	for _, d := range in.Discharges {
		all = append(all, d.Caveats...)
	}
	return all
}

// addedHolders returns the holder keys of a presented token that its record does not name.
func addedHolders(in *capability.Inspection, r *state.TokenRecord) (added []string) {
	for _, c := range allCaveats(in) {
		if keys, ok := strings.CutPrefix(c.Condition, "holder "); ok {
			added = append(added, strings.Fields(keys)...)
		}
	}
	return slices.DeleteFunc(added, func(key string) bool { return slices.Contains(r.Holders, key) })
}

// Derive issues a token for another audience. It is revoked together with the presented token.
//
// It carries every first-party condition of the presented token and its discharges, except
// those that bind another hop (holder, request) and those that restrict nothing (branch, bound,
// declare). The calling service must have verified the holder's proof, because no other party
// can. The new token spends from the budgets of the presented one.
func (a *Authority) Derive(ctx context.Context, c Call, req *api.DeriveRequest) (*api.TokenResponse, error) {
	m, err := a.prepareDerive(ctx, c, req)
	if err != nil {
		return nil, err
	}
	return a.register(ctx, propose.LaneIssue, c, m)
}

func (a *Authority) prepareDerive(ctx context.Context, c Call, req *api.DeriveRequest) (*minting, error) {
	set, in, err := inspected(capability.Parse(req.Token))
	if err != nil {
		return nil, err
	}
	id := &in.Identifier
	service, ok := a.service(c.Caller)
	switch {
	case !ok:
		return nil, &api.Error{Code: capability.CodeActionDenied, Detail: "only a service derives tokens, with its own credential"}
	case !slices.Contains(service.Audiences, id.Audience):
		return nil, &api.Error{Code: capability.CodeUnknownKey, Detail: "the token presented is not for an audience of this service"}
	case !slices.Contains(service.Derive, req.Audience):
		return nil, &api.Error{Code: capability.CodeResourceDenied, Detail: "this service may not derive for that audience"}
	}
	branches, err := a.authenticate(ctx, id.Audience, set.Bytes())
	if err != nil {
		return nil, err
	}
	parent, err := a.registered(id, branches)
	if err != nil {
		return nil, err
	}
	m := &minting{record: state.TokenRecord{
		Audience: req.Audience, Subject: id.Subject, Owner: parent.Owner, Purpose: parent.Purpose, Auditor: parent.Auditor,
		Agent: parent.Agent, Parent: &state.Parent{Token: id.ID, Branches: branches, Holders: addedHolders(in, parent)},
		Actors: append(slices.Clone(parent.Actors), service.Name), Issuer: parent.Watched().Issuer, Line: parent.Line,
	}}
	m.input.Origin.Flow = policy.FlowDerive
	if m.ttl, err = ttl(req.TTLSeconds, false); err != nil {
		return nil, err
	}
	if err := budget.Own(in, branches); err != nil {
		return nil, err
	}
	approvals.DropCall(in)
	conditions, ends, err := inherited(in, true)
	if err != nil {
		return nil, err
	}
	if parent.Slowed != 0 { // a finding stays at its audience
		conditions = slices.DeleteFunc(conditions, func(c string) bool { return c == parent.SlowCondition() })
	}
	if ends <= a.now() {
		return nil, &api.Error{Code: capability.CodeExpired, Detail: "the token presented has expired"}
	}
	if err := a.checkDevices(conditions, id.ID); err != nil {
		return nil, err
	}
	m.notPast = ends
	limits, err := a.inheritAdmission(m, parent, "")
	if err != nil {
		return nil, err
	}
	if err := addConditions(m, conditions, req.Caveats); err != nil {
		return nil, err
	}
	return m, a.addLimits(m, limits)
}

// checkDevices refuses to copy the condition of a device that is revoked for the token from. The
// new token would be newer than the cut-off of a device that was revoked and forgotten.
func (a *Authority) checkDevices(conditions []string, from capability.TokenID) error {
	for _, c := range terms.Only(conditions, "device") {
		if d, err := capability.ParseDeviceID(strings.TrimPrefix(c, "device ")); err == nil && a.machine.Revocations().Device(d, from) {
			return &api.Error{Code: capability.CodeRevoked, Detail: "the device of the token presented was revoked"}
		}
	}
	return nil
}

// registered returns the record of a token. The token's verified chain must include the
// registered tail.
func (a *Authority) registered(id *capability.Identifier, branches []capability.BranchID) (*state.TokenRecord, error) {
	r, err := a.machine.Token(id.ID)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil && id.NotAfter.UnixMilli() <= a.now() {
		return nil, errForgotten(id)
	}
	if r == nil || id.Issued >= len(branches) || branches[id.Issued] != r.Tail {
		return nil, &api.Error{Code: capability.CodeUnregistered, Detail: "the authority did not issue this token"}
	}
	return r, nil
}

// authenticate verifies a token set for an audience, including its discharges.
func (a *Authority) authenticate(ctx context.Context, audience string, set []byte) ([]capability.BranchID, error) {
	if audience == api.AdminAudience {
		return nil, &api.Error{Code: capability.CodeUnknownKey}
	}
	v, err := verify.New(a.keys.For(false), []string{audience}, a.checker, verify.UnsafeWithoutRevocations())
	if err != nil {
		return nil, serviceError(err)
	}
	branches, err := v.Authenticate(ctx, set, nil)
	if err != nil {
		return nil, serviceError(err)
	}
	return branches, nil
}

// verifyChain verifies only the root macaroon of a token.
func (a *Authority) verifyChain(t *capability.Token, id *capability.Identifier) ([]capability.BranchID, error) {
	key, _ := a.keys.Key(id.Audience, id.Epoch, id.Generation)
	if key == nil {
		return nil, &api.Error{Code: capability.CodeUnknownKey}
	}
	branches, err := minter.VerifyChain(t, key)
	if err != nil {
		return nil, serviceError(err)
	}
	return branches, nil
}

// service returns the service that the caller's credential belongs to.
func (a *Authority) service(c Caller) (state.ServiceRecord, bool) {
	name, ok := strings.CutPrefix(c.Name, state.ServicePrefix)
	if !ok {
		return state.ServiceRecord{}, false
	}
	return a.machine.Service(name)
}

// Entitled checks that a service has this audience. For callers that are not services, only
// their credential sets the limits.
func (a *Authority) Entitled(c Caller, audience string) error {
	if !strings.HasPrefix(c.Name, state.ServicePrefix) {
		return nil
	}
	if s, ok := a.service(c); !ok || !slices.Contains(s.Audiences, audience) {
		detail := fmt.Sprintf("the credential's service has the audiences %v, and not %s", s.Audiences, audience)
		return &api.Error{Code: capability.CodeResourceDenied, Detail: detail}
	}
	return nil
}
