package state

import (
	"bytes"
	"encoding/binary"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Admitted is the Actor.Audience of a person or workload without a credential. The proposer has
// verified its token from a trusted issuer. No audience has this name.
const Admitted = "a trusted issuer"

// MaxIdentity bounds Admission.Identity, in bytes.
const MaxIdentity = 16 << 10

// Admission is the part of a record that tells how a person or workload got it.
type Admission struct {
	Identity []byte `cbor:"1,keyasint"` // JSON of trust.Identity
	// Ties stand for the entries of the trust file that allowed it. It is revoked when one is removed.
	Ties    []string           `cbor:"2,keyasint"`
	Session capability.TokenID `cbor:"3,keyasint,omitzero"` // in which the person agreed
	Shown   []Shown            `cbor:"4,keyasint,omitempty"`
	// Once is the hash of the id of a token that is accepted once, until OnceUntil (Unix ms).
	Once      Digest `cbor:"5,keyasint,omitzero"`
	OnceUntil int64  `cbor:"6,keyasint,omitempty"`
	// For the audit record:
	Role string `cbor:"7,keyasint,omitempty"`
	Flow string `cbor:"8,keyasint,omitempty"`
	// For a person, so that a Signal finds the sign-in:
	Aliases  []Alias `cbor:"9,keyasint,omitempty"`
	SignedIn int64   `cbor:"10,keyasint,omitempty"` // Unix seconds
	// Operator marks the session of a person with an operator's role. The person needs it to take the role.
	Operator bool `cbor:"16,keyasint,omitempty"`
}

// Shown is an exchanged token of another issuer: first the subject's, then the actor's.
type Shown struct {
	Subject string `cbor:"1,keyasint"`
	Issued  int64  `cbor:"2,keyasint"` // at the earliest, in Unix ms of the node's clock
}

// SetAdmission makes the record the first of a person's or a workload's chain.
func (r *TokenRecord) SetAdmission(ad *Admission) { r.Admission = encoded(ad) }

// AsAdmission returns the record's own admission, or nil.
func (r *TokenRecord) AsAdmission() *Admission {
	if len(r.Admission) == 0 {
		return nil
	}
	ad := new(Admission)
	if decode(r.Admission, ad) != nil {
		return nil
	}
	return ad
}

// Admitted returns the id of the record that has this token's admission. Zero: an operator issued it.
func (r *TokenRecord) Admitted() capability.TokenID {
	if len(r.Admission) > 0 {
		return r.ID
	}
	return r.Source
}

// IsSession reports whether the record is a browser's session. An operator's credential has a key.
func (r *TokenRecord) IsSession() bool {
	return len(r.Admission) > 0 && r.Audience == api.AdminAudience && len(r.Grant) == 0 && len(r.Holders) == 0
}

// admissionOf returns the admission behind a token, or nil.
func (a *applier) admissionOf(id capability.TokenID) *Admission {
	if e := a.tokens.find(id); e == nil || !e.admitted {
		return nil
	}
	if id = a.record(id).Admitted(); a.tokens.find(id) == nil {
		return nil
	}
	return a.record(id).AsAdmission()
}

var errDistrusted = refuse(capability.CodeRevoked, "the trust file no longer allows it, or its agent was disabled")

// checkAdmission checks that nothing behind a new token has ended since it was proposed.
func (a *applier) checkAdmission(h *Header, r *TokenRecord) error {
	switch {
	case len(r.Agents) > maxActors:
		return refuse(api.CodeInvalid, "too many agents")
	case slices.ContainsFunc(r.Agents, func(name string) bool { return a.agents[name].disabled }):
		return errDistrusted
	case r.Source != (capability.TokenID{}):
		if ad := a.admissionOf(r.Source); ad == nil || a.trust.Suspended || a.trust.lacks(ad.Ties) {
			return errDistrusted
		} else if ad.signalled(a.w.tx) {
			return errSignalled
		}
		return nil
	case len(r.Admission) == 0 && h.Actor.Audience != Admitted:
		return nil
	}
	ad := r.AsAdmission()
	switch {
	case ad == nil || len(ad.Ties) == 0 || len(ad.Aliases) > MaxAliases || len(r.Admission) > 2*MaxIdentity || r.Subject != h.Actor.Name:
		return refuse(api.CodeInvalid, "the admission is malformed")
	case a.trust.Suspended || a.trust.lacks(ad.Ties):
		return errDistrusted
	case ad.signalled(a.w.tx):
		return errSignalled
	case slices.ContainsFunc(r.Holders, a.holderRevoked):
		return refuse(capability.CodeRevoked, "the key was revoked")
	}
	if ad.Session != (capability.TokenID{}) {
		if e := a.tokens.find(ad.Session); e == nil || e.subject != nameHash(r.Subject) || e.notAfter <= h.now() || a.isRevoked(e, []capability.BranchID{e.tail}) {
			return refuse(capability.CodeRevoked, "the person's session has ended")
		}
	}
	return a.checkShown(ad, ad.used(a.w.tx))
}

// checkShown refuses tokens of other issuers that are revoked or used.
func (m *memory) checkShown(ad *Admission, used bool) error {
	for _, s := range ad.Shown {
		if c, ok := m.revoked.subjects[nameHash(s.Subject)]; ok && s.Issued <= c.until {
			return refuse(capability.CodeRevoked, "the subject was revoked after its token was signed")
		}
	}
	if ad.Once == (Digest{}) {
		return nil
	}
	// A restore or an Expire may have deleted the record of its use.
	if len(ad.Shown) == 0 || ad.Shown[0].Issued < m.meta.Revived || ad.OnceUntil < m.meta.Expired || used {
		return refuse(capability.CodeReplayed, "the assertion was used before")
	}
	return nil
}

// CheckShown returns the refusal of revoked or used tokens, without writing a log entry.
func (m *Machine) CheckShown(ad *Admission) error {
	var used bool
	err := m.view(func(tx *bolt.Tx) error {
		if used = ad.used(tx); ad.signalled(tx) {
			return errSignalled
		}
		return nil
	})
	if err == nil {
		m.read(func(mem *memory) { err = mem.checkShown(ad, used) })
	}
	return err
}

func (ad *Admission) used(tx *bolt.Tx) bool {
	return ad.Once != Digest{} && tx.Bucket(bucketBroker).Get(usedKey(ad.OnceUntil, ad.Once)) != nil
}

// usedKey sorts the used assertions by their end.
func usedKey(until int64, id Digest) []byte {
	return append(binary.BigEndian.AppendUint64([]byte(keyUsed), uint64(max(until, 0))), id[:]...)
}

// admit uses up the assertion of a new token, and completes its audit record.
func (a *applier) admit(r *TokenRecord, detail *auditRecord) {
	detail.Act = r.Agents
	ad := r.AsAdmission()
	if ad == nil {
		return
	}
	if ad.Once != (Digest{}) {
		a.w.add(bucketBroker, usedKey(ad.OnceUntil, ad.Once), []byte{1})
	}
	a.indexSignIn(r.ID, ad)
	detail.Role, detail.Flow, detail.Session, detail.Address = ad.Role, ad.Flow, textOf(ad.Session), r.Address
	if len(ad.Shown) > 1 {
		detail.Workload = ad.Shown[1].Subject
	}
	if r.IsSession() {
		detail.Action = "sign-in"
	}
}

// expireUsed deletes the used assertions that ended before t (Unix ms).
func (a *applier) expireUsed(t int64) {
	var keys [][]byte
	c, end := a.w.tx.Bucket(bucketBroker).Cursor(), usedKey(t, Digest{})
	for k, _ := c.Seek([]byte(keyUsed)); k != nil && len(keys) < maxExpired && bytes.Compare(k, end) < 0; k, _ = c.Next() {
		keys = append(keys, bytes.Clone(k))
	}
	for _, k := range keys {
		a.w.delete(bucketBroker, k)
	}
}

// actorHash shortens the hash of a subject. It is never 0. A collision only costs a pass.
func actorHash(subject name16) uint32 { return binary.BigEndian.Uint32(subject[:]) | 1 }

// involves reports whether a subject is the token's own, or may be its actor.
func (e *tokenEntry) involves(subject name16) bool {
	return e.subject == subject || e.actor == actorHash(subject)
}

// distrusted reports whether a token has lost its actor, a tie, its sign-in or an agent, and is not revoked yet.
func (a *applier) distrusted(e *tokenEntry) bool {
	if _, dead := a.revoked.tokens[e.id]; dead || !e.admitted {
		return !dead && a.issueSignalled(e)
	}
	r := a.record(e.id)
	ad := r.AsAdmission()
	return ad != nil && (a.trust.lacks(ad.Ties) || ad.signalled(a.w.tx)) ||
		e.actor != 0 && r.ID.Millis() <= a.revoked.subjects[nameHash(ad.Shown[1].Subject)].until ||
		slices.ContainsFunc(r.Agents, func(name string) bool { return r.ID.Millis() <= a.agents[name].cutoff })
}

// admittedAccount returns the account of all subjects of a trusted issuer. It differs from the
// account of its operators, so that an operator's tokens leave room for sign-ins.
func admittedAccount(subject string) string { return Admitted + " " + Account(subject) }

// A person or workload has a purse for each party that gets tokens in its name. Each purse has its
// own allowances and places in the registry. The purse of an actor is its actorHash, which is odd.
const (
	purseSignIns = 2 // sessions, and the results of a person's consent
	purseAgents  = 4 // exchanges below these results
	purseShown   = 6 // the results of a token of another issuer, without an actor
)

func (ad *Admission) purse() uint32 {
	switch len(ad.Shown) {
	case 0:
		return purseSignIns
	case 1:
		return purseShown
	}
	return actorHash(nameHash(ad.Shown[1].Subject))
}

// purseBelow returns the purse of a top grant's exchanges.
func (e *tokenEntry) purseBelow() uint32 {
	if e.purse == purseSignIns {
		return purseAgents
	}
	return e.purse
}

func purseKey(subject name16, purse uint32) name16 {
	binary.BigEndian.PutUint32(subject[:], purse)
	return subject
}

// place counts a token in a purse of its subject, unless purse is 0.
func (t *tokenIndex) place(e *tokenEntry, purse uint32) {
	if e.purse = purse; purse != 0 {
		t.admitted[purseKey(e.subject, purse)]++
	}
}

// Payer returns the key of the allowance that pays for a subject's admission.
func (ad *Admission) Payer(subject string) capability.TokenID {
	return capability.TokenID(purseKey(nameHash(subject), ad.purse()))
}

// Places returns the places in the registry of an admission's payer (OfGrant), and of all subjects
// of its issuer (OfIssuer).
func (m *Machine) Places(subject string, payer capability.TokenID) (o Origin) {
	m.read(func(mem *memory) { o.OfGrant = mem.tokens.admitted[name16(payer)] })
	o.OfIssuer = m.IssuedBy(admittedAccount(subject))
	return o
}

// OnlyHolds reports whether a token is a grant, a session or an approver's credential. These have
// the audience writ, and no permission of an operator.
func (m *Machine) OnlyHolds(id capability.TokenID) (holds bool) {
	m.read(func(mem *memory) {
		e := mem.tokens.find(id)
		holds = e != nil && (e.grant || e.everybody)
	})
	return holds
}
