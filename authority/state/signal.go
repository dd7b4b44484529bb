package state

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// Keys in bucketBroker.
const (
	keySignIn    = 'i' // alias, token id → Admission.SignedIn
	keySignalled = 's' // alias → signalled
	keyRing      = 'S' // hash of an issuer → its number of cut-offs; with a slot → alias
)

// MaxAliases bounds the aliases of a signal or an admission.
const MaxAliases = 8

// Alias stands for one of the names that an issuer has for a person, a session or a device.
type Alias [16]byte

// Aliases returns the aliases of an issuer's names.
func Aliases(issuer string, names ...string) (all []Alias) {
	for _, name := range names {
		sum := sha256.Sum256([]byte(issuer + "\x00" + name))
		all = append(all, Alias(sum[:16]))
	}
	return all
}

// Signal applies a verified security event. It revokes the admissions from sign-ins up to a time,
// with the tokens that operators issued in the person's name, or a device. Result: *SignalResult.
type Signal struct {
	Issuer  string  `cbor:"1,keyasint"`
	Aliases []Alias `cbor:"2,keyasint"`
	Until   int64   `cbor:"3,keyasint"` // Unix seconds, by the issuer's clock
	Device  string  `cbor:"4,keyasint,omitempty"`
	// For the audit record:
	Event  string `cbor:"5,keyasint"`
	Detail string `cbor:"6,keyasint"`
	// For an event about a person, and not only about a session:
	Subjects    []string `cbor:"7,keyasint,omitempty"` // the sign-ins under the aliases name more
	IssuedUntil int64    `cbor:"8,keyasint,omitempty"` // the event's time at the latest, in Unix ms of the node's clock
}

// SignalResult is the result of a Signal. Reach commands may have to revoke more tokens.
type SignalResult struct {
	Unmatched bool // the event is new, and the registry has nothing under its aliases
}

// signalled is the cut-off of an alias. Under the hash of a subject, it is a stamp: see issuedTo.
type signalled struct {
	Until  int64  `cbor:"1,keyasint"`
	Number uint64 `cbor:"2,keyasint,omitempty"` // among the issuer's cut-offs
}

func signalledKey(alias []byte) []byte { return join([]byte{keySignalled}, alias) }

func signalledIn(tx *bolt.Tx, alias Alias) (s signalled) {
	if b := tx.Bucket(bucketBroker).Get(signalledKey(alias[:])); b != nil {
		mustDecode(b, &s)
	}
	return s
}

// news returns the aliases that have no cut-off as late as the signal.
func (b *Signal) news(tx *bolt.Tx) []Alias {
	return slices.DeleteFunc(slices.Clone(b.Aliases), func(alias Alias) bool { return b.Until <= signalledIn(tx, alias).Until })
}

// KnowsSignal reports whether a signal would change nothing.
func (m *Machine) KnowsSignal(b *Signal) (known bool, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		known = len(b.news(tx)) == 0
		return nil
	})
	return known, err
}

func (a *applier) signal(h *Header, b *Signal) (*SignalResult, error) {
	reason := fmt.Sprintf("the issuer %s sent %s", b.Issuer, b.Event)
	if h.Actor.Name != SystemActor || max(len(b.Aliases), len(b.Subjects)) > MaxAliases || !validText(reason) || !validText(b.Detail) {
		return nil, refuse(api.CodeInvalid, "the signal is malformed, or does not come from a node")
	}
	news := b.news(a.w.tx)
	if len(news) == 0 {
		return new(SignalResult), nil
	}
	record := auditRecord{Action: "signal", Kind: b.Event, Device: b.Device, Reason: reason, Detail: b.Detail}
	if b.Device != "" {
		_, err := a.revoke(h, &revocation.Revocation{Kind: revocation.Device, Device: b.Device, Reason: reason, Expires: h.Stamp + MaxAdminTTL.Milliseconds()})
		if err != nil {
			return nil, err
		}
	}
	var ended []capability.TokenID
	var people []name16
	for _, subject := range b.Subjects {
		people = append(people, nameHash(subject))
	}
	for _, alias := range news {
		cut := signalled{Until: b.Until}
		if b.Device == "" { // a device keeps its cut-off: a replay must not revoke it after its repair
			cut.Number = a.takeSlot(b.Issuer, alias)
		}
		a.w.put(bucketBroker, signalledKey(alias[:]), encoded(&cut))
		prefixed(a.w.tx, bucketBroker, join([]byte{keySignIn}, alias[:]), func(k, v []byte) {
			id := capability.TokenID(k[1+len(alias):])
			if record.Subject == "" {
				record.Subject = a.record(id).Subject
			}
			if person := a.tokens.find(id).subject; !slices.Contains(people, person) {
				people = append(people, person)
			}
			if int64(binary.BigEndian.Uint64(v)) <= b.Until {
				ended = append(ended, id)
			}
		})
	}
	if ended = append(ended, a.issuedTo(h, b, people)...); record.Subject == "" && len(ended) > 0 {
		record.Subject = a.record(ended[0]).Subject
	}
	record.Reached = a.endAdmissions(h, ended, reason)
	a.audit(h, record)
	return &SignalResult{Unmatched: record.Subject+b.Device == ""}, nil
}

