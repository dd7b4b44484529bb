package detect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Positions in detectors.
const (
	rate = iota
	novel
	probe
	copied
	undead
	burn
	count
)

// detectors has a row for each of api.DefaultWatchRules. judge gets a use that the profile has counted.
// It returns nil unless the detector trips.
var detectors = [count]struct {
	name  string
	judge func(p view, u *api.Use, at int64, threshold uint32) *summary
}{
	rate:   {"rate", view.judgeRate},
	novel:  {"new", view.judgeNew},
	probe:  {"probe", view.judgeProbe},
	copied: {"copied", view.judgeCopied},
	undead: {"undead", view.judgeUndead},
	burn:   {"burn", view.judgeBurn},
}

// summary is evidence that is put into words only if it is reported.
type summary struct {
	format string
	args   []any
}

func say(format string, args ...any) *summary { return &summary{format, args} }

func (s *summary) String() string { return fmt.Sprintf(s.format, s.args...) }

func accepted(t tally) uint32 { return t.accepted }
func spent(t tally) uint32    { return t.spent }

// startupMinutes is the number of active minutes before an agent has a usual rate.
const startupMinutes = 200

// rateLimit returns the most calls in a minute that are normal for the agent.
func (p *profile) rateLimit(threshold uint32) float64 {
	if p.Usual == 0 {
		return 5 * float64(threshold)
	}
	return max(float64(threshold), 3*p.Usual)
}

func (p view) judgeRate(u *api.Use, _ int64, threshold uint32) *summary {
	if u.Code != "" && u.Code != string(capability.CodeRateLimited) {
		return nil
	}
	limit, most := p.rateLimit(threshold), uint32(0)
	over := p.sum(5, func(t tally) uint32 {
		if most = max(most, t.tried); float64(t.tried) > limit {
			return 1
		}
		return 0
	})
	if over < 3 {
		return nil
	}
	return say("up to %d calls a minute; %d of the last 5 minutes were over this agent's limit of %.0f", most, over, limit)
}

// settled is how long a set of habits must not have grown before a new item is a finding. So an agent
// that always explores is never reported.
const settled = 3 * day

func (p view) judgeNew(u *api.Use, at int64, threshold uint32) (found *summary) {
	if u.Code != "" {
		return nil
	}
	check := func(h *habits, kind, name string) {
		calls, age := h.Since, at-h.Grew
		if _, added := h.use(hash(name), u.Count, at); added && calls >= uint64(threshold) && age >= settled {
			found = say("first use of the %s %.256s, after %d calls in %d days without a new one", kind, name, calls, age/day)
		}
	}
	if place := placeOf(u.Resource); place != "" {
		check(&p.Places, "resource", place)
	}
	check(&p.Routes, "route", u.Route)
	return found
}

// placeOf returns the first three segments of a resource, such as repos/acme/app.
func placeOf(resource string) string {
	rest := resource
	for range 3 {
		_, rest, _ = strings.Cut(rest, "/")
	}
	return strings.TrimSuffix(resource[:len(resource)-len(rest)], "/")
}

// batchSpan is how much earlier than a refusal the accepted calls of its batch may be dated.
const batchSpan = 5000

// maxRefusals is twice the highest threshold of probe.
const maxRefusals = 64

func deniedByCaveat(u *api.Use) bool {
	switch capability.Code(u.Code) {
	case capability.CodeActionDenied, capability.CodeResourceDenied, capability.CodeArgumentDenied, capability.CodeServiceDenied, capability.CodeContextDenied:
		return true
	default:
		return false
	}
}

func (p *profile) noteRefusal(u *api.Use, by *part, at int64) {
	call := hash(u.Action, u.Resource, u.Route, u.Arguments)
	p.refusals = slices.DeleteFunc(p.refusals, func(r refusal) bool { return r.call == call && r.by == by || at-r.at >= window })
	p.refusals = append(slices.Delete(p.refusals, 0, max(0, len(p.refusals)+1-maxRefusals)), refusal{at, call, by})
}

func (p view) judgeProbe(u *api.Use, at int64, threshold uint32) *summary {
	if !deniedByCaveat(u) {
		return nil
	}
	calls, first := make([]uint32, 0, maxRefusals), at
	for _, r := range slices.Backward(p.refusals) {
		if len(calls) < int(threshold) && p.of.has(r.by.line) && !p.without.has(r.by.line) && !slices.Contains(calls, r.call) {
			calls, first = append(calls, r.call), r.at
		}
	}
	allowed := p.sum(p.minute-(first-batchSpan)/minute+1, accepted)
	if len(calls) < int(threshold) || allowed >= uint64(threshold) {
		return nil
	}
	return say("caveats refused %d different calls in %d seconds, and allowed %d", threshold, max(0, at-first)/1000+1, allowed)
}

const (
	maxBranches    = 8       // that one profile follows
	startupNetwork = 3 * day // all networks of an agent's first days are its own
	newNetwork     = hour    // how long a network stays new
)

func (p view) judgeCopied(u *api.Use, at int64, threshold uint32) *summary {
	if u.Code != "" {
		return nil
	}
	address := u.Client.Addr().As16()
	network, _ := p.Networks.use(hash(address[:]), u.Count, at)
	first := int64(network.First) * minute
	strange := !u.Holder && u.Client.IsValid() && at-first < newNetwork && first-p.First >= startupNetwork
	b := p.branch(u)
	if b == nil {
		if len(p.branches) == maxBranches {
			slices.SortStableFunc(p.branches, func(x, y branch) int { return int(x.last - y.last) })
			p.branches = slices.Delete(p.branches, 0, 1)
		}
		p.branches = append(p.branches, branch{id: u.Branch, network: u.Client, last: at, strange: strange})
		return nil
	}
	if at < b.last-batchSpan {
		return nil // a late report of a caller that has moved on
	}
	was := *b
	b.network, b.last, b.strange = u.Client, max(at, b.last), strange
	if was.network == u.Client || !strange && !was.strange {
		return nil
	}
	if at-b.since >= window {
		b.since, b.changes = at, 0
	}
	if b.changes++; b.changes < threshold {
		return nil
	}
	took := max(0, at-b.since)/1000 + 1
	b.since = 0
	return say("one token changed its network %d times in %d seconds, last from %s to %s; one of them is new", threshold, took, was.network, u.Client)
}

func (p view) judgeUndead(u *api.Use, _ int64, threshold uint32) *summary {
	if !u.Undead {
		return nil
	}
	calls := p.sum(window/minute, func(t tally) uint32 { return t.undead })
	if calls < uint64(threshold) {
		return nil
	}
	return say("%d calls with tokens that were revoked over a minute before", calls)
}

// budget is a whole budget in api.Use.Spent.
const budget = 1_000_000

func (p view) judgeBurn(u *api.Use, _ int64, threshold uint32) *summary {
	if u.Spent == 0 {
		return nil
	}
	if issued := u.Grant.Millis(); issued > p.Granted {
		p.EarlierPeak, p.Peak, p.Granted = max(p.EarlierPeak*9/10, p.Peak), 0, issued
	}
	limit := max(budget/4, 3*p.EarlierPeak)
	if p.EarlierPeak == 0 {
		limit = budget / 2
	}
	used, calls := p.sum(window/minute, spent), p.sum(window/minute, accepted)
	if used <= limit || calls <= uint64(threshold) {
		return nil
	}
	return say("%d calls spent %d %% of a grant's budget in 10 minutes; this agent's limit is %d %%", calls, used*100/budget, limit*100/budget)
}
