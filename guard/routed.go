package guard

import (
	"context"
	"net/http"
	"slices"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// Routed returns an endpoint for calls that the gateway has routed. They bring their action
// and resource, so route has none. name is for the log.
func (h *router) Routed(name string, route Route) routed.Endpoint {
	e := endpointOf(h.settings, name, route)
	return func(w http.ResponseWriter, r *http.Request, to *routed.Call) {
		withoutOverrides(r.Header)
		e.serve(&call{writer: w, routed: to, grant: Grant{argumentsHold: true}}, r, to.Next)
	}
}

// readRouted describes a call that the gateway has routed.
func (e *endpoint) readRouted(c *call, r *http.Request, cred verify.Credential) error {
	req, to := &c.request, c.routed
	req.Action, req.Resource, req.Arguments = to.Action, to.Resource, to.Arguments
	if p := to.Problem; p != nil {
		if p.Method != "" {
			req.Action, req.Resource = p.Method, p.Target
		}
		if err := e.known(c, r, cred); err != nil {
			return err
		}
		return &shapeError{status: p.Status, code: p.Code, detail: p.Detail, unrouted: p.Method != ""}
	}
	err := e.arguments(c, r, cred)
	if to.BodyUnseen {
		req.Message = nil
	}
	switch {
	case err != nil:
		return err
	case e.route.Cover != nil:
		return e.cover(c, r, cred)
	case to.Prepares:
		e.readInstead(c, r, cred)
	case to.Each != nil:
		return e.each(c, r, cred)
	}
	return nil
}

// each checks that the token allows each operation of a call, except for the last, which it
// leaves in the request.
func (e *endpoint) each(c *call, r *http.Request, cred verify.Credential) error {
	if err := e.known(c, r, cred); err != nil {
		return err
	}
	if !e.settings.http.bodies.Take(c.subject, routed.MaxHead) {
		return errBodies
	}
	c.held += routed.MaxHead
	var w watch
	w.start(r.Context(), &sender{e, cred, c.request}, defaultRecheck, c.writer)
	all, err := c.routed.Each(r)
	w.stop()
	if err != nil {
		return badRequest(err.Error())
	}
	req, common := &c.request, c.request.Arguments
	req.AnyCall = len(all) == 0
	for i, arguments := range all {
		if req.Arguments = slices.Concat(common, arguments); i == len(all)-1 {
			break
		}
		if err := e.precheck(c, r, cred, *req); err != nil {
			return err
		}
		c.grant.each = append(c.grant.each, Call{Action: req.Action, Resource: req.Resource, Arguments: req.Arguments})
	}
	return nil
}

// Extend makes a running call depend on another token from now on. That token must have the
// same subject, and allow the same call. Extend spends no budget.
func (h *router) Extend(ctx context.Context, x routed.Extension[Grant]) error {
	old, next := x.Running, x.Next
	if old.Subject() != next.Subject() {
		return &capability.Refusal{Code: capability.CodeActionDenied, Detail: "the call belongs to another subject"}
	}
	req := *old.request
	req.Holder, req.Client = next.request.Holder, next.request.Client
	g := &Grant{judge: old.judge, verifier: old.verifier, credential: next.credential, request: &req, cover: old.cover, each: old.each}
	if err := g.Recheck(ctx); err != nil {
		return err
	}
	g.argumentsHold = old.argumentsHold
	old.successor.Store(g)
	return nil
}
