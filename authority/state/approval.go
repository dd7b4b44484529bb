package state

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// Limits of approvals.
const (
	ApprovalWait     = 10 * time.Minute // for a decision; also the life of a denial, and of the approval of one call
	approvedCalls    = time.Hour        // life of an approval of several calls
	dischargeWait    = time.Minute      // from a call's discharge to the beginning of the call
	MaxApprovedCalls = 100
	MaxPending       = 16 // requests of one task
	maxOfTask        = 256
	maxApprovals     = 8192
	maxDetails       = 128 << 10 // bytes; JSON writes some characters as six
)

// Keys in bucketBroker.
const (
	keyApproval = 'V' // task, id, hash of the subject, hash of the issuer → ApprovalRecord
	keyDetails  = 'v' // id → task, JSON of api.ApprovalDetails
)

// ApprovalRecord is a request for approval, with its answers and uses.
type ApprovalRecord struct {
	ID        capability.TokenID `cbor:"1,keyasint"`
	Task      capability.TokenID `cbor:"2,keyasint"` // the grant that gave the token, or else the token
	Condition string             `cbor:"3,keyasint"`
	Audience  string             `cbor:"4,keyasint,omitempty"` // empty: a grant asked, for all its tokens
	Limits    []Digest           `cbor:"5,keyasint,omitempty"` // conditions that a token must have to use the approval
	Call      Digest             `cbor:"6,keyasint,omitzero"`  // of the request and its target's version; zero for a task
	Like      Digest             `cbor:"7,keyasint,omitzero"`  // of the call's actions and resources
	Rule      Digest             `cbor:"8,keyasint"`           // of the approvers' entry in the trust file
	Need      int                `cbor:"9,keyasint"`
	Askers    []string           `cbor:"10,keyasint"` // subjects and persons behind the request
	Subject   string             `cbor:"11,keyasint"`
	Issuer    string             `cbor:"12,keyasint"` // of the highest grant, for the shares
	// Set when commands are applied:
	Asked  int64          `cbor:"13,keyasint,omitempty"` // Unix ms
	Ends   int64          `cbor:"14,keyasint,omitempty"` // Unix ms
	Status string         `cbor:"15,keyasint,omitempty"`
	Votes  []ApprovalVote `cbor:"16,keyasint,omitempty"`
	Calls  int            `cbor:"17,keyasint,omitempty"` // approved; 0: the whole task
	Uses   []ApprovalUse  `cbor:"18,keyasint,omitempty"`
	// AtConsent says that the grant does not exist yet, and that Task is the person's session.
	AtConsent bool `cbor:"19,keyasint,omitempty"`
	// Budgets are those that hold for the whole task. Approvers see how much of each is spent.
	Budgets []OwnedBudget `cbor:"20,keyasint,omitempty"`
}

// ApprovalVote is one person's answer.
type ApprovalVote struct {
	Subject    string             `cbor:"1,keyasint"`
	Person     string             `cbor:"2,keyasint"`
	Credential capability.TokenID `cbor:"3,keyasint"`
	Calls      int                `cbor:"4,keyasint,omitempty"` // 0: the whole task
}

// ApprovalUse is the discharge of one call.
type ApprovalUse struct {
	Request Digest `cbor:"1,keyasint"`          // a retry has the same, and gets the same discharge
	Until   int64  `cbor:"2,keyasint"`          // Unix ms
	Claim   Digest `cbor:"3,keyasint,omitzero"` // the nonce of the process that serves the call
}

func (r *ApprovalRecord) key() []byte {
	subject, issuer := nameHash(r.Subject), nameHash(Account(r.Issuer))
	return join([]byte{keyApproval}, r.Task[:], r.ID[:], subject[:], issuer[:])
}

// HasVoted reports whether a person has answered, with this account or another.
func (r *ApprovalRecord) HasVoted(subject, person string) bool {
	return slices.ContainsFunc(r.Votes, func(v ApprovalVote) bool { return v.Subject == subject || v.Person == person })
}

// Use returns the position of a request among the uses, or -1.
func (r *ApprovalRecord) Use(request Digest) int {
	return slices.IndexFunc(r.Uses, func(u ApprovalUse) bool { return u.Request == request })
}

