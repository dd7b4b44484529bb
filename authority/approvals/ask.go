package approvals

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/approval"
)

const (
	maxAncestors = 32
	maxSummary   = 500 // bytes
	commandCost  = 1 << 10
)

// request is a token that needs approvals, and perhaps one of its calls.
type request struct {
	*Holder
	binding    *approval.Binding // nil: the whole task
	id         state.Digest      // the same for a retry
	ends       int64             // of the task, Unix ms
	issued     []capability.InspectedCaveat
	conditions []string                // of the issued caveats, those that each renewal has again
	chain      []*state.TokenRecord    // the token and its ancestors
	known      []*state.ApprovalRecord // of the token and its grants
	template   state.ApprovalRecord    // the fields that identify the request, without the condition
}

func (d *Desk) newRequest(h *Holder) (*request, error) {
	in, err := h.Token.Inspect()
	if err != nil {
		return nil, err
	}
	q := &request{Holder: h, issued: in.Caveats[:in.Identifier.Issued], template: state.ApprovalRecord{Task: h.Record.ID, Subject: h.Record.Subject}}
	derived := false // the approvers of the ancestors did not see this audience
	for r := h.Record; r != nil && len(q.chain) < maxAncestors; {
		if derived = derived || r != h.Record && len(r.Grant) == 0; !derived {
			known, err := d.records(r.ID)
			if err != nil {
				return nil, err
			}
			q.known = append(q.known, known...)
		}
		if q.chain = append(q.chain, r); r.Parent == nil {
			break
		}
		if r, err = d.state.Token(r.Parent.Token); err != nil {
			return nil, err
		}
	}
	grant := len(h.Record.Grant) > 0
	for _, c := range q.issued {
		switch word, _, _ := strings.Cut(c.Condition, " "); {
		case c.ThirdParty, grant && word != "for", slices.Contains([]string{"holder", "time-before", "time-after", "branch"}, word):
		case grant:
			q.conditions = append(q.conditions, c.Condition)
		default:
			q.conditions, q.template.Limits = append(q.conditions, c.Condition), append(q.template.Limits, digest(c.Condition))
		}
	}
	if q.template.Budgets = h.Budgets; !grant {
		if q.template.Audience = h.Record.Audience; len(q.chain) > 1 && len(q.chain[1].Grant) > 0 {
			q.template.Task = q.chain[1].ID
			// The next token counts anew, so the token's own counts do not limit the task.
			q.conditions, q.template.Budgets = slices.DeleteFunc(q.conditions, countsAlone), h.Record.Budgets
		}
	}
	_, q.ends, _ = d.state.Registered(q.template.Task)
	return q, nil
}

// countsAlone reports whether a condition is a budget or a rate without an owner.
func countsAlone(condition string) bool {
	w := strings.Split(condition, " ")
	return len(w) == 2 && (w[0] == "max-calls" || w[0] == "max-rate") || len(w) == 3 && w[0] == "max-units"
}

// bind checks a service's binding, and makes q a request for that call.
func (q *request) bind(text string, now time.Time) error {
	refuse := func(detail string) error {
		return &api.Error{Code: api.CodeInvalidBinding, Detail: detail, Hint: "repeat the call, and send its token with the field " + approval.Header + " of the refusal"}
	}
	b, err := approval.Read(text, func(encoded []byte) []byte { return minter.BindingMAC(q.Key, encoded) })
	switch {
	case err != nil || len(b.Meaning) != len(b.Digest) || b.Token != q.Record.ID || b.Branch != q.Token.Branch():
		return refuse(approval.ErrBinding.Error())
	case now.Unix() >= b.Expires:
		return refuse("the binding has expired")
	case b.Call.Version != "" && caveats.ValidateDischarge(versionIs(b)) != nil:
		return refuse("the version of the target cannot stand in a condition")
	}
	q.binding, q.template.Call = b, digest(b.Digest, b.Meaning, b.Call.Version, b.Call.Service, operations(&b.Call))
	if q.template.Like = digest(b.Call.Service, operations(&b.Call)); b.Call.Omitted > 0 {
		q.template.Like = q.template.Call // no other call is known to be like it
	}
	return nil
}

func versionIs(b *approval.Binding) string {
	return "context " + approval.FactVersion + " is " + b.Call.Version
}

