package approvals

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/approval"
)

// Complete adds a discharge for each approval that a new token needs: that of the task's approval,
// or else a placeholder. The token must be registered, so that a later revocation of the approval
// reaches it.
func (d *Desk) Complete(t *capability.Token, record *state.TokenRecord) (*capability.Token, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // for the policy
	defer cancel()
	q, err := d.newRequest(&Holder{Token: t, Record: record})
	if err != nil {
		return nil, err
	}
	answers := make(map[string][]string)
	for _, condition := range record.Approvals {
		if r := q.approved(condition, d.now()); r != nil {
			// If the policy refuses, the holder gets the reason when it asks.
			if limits, _, err := d.judge(ctx, q, r); err == nil {
				answers[condition] = append(q.answer(r), limits...)
			}
		}
	}
	return d.assemble(q, answers)
}

// judge returns the conditions that the policy adds to a discharge, and its decision.
func (d *Desk) judge(ctx context.Context, q *request, r *state.ApprovalRecord) (limits []string, decision []byte, err error) {
	now := d.node.Now()
	left := time.UnixMilli(q.Record.NotAfter).Sub(now)
	v, err := d.node.Judge(ctx, q.Record.ID, r.Condition, parsed(r.Condition).Group, left)
	if err != nil {
		return nil, nil, err
	}
	if limits = slices.Clone(v.Conditions); v.Shorten(left) < left {
		limits = append(limits, caveats.TimeBefore(now.Add(v.Shorten(left))))
	}
	return limits, v.Record(), nil
}

// use takes one call from each approval, and returns the token with the discharges.
func (d *Desk) use(ctx context.Context, q *request, records []*state.ApprovalRecord) (string, error) {
	command, answers := &state.UseApprovals{Request: q.id, Summary: q.summary()}, make(map[string][]string)
	for _, r := range records {
		limits, decision, err := d.judge(ctx, q, r)
		if err != nil {
			return "", err
		}
		command.IDs, command.Decisions, answers[r.Condition] = append(command.IDs, r.ID), append(command.Decisions, decision), limits
	}
	used, err := d.node.Propose(ctx, state.Header{Kind: state.KindUseApprovals, Actor: q.Actor}, command, commandCost*len(records))
	if err != nil {
		return "", err
	}
	for _, r := range *used.(*[]*state.ApprovalRecord) {
		answers[r.Condition] = append(q.answer(r), answers[r.Condition]...)
	}
	t, err := d.assemble(q, answers)
	if err != nil {
		return "", err
	}
	return t.Text(), nil
}

// answer returns the conditions of an approval's discharge. A service recognizes a used discharge
// by its conditions up to request, so a retry must get the same, and another use must not.
func (q *request) answer(r *state.ApprovalRecord) []string {
	if r.Calls == 0 {
		return []string{"declare approval " + r.ID.String()}
	}
	n := r.Use(q.id)
	conditions := []string{
		fmt.Sprintf("declare %s %x", approval.FactMeaning, q.binding.Meaning),
		fmt.Sprintf("declare approval %s/%d", r.ID, n+1),
	}
	if service := "service " + q.binding.Call.Service; caveats.Validate(service) == nil {
		conditions = append(conditions, service)
	}
	if q.binding.Call.Version != "" {
		conditions = append(conditions, versionIs(q.binding))
	}
	return append(conditions, caveats.Request([32]byte(q.binding.Digest), time.UnixMilli(r.Uses[n].Until)))
}

// assemble replaces the discharges of q's approvals. A condition without an answer gets its
// placeholder.
func (d *Desk) assemble(q *request, answers map[string][]string) (*capability.Token, error) {
	root, _, discharges, err := approval.Split(q.Token)
	if err != nil {
		return nil, err
	}
	for _, c := range q.issued {
		if c.Location != approval.Location {
			continue
		}
		o, err := d.node.OpenCaveat(c.CaveatID)
		if err != nil {
			return nil, err
		}
		// A holder can change a location, for example that of an attestation.
		if o.Token != q.Record.ID || !slices.Contains(q.Record.Approvals, o.Condition) {
			return nil, capability.CodeDischargeInvalid
		}
		conditions, ok := answers[o.Condition]
		if !ok {
			conditions = []string{parsed(o.Condition).Placeholder()}
		} else if q.binding != nil {
			o.Branch = q.binding.Branch // a sibling of the presented token must not use it
		}
		discharge, err := o.Discharge(conditions...)
		if err != nil {
			return nil, err
		}
		discharges = append(discharges, discharge)
	}
	return root.WithDischarges(discharges...)
}

// DropCall removes the conditions that tie the discharge of an approval to one call. They
// bind only this hop. They end with request, and those of the policy and of holders follow.
func DropCall(in *capability.Inspection) {
	for i := range in.Discharges {
		d := &in.Discharges[i]
		if len(d.Caveats) > 0 && strings.HasPrefix(d.Caveats[0].Condition, "declare "+approval.FactMeaning+" ") {
			d.Caveats = d.Caveats[1+slices.IndexFunc(d.Caveats, func(c capability.InspectedCaveat) bool { return strings.HasPrefix(c.Condition, "request ") }):]
		}
	}
}