// Usable reports whether the record gives a request a discharge. now is in Unix ms.
func (r *ApprovalRecord) Usable(request Digest, now int64) bool {
	return r.Status == api.ApprovalApproved && now < r.Ends && !r.AtConsent && (r.Calls == 0 || len(r.Uses) < r.Calls || r.Use(request) >= 0)
}

// Answers reports whether r stands in the way of an equal request: it is open, or was just denied.
func (r *ApprovalRecord) Answers(o *ApprovalRecord, now int64) bool {
	return (r.Status == api.ApprovalPending || r.Status == api.ApprovalDenied) && now < r.Ends && r.Task == o.Task &&
		r.Condition == o.Condition && r.Audience == o.Audience && r.Call == o.Call && r.Rule == o.Rule && slices.Equal(r.Limits, o.Limits)
}

// settle brings a record up to date with the time and the revocations.
func (m *memory) settle(r *ApprovalRecord, now int64) {
	pending := r.Status == api.ApprovalPending
	ousted := func(v ApprovalVote) bool {
		c, ok := m.revoked.subjects[nameHash(v.Subject)]
		return ok && v.Credential.Millis() <= c.until
	}
	task := m.tokens.find(r.Task)
	switch ended := task == nil || m.isRevoked(task, nil); {
	case !pending && r.Status != api.ApprovalApproved:
	case pending && now >= r.Ends:
		r.Status = api.ApprovalExpired
	case pending && ended:
		r.Status = api.ApprovalCancelled
	case ended:
		r.Ends = min(r.Ends, now) // the call may have run, so it stays approved
	case pending:
		r.Votes = slices.DeleteFunc(r.Votes, func(v ApprovalVote) bool {
			e := m.tokens.find(v.Credential)
			return ousted(v) || e != nil && m.isRevoked(e, nil)
		})
	case slices.ContainsFunc(r.Votes, ousted):
		r.Status = api.ApprovalFailed
	}
}

// readApprovals returns the records whose keys go on with prefix.
func readApprovals(tx *bolt.Tx, prefix []byte) (all []*ApprovalRecord) {
	prefixed(tx, bucketBroker, join([]byte{keyApproval}, prefix), func(_, v []byte) {
		r := new(ApprovalRecord)
		mustDecode(v, r)
		all = append(all, r)
	})
	return all
}

// ErrNoApproval means that no request for approval has the id.
var ErrNoApproval = refuse(api.CodeNotFound, "no such request for approval, or it ended long ago")

func readApproval(tx *bolt.Tx, id capability.TokenID) (r *ApprovalRecord, details []byte, err error) {
	v := tx.Bucket(bucketBroker).Get(join([]byte{keyDetails}, id[:]))
	if v == nil {
		return nil, nil, ErrNoApproval
	}
	return readApprovals(tx, join(v[:16], id[:]))[0], v[16:], nil
}

func (a *applier) approval(h *Header, id capability.TokenID) (*ApprovalRecord, error) {
	r, _, err := readApproval(a.w.tx, id)
	if err == nil {
		a.settle(r, h.now())
	}
	return r, err
}

func (a *applier) putApproval(h *Header, r *ApprovalRecord, entry auditRecord) {
	a.w.put(bucketBroker, r.key(), encoded(r))
	entry.Approval, entry.Token, entry.Subject, entry.Audience = r.ID.String(), r.Task.String(), r.Subject, r.Audience
	entry.Caveats, entry.Status, entry.NotAfter = []string{r.Condition}, r.Status, r.Ends
	a.audit(h, entry)
}

// AskApproval stores a request, unless an equal one is open. The actor is the holder's token.
// Result: *ApprovalRecord.
type AskApproval struct {
	Record  ApprovalRecord `cbor:"1,keyasint"`
	Details []byte         `cbor:"2,keyasint"`
	Summary string         `cbor:"3,keyasint"` // for the audit log; without arguments, which may be secret
}

func (a *applier) askApproval(h *Header, b *AskApproval) (*ApprovalRecord, error) {
	r := &b.Record
	task := a.tokens.find(r.Task)
	if task == nil || r.Need < 1 || len(r.Votes)+len(r.Uses) > 0 || a.w.get(bucketBroker, join([]byte{keyDetails}, r.ID[:])) != nil {
		return nil, refuse(api.CodeInvalid, "the request for approval is malformed")
	}
	for _, old := range readApprovals(a.w.tx, r.Task[:]) {
		if old.Answers(r, h.now()) {
			return old, nil
		}
	}
	if err := mayAsk(a.w.tx, b, h.now()); err != nil {
		return nil, err
	}
	r.Status, r.Asked, r.Ends = api.ApprovalPending, h.now(), min(h.now()+ApprovalWait.Milliseconds(), task.notAfter)
	a.w.add(bucketBroker, join([]byte{keyDetails}, r.ID[:]), join(r.Task[:], b.Details))
	a.putApproval(h, r, auditRecord{Action: "approval-ask", Detail: b.Summary})
	return r, nil
}

