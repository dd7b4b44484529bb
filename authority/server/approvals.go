package server

import (
	"cmp"
	"context"
	"net/http"
	"reflect"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/capability"
)

const maxApprovalWait = 30 // seconds

// approvalRoutes returns the endpoints for holders, approvers and services.
func approvalRoutes() []*route {
	post, get := http.MethodPost, http.MethodGet
	id := param{name: "id", doc: "of the request for approval", path: true, required: true}
	const orApprover = "the action approve is enough for the requests that the caller may decide, or has made"
	return []*route{
		{method: post, pattern: "/v1/approvals", id: "askApproval", summary: "Ask people to approve a call or a task, or collect the discharges",
			note: "the token in the body is the authorization", lane: laneStrangers, anonymous: true, endpoint: open(askApproval)},
		{method: get, pattern: "/v1/approvals/{id}/status", id: "awaitApproval", summary: "Wait for the answer to a request for approval",
			note: "the id is the authorization", lane: laneFree, anonymous: true,
			params:   []param{id, {name: "wait", doc: "seconds to wait while it is pending; at most 30", number: true}},
			endpoint: endpoint{response: reflect.TypeFor[api.ApprovalStatus]()}, stream: awaitApproval},
		{method: get, pattern: "/v1/approvals", id: "listApprovals", summary: "List requests for approval, oldest first",
			needs: "read approvals", note: orApprover, params: []param{{name: "all", doc: "true: not only pending ones"},
				{name: "at_once", doc: "true: a follower does not catch up first"}, paramCursor},
			endpoint: forApprovers(listApprovals)},
		{method: get, pattern: "/v1/approvals/{id}", id: "getApproval", summary: "Show a request for approval",
			needs: "read approvals", note: orApprover, params: []param{id}, endpoint: forApprovers(getApproval)},
		{method: post, pattern: "/v1/approvals/{id}/decision", id: "decideApproval", summary: "Approve or deny a request",
			needs: "approve approvals", note: "the caller is a signed-in person among the request's approvers", params: []param{id},
			endpoint: withBody(nil, decideApproval)},
		{method: post, pattern: "/v1/approvals/{id}/revocation", id: "revokeApproval", summary: "End a request or an approval, and the tokens with its discharges",
			needs: "revoke approvals", note: orApprover, lane: laneRevocations, params: []param{id}, endpoint: open(revokeApproval)},
		{method: post, pattern: "/v1/approvals/{id}/calls", id: "claimApproval", summary: "Take an approved call, so that no other process serves it",
			needs: "lease audiences/AUD/budgets", lane: laneLeases, params: []param{id}, endpoint: withBody(claimAccess, claimApproval)},
		{method: post, pattern: "/v1/bindings", id: "signBinding", summary: "Sign the description of a refused call, for a service without keys",
			needs: "verify audiences/AUD", lane: laneLeases, endpoint: withBody(bindingAccess, signBinding)},
	}
}

func (x *exchange) approvalID() (capability.TokenID, error) {
	id, err := capability.ParseTokenID(x.r.PathValue("id"))
	if err != nil {
		return id, invalid("the id of a request for approval is a UUID in lower case")
	}
	return id, nil
}

// approver checks the route's permission, or else the action approve.
func (x *exchange) approver() (*approvals.Caller, error) {
	err := x.clear(x.route.on...)
	if capability.CodeOf(err) == capability.CodeActionDenied {
		own, other := x.route, *x.route
		other.action, x.route = "approve", &other
		defer func() { x.route = own }()
		if x.clear(own.on...) == nil {
			return x.call.Approver(), nil
		}
	}
	if err != nil {
		return nil, err
	}
	c := x.call.Approver()
	c.Operator = true
	return c, nil
}