// namedPerson returns the hash of ISSUER:SUB, if an operator issued the token in that name or in
// a name below it. Exchanged and derived tokens do not count: they end with their parents.
func (r *TokenRecord) namedPerson() (person name16, ok bool) {
	issuer, rest, ok := strings.Cut(r.Subject, ":")
	if !ok || r.Issuer != "" || r.Admitted() != (capability.TokenID{}) {
		return person, false
	}
	sub, _, _ := strings.Cut(rest, ":")
	return nameHash(r.Subject[:len(issuer)+1+len(sub)]), true
}

// issuedTo sets a cut-off for the tokens that operators issued in the names of people. It returns
// those tokens, but at most one more than a command revokes.
func (a *applier) issuedTo(h *Header, b *Signal, people []name16) (ended []capability.TokenID) {
	until, named := h.Stamp-max(h.now()-b.IssuedUntil, 0), make(map[uint32]bool)
	for _, person := range people {
		if b.IssuedUntil != 0 && a.tokens.named[actorHash(person)] > 0 {
			cut := signalled{Until: max(until, signalledIn(a.w.tx, Alias(person)).Until), Number: a.takeSlot(b.Issuer, Alias(person))}
			a.w.put(bucketBroker, signalledKey(person[:]), encoded(&cut))
			named[actorHash(person)] = true
		}
	}
	if len(named) == 0 {
		return nil
	}
	var ids []capability.TokenID
	for i := range a.tokens.slots {
		if e := &a.tokens.slots[i]; e.named != 0 && named[e.named] && capability.TokenID(e.id).Millis() <= until {
			ids = append(ids, e.id)
		}
	}
	for _, id := range sortedIDs(ids) {
		if len(ended) <= a.step.reach && a.distrusted(a.tokens.find(id)) {
			ended = append(ended, id)
		}
	}
	if len(ended) > a.step.reach {
		a.reachAll(h)
	}
	return ended
}

// issueSignalled reports whether a cut-off of issuedTo covers a token.
func (a *applier) issueSignalled(e *tokenEntry) bool {
	if e.named == 0 {
		return false
	}
	r := a.record(e.id)
	person, _ := r.namedPerson()
	return r.ID.Millis() <= signalledIn(a.w.tx, Alias(person)).Until
}

// endAdmissions revokes tokens with all below them. If they are many, Reach commands do the rest.
func (a *applier) endAdmissions(h *Header, ids []capability.TokenID, reason string) (reached []string) {
	for _, id := range ids {
		if _, dead := a.revoked.tokens[id]; dead {
			continue
		}
		if len(reached) >= a.step.reach {
			a.reachAll(h)
			break
		}
		a.revokeDerived(h, a.tokens.find(id), reason)
		below, _ := a.reach(h, &RevocationRecord{Revocation: revocation.Revocation{Kind: revocation.Token, Token: id, Reason: reason}})
		reached = append(append(reached, id.String()), below...)
	}
	a.endJoins()
	return reached
}

// takeSlot numbers a new cut-off. An issuer keeps its last 65,536.
func (a *applier) takeSlot(issuer string, alias Alias) (number uint64) {
	name := nameHash(issuer)
	counter := join([]byte{keyRing}, name[:])
	if b := a.w.get(bucketBroker, counter); b != nil {
		mustDecode(b, &number)
	}
	number++
	a.w.put(bucketBroker, counter, encoded(&number))
	slot := join(counter, binary.BigEndian.AppendUint16(nil, uint16(number)))
	if old := a.w.get(bucketBroker, slot); old != nil && uint16(signalledIn(a.w.tx, Alias(old)).Number) == uint16(number) {
		a.w.delete(bucketBroker, signalledKey(old))
	}
	a.w.put(bucketBroker, slot, alias[:])
	return number
}

// errSignalled refuses an admission from a sign-in that a signal has ended.
var errSignalled = refuse(capability.CodeRevoked, "the identity provider has ended this sign-in; sign in there again")

func (ad *Admission) signalled(tx *bolt.Tx) bool {
	return slices.ContainsFunc(ad.Aliases, func(alias Alias) bool { return ad.SignedIn <= signalledIn(tx, alias).Until })
}

// indexSignIn lets signals find an admission.
func (a *applier) indexSignIn(id capability.TokenID, ad *Admission) {
	for _, alias := range ad.Aliases {
		a.w.put(bucketBroker, join([]byte{keySignIn}, alias[:], id[:]), binary.BigEndian.AppendUint64(nil, uint64(ad.SignedIn)))
	}
}

// dropSignIn undoes indexSignIn, before a token's record is deleted.
func (a *applier) dropSignIn(id capability.TokenID) {
	if e := a.tokens.find(id); e == nil || !e.admitted {
		return
	}
	if ad := a.record(id).AsAdmission(); ad != nil {
		for _, alias := range ad.Aliases {
			a.w.delete(bucketBroker, join([]byte{keySignIn}, alias[:], id[:]))
		}
	}
}
