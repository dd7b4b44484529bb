package approvals

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

// signInAge is the age of the oldest sign-in with which a person approves.
const signInAge = time.Hour

// human is the same for all accounts of one person. It has a space, so no subject equals it.
func human(person, subject string) string { return "person " + cmp.Or(person, subject) }

// addPeople fills in the persons behind a request, and the rule for its approvers.
// Errors: api.CodeNotRequestable.
func (d *Desk) addPeople(q *request, r *state.ApprovalRecord) error {
	for _, t := range q.chain {
		r.Askers, r.Issuer = append(r.Askers, t.Subject, t.Owner, t.IssuedBy, human(t.IssuerPerson, t.IssuedBy)), t.IssuedBy
		id, err := d.node.Identity(t.ID)
		if err != nil && !errors.Is(err, capability.CodeExpired) {
			return err
		}
		if id != nil && !id.Workload && id.Person == "" {
			return notRequestable("the sign-in behind the request lacks the claim that tells people apart")
		} else if id != nil {
			r.Askers = append(r.Askers, id.Subject, human(id.Person, id.Subject))
		}
	}
	for _, name := range q.Record.Agents {
		agent, err := d.state.Agent(name)
		if err != nil {
			return err
		}
		if agent != nil {
			r.Askers = append(r.Askers, agent.Owner, human(agent.OwnerPerson, agent.Owner))
		}
	}
	slices.Sort(r.Askers)
	r.Askers = slices.Compact(r.Askers)
	if why := d.addRule(q, r); why != "" {
		return notRequestable(why)
	}
	return nil
}

func notRequestable(why string) error {
	return &api.Error{Code: api.CodeNotRequestable, Detail: "nobody can decide this: " + why, Hint: "an administrator names the approvers: writ trust push"}
}

// addRule returns the reason why nobody can decide the request, or "".
func (d *Desk) addRule(q *request, r *state.ApprovalRecord) string {
	file, group := d.node.Trust(), parsed(r.Condition).Group
	p := file.Approvers[group]
	r.Rule, r.Need = ruleOf(p), 1
	var issuer string
	switch id, _ := d.node.Identity(q.Record.ID); {
	case group == approval.Self && (id == nil || id.Workload || id.Subject != r.Subject):
		return "the token has no person who could confirm"
	case group == approval.Self:
		issuer = id.Issuer
	case p == nil:
		return fmt.Sprintf("the trust file has no approvers %q", group)
	default:
		issuer, r.Need = p.Issuer, max(p.Need, 1)
		others := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(p.Subjects))), func(s string) bool { return asks(r, s) })
		if len(p.Groups) == 0 && len(others) < r.Need {
			return fmt.Sprintf("%d of %s must agree, and it has %d without the people behind the request", r.Need, group, len(others))
		}
	}
	if i := file.Issuers[issuer]; i == nil || i.ClientID == "" || d.node.PublicURL() == "" {
		return "the people of " + issuer + " cannot sign in here"
	}
	return ""
}

// asks reports whether a subject is behind a request. An operator's own credentials have subjects
// that continue the operator's.
func asks(r *state.ApprovalRecord, subject string) bool {
	return slices.ContainsFunc(r.Askers, func(s string) bool { return s == subject || strings.HasPrefix(s, subject+":") })
}

// Caller is a person or an operator who reads or changes requests.
type Caller struct {
	Header state.Header // without a kind
	// Operator says that the caller's credential allows the call for every request. This is never
	// enough for a decision.
	Operator bool
}

// person returns the caller's identity, if its credential came from a sign-in and no agent holds it.
func (d *Desk) person(c *Caller) *trust.Identity {
	r, err := d.state.Token(c.Header.Actor.Token)
	if err != nil || r == nil || len(r.Admission) == 0 || len(r.Agents) > 0 || len(r.Grant) > 0 || r.Audience != api.AdminAudience {
		return nil
	}
	if id, err := d.node.Identity(r.ID); err == nil && id != nil && !id.Workload {
		return id
	}
	return nil
}

