package uses

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
)

// Bounds of a trace.
const (
	traceTime    = 6 * time.Second
	traceBytes   = 4 << 20 // of the audit records that it shows
	traceWrites  = 1000
	traceDepth   = 32    // ancestors
	issueRecords = 10000 // that are searched for a token's issue, from its time on
	taskRecords  = 20000 // that are searched for an ancestor's approvals, from its issue on
)

// record has the members of an audit record that a trace reads.
type record struct {
	At       int64
	NotAfter int64 `json:"not_after"`

	Action, Actor, Subject, Owner, Purpose, Audience, Role, Approval string
	Kind, Branch, Holder, Device, Detector, Policy, Detail, Reason   string
	Token, Parent, Session                                           capability.TokenID
	Audiences, Caveats, Act                                          []string
	Reached                                                          []capability.TokenID
	Decision                                                         struct {
		Version uint64
		Hash    string `json:"input_sha256"`
	}

	number int64
}

func recordOf(e audit.Entry) *record {
	r := &record{number: e.N}
	_ = json.Unmarshal(e.Record, r) // the members before an unreadable one are still of use
	return r
}

// issues reports whether the record made its token. Only such records have a purpose.
func (r *record) issues() bool { return r.Purpose != "" }

// above returns the token's parent, or else the session in which a person agreed to it.
func (r *record) above() capability.TokenID { return cmp.Or(r.Parent, r.Session) }

func (r *record) step() api.TraceStep {
	s := api.TraceStep{
		Kind: "token", ID: r.Token, Parent: r.above(), By: r.Actor, Role: r.Role, Subject: r.Subject, Agent: strings.Join(r.Act, ", "),
		Owner: r.Owner, Purpose: r.Purpose, Audiences: r.Audiences, Caveats: r.Caveats,
		Issued: time.UnixMilli(r.At).UTC(), NotAfter: time.UnixMilli(r.NotAfter).UTC(),
	}
	if r.Decision.Hash != "" {
		s.Policy = fmt.Sprintf("v%d-%.12s", r.Decision.Version, r.Decision.Hash)
	}
	if r.Audience != api.AdminAudience {
		s.Audiences = []string{r.Audience}
	} else {
		s.Kind = cmp.Or(map[string]string{"sign-in": "session", "grant": "grant", "exchange": "run"}[r.Action], "credential")
	}
	return s
}

// ends reports whether the record revokes a live token without naming it.
func (r *record) ends(s *api.TraceStep) bool {
	named := cmp.Or(r.Holder, r.Device)
	return r.At < s.NotAfter.UnixMilli() && (r.Subject == s.Subject || s.Kind == "token" && r.Audience == s.Audiences[0] && r.Subject == "" ||
		named != "" && slices.ContainsFunc(s.Caveats, func(c string) bool { return strings.Contains(c, named) }))
}

type tracer struct {
	api.Trace
	log    *audit.Log
	index  map[capability.TokenID]int // in Steps
	asked  int                        // the step of the token that was asked for; later steps came from it
	bytes  int
	silent []string // nodes
}

// Trace returns the history of a token. It reads the audit log, because the registry drops a token
// soon after its end. If the deadline of ctx is too near, the trace has Gaps. Errors:
// api.CodeNotFound, and those of the log.
func (k *Keeper) Trace(ctx context.Context, log *audit.Log, id capability.TokenID) (*api.Trace, error) {
	t := &tracer{log: log, index: make(map[capability.TokenID]int)}
	var chain []*record
	for id != (capability.TokenID{}) && len(chain) < traceDepth {
		live, err := k.cfg.Registry.Token(id)
		if err != nil {
			return nil, err
		}
		late := func(e audit.Entry) bool { return recordOf(e).At >= id.Millis() }
		if live != nil {
			late = func(e audit.Entry) bool { return e.Index >= live.Index } // exact, also after a clock's step
		}
		r, err := t.findIssue(id, late)
		if err != nil {
			return nil, err
		}
		if r == nil {
			t.gap("this node's audit log does not have the issue of %s", id)
			break
		}
		chain, id = append(chain, r), r.above()
	}
	if len(chain) == 0 {
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such token, or its audit record was archived", Hint: "writ activity --id shows its calls"}
	}
	ctx, cancel := context.WithTimeout(ctx, traceTime)
	defer cancel()
	deadline, _ := ctx.Deadline()
	half, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()
	t.asked = len(chain) - 1
	for i, r := range slices.Backward(chain) {
		to := log.Size()
		if t.add(r); i > 0 {
			if to = min(chain[i-1].number, r.number+taskRecords); to < chain[i-1].number {
				t.gap("audit records %d to %d, before the token's issue, were not searched", to, chain[i-1].number-1)
			}
		}
		if err := t.follow(half, r.number+1, to); err != nil {
			return nil, err
		}
	}
	t.noteLosses(ctx, k)
	t.count(ctx, k)
	return &t.Trace, nil
}

