package server

import (
	"net/http"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/policy"
)

// policyRoutes returns the endpoints for the policy that decides about tokens.
func policyRoutes() []*route {
	return []*route{
		{method: http.MethodPost, pattern: "/v1/policy", id: "pushPolicy", summary: "Test and store the next version of the Rego policy",
			needs: "push policy", limit: 2 * policy.MaxSize, endpoint: withBody[api.PushPolicyRequest](nil, pushPolicy)},
		{method: http.MethodGet, pattern: "/v1/policy", id: "showPolicy", summary: "Show a version of the Rego policy",
			needs: "read policy", params: []param{{name: "version", doc: "default: the newest", number: true}, paramLinear},
			endpoint: withoutBody(nil, showPolicy)},
		{method: http.MethodGet, pattern: "/v1/policy/decisions", id: "listDecisions", summary: "List this node's last decisions with their inputs",
			needs: "read policy/decisions", params: []param{paramLimit, {name: "cursor", doc: paramCursor.doc, number: true}},
			endpoint: withoutBody(nil, listDecisions)},
	}
}

func pushPolicy(x *exchange, r *api.PushPolicyRequest) (*api.PolicyVersion, error) {
	return x.s.a.PushPolicy(x.ctx(), x.call, r)
}

func showPolicy(x *exchange) (*api.PolicyVersion, error) {
	version, err := x.number("version", 0)
	if err == nil {
		err = x.catchUp()
	}
	if err != nil {
		return nil, err
	}
	return x.s.a.ShowPolicy(version, !x.query.Has("version"))
}

func listDecisions(x *exchange) (*api.PolicyDecisions, error) {
	cursor, err := x.number("cursor", 0)
	if err != nil {
		return nil, err
	}
	limit, err := x.number("limit", 0)
	if err != nil {
		return nil, err
	}
	return x.s.a.Decisions(cursor, int(limit))
}
