package state

import (
	"crypto/sha256"
	"fmt"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Keys in bucketBroker.
const (
	keyTrust = "t"  // TrustRecord
	keyPin   = "tp" // + issuer's name → IssuerPin.Pin; never deleted
	keyAgent = "a"  // + name → AgentRecord
	keyUsed  = "u"  // + end, hash: see usedKey
)

const (
	maxPins        = 4096
	maxAgentsKnown = 1 << 14
	maxAgentRecord = 8 << 10 // bytes
)

// SetTrust replaces the trust file. The state does not read the text, since nodes of different
// versions could disagree about it. Result: *TrustResult.
type SetTrust struct {
	Text string      `cbor:"1,keyasint"`
	Pins []IssuerPin `cbor:"2,keyasint,omitempty"`
	Ties []string    `cbor:"3,keyasint,omitempty"` // sorted; see Admission.Ties
}

// IssuerPin has the settings that belong to an issuer's name for ever.
type IssuerPin struct {
	Name string `cbor:"1,keyasint"`
	Pin  string `cbor:"2,keyasint"`
}

// TrustRecord is the present trust file.
type TrustRecord struct {
	Version   uint64   `cbor:"1,keyasint"`
	Text      string   `cbor:"2,keyasint"`
	Ties      []string `cbor:"3,keyasint,omitempty"`
	By        string   `cbor:"4,keyasint"`
	At        int64    `cbor:"5,keyasint"` // Unix ms
	Suspended bool     `cbor:"6,keyasint,omitempty"`
	// Ending is the value of meta.Passes at which the admissions of removed ties are revoked.
	Ending uint64 `cbor:"7,keyasint,omitempty"`
}

// TrustResult is the result of a change to the trust file or to an agent.
type TrustResult struct {
	Version uint64 `cbor:"1,keyasint,omitempty"`
	More    bool   `cbor:"2,keyasint,omitempty"` // Reach commands have to revoke tokens
}

// lacks reports whether any of the ties is not in the file.
func (t *TrustRecord) lacks(ties []string) bool {
	return slices.ContainsFunc(ties, func(tie string) bool {
		_, found := slices.BinarySearch(t.Ties, tie)
		return !found
	})
}

func (a *applier) setTrust(h *Header, b *SetTrust) (*TrustResult, error) {
	next := &TrustRecord{Version: a.trust.Version + 1, Text: b.Text, Ties: b.Ties, By: h.Actor.Name, At: h.now()}
	if len(encoded(next)) > maxValue/2 || !slices.IsSorted(b.Ties) {
		return nil, refuse(api.CodeInvalid, "the trust file is too large or malformed")
	}
	if err := a.checkPins(b.Pins); err != nil {
		return nil, err
	}
	if own := a.admissionOf(h.Actor.Token); own != nil && next.lacks(own.Ties) {
		return nil, refuse(api.CodeConflict, "this file changes or removes your own role or issuer; push it with another role, or with the root token")
	}
	if next.Ending = a.trust.Ending; a.meta.Passes < next.Ending && a.trust.lacks(next.Ties) {
		// A tie that came back would save the admissions that the pass has not reached.
		return nil, refuse(api.CodeOverloaded, "the push before is still revoking tokens; nothing was done")
	}
	for _, p := range b.Pins {
		a.w.put(bucketBroker, []byte(keyPin+p.Name), []byte(p.Pin))
	}
	if next.lacks(a.trust.Ties) {
		a.reachAll(h)
		next.Ending = a.lastPass()
	}
	a.putTrust(next)
	a.audit(h, auditRecord{Action: "push-trust", Revision: int64(next.Version), Document: fmt.Sprintf("%x", sha256.Sum256([]byte(b.Text)))})
	return &TrustResult{Version: next.Version, More: a.reachingBelow(nil)}, nil
}

func (a *applier) checkPins(pins []IssuerPin) error {
	n := 0
	prefixed(a.w.tx, bucketBroker, []byte(keyPin), func(_, _ []byte) { n++ })
	for _, p := range pins {
		switch old := a.w.get(bucketBroker, []byte(keyPin+p.Name)); {
		case !validText(p.Name) || !validText(p.Pin):
			return refuse(api.CodeInvalid, "an issuer is malformed")
		case old == nil:
			n++
		case string(old) != p.Pin:
			return refuse(api.CodeConflict, fmt.Sprintf("the issuer %s keeps its url and subject claim for ever (%s); choose another name", p.Name, old))
		}
	}
	if n > maxPins {
		return refuse(capability.CodeTooLarge, "too many names of issuers were used")
	}
	return nil
}

func (a *applier) putTrust(t *TrustRecord) {
	a.w.put(bucketBroker, []byte(keyTrust), encoded(t))
	a.trust = t
}

// suspendTrust refuses admissions until the next push. A thief may have written the file, or a
// restore may have brought back an issuer that was removed.
func (a *applier) suspendTrust() {
	if t := *a.trust; t.Version > 0 {
		t.Suspended = true
		a.putTrust(&t)
	}
}

// reachAll makes Reach commands check the whole registry.
func (a *applier) reachAll(h *Header) { a.schedule(h, capability.TokenID{15: 1}) }

// Trust returns the trust file. The pointer is the same until the record changes.
func (m *Machine) Trust() (t *TrustRecord) {
	m.read(func(mem *memory) { t = mem.trust })
	return t
}

// AgentRecord is a registered agent.
type AgentRecord struct {
	Name        string   `cbor:"1,keyasint"`
	Owner       string   `cbor:"2,keyasint"`
	OwnerPerson string   `cbor:"3,keyasint,omitempty"`
	Purpose     string   `cbor:"4,keyasint"`
	Audiences   []string `cbor:"5,keyasint"`
	Ceiling     []string `cbor:"6,keyasint,omitempty"`
	// Set when a command is applied:
	Maker    string `cbor:"7,keyasint,omitempty"` // the account that registered it
	By       string `cbor:"8,keyasint,omitempty"`
	At       int64  `cbor:"9,keyasint,omitempty"`  // Unix ms
	Disabled string `cbor:"10,keyasint,omitempty"` // the reason
	Cutoff   int64  `cbor:"11,keyasint,omitempty"` // tokens up to this stamp stay revoked if it is enabled again
}

// PutAgent registers an agent. Result: *TrustResult.
type PutAgent struct {
	Agent   AgentRecord `cbor:"1,keyasint"`
	Replace bool        `cbor:"2,keyasint,omitempty"`
}

// DisableAgent disables an agent. Reach commands then revoke its tokens. Result: *TrustResult.
type DisableAgent struct {
	Name   string `cbor:"1,keyasint"`
	Reason string `cbor:"2,keyasint"`
}

// agentEntry is the part of an agent's record that is in memory.
type agentEntry struct {
	maker    string
	disabled bool
	cutoff   int64
}

func (a *applier) putAgent(h *Header, b *PutAgent) (*TrustResult, error) {
	r := b.Agent
	old, exists := a.agents[r.Name]
	switch {
	case !validText(r.Name) || !validText(r.Owner) || !validText(r.Purpose) || r.OwnerPerson != "" && !validText(r.OwnerPerson):
		return nil, refuse(api.CodeInvalid, "name, owner and purpose: 1 to 500 bytes without control characters")
	case len(encoded(&r)) > maxAgentRecord:
		return nil, refuse(capability.CodeTooLarge, "the ceiling is too long")
	case exists && !b.Replace:
		return nil, refuse(api.CodeConflict, "an agent has this name; --replace changes it")
	case !exists:
		if old.maker = Account(h.Actor.Name); !a.roomForAgent(old.maker) {
			return nil, refuse(capability.CodeTooLarge, "this caller has registered too many agents")
		}
	}
	r.Maker, r.Disabled, r.Cutoff = old.maker, "", old.cutoff
	a.storeAgent(h, &r)
	a.audit(h, auditRecord{Action: "register-agent", Act: []string{r.Name}, Owner: r.Owner, Purpose: r.Purpose, Audiences: r.Audiences, Caveats: r.Ceiling})
	return new(TrustResult), nil
}

// roomForAgent lets an account take as many places as it leaves free.
func (a *applier) roomForAgent(maker string) bool {
	free := maxAgentsKnown - len(a.agents)
	for _, name := range sortedKeys(a.agents) {
		if a.agents[name].maker == maker {
			free--
		}
	}
	return free > 0
}

func (a *applier) disableAgent(h *Header, b *DisableAgent) (*TrustResult, error) {
	r := agentIn(a.w.tx, b.Name)
	switch {
	case r == nil:
		return nil, refuse(api.CodeNotFound, "no agent has this name; nothing was revoked")
	case !validText(b.Reason):
		return nil, refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	case r.Disabled == "":
		r.Disabled, r.Cutoff, a.meta.MinStamp = b.Reason, h.Stamp, h.Stamp+1
		a.storeAgent(h, r)
		a.reachAll(h)
		a.audit(h, auditRecord{Action: "revoke", Kind: "agent", Act: []string{r.Name}, Reason: b.Reason})
	}
	return &TrustResult{More: a.reachingBelow(nil)}, nil
}

func (a *applier) storeAgent(h *Header, r *AgentRecord) {
	r.By, r.At = h.Actor.Name, h.now()
	a.w.put(bucketBroker, []byte(keyAgent+r.Name), encoded(r))
	a.indexAgent(r)
}

func (m *memory) indexAgent(r *AgentRecord) {
	m.agents[r.Name] = agentEntry{r.Maker, r.Disabled != "", r.Cutoff}
}

func agentIn(tx *bolt.Tx, name string) *AgentRecord {
	b := tx.Bucket(bucketBroker).Get([]byte(keyAgent + name))
	if b == nil {
		return nil
	}
	r := new(AgentRecord)
	mustDecode(b, r)
	return r
}

// Agent returns a registered agent, or nil.
func (m *Machine) Agent(name string) (r *AgentRecord, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		r = agentIn(tx, name)
		return nil
	})
	return r, err
}

// Agents returns up to limit agents from a name on, and the name of the next one.
func (m *Machine) Agents(from string, limit int) (page []*AgentRecord, next string, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketBroker).Cursor()
		for k, _ := c.Seek([]byte(keyAgent + from)); k != nil && k[0] == keyAgent[0]; k, _ = c.Next() {
			if len(page) == limit {
				next = string(k[1:])
				break
			}
			page = append(page, agentIn(tx, string(k[1:])))
		}
		return nil
	})
	return page, next, err
}

// loadTrust indexes a record of bucketBroker, if it is the trust file or an agent.
func (m *memory) loadTrust(k, v []byte) error {
	switch {
	case string(k) == keyTrust:
		return decodeStrict(v, m.trust)
	case k[0] == keyAgent[0]:
		var r AgentRecord
		if err := decodeStrict(v, &r); err != nil {
			return err
		}
		m.indexAgent(&r)
	}
	return nil
}