// operations returns the different actions and resources of a call, in order.
func operations(c *approval.Call) (all []string) {
	for _, o := range c.Operations {
		all = append(all, o.Action+" "+o.Resource)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (q *request) summary() string {
	if q.binding == nil {
		return "the whole task"
	}
	return fmt.Sprintf("request %s: %+.*q", base64.RawURLEncoding.EncodeToString(q.binding.Digest), maxSummary, strings.Join(operations(&q.binding.Call), ", "))
}

// approved returns an approval that answers the condition for q, or nil. It prefers one for the
// task, which is not used up, and one that a retry has used before.
func (q *request) approved(condition string, now int64) (found *state.ApprovalRecord) {
	t := &q.template
	for _, r := range q.known {
		wider := slices.ContainsFunc(r.Limits, func(l state.Digest) bool { return !slices.Contains(t.Limits, l) })
		switch {
		case r.Condition != condition || !r.Usable(q.id, now) || wider || r.Audience != "" && r.Audience != t.Audience:
		case r.Calls == 0, r.Use(q.id) >= 0:
			return r
		case q.binding != nil && r.Task == t.Task && (r.Call == t.Call || r.Calls > 1 && r.Like == t.Like && found == nil):
			found = r
		}
	}
	return found
}

// Ask makes the requests that a call or a task needs, or finds those that exist. If all are
// approved, it uses them and returns the token with its discharges. A retry has the same id; zero
// is none.
func (d *Desk) Ask(ctx context.Context, id capability.TokenID, req *api.ApprovalRequest) (out *api.ApprovalResponse, err error) {
	if len(req.Reason) > state.MaxText {
		return nil, &api.Error{Code: api.CodeInvalid, Detail: "reason: at most 500 bytes"}
	}
	if id == (capability.TokenID{}) {
		id = d.newID()
	}
	t, err := capability.Parse(req.Token)
	if err != nil {
		return nil, err
	}
	h, err := d.node.Holder(t)
	if err != nil {
		return nil, err
	}
	for range 3 { // another call may take the approval first, or the policy may change
		if out, err = d.ask(ctx, h, id, req); !errors.Is(err, api.CodeConflict) && !errors.Is(err, api.CodePolicyChanged) {
			break
		}
	}
	return out, err
}

func (d *Desk) ask(ctx context.Context, h *Holder, id capability.TokenID, req *api.ApprovalRequest) (*api.ApprovalResponse, error) {
	q, err := d.newRequest(h)
	if err == nil && req.Binding != "" {
		err = q.bind(req.Binding, d.node.Now())
	}
	if err != nil {
		return nil, err
	}
	q.id = digest(id, h.Record.ID, q.template.Call)
	records, err := d.gather(ctx, q, req.Reason)
	if err != nil {
		return nil, err
	}
	out, all := &api.ApprovalResponse{Approvals: []api.ApprovalStatus{}}, true
	for _, r := range records {
		out.Approvals, all = append(out.Approvals, d.status(r)), all && r.Status == api.ApprovalApproved
	}
	switch {
	case !all:
	case len(records) == 0 || len(h.Record.Grant) > 0: // a grant's tokens come with the discharges
		out.Token = req.Token
	default:
		out.Token, err = d.use(ctx, q, records)
	}
	return out, err
}

// gather returns a record for each condition that q needs. It makes no request unless people can
// decide all of them.
func (d *Desk) gather(ctx context.Context, q *request, reason string) (records []*state.ApprovalRecord, err error) {
	var fresh []*state.AskApproval
	for _, condition := range q.Record.Approvals {
		r := q.approved(condition, d.now())
		switch needed := q.binding == nil || slices.Contains(q.binding.Unapproved, parsed(condition).Placeholder()); {
		case r != nil && (needed || r.Calls == 0):
			records = append(records, r)
		case needed:
			ask, err := d.newAsk(q, condition, reason)
			if err != nil {
				return nil, err
			}
			if i := slices.IndexFunc(q.known, func(r *state.ApprovalRecord) bool { return r.Answers(&ask.Record, d.now()) }); i >= 0 {
				records = append(records, q.known[i])
			} else {
				fresh = append(fresh, ask)
			}
		}
	}
	for _, ask := range fresh {
		r, err := d.store(ctx, q, ask)
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return records, nil
}

func (d *Desk) store(ctx context.Context, q *request, ask *state.AskApproval) (*state.ApprovalRecord, error) {
	if err := d.state.MayAsk(ask, d.now()); err != nil {
		if r, ok := errors.AsType[*capability.Refusal](err); ok {
			err = &api.Error{Code: r.Code, Detail: r.Detail}
		}
		return nil, err
	}
	r, err := d.node.Propose(ctx, state.Header{Kind: state.KindAskApproval, Actor: q.Actor}, ask, commandCost+len(ask.Details))
	if err != nil {
		return nil, err
	}
	select {
	case d.asked <- struct{}{}:
	default:
	}
	return r.(*state.ApprovalRecord), nil
}

func (d *Desk) newID() capability.TokenID {
	var random [10]byte
	_, _ = rand.Read(random[:]) // it does not fail
	return capability.NewTokenID(d.now(), random)
}

func (d *Desk) newAsk(q *request, condition, reason string) (ask *state.AskApproval, err error) {
	r, token := q.template, q.Record
	r.ID, r.Condition = d.newID(), condition
	if err := d.addPeople(q, &r); err != nil {
		return nil, err
	}
	details := api.ApprovalDetails{
		Token: token.ID, Subject: token.Subject, Owner: token.Owner, Agents: token.Agents, Audiences: []string{token.Audience},
		Purpose: token.Purpose, Condition: condition, Conditions: q.conditions, TaskEnds: time.UnixMilli(q.ends).UTC(), AgentReason: reason,
	}
	if g := token.AsGrant(); g != nil {
		details.Audiences = g.Audiences
	}
	if q.binding != nil {
		details.Call = &q.binding.Call
	}
	ask = &state.AskApproval{Record: r, Summary: q.summary()}
	ask.Details, err = json.Marshal(&details)
	return ask, err
}