// mayAsk checks the bounds. A subject gets a sixteenth of the free places. An issuer can choose
// any subject, and gets as many places as it leaves.
func mayAsk(tx *bolt.Tx, b *AskApproval, now int64) error {
	if len(b.Details) > maxDetails {
		return refuse(capability.CodeTooLarge, "the description of the request is too large")
	}
	const subjectAt, issuerAt = 1 + 2*16, 1 + 3*16
	own, free, ofSubject, ofIssuer, pending := b.Record.key(), maxApprovals, 0, 0, 0
	prefixed(tx, bucketBroker, own[:1], func(k, _ []byte) {
		free--
		if bytes.Equal(k[subjectAt:], own[subjectAt:]) {
			ofSubject++
		}
		if bytes.Equal(k[issuerAt:], own[issuerAt:]) {
			ofIssuer++
		}
	})
	ofTask := readApprovals(tx, b.Record.Task[:])
	for _, r := range ofTask {
		if r.Status == api.ApprovalPending && now < r.Ends {
			pending++
		}
	}
	if pending >= MaxPending || len(ofTask) >= maxOfTask || 16*ofSubject >= free || ofIssuer >= free {
		return refuse(capability.CodeRateLimited, "the task or its subject has too many requests for approval: wait for their answers")
	}
	return nil
}

// MayAsk returns the error that a new request would get, without writing a log entry.
func (m *Machine) MayAsk(b *AskApproval, now int64) error {
	return m.view(func(tx *bolt.Tx) error { return mayAsk(tx, b, now) })
}

// DecideApproval records the actor's answer. The proposer has checked that the actor is one of
// the approvers in the record's rule. Result: *ApprovalRecord.
type DecideApproval struct {
	ID      capability.TokenID `cbor:"1,keyasint"`
	Person  string             `cbor:"2,keyasint"`
	Approve bool               `cbor:"3,keyasint,omitempty"`
	Calls   int                `cbor:"4,keyasint,omitempty"` // 0: the whole task
	Note    string             `cbor:"5,keyasint,omitempty"`
}

var errNote = refuse(api.CodeInvalid, "note: at most 500 bytes, without control characters")

func (a *applier) decideApproval(h *Header, b *DecideApproval) (*ApprovalRecord, error) {
	r, err := a.approval(h, b.ID)
	switch {
	case err != nil:
		return nil, err
	case b.Note != "" && !validText(b.Note):
		return nil, errNote
	case r.Status != api.ApprovalPending:
		return nil, refuse(api.CodeConflict, "the request is no longer open: it is "+r.Status)
	case b.Approve && r.HasVoted(h.Actor.Name, b.Person):
		return nil, refuse(api.CodeConflict, "this person has approved the request already")
	}
	vote := ApprovalVote{Subject: h.Actor.Name, Person: b.Person, Credential: h.Actor.Token, Calls: b.Calls}
	if !b.Approve {
		r.Status, r.Votes, r.Ends = api.ApprovalDenied, []ApprovalVote{vote}, h.now()+ApprovalWait.Milliseconds()
		a.putApproval(h, r, auditRecord{Action: "approval-deny", Reason: b.Note})
		return r, nil
	}
	if r.Votes = append(r.Votes, vote); len(r.Votes) >= r.Need {
		r.approve(h.now(), a.tokens.find(r.Task).notAfter)
	}
	a.putApproval(h, r, auditRecord{Action: "approval-approve", Reason: b.Note, Calls: uint64(b.Calls)})
	return r, nil
}

// approve gives the record the narrowest scope that an approver chose.
func (r *ApprovalRecord) approve(now, taskEnds int64) {
	for _, v := range r.Votes {
		if v.Calls > 0 {
			r.Calls = min(cmp.Or(r.Calls, v.Calls), v.Calls)
		}
	}
	r.Status, r.Ends = api.ApprovalApproved, taskEnds
	if r.Calls == 1 || r.AtConsent {
		r.Ends = min(taskEnds, now+ApprovalWait.Milliseconds())
	} else if r.Calls > 1 {
		r.Ends = min(taskEnds, now+approvedCalls.Milliseconds())
	}
}

