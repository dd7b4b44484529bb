package state

import (
	"cmp"
	"fmt"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// A slowed agent can lease slowCalls calls in each slowWindow, one at a time.
const (
	slowCalls  = 10
	slowWindow = 10 * time.Second
)

// Watched returns the agent and audience of a token.
func (r *TokenRecord) Watched() api.Watched {
	w := api.Watched{Subject: r.Subject, Audience: r.Audience}
	if len(r.Agents) > 0 {
		w.Agent = r.Agents[0]
	}
	if r.Admitted() == (capability.TokenID{}) {
		w.Issuer = cmp.Or(r.Issuer, r.IssuedBy)
	}
	return w
}

// inForce returns an agent's open finding with this action, or nil.
func (fs *findings) inForce(w api.Watched, action api.WatchAction, now int64) *finding {
	return fs.first(w, func(f *finding) bool { return f.Action == action && f.open(now) })
}

// restraint is like inForce, for a registered token. It reads the record only if the token's subject
// has findings.
func (a *applier) restraint(h *Header, e *tokenEntry, action api.WatchAction) *finding {
	if a.findings.of[[2]name16{e.subject, e.audience}] == nil {
		return nil
	}
	return a.findings.inForce(a.record(e.id).Watched(), action, h.now())
}

// act revokes the tokens that a finding's action ends. It returns their ids, and whether Reach
// commands have to revoke more.
func (a *applier) act(h *Header, f *finding) (reached []string, more bool) {
	rec := &RevocationRecord{About: f.Watched.Audience, By: h.Actor.Name, At: h.now(), Index: a.index}
	rec.Kind, rec.Reason = revocation.Token, fmt.Sprintf("finding %d of the detector %s", f.ID, f.Detector)
	end := func(e *tokenEntry) {
		rec.Token, rec.Expires = e.id, h.endOf(e)
		if a.putRevocation(rec); rec.Kind == revocation.Token {
			reached = append(reached, rec.Token.String())
		}
		derived, rest := a.reach(h, rec)
		reached, more = append(reached, derived...), more || rest
	}
	switch f.Action {
	case api.WatchEndToken:
		e := a.tokens.find(f.Evidence.Token)
		if f.Evidence.Unproven {
			rec.Kind, rec.Branch = revocation.Branch, f.Evidence.Branch
		}
		end(e)
	case api.WatchStop:
		grant, _ := a.tokens.origin(a.tokens.byID[f.Evidence.Token])
		f.Grant, f.Stamp = a.tokens.slots[grant].id, h.Stamp
		for i, id := range sortedIDs(a.tokensAt(f.Watched, h.now())) {
			if max(i, len(reached)) >= a.step.reach {
				a.schedule(h, firstOf(id))
				return reached, true
			}
			if _, dead := a.revoked.tokens[id]; !dead && a.record(id).Watched() == f.Watched {
				end(a.tokens.find(id))
			}
		}
	}
	return reached, more
}

// mayEnd reports whether end-token would revoke anything. For branches it uses at most the places of
// a holder with the longest chain, so the token's holders keep theirs.
func (a *applier) mayEnd(e *tokenEntry, evidence *api.FindingEvidence) bool {
	if e == nil || a.isRevoked(e, []capability.BranchID{evidence.Branch}) {
		return false
	}
	longest := make([]capability.BranchID, capability.MaxCaveats+1)
	return !evidence.Unproven || evidence.Branch != (capability.BranchID{}) && holdersMayRevoke(a.w.tx, e.id, longest)
}

// tokensAt returns the tokens of a subject at an audience that have not expired, in no order.
func (m *memory) tokensAt(w api.Watched, now int64) (ids []capability.TokenID) {
	at := placeOf(w)
	for i := range m.tokens.slots {
		if e := &m.tokens.slots[i]; e.subject == at[0] && e.audience == at[1] && e.notAfter > now {
			ids = append(ids, e.id)
		}
	}
	return ids
}

// stopped reports whether a token's agent is stopped and the token is not revoked yet.
func (a *applier) stopped(h *Header, e *tokenEntry) bool {
	_, dead := a.revoked.tokens[e.id]
	return !dead && a.restraint(h, e, api.WatchStop) != nil
}

// checkPaused refuses a new token for a stopped agent. The holder of a login chooses the agent's name,
// so the grant is paused under every name. Only the runs that other agents began before the stop go on.
func (m *memory) checkPaused(r *TokenRecord) error {
	if f := m.findings.inForce(r.Watched(), api.WatchStop, 0); f != nil { // time does not end a stop
		return refuse(api.CodePaused, fmt.Sprintf("a detector stopped this agent at %s; an operator can let it go on with: writ watch resume %d", r.Audience, f.ID))
	}
	if r.Parent == nil || len(m.findings.all) == 0 {
		return nil
	}
	t := &m.tokens
	grant, run := t.origin(t.byID[r.Parent.Token])
	for _, f := range m.findings.of[placeOf(r.Watched())] {
		if grant != 0 && f.Grant == t.slots[grant].id && f.Answered == 0 && (run == 0 || capability.TokenID(t.slots[run].id).Millis() >= f.Stamp) {
			return refuse(api.CodePaused, fmt.Sprintf("a detector stopped another agent of this login at %s; sign in again, or ask an operator for: writ watch resume %d", r.Audience, f.ID))
		}
	}
	return nil
}

// CheckPaused returns the error that a stopped agent's new token would get, without writing a log entry.
func (m *Machine) CheckPaused(r *TokenRecord) (err error) {
	m.read(func(mem *memory) { err = mem.checkPaused(r) })
	return err
}

// checkPace refuses a lease that a slowed agent may not have now. f is nil if it is not slowed.
func (f *finding) checkPace(b *Lease, now int64) error {
	if f != nil && b.Unit == "" && (b.Least > 1 || f.Leased >= slowCalls && recent(f.Window, now, slowWindow)) {
		return refuse(capability.CodeRateLimited, fmt.Sprintf("a detector slowed this agent: finding %d", f.ID))
	}
	return nil
}

// countSlowed counts one leased call of a slowed agent.
func (a *applier) countSlowed(h *Header, f *finding) {
	if !recent(f.Window, h.now(), slowWindow) {
		f.Window, f.Leased = h.now(), 0
	}
	f.Leased++
	a.w.put(bucketBroker, f.key(), encoded(f))
}

// CheckPace returns the error that a slowed agent's lease would get at now (Unix ms), without
// writing a log entry. r is the record of the lease's token.
func (m *Machine) CheckPace(r *TokenRecord, b *Lease, now int64) (err error) {
	m.read(func(mem *memory) { err = mem.findings.inForce(r.Watched(), api.WatchSlow, now).checkPace(b, now) })
	return err
}

// LeasesAt returns up to 1,024 open leases of more than one call that a subject's tokens can spend at
// an audience.
func (m *Machine) LeasesAt(w api.Watched, now int64) (open []OpenLease, err error) {
	var homes []capability.TokenID
	m.read(func(mem *memory) {
		seen := make(map[uint32]bool)
		for _, id := range mem.tokensAt(w, now) {
			for slot := mem.tokens.byID[id]; slot != 0 && !seen[slot]; slot = mem.tokens.slots[slot].parent {
				if seen[slot] = true; mem.tokens.slots[slot].budgets > 0 {
					homes = append(homes, mem.tokens.slots[slot].id)
				}
			}
		}
	})
	err = m.view(func(tx *bolt.Tx) error {
		for _, id := range homes {
			prefixed(tx, bucketLeases, id[:], func(k, v []byte) {
				var r leaseRecord
				if mustDecode(v, &r); len(open) < maxOpenLeases && r.Unit == "" && r.Granted > 1 && cmp.Or(r.Audience, w.Audience) == w.Audience {
					open = append(open, OpenLease{LeaseID(k[16:]), r.Lessee})
				}
			})
		}
		return nil
	})
	return open, err
}

// RevokedAt returns when a token, this branch of it, or its subject was revoked, in Unix
// milliseconds. It returns 0 for every other case.
func (m *Machine) RevokedAt(id capability.TokenID, branch capability.BranchID) (ms int64) {
	m.read(func(mem *memory) {
		if e := mem.tokens.find(id); e != nil && id.Millis() <= mem.revoked.subjects[e.subject].until {
			ms = mem.revoked.subjects[e.subject].until
		}
	})
	_ = m.view(func(tx *bolt.Tx) error { // fails only after Close
		for _, r := range []revocation.Revocation{{Kind: revocation.Token, Token: id}, {Kind: revocation.Branch, Token: id, Branch: branch}} {
			if b := tx.Bucket(bucketRevocations).Get(r.Key()); b != nil {
				var rec RevocationRecord
				mustDecode(b, &rec)
				ms = min(cmp.Or(ms, rec.At), rec.At)
			}
		}
		return nil
	})
	return ms
}