func (t *tracer) gap(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(t.Gaps, text) {
		t.Gaps = append(t.Gaps, text)
	}
}

func (t *tracer) add(r *record) {
	t.index[r.Token] = len(t.Steps)
	t.Steps = append(t.Steps, r.step())
}

// findIssue searches from the first record that is late enough. It returns nil if it finds none.
func (t *tracer) findIssue(id capability.TokenID, late func(audit.Entry) bool) (*record, error) {
	size := t.log.Size()
	from := int64(sort.Search(int(size), func(n int) bool {
		for e, err := range t.log.Records(int64(n), int64(n)+1) {
			return err == nil && late(e) // an archived record is early
		}
		return false
	}))
	for e, err := range t.log.Records(from, min(size, from+issueRecords)) {
		if err != nil {
			return nil, err
		}
		if member(e.Record, `"token":"`) == id {
			if r := recordOf(e); r.issues() {
				return r, nil
			}
		}
	}
	return nil, nil
}

// member returns the token id after a key, or zero. It is much faster than parsing the record.
func member(record []byte, key string) capability.TokenID {
	_, rest, _ := bytes.Cut(record, []byte(key))
	id, _ := capability.ParseTokenID(string(rest[:min(len(rest), 36)]))
	return id
}

// follow adds the events and the descendants in a range of records.
func (t *tracer) follow(ctx context.Context, from, to int64) error {
	for e, err := range t.log.Records(from, to) {
		if err != nil {
			return err
		}
		if ctx.Err() != nil || t.bytes > traceBytes {
			t.gap("the search ended at audit record %d, of %s", e.N, time.UnixMilli(recordOf(e).At).UTC().Format(time.RFC3339))
			break
		}
		_, about := t.index[member(e.Record, `"token":"`)]
		parent, below := t.index[member(e.Record, `"parent":"`)]
		below = below && parent >= t.asked
		if !about && !below && e.N%256 != 0 && !bytes.Contains(e.Record, []byte(`"action":"revoke"`)) && !bytes.Contains(e.Record, []byte(`"reached":`)) {
			continue
		}
		switch r := recordOf(e); {
		case t.asked < len(t.Steps) && r.At > t.Steps[t.asked].NotAfter.Add(time.Minute).UnixMilli():
			return nil // no descendant outlives the token
		case r.issues() && below:
			t.add(r)
			t.bytes += len(e.Record)
		case !r.issues() && r.Action != "lease" && r.Action != "return":
			t.note(r)
		}
	}
	return nil
}

// note adds a record to the events of the tokens that it is about.
func (t *tracer) note(r *record) {
	about := make(map[int]bool)
	for _, id := range append(r.Reached, r.Token) {
		if i, ok := t.index[id]; ok {
			about[i] = true
		}
	}
	if r.Action == "revoke" && r.Token == (capability.TokenID{}) {
		for i := range t.Steps {
			if r.ends(&t.Steps[i]) {
				about[i] = true
			}
		}
	}
	if r.Kind != "branch" {
		r.Branch = ""
	}
	words := slices.DeleteFunc([]string{r.Approval, r.Detector, r.Kind, r.Branch, r.Policy, r.Device, r.Detail, r.Reason}, func(s string) bool { return s == "" })
	e := api.TraceEvent{Time: time.UnixMilli(r.At).UTC(), Record: r.number, Action: r.Action, By: r.Actor, Detail: strings.Join(words, ", ")}
	for i := range about {
		t.Steps[i].Events = append(t.Steps[i].Events, e)
		t.bytes += 128 + len(e.By) + len(e.Detail)
	}
}

