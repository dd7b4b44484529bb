package state

import (
	"cmp"
	"fmt"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// SlowCondition returns the rate of a slowed token. Its owner stands for the finding, so that all tokens
// count together.
func (r *TokenRecord) SlowCondition() string {
	owner := nameHash(fmt.Sprintf("writ/v1/slow %s %d", r.Subject, r.Slowed))
	return fmt.Sprintf("max-rate 10/10s %s/%s", capability.TokenID(owner), capability.BranchID(owner))
}

// SlowedBy returns the finding that slows a new token at now (Unix ms), or 0.
func (m *Machine) SlowedBy(r *TokenRecord, now int64) (finding uint64) {
	m.read(func(mem *memory) {
		if f := mem.findings.inForce(r, api.WatchSlow, now); f != nil {
			finding = f.ID
		}
	})
	return finding
}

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

// inForce returns an open finding with this action that covers a token, or nil.
func (fs *findings) inForce(r *TokenRecord, action api.WatchAction, now int64) *finding {
	return fs.first(r.Watched(), func(f *finding) bool { return f.Action == action && f.open(now) && f.covers(r.Line) })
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
	case api.WatchSlow, api.WatchStop:
		slot, _ := a.tokens.origin(a.tokens.byID[f.Evidence.Token])
		if grant := capability.TokenID(a.tokens.slots[slot].id); f.Action == api.WatchStop && f.covers(below("", api.StepLogin, grant)) {
			f.Grant, f.Stamp = grant, h.Stamp
		}
		for i, id := range sortedIDs(a.tokensAt(f.Watched, h.now())) {
			if max(i, len(reached)) >= a.step.reach {
				a.schedule(h, firstOf(id))
				return reached, true
			}
			if e := a.tokens.find(id); a.restrained(h, e) {
				end(e)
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

// restrained reports whether a finding has yet to revoke a token: it is stopped, or slowed and lacks the rate.
func (a *applier) restrained(h *Header, e *tokenEntry) bool {
	fs := &a.findings
	if _, dead := a.revoked.tokens[e.id]; dead || fs.of[[2]name16{e.subject, e.audience}] == nil {
		return false
	}
	r := a.record(e.id)
	return fs.inForce(r, api.WatchStop, h.now()) != nil || r.Slowed == 0 && fs.inForce(r, api.WatchSlow, h.now()) != nil
}

// endSlowed revokes the tokens with a finding's rate, so that their grant replaces them. Other tokens keep
// the rate until they expire: those without a grant, with derived tokens, or beyond one command's work.
func (a *applier) endSlowed(h *Header, f *finding) (reached []string) {
	if f.Action != api.WatchSlow {
		return nil
	}
	ids := sortedIDs(a.tokensAt(f.Watched, h.now()))
	for _, id := range ids[max(0, len(ids)-a.step.reach):] {
		e := a.tokens.find(id)
		if _, dead := a.revoked.tokens[id]; !dead && e.child == 0 && a.tokens.exchangedFrom(e) != nil && a.record(id).Slowed == f.ID {
			a.revokeDerived(h, e, fmt.Sprintf("finding %d no longer slows its agent", f.ID))
			reached = append(reached, id.String())
		}
	}
	return reached
}

// checkPaused refuses a new token for a stopped agent. The holder of a login chooses the agent's name,
// so the grant is paused under every name. Only the runs that other agents began before the stop go on.
func (m *memory) checkPaused(r *TokenRecord) error {
	if f := m.findings.inForce(r, api.WatchStop, 0); f != nil { // time does not end a stop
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
