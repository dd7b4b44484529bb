package server

import (
	"errors"
	"maps"
	"net/http"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/trust"
)

// trustRoutes returns the endpoints for the trust file and the registered agents.
func trustRoutes() []*route {
	post, get := http.MethodPost, http.MethodGet
	name := param{name: "name", doc: "of the agent", path: true, required: true}
	return []*route{
		{method: post, pattern: "/v1/trust", id: "pushTrust", summary: "Replace the trust file, which can make anybody an admin",
			needs: "trust trust", lane: laneRevocations, limit: 2 * trust.MaxSize, endpoint: withBody[api.TrustRequest](nil, pushTrust)},
		{method: get, pattern: "/v1/trust", id: "getTrust", summary: "Show the trust file",
			needs: "read trust", params: []param{paramLinear}, endpoint: withoutBody(nil, getTrust)},
		{method: post, pattern: "/v1/agents", id: "registerAgent", summary: "Register an agent, or replace it",
			needs: "agents agents/NAME audiences/AUD/tokens", endpoint: withBody(registerAgentAccess, registerAgent)},
		{method: get, pattern: "/v1/agents", id: "listAgents", summary: "List the registered agents",
			needs: "read agents", params: []param{paramLinear, paramCursor, paramLimit}, endpoint: withoutBody(nil, listAgents)},
		{method: get, pattern: "/v1/agents/{name}", id: "getAgent", summary: "Show a registered agent",
			needs: "read agents/NAME", params: []param{name, paramLinear}, endpoint: withoutBody(agentAccess, getAgent)},
		{method: post, pattern: "/v1/agents/{name}/disable", id: "disableAgent", summary: "Disable an agent, and revoke its grants and tokens",
			needs: "revoke agents/NAME", lane: laneRevocations, limit: 4 << 10, params: []param{name}, endpoint: withBody(disableAgentAccess, disableAgent)},
	}
}

func pushTrust(x *exchange, r *api.TrustRequest) (*api.TrustChange, error) {
	f, err := trust.Parse([]byte(r.Text))
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(f.Roles)) {
		if role := f.Roles[name]; role.Operator != "" {
			if e, ok := errors.AsType[*api.Error](CheckPermissions(role.Conditions)); ok {
				e.Detail = "trust file: [role." + name + "]: " + e.Detail
				return nil, e
			}
		}
	}
	return x.s.a.PushTrust(x.ctx(), x.call, r)
}

func getTrust(x *exchange) (*api.TrustInfo, error) {
	if err := x.catchUp(); err != nil {
		return nil, err
	}
	return x.s.a.TrustInfo(), nil
}

func agentNamed(name string) (resources, error) {
	if !trust.ValidName(name) {
		return nil, invalid(trust.NameRule)
	}
	return resources{{"agents", name}}, nil
}

func agentAccess(x *exchange) (resources, error) { return agentNamed(x.r.PathValue("name")) }

// registerAgentAccess includes the ceiling's audiences: it is all that limits a workload.
func registerAgentAccess(_ *exchange, r *api.AgentRequest) (resources, error) {
	audiences, err := trust.CheckLimits(r.Audiences, r.Ceiling)
	if err != nil {
		return nil, invalid("ceiling: " + err.Error())
	}
	agent, err := agentNamed(r.Name)
	return append(agent, tokensOf(audiences)...), err
}

func registerAgent(x *exchange, r *api.AgentRequest) (*api.RegisteredAgent, error) {
	return x.s.a.RegisterAgent(x.ctx(), x.call, r)
}

func listAgents(x *exchange) (*api.AgentList, error) {
	limit, err := x.number(paramLimit.name, 0)
	if err != nil {
		return nil, err
	}
	if err := x.catchUp(); err != nil {
		return nil, err
	}
	return x.s.a.Agents(x.query.Get(paramCursor.name), int(limit))
}

func getAgent(x *exchange) (*api.RegisteredAgent, error) {
	if err := x.catchUp(); err != nil {
		return nil, err
	}
	return x.s.a.Agent(x.r.PathValue("name"))
}

func disableAgentAccess(x *exchange, _ *api.DisableAgentRequest) (resources, error) {
	return agentAccess(x)
}

func disableAgent(x *exchange, r *api.DisableAgentRequest) (*api.TrustChange, error) {
	return x.s.a.DisableAgent(x.ctx(), x.call, x.r.PathValue("name"), r.Reason)
}