// standing reports whether a person is one of a request's approvers, and whether the person is
// behind the request. id may be nil.
func (d *Desk) standing(id *trust.Identity, r *state.ApprovalRecord) (approver, asker bool) {
	if id == nil {
		return false, false
	}
	group := parsed(r.Condition).Group
	asker = asks(r, id.Subject) || slices.Contains(r.Askers, human(id.Person, id.Subject))
	if group == approval.Self {
		return id.Subject == r.Subject, asker
	}
	p := d.node.Trust().Approvers[group]
	return p != nil && p.Has(id) && !asker, asker
}

func (d *Desk) sees(c *Caller, id *trust.Identity, r *state.ApprovalRecord) bool {
	approver, asker := d.standing(id, r)
	return c.Operator || approver || asker
}

// StaleSignIn is the cause of a refusal that a new sign-in would end.
type StaleSignIn struct {
	After time.Time // the oldest sign-in that counts
}

// Error says which sign-in counts.
func (s *StaleSignIn) Error() string {
	return "approving this needs a sign-in after " + s.After.UTC().Format(time.RFC3339)
}

// MayDecide returns nil if the caller can approve the request now. Errors: api.CodeNotFound,
// api.CodeNotApprover, api.CodeConflict, api.CodeSignIn with a *StaleSignIn.
func (d *Desk) MayDecide(c *Caller, id capability.TokenID) error {
	r, _, err := d.record(id)
	if err != nil {
		return err
	}
	return d.mayDecide(d.person(c), r, true)
}

func (d *Desk) mayDecide(id *trust.Identity, r *state.ApprovalRecord, approve bool) error {
	stale := &StaleSignIn{d.node.Now().Add(-signInAge)}
	if parsed(r.Condition).Group == approval.Self {
		stale.After = time.UnixMilli(r.Asked) // the agent may be able to use an older session
	}
	switch approver, asker := d.standing(id, r); {
	case id == nil:
		return &api.Error{Code: api.CodeNotApprover, Detail: "only a signed-in person decides", Hint: "writ login --role approver"}
	case !approver && asker:
		return &api.Error{Code: api.CodeNotApprover, Detail: "nobody approves their own request, or that of their own agent"}
	case !approver:
		return errNotFound
	case id.Person == "":
		return &api.Error{Code: api.CodeNotApprover, Detail: "your sign-in lacks the claim that tells people apart", Hint: "see person in the trust file"}
	case r.Status != api.ApprovalPending:
		return &api.Error{Code: api.CodeConflict, Detail: "the request is no longer open: it is " + r.Status}
	case approve && r.HasVoted(id.Subject, human(id.Person, id.Subject)):
		return &api.Error{Code: api.CodeConflict, Detail: "you have approved this request already"}
	case approve && id.AuthTime < stale.After.Unix():
		return &api.Error{Code: api.CodeSignIn, Detail: stale.Error(), Hint: "open " + d.status(r).URL, Err: stale}
	}
	return nil
}

// Decide records a person's answer. One denial ends the request. Errors: those of MayDecide, and
// api.CodeInvalid.
func (d *Desk) Decide(ctx context.Context, c *Caller, id capability.TokenID, answer *api.ApprovalDecision) (*api.ApprovalStatus, error) {
	r, info, err := d.info(id)
	if err != nil {
		return nil, err
	}
	h, person := c.Header, d.person(c)
	if err := d.mayDecide(person, r, answer.Approve); err != nil {
		if retry, _ := d.state.Remembers(h.Actor.Name, h.Request, h.Body); retry {
			return &info.ApprovalStatus, nil
		}
		return nil, err
	}
	command := &state.DecideApproval{ID: id, Person: human(person.Person, person.Subject), Approve: answer.Approve, Note: answer.Note}
	if command.Calls, err = scope(answer, info.Call); err != nil {
		return nil, err
	}
	h.Kind = state.KindDecideApproval
	decided, err := d.node.Propose(ctx, h, command, commandCost+len(answer.Note))
	if err != nil {
		return nil, err
	}
	s := d.status(decided.(*state.ApprovalRecord))
	return &s, nil
}