// UseApprovals takes one call from each approval, or from none. The actor is the holder's token.
// Result: *[]*ApprovalRecord.
type UseApprovals struct {
	IDs       []capability.TokenID `cbor:"1,keyasint"`
	Decisions [][]byte             `cbor:"2,keyasint"` // the policy's, one for each id
	Request   Digest               `cbor:"3,keyasint"`
	Summary   string               `cbor:"4,keyasint"`
}

func (a *applier) useApprovals(h *Header, b *UseApprovals) (*[]*ApprovalRecord, error) {
	if len(b.Decisions) != len(b.IDs) {
		return nil, refuse(api.CodeInvalid, "each discharge needs a decision")
	}
	var all []*ApprovalRecord
	for i, id := range b.IDs {
		r, err := a.approval(h, id)
		if err := cmp.Or(err, a.checkDecision(b.Decisions[i])); err != nil {
			return nil, err
		}
		if !r.Usable(b.Request, h.now()) {
			return nil, refuse(api.CodeConflict, "the approval is used up, or has ended")
		}
		all = append(all, r)
	}
	for i, r := range all {
		if r.Use(b.Request) >= 0 {
			continue
		}
		if r.Calls > 0 {
			r.Uses = append(r.Uses, ApprovalUse{Request: b.Request, Until: h.now() + dischargeWait.Milliseconds()})
		}
		a.putApproval(h, r, auditRecord{Action: "approval-use", Detail: b.Summary, Decision: b.Decisions[i]})
	}
	return &all, nil
}

// ClaimApproval gives an approved call to one process of a service.
type ClaimApproval struct {
	ID       capability.TokenID `cbor:"1,keyasint"`
	Audience string             `cbor:"2,keyasint"`
	Call     int                `cbor:"3,keyasint"` // position among the uses, from 1
	Nonce    Digest             `cbor:"4,keyasint"`
}

// Check returns the claim's refusal, or whether it has succeeded before. r may be nil.
func (b *ClaimApproval) Check(r *ApprovalRecord) (retry bool, err error) {
	if r == nil || r.Audience != b.Audience || r.Status != api.ApprovalApproved || b.Call < 1 || b.Call > len(r.Uses) {
		return false, refuse(capability.CodeRevoked, "the approval has ended, or has no such call")
	}
	claim := r.Uses[b.Call-1].Claim
	if claim != (Digest{}) && claim != b.Nonce {
		return false, refuse(capability.CodeReplayed, "the approved call was served before")
	}
	return claim == b.Nonce, nil
}

func (a *applier) claimApproval(h *Header, b *ClaimApproval) error {
	r, _ := a.approval(h, b.ID)
	if retry, err := b.Check(r); retry || err != nil {
		return err
	}
	r.Uses[b.Call-1].Claim = b.Nonce
	a.putApproval(h, r, auditRecord{Action: "approval-serve"})
	return nil
}

// AttachApproval moves an approval from a session to the grant that it was asked for.
type AttachApproval struct {
	ID    capability.TokenID `cbor:"1,keyasint"`
	Grant capability.TokenID `cbor:"2,keyasint"`
}

func (a *applier) attachApproval(h *Header, b *AttachApproval) error {
	r, details, err := readApproval(a.w.tx, b.ID)
	if err != nil {
		return err
	}
	a.settle(r, h.now())
	grant := a.tokens.find(b.Grant)
	if !r.AtConsent || r.Status != api.ApprovalApproved || h.now() >= r.Ends || grant == nil || grant.subject != nameHash(r.Subject) {
		return refuse(api.CodeConflict, "the approval was used for another grant, or has ended")
	}
	a.w.put(bucketBroker, join([]byte{keyDetails}, r.ID[:]), join(b.Grant[:], details))
	a.w.delete(bucketBroker, r.key())
	r.Task, r.Ends, r.AtConsent = b.Grant, grant.notAfter, false
	a.putApproval(h, r, auditRecord{Action: "approval-use"})
	return nil
}

