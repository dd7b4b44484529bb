package guard

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/internal/report"
)

// origin says where the use reports of a route go, and how they name it.
type origin struct {
	verifier  Verifier
	table     *report.Table // nil: the verifier has no replica, and nothing is reported
	route     string
	arguments []string // that may be reported
}

func originOf(v Verifier, route string, arguments []string) origin {
	o := origin{verifier: v, route: route, arguments: arguments}
	if v, ok := v.(interface{ Revocations() verify.Revocations }); ok {
		if s, ok := v.Revocations().(report.Source); ok {
			o.table = s.Uses()
		}
	}
	return o
}

// describe copies the reported parts of a request to c.
func (o *origin) describe(c *report.Call, req *verify.Request) {
	c.Route, c.Action, c.Resource, c.Client = o.route, req.Action, req.Resource, req.Client
	for _, name := range o.arguments {
		if v, ok := req.Arguments.Get([]byte(name)); ok {
			if c.Arguments != "" {
				c.Arguments += "&"
			}
			text := v.Text()
			c.Arguments += url.QueryEscape(name) + "=" + url.QueryEscape(text[:min(len(text), report.MaxArguments)])
		}
	}
}

// reports is false for handshakes, which use no permission.
func (o *origin) reports(req *verify.Request) bool { return o.table != nil && !req.AnyCall }

func (g *Grant) use(at time.Time) report.Call {
	return report.Call{Millis: at.UnixMilli(), Token: g.identifier.ID, Branch: g.branch, Holder: g.holder, Proven: g.holder}
}

// accepted reports an allowed call.
func (o *origin) accepted(g *Grant, req *verify.Request, at time.Time) {
	if o.reports(req) {
		c := g.use(at)
		o.describe(&c, req)
		o.table.Add(&c)
	}
}

// reportOutcome reports a call that the gateway has finished, with its cost and its writes.
func (c *call) reportOutcome() {
	// A caller that reads its answer slowly must not choose the order of undo.
	use := c.grant.use(c.grant.judge.now().Add(-c.routed.Outcome.Age()))
	c.origin.describe(&use, &c.request)
	var writes []report.Detail
	if use.Unit, use.Cost, writes = c.routed.Outcome.Result(); len(writes) == 0 {
		c.origin.table.Add(&use)
	}
	arguments := use.Arguments
	for _, use.Detail = range writes {
		if arguments != "" {
			use.Arguments += report.CallersArguments + arguments
		}
		c.origin.table.Add(&use)
		use.Counted, use.Cost = true, 0
	}
}

// reportRefusal reports a refusal. It names the token only if its MAC has verified. cred may be
// empty, and req nil.
func (j *judge) reportRefusal(ctx context.Context, o origin, code, reference string, err error, cred verify.Credential, req *verify.Request) {
	if o.table == nil {
		return
	}
	req = cmp.Or(req, new(verify.Request))
	c := report.Call{Millis: j.now().UnixMilli(), Code: cmp.Or(code, "no_credential"), Detail: report.Detail{Reference: reference}}
	refused, genuine := errors.AsType[*verify.RefusedToken](err)
	unseen := !genuine && capability.Code(code).Status() == http.StatusForbidden // also the codes of a call's form
	if unseen || genuine && refused.Holder {
		// The verifier stopped before the holder's proof, or did not see the token. Detectors must
		// tell the holder from a thief without the key.
		if again, ok := errors.AsType[*verify.RefusedToken](j.identify(ctx, o.verifier, cred, *req, &c)); ok {
			refused, genuine = again, true
		}
	}
	if genuine {
		c.Token, c.Branch, c.Holder = refused.Identifier.ID, refused.Branch, refused.Holder
	}
	if c.Token == (capability.TokenID{}) {
		o.arguments = nil
	}
	o.describe(&c, req)
	o.table.Add(&c)
}

// identify puts the caller's token into c, if the caller may make some call.
func (j *judge) identify(ctx context.Context, v Verifier, cred verify.Credential, req verify.Request, c *report.Call) error {
	g := pool.Get().(*verify.Grant)
	defer pool.Put(g)
	req.AnyCall, req.OneRequest = true, false
	err := j.dryRunInto(ctx, v, g, cred, req)
	if err == nil {
		c.Token, c.Branch, c.Holder, c.Proven = g.ID(), g.Branch(), g.Holder(), g.Holder()
	}
	return err
}
