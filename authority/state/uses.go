package state

import (
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// MaxKeepUses is the longest time for which a node stores uses.
const MaxKeepUses = 400 * 24 * time.Hour

const (
	keyForgotten = "g" // in bucketBroker, before a subject: Forgotten
	maxForgotten = 10000
)

// ForgetUses orders every node to delete the uses that a subject has made so far. Result: *Forgotten.
type ForgetUses struct {
	Subject string `cbor:"1,keyasint"`
	Reason  string `cbor:"2,keyasint"`
}

// Forgotten is such an order. It stays in the state for nodes that are away.
type Forgotten struct {
	Subject string `cbor:"1,keyasint"`
	Until   int64  `cbor:"2,keyasint"` // Unix ms
}

func (a *applier) forgetUses(h *Header, b *ForgetUses) (*Forgotten, error) {
	if !capability.ValidName(b.Subject, capability.MaxSubject) || !validText(b.Reason) {
		return nil, refuse(api.CodeInvalid, "subject: 1 to 200 bytes of visible ASCII; reason: 1 to 500 bytes")
	}
	r, others := &Forgotten{Subject: b.Subject, Until: h.now()}, 0
	for _, old := range forgottenUses(a.w.tx) {
		switch {
		case old.Subject == b.Subject:
			r.Until = max(r.Until, old.Until)
		case old.Until < h.now()-MaxKeepUses.Milliseconds():
			a.w.delete(bucketBroker, []byte(keyForgotten+old.Subject))
		default:
			others++
		}
	}
	if others >= maxForgotten { // then nothing was deleted above
		return nil, refuse(api.CodeConflict, "10,000 subjects were forgotten within 400 days: lower keep_uses instead")
	}
	a.w.put(bucketBroker, []byte(keyForgotten+b.Subject), encoded(r))
	a.audit(h, auditRecord{Action: "forget-uses", Subject: b.Subject, Reason: b.Reason})
	return r, nil
}

func forgottenUses(tx *bolt.Tx) (all []Forgotten) {
	prefixed(tx, bucketBroker, []byte(keyForgotten), func(_, v []byte) {
		var r Forgotten
		mustDecode(v, &r)
		all = append(all, r)
	})
	return all
}

// ForgottenUses lists the subjects whose uses must be deleted.
func (m *Machine) ForgottenUses() (all []Forgotten, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		all = forgottenUses(tx)
		return nil
	})
	return all, err
}