// RevokeApproval cancels a request or an approval, and revokes the tokens that may have its
// discharges. Result: *RevokeResult.
type RevokeApproval struct {
	ID   capability.TokenID `cbor:"1,keyasint"`
	Note string             `cbor:"2,keyasint,omitempty"`
}

func (a *applier) revokeApproval(h *Header, b *RevokeApproval) (*RevokeResult, error) {
	r, _, err := readApproval(a.w.tx, b.ID) // not settled: a failed approval has discharges too
	switch {
	case err != nil:
		return nil, err
	case b.Note != "" && !validText(b.Note):
		return nil, errNote
	case r.Status != api.ApprovalPending && r.Status != api.ApprovalApproved:
		return &RevokeResult{Index: a.index, More: a.reachingBelow(nil)}, nil
	}
	result, reached := &RevokeResult{Index: a.index}, []string(nil)
	if r.Status == api.ApprovalApproved && !r.AtConsent && (r.Calls == 0 || len(r.Uses) > 0) {
		reason := "approval " + r.ID.String() + " was revoked"
		for _, id := range a.discharged(r, h.now()) {
			a.revokeDerived(h, a.tokens.find(id), reason)
			below, more := a.reach(h, &RevocationRecord{Revocation: revocation.Revocation{Kind: revocation.Token, Token: id, Reason: reason}})
			reached, result.More = append(append(reached, id.String()), below...), result.More || more
		}
		a.endJoins()
	}
	r.Status, r.Ends, result.Reached = api.ApprovalCancelled, min(r.Ends, h.now()), len(reached)
	a.putApproval(h, r, auditRecord{Action: "approval-revoke", Reason: b.Note, Reached: reached})
	return result, nil
}

// discharged returns the live tokens that may have a discharge of r. Their grants go on, unless
// the tokens are too many for one command.
func (a *applier) discharged(r *ApprovalRecord, now int64) (tokens []capability.TokenID) {
	todo := []capability.TokenID{r.Task}
	for i := 0; i < len(todo); i++ {
		e := a.tokens.find(todo[i])
		if _, dead := a.revoked.tokens[todo[i]]; dead || e == nil || e.notAfter <= now {
			continue
		}
		if !e.grant && (r.Audience == "" || e.audience == nameHash(r.Audience)) {
			tokens = append(tokens, e.id)
			continue
		}
		children, ok := a.tokens.children(e.id, maxReach-len(todo))
		if !ok {
			return todo[:1]
		}
		todo = append(todo, children...)
	}
	return tokens
}

// endedApprovals returns the records that an Expire of t deletes. A record stays while a token can
// have its discharge, so that it can be revoked. A revoked run may have had weeks left.
func endedApprovals(tx *bolt.Tx, t int64) []*ApprovalRecord {
	before := t - MaxTTL.Milliseconds()
	return slices.DeleteFunc(readApprovals(tx, nil), func(r *ApprovalRecord) bool {
		task := revocation.Revocation{Kind: revocation.Token, Token: r.Task}
		return r.Ends >= before && (r.Asked >= before || tx.Bucket(bucketRevocations).Get(task.Key()) == nil)
	})
}

func (a *applier) deleteApprovals(all []*ApprovalRecord) {
	for _, r := range all {
		a.w.delete(bucketBroker, r.key())
		a.w.delete(bucketBroker, join([]byte{keyDetails}, r.ID[:]))
	}
}

// Approval returns a record as of now (Unix ms), and its details. Errors: ErrNoApproval.
func (m *Machine) Approval(id capability.TokenID, now int64) (r *ApprovalRecord, details []byte, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		r, details, err = readApproval(tx, id)
		details = bytes.Clone(details)
		return err
	})
	if err == nil {
		m.read(func(mem *memory) { mem.settle(r, now) })
	}
	return r, details, err
}

// Approvals returns the records of a task as of now (Unix ms), oldest first. The zero task stands
// for all.
func (m *Machine) Approvals(task capability.TokenID, now int64) (all []*ApprovalRecord, err error) {
	prefix := task[:]
	if task == (capability.TokenID{}) {
		prefix = nil
	}
	err = m.view(func(tx *bolt.Tx) error {
		all = readApprovals(tx, prefix)
		return nil
	})
	m.read(func(mem *memory) {
		for _, r := range all {
			mem.settle(r, now)
		}
	})
	slices.SortFunc(all, func(x, y *ApprovalRecord) int { return bytes.Compare(x.ID[:], y.ID[:]) })
	return all, err
}