// read calls f with the uses that q selects. It waits only once for a silent node.
func (t *tracer) read(ctx context.Context, k *Keeper, q Query, f func([]api.Use) error) {
	var err error
	t.silent, err = k.pages(ctx, q, t.silent, f)
	for _, node := range t.silent {
		t.gap("%s did not answer", node)
	}
	if err != nil {
		t.gap("older uses are missing: %v", err)
	}
}

// noteLosses adds gaps for the calls that no node has. Dropped calls name no token, and a service
// tells their number only when it reaches a node again. So later reports count too.
func (t *tracer) noteLosses(ctx context.Context, k *Keeper) {
	issued := t.Steps[t.asked].Issued
	if kept := k.cfg.Now().Add(-k.cfg.Keep); issued.Before(kept) {
		t.gap("calls before %s are no longer kept", kept.UTC().Format(time.RFC3339))
	}
	dropped := make(map[string]*api.Use) // the sum and the earliest time, by audience
	for _, s := range t.Steps[t.asked:] {
		for _, audience := range s.Audiences {
			dropped[audience] = new(api.Use)
		}
	}
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2) // a node that hangs must not use up the time
	defer cancel()
	t.read(ctx, k, Query{Code: api.UseDropped, Since: issued.Add(-maxAge)}, func(rows []api.Use) error {
		for i := range rows {
			if sum := dropped[rows[i].Audience]; sum != nil {
				sum.Count, sum.Time = sum.Count+rows[i].Count, rows[i].Time
			}
		}
		return nil
	})
	for _, audience := range slices.Sorted(maps.Keys(dropped)) {
		if sum := dropped[audience]; sum.Count > 0 {
			t.gap("services of %s dropped the reports of %d calls, which may include calls of this token; the first notice is from %s",
				audience, sum.Count, sum.Time.Format(time.RFC3339))
		}
	}
}

// count adds the uses of the token and of those below it. Each step counts those below it, too.
func (t *tracer) count(ctx context.Context, k *Keeper) {
	q := Query{Since: t.Steps[t.asked].Issued.Add(-maxAge)}
	for _, s := range t.Steps[t.asked:] {
		q.Tokens = append(q.Tokens, s.ID)
	}
	each := func(q Query, f func(step int, u *api.Use) error) {
		t.read(ctx, k, q, func(rows []api.Use) error {
			for n := range rows {
				u := &rows[n]
				i, known := t.index[u.Token]
				if !known {
					i = t.asked // found by its grant
				} else if t.Steps[i].Kind != "token" || u.Audience != t.Steps[i].Audiences[0] {
					continue // another audience named the token after the registry had dropped it
				}
				if err := f(i, u); err != nil {
					return err
				}
			}
			return nil
		})
	}
	writes := q // first, so that many reads cannot use up the time
	writes.Writes = true
	bare := 0 // writes without a version must not push out the others
	each(writes, func(_ int, u *api.Use) error {
		switch {
		case u.Before != "" || u.After != report.Unknown:
			if len(t.Writes)-bare == traceWrites {
				return errors.New("a trace has at most 1,000 writes with versions")
			}
		case bare == traceWrites:
			t.gap("a trace has only the newest 1,000 writes without a version; writ activity --id lists all")
			return nil
		default:
			bare++
		}
		t.Writes = append(t.Writes, *clone(u))
		return nil
	})
	each(q, func(i int, u *api.Use) error {
		if t.Steps[i].Last == nil {
			t.Steps[i].Last = clone(u)
		}
		for ; ; i = t.index[t.Steps[i].Parent] {
			if t.Steps[i].Calls += u.Calls(); u.Refused() {
				t.Steps[i].Refused += u.Count
			}
			if i <= t.asked {
				return nil
			}
		}
	})
}

// clone returns a use that does not keep its page in memory.
func clone(u *api.Use) *api.Use {
	c := *u
	for _, s := range texts(&c) {
		*s = strings.Clone(*s)
	}
	return &c
}