// scope returns the number of calls that an answer approves, or 0 for the task.
func scope(a *api.ApprovalDecision, call *approval.Call) (int, error) {
	e := &api.Error{Code: api.CodeInvalid}
	switch {
	case !a.Approve:
		return 0, nil
	case a.Calls < 0 || a.Calls > state.MaxApprovedCalls || a.Task && a.Calls != 0:
		e.Detail = fmt.Sprintf("approve either 1 to %d calls, or the task", state.MaxApprovedCalls)
	case call == nil && !a.Task:
		e.Detail, e.Hint = "the request is for a whole task, not for a call", "to approve all its calls, add --task"
	case call != nil && call.Incomplete && !a.Incomplete:
		e.Detail, e.Hint = "a part of the call cannot be shown", "to approve it nevertheless, say so: --incomplete"
	case a.Task:
		return 0, nil
	default:
		return max(a.Calls, 1), nil
	}
	return 0, e
}

// Revoke ends a request or an approval, and revokes the tokens that may have its discharges.
// Everyone who sees a request may do this.
func (d *Desk) Revoke(ctx context.Context, c *Caller, id capability.TokenID, note string) (*api.ApprovalStatus, error) {
	r, _, err := d.record(id)
	if err != nil || !d.sees(c, d.person(c), r) {
		return nil, cmp.Or(err, error(errNotFound))
	}
	h, cost := c.Header, commandCost+len(note)
	if c.Operator {
		cost = 0
	}
	h.Kind = state.KindRevokeApproval
	if _, err := d.node.Propose(ctx, h, &state.RevokeApproval{ID: id, Note: note}, cost); err != nil {
		return nil, err
	}
	return d.Await(ctx, id, 0)
}

func (d *Desk) info(id capability.TokenID) (*state.ApprovalRecord, *api.ApprovalInfo, error) {
	r, details, err := d.record(id)
	if err != nil {
		return nil, nil, err
	}
	info := &api.ApprovalInfo{ApprovalStatus: d.status(r), Used: len(r.Uses)}
	for _, v := range r.Votes {
		info.DecidedBy = append(info.DecidedBy, v.Subject)
	}
	return r, info, json.Unmarshal(details, &info.ApprovalDetails)
}

// Show returns a request with the present state of its budgets. Errors: api.CodeNotFound.
func (d *Desk) Show(c *Caller, id capability.TokenID) (*api.ApprovalInfo, error) {
	r, info, err := d.info(id)
	if err != nil || !d.sees(c, d.person(c), r) {
		return nil, cmp.Or(err, error(errNotFound))
	}
	for _, o := range r.Budgets {
		all, err := d.state.Budgets(o.Owner)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(all, func(b api.BudgetInfo) bool { return b.Branch == o.Branch }); i >= 0 {
			info.Budgets = append(info.Budgets, all[i])
		} else if r.Status == api.ApprovalPending { // later, the budget may have gone with its owner
			info.Budgets = append(info.Budgets, api.BudgetInfo{Branch: o.Branch, Unit: o.Unit, Limit: o.Limit, Remaining: o.Limit})
		}
	}
	return info, nil
}

// maxPage is the number of requests in a page.
const maxPage = 50

// List returns the requests that the caller sees, oldest first, after the cursor. It lists only
// pending requests, unless all is set.
func (d *Desk) List(c *Caller, all bool, cursor string) (*api.ApprovalList, error) {
	records, err := d.records(capability.TokenID{})
	list, person := &api.ApprovalList{Approvals: []api.ApprovalInfo{}}, d.person(c)
	for _, r := range records {
		if !all && r.Status != api.ApprovalPending || r.ID.String() <= cursor || !d.sees(c, person, r) {
			continue
		}
		if len(list.Approvals) == maxPage {
			list.Next = list.Approvals[maxPage-1].ID.String()
			break
		}
		if _, info, err := d.info(r.ID); err == nil { // else it was just deleted
			list.Approvals = append(list.Approvals, *info)
		}
	}
	return list, err
}
