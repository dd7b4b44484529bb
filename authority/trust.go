package authority

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

// parsedTrust is a trust file, and the record that it was read from.
type parsedTrust struct {
	record *state.TrustRecord
	file   *trust.File
}

// Trust returns the trust file in force. It is empty if none was pushed, if it is suspended, or
// if this version cannot read it.
func (a *Authority) Trust() *trust.File {
	record := a.machine.Trust()
	if p := a.trust.Load(); p != nil && p.record == record {
		return p.file
	}
	f, err := trust.Parse([]byte(record.Text))
	if a.report("reading the trust file", err); err != nil || record.Suspended {
		f = trust.Suspended
	}
	a.trust.Store(&parsedTrust{record, f})
	return f
}

// TrustInfo returns the text of the last trust file.
func (a *Authority) TrustInfo() *api.TrustInfo {
	r := a.machine.Trust()
	if r.Version == 0 {
		return new(api.TrustInfo)
	}
	return &api.TrustInfo{Version: r.Version, Text: r.Text, By: r.By, At: time.UnixMilli(r.At).UTC(), Suspended: r.Suspended}
}

// PushTrust replaces the trust file. It revokes everything that came from a removed issuer, and
// the credentials of operators who lose their role.
func (a *Authority) PushTrust(ctx context.Context, c Call, req *api.TrustRequest) (*api.TrustChange, error) {
	if strings.TrimSpace(req.Text) == "" {
		return nil, &api.Error{
			Code: api.CodeInvalid, Detail: "the trust file is empty, and would sign everybody out", Hint: "to trust nobody, push a file with only a comment",
		}
	}
	f, err := trust.Parse([]byte(req.Text))
	if err != nil {
		return nil, err
	}
	body := &state.SetTrust{Text: req.Text, Ties: f.Ties()}
	for _, name := range slices.Sorted(maps.Keys(f.Issuers)) {
		body.Pins = append(body.Pins, state.IssuerPin{Name: name, Pin: f.Issuers[name].Pin()})
	}
	return a.changeTrust(ctx, &propose.Change{Lane: propose.LaneRevoke, Header: header(state.KindSetTrust, c), Body: body})
}

func (a *Authority) changeTrust(ctx context.Context, change *propose.Change) (*api.TrustChange, error) {
	value, err := a.proposer.Propose(ctx, change)
	if err != nil {
		return nil, err
	}
	r := value.(*state.TrustResult)
	revoked, err := a.reachRest(ctx, &state.RevokeResult{More: r.More})
	return &api.TrustChange{Version: r.Version, Revoked: revoked}, err
}

// RegisterAgent registers an agent, or replaces one. A new ceiling holds from the next exchange on.
func (a *Authority) RegisterAgent(ctx context.Context, c Call, req *api.AgentRequest) (*api.RegisteredAgent, error) {
	audiences, err := trust.CheckLimits(req.Audiences, req.Ceiling)
	if err != nil {
		return nil, invalid("ceiling: " + err.Error())
	}
	r := state.AgentRecord{Name: req.Name, Owner: req.Owner, OwnerPerson: req.OwnerPerson, Purpose: req.Purpose, Audiences: audiences, Ceiling: req.Ceiling}
	if id, _ := a.Identity(c.Token); id != nil && cmp.Or(r.Owner, id.Subject) == id.Subject {
		r.Owner, r.OwnerPerson = id.Subject, id.Person
	}
	switch {
	case !trust.ValidName(r.Name):
		return nil, invalid(trust.NameRule)
	case !capability.ValidName(r.Owner, capability.MaxSubject):
		return nil, invalid("owner: the subject of a person, such as corp:00u1")
	}
	change := &propose.Change{Lane: propose.LaneIssue, Header: header(state.KindPutAgent, c), Body: &state.PutAgent{Agent: r, Replace: req.Replace}}
	if _, err := a.changeTrust(ctx, change); err != nil {
		return nil, err
	}
	return a.Agent(r.Name)
}

// DisableAgent revokes every grant and token that names an agent, and refuses new ones.
func (a *Authority) DisableAgent(ctx context.Context, c Call, name, reason string) (*api.TrustChange, error) {
	return a.changeTrust(ctx, &propose.Change{
		Lane: propose.LaneRevoke, Cutoff: true, Header: header(state.KindDisableAgent, c), Body: &state.DisableAgent{Name: name, Reason: reason},
	})
}

// Agent returns a registered agent, enabled or not. Errors: api.CodeNotFound.
func (a *Authority) Agent(name string) (*api.RegisteredAgent, error) {
	r, err := a.machine.Agent(name)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil {
		return nil, &api.Error{Code: api.CodeNotFound, Detail: fmt.Sprintf("no agent %.40q is registered", name), Hint: "writ agent list shows the agents; writ agent new registers one"}
	}
	return agentInfo(r), nil
}

// Agents lists the registered agents. limit is 1 to 500; 0: 100.
func (a *Authority) Agents(cursor string, limit int) (*api.AgentList, error) {
	limit, err := state.PageSize(limit)
	if err != nil {
		return nil, err
	}
	page, next, err := a.machine.Agents(cursor, limit)
	if err != nil {
		return nil, serviceError(err)
	}
	list := &api.AgentList{Agents: []api.RegisteredAgent{}, Next: next}
	for _, r := range page {
		list.Agents = append(list.Agents, *agentInfo(r))
	}
	return list, nil
}

func agentInfo(r *state.AgentRecord) *api.RegisteredAgent {
	return &api.RegisteredAgent{
		Name: r.Name, Owner: r.Owner, OwnerPerson: r.OwnerPerson, Purpose: r.Purpose, Audiences: r.Audiences, Ceiling: r.Ceiling,
		By: r.By, At: time.UnixMilli(r.At).UTC(), Disabled: r.Disabled,
	}
}

// ofIssuer reports whether a subject is in the name space of a trusted issuer.
func (a *Authority) ofIssuer(subject string) bool {
	name, _, ok := strings.Cut(subject, ":")
	return ok && a.Trust().Issuers[name] != nil
}

// ShareName returns the name under which a subject uses a node's lanes and memory. Each subject
// of a trusted issuer gets a state.Account of its own.
func (a *Authority) ShareName(subject string) string {
	if a.ofIssuer(subject) {
		return strings.Replace(subject, ":", " ", 1)
	}
	return subject
}
