package server

import (
	"cmp"
	"context"
	"encoding"
	"net/http"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/uses"
	"github.com/writ-dev/writ/capability/revocation"
)

const (
	surveysAtOnce = 2               // one for each caller
	totalsWait    = 2 * time.Second // for another node, which answers from memory
	usualSearch   = 4096
	longestSearch = 250_000 // audit records
)

// surveyRoutes returns the endpoints that read all live tokens, or many audit records.
func surveyRoutes() []*route {
	get := http.MethodGet
	return []*route{
		{method: get, pattern: "/v1/tokens/tree", id: "tokenTree", summary: "Show the live tokens in groups", needs: "read tokens",
			note: "without a selection, each agent of each subject has one line",
			params: []param{{name: "subject", doc: "of this subject only"}, {name: "agent", doc: "of this agent only"},
				{name: "parent", doc: "instead: the children of this token"}, {name: "like", doc: "instead: each token of this token's line"}, paramCursor},
			endpoint: withoutBody(nil, tokenTree)},
		{method: get, pattern: "/v1/revocations/preview", id: "previewRevocation", summary: "Count the tokens that a revocation would end", needs: "read tokens",
			params: []param{{name: "token", doc: "token id"}, {name: "branch", doc: "with token: one of its branches"},
				{name: "subject", doc: "instead: a subject"}, {name: "device", doc: "instead: a device id"}, {name: "agent", doc: "instead: an agent to disable"}},
			endpoint: withoutBody(nil, inTurn(previewRevocation))},
		{method: get, pattern: "/v1/audit/search", id: "searchAudit", summary: "Search the audit log, newest first", needs: "read audit",
			params: []param{{name: "text", doc: "a part of the record's JSON"}, {name: "before", doc: "next of the page before", number: true},
				{name: "within", doc: "most records to read: 4096, or up to 250000", number: true}, paramLimit},
			endpoint: withoutBody(nil, inTurn(searchAudit))},
	}
}

// inTurn makes a call wait until few others of its kind run, since each keeps a processor busy.
func inTurn[Resp any](serve func(*exchange) (*Resp, error)) func(*exchange) (*Resp, error) {
	return func(x *exchange) (*Resp, error) {
		leave, ok := x.s.surveys.enter(x.ctx(), x.party, 1)
		if !ok {
			return nil, errOverloaded
		}
		defer leave()
		return serve(x)
	}
}

// optionalID reads a query parameter that is absent or an id.
func (x *exchange) optionalID(name string, into encoding.TextUnmarshaler) error {
	if text := x.query.Get(name); text != "" && into.UnmarshalText([]byte(text)) != nil {
		return invalid(name + ": not an id")
	}
	return nil
}

func tokenTree(x *exchange) (*api.TokenTree, error) {
	q := state.TreeQuery{Subject: x.query.Get("subject"), Agent: x.query.Get("agent")}
	if err := cmp.Or(x.optionalID("parent", &q.Parent), x.optionalID("like", &q.Like), x.optionalID("cursor", &q.Before)); err != nil {
		return nil, err
	}
	tree, err := inTurn(func(*exchange) (*api.TokenTree, error) { return x.s.a.TokenTree(q) })(x)
	if err == nil && q == (state.TreeQuery{Before: q.Before}) && x.alsoFor("show calls", "read", "activity") == nil {
		workers := make([]uses.Worker, len(tree.Lines))
		for i, l := range tree.Lines {
			workers[i] = uses.Worker{Subject: l.Newest.Subject, Agent: cmp.Or(l.Newest.Act...)}
		}
		ctx, cancel := context.WithTimeout(x.ctx(), totalsWait)
		defer cancel()
		tree.LastHour = x.s.a.Uses().LastHour(ctx, workers)
	}
	return tree, err
}

func previewRevocation(x *exchange) (*api.Impact, error) {
	r, agent := &revocation.Revocation{Subject: x.query.Get("subject"), Device: x.query.Get("device")}, x.query.Get("agent")
	if err := cmp.Or(x.optionalID("token", &r.Token), x.optionalID("branch", &r.Branch)); err != nil {
		return nil, err
	}
	for _, kind := range []revocation.Kind{revocation.Token, revocation.Branch, revocation.Subject, revocation.Device} {
		if x.query.Has(string(kind)) {
			r.Kind = kind
		}
	}
	if (r.Kind == "") == (agent == "") {
		return nil, invalid("name one token, branch, subject, device or agent")
	}
	if err := r.Validate(); err != nil && agent == "" {
		return nil, invalid(err.Error())
	}
	recent, more := x.lastMinute(r, agent)
	impact, err := x.s.a.Impact(r, agent, recent)
	if err == nil {
		impact.UsedMore = more && *impact.Used < impact.Tokens
	}
	return impact, err
}

// lastMinute returns calls of the last minute, or nil if it cannot tell. more is set if the
// revocation's tokens may have made others.
func (x *exchange) lastMinute(r *revocation.Revocation, agent string) (recent []api.Use, more bool) {
	if x.alsoFor("show calls", "read", "activity") != nil {
		return nil, false
	}
	q := uses.Query{Since: x.s.a.Now().Add(-time.Minute), Limit: state.MaxPage}
	if info, err := x.s.a.Token(x.ctx(), r.Token); err == nil {
		q.Subject = info.Subject
	}
	list, err := x.s.a.Uses().List(x.ctx(), q)
	if err != nil || len(list.Silent) > 0 {
		return nil, false
	}
	// A search by name is not enough: rows name neither an actor nor a second agent.
	if q.Subject, q.Agent = r.Subject, agent; list.Next != "" && q.Subject+q.Agent != "" {
		if named, err := x.s.a.Uses().List(x.ctx(), q); err == nil {
			list.Uses = append(list.Uses, named.Uses...)
		}
	}
	return list.Uses, list.Next != ""
}

// within returns the most audit records that a search reads.
func (x *exchange) within() (int64, error) {
	n, err := x.number("within", usualSearch)
	return int64(min(n, longestSearch)), err
}

func searchAudit(x *exchange) (*api.AuditMatches, error) {
	before, badBefore := x.number("before", 0)
	within, badWithin := x.within()
	limit, err := x.limit()
	if err := cmp.Or(badBefore, badWithin, err); err != nil {
		return nil, err
	}
	return x.s.a.Audit().Search(x.ctx(), x.query.Get("text"), int64(before), within, limit)
}