func forApprovers[Resp any](serve func(*exchange, *approvals.Caller) (*Resp, error)) endpoint {
	return endpoint{response: reflect.TypeFor[Resp](), handle: func(x *exchange) (any, error) {
		c, err := x.approver()
		if err != nil {
			return nil, err
		}
		if x.query.Get("at_once") != "true" {
			x.s.a.CatchUp(x.ctx()) // a link can be faster than the log
		}
		return some(serve(x, c))
	}}
}

func askApproval(x *exchange, r *api.ApprovalRequest) (*api.ApprovalResponse, error) {
	return x.s.a.Approvals().Ask(x.ctx(), x.call.Request, r)
}

// awaitApproval takes no place in a lane. The caller's share of memory bounds its waiting calls.
func awaitApproval(x *exchange) error {
	id, err := x.approvalID()
	seconds, bad := x.number("wait", 0)
	if err := cmp.Or(err, bad); err != nil {
		return err
	}
	wait := time.Duration(min(seconds, maxApprovalWait)) * time.Second
	out, end := http.NewResponseController(x.w), time.Now().Add(wait+5*time.Second)
	_, _ = out.SetReadDeadline(end), out.SetWriteDeadline(end)
	ctx, cancel := context.WithDeadline(x.ctx(), end)
	defer cancel()
	defer context.AfterFunc(x.s.feeds, cancel)()
	status, err := x.s.a.Approvals().Await(ctx, id, wait)
	if err != nil {
		return err
	}
	return x.write(status)
}

func listApprovals(x *exchange, c *approvals.Caller) (*api.ApprovalList, error) {
	all, err := x.flag("all")
	if err := cmp.Or(err, x.hold(pageCost)); err != nil {
		return nil, err
	}
	return x.s.a.Approvals().List(c, all, x.query.Get("cursor"))
}

func getApproval(x *exchange, c *approvals.Caller) (*api.ApprovalInfo, error) {
	id, err := x.approvalID()
	if err != nil {
		return nil, err
	}
	return x.s.a.Approvals().Show(c, id)
}

func decideApproval(x *exchange, r *api.ApprovalDecision) (*api.ApprovalStatus, error) {
	id, err := x.approvalID()
	if err != nil {
		return nil, err
	}
	return x.s.a.Approvals().Decide(x.ctx(), x.call.Approver(), id, r)
}

func revokeApproval(x *exchange, r *api.ApprovalRevocation) (*api.ApprovalStatus, error) {
	c, err := x.approver()
	id, bad := x.approvalID()
	if err := cmp.Or(err, bad); err != nil {
		return nil, err
	}
	return x.s.a.Approvals().Revoke(x.ctx(), c, id, r.Note)
}

func claimAccess(_ *exchange, r *api.ApprovalClaim) (resources, error) {
	if err := validAudience(r.Audience); err != nil {
		return nil, err
	}
	return one("audiences", r.Audience, "budgets")
}

func claimApproval(x *exchange, r *api.ApprovalClaim) (*struct{}, error) {
	id, err := x.approvalID()
	if err != nil {
		return nil, err
	}
	return new(struct{}), x.s.a.ClaimApproval(x.ctx(), x.call, id, r)
}

func bindingAccess(_ *exchange, r *api.BindingRequest) (resources, error) {
	if err := validAudience(r.Audience); err != nil {
		return nil, err
	}
	return one("audiences", r.Audience)
}

func signBinding(x *exchange, r *api.BindingRequest) (*api.BindingResponse, error) {
	return x.s.a.SignBinding(x.call.Caller, r)
}

// measureApprovals registers the metrics of approvals.
func (s *Server) measureApprovals() {
	desk := s.a.Approvals()
	s.metrics.registry.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "writ_approvals_pending", Help: "Requests that wait for people."}, func() float64 {
			return float64(desk.Counts().Pending)
		}),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "writ_approval_webhook_failures_total", Help: "Attempts to announce a request that failed."}, func() float64 {
			return float64(desk.Counts().Undelivered)
		}),
	)
}
