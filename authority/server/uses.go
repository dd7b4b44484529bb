package server

import (
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/uses"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
)

// usesRoutes returns the endpoints for use reports.
func usesRoutes() []*route {
	post, get := http.MethodPost, http.MethodGet
	return []*route{
		{method: post, pattern: "/v1/uses", id: "reportUses", summary: "Report accepted and refused calls",
			note:  "docs/design/uses.md describes the body; a batch may be repeated",
			needs: "lease audiences/AUD/budgets", lane: laneUses, limit: report.MaxBytes, contentType: report.MediaType, status: http.StatusNoContent,
			params:   []param{{name: "audience", doc: "of the tokens", required: true}},
			endpoint: endpoint{request: reflect.TypeFor[report.Encoded](), handle: reportUses}},
		{method: get, pattern: "/v1/uses", id: "listUses", summary: "List reported calls, newest first",
			needs: "read activity",
			params: []param{{name: "subject", doc: "of this subject only"}, {name: "agent", doc: "of this agent only"},
				{name: "audience", doc: "of this audience only"}, {name: "token", doc: "of this token or grant only"},
				{name: "code", doc: "with this code only"}, {name: "refused", doc: "true: refusals only"},
				{name: "text", doc: "a part of the subject, agent, action, resource or route, or a refusal's reference"},
				{name: "since", doc: "Unix ms", number: true}, {name: "until", doc: "Unix ms", number: true}, paramCursor, paramLimit},
			endpoint: withoutBody(nil, listUses)},
		{method: get, pattern: "/v1/tokens/{id}/trace", id: "traceToken", summary: "Show a token's history and its calls",
			needs: "read activity audit", params: []param{{name: "id", doc: "token id", path: true, required: true}},
			endpoint: withoutBody(nil, traceToken)},
		{method: post, pattern: "/v1/uses/forget", id: "forgetUses", summary: "Delete a subject's reported calls on all nodes",
			needs: "forget activity", limit: 4 << 10, endpoint: withBody[api.ForgetUsesRequest](nil, forgetUses)},
	}
}

func reportUses(x *exchange) (any, error) {
	audience := x.query.Get("audience")
	if err := validAudience(audience); err != nil {
		return nil, err
	}
	if err := x.clear([]string{"audiences", audience, "budgets"}); err != nil {
		return nil, err
	}
	if err := x.s.a.Entitled(x.call.Caller, audience); err != nil {
		return nil, err
	}
	if audience == api.AdminAudience {
		return nil, invalid("no service has the audience " + audience)
	}
	const rowCost = 1 << 10 // bytes of memory for a row, which may be one byte of the body
	if err := x.hold(int64(2*len(x.body) + rowCost*min(len(x.body), report.MaxRows))); err != nil {
		return nil, err
	}
	batch, err := uses.Decode(x.body)
	if err != nil {
		return nil, err
	}
	service, ok := strings.CutPrefix(x.call.Name, api.ServicePrefix)
	if !ok {
		service = "operator/" + state.Account(x.call.Name) // no service has a slash in its name
	}
	return nil, x.s.a.Uses().Report(x.ctx(), service, audience, batch)
}

func listUses(x *exchange) (*api.UseList, error) {
	get := x.query.Get
	q := uses.Query{Subject: get("subject"), Agent: get("agent"), Audience: get("audience"), Code: get("code"), Text: get("text"), Cursor: get("cursor")}
	if text := get("token"); text != "" {
		id, err := capability.ParseTokenID(text)
		if err != nil {
			return nil, invalid("token: not a token id")
		}
		q.Tokens = append(q.Tokens, id)
	}
	for name, t := range map[string]*time.Time{"since": &q.Since, "until": &q.Until} {
		if ms, err := x.number(name, 0); err != nil {
			return nil, err
		} else if ms != 0 {
			*t = time.UnixMilli(int64(ms))
		}
	}
	limit, err := x.number("limit", 0)
	if err != nil {
		return nil, err
	}
	q.Limit = int(min(limit, state.MaxPage+1))
	if q.Refused, err = x.flag("refused"); err != nil {
		return nil, err
	}
	return x.s.a.Uses().List(x.ctx(), q)
}

func traceToken(x *exchange) (*api.Trace, error) {
	id, err := x.tokenID()
	if err == nil {
		err = x.hold(4 * pageCost)
	}
	if err != nil {
		return nil, err
	}
	return x.s.a.Trace(x.ctx(), id)
}

func forgetUses(x *exchange, r *api.ForgetUsesRequest) (*api.ForgetUsesResponse, error) {
	return x.s.a.ForgetUses(x.ctx(), x.call, r)
}
