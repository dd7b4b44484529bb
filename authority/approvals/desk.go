// Package approvals answers third-party caveats of the form "approved GROUP REASON". It takes
// holders' requests and people's decisions, and issues the discharges. It runs in each node of an
// authority; only the leader changes anything. docs/design/approvals.md has the design.
package approvals

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"slices"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/internal/approval"
)

// Node is the part of an authority that a Desk uses.
type Node interface {
	Now() time.Time
	Leads() bool
	CatchUp(context.Context) bool
	PublicURL() string
	Trust() *trust.File
	Identity(capability.TokenID) (*trust.Identity, error)
	// Holder verifies the root of a token, which must be registered and live.
	Holder(*capability.Token) (*Holder, error)
	// OpenCaveat opens a caveat id with the key of the authority's discharger.
	OpenCaveat(id []byte) (*minter.OpenedCaveat, error)
	// Judge asks the policy about a discharge.
	Judge(ctx context.Context, token capability.TokenID, condition, group string, ttl time.Duration) (*policy.Verdict, error)
	// Propose commits a command, and returns its result. It first takes cost bytes from the allowance
	// of the actor's token. cost is 0 only for the node, and for an operator's permission.
	Propose(ctx context.Context, h state.Header, body any, cost int) (any, error)
}

// Holder is a verified token.
type Holder struct {
	Token   *capability.Token
	Record  *state.TokenRecord
	Actor   state.Actor
	Key     *capability.RootKey // that minted it
	Budgets []state.OwnedBudget // in its issued prefix
}

// Desk handles approvals. It is safe for concurrent use.
type Desk struct {
	node  Node
	state *state.Machine
	asked chan struct{} // wakes Run

	waiting, undelivered atomic.Int64 // see Counts
}

// New returns a Desk.
func New(n Node, m *state.Machine) *Desk {
	return &Desk{node: n, state: m, asked: make(chan struct{}, 1)}
}

func (d *Desk) now() int64 { return d.node.Now().UnixMilli() }

func digest(parts ...any) state.Digest {
	b, _ := json.Marshal(parts) // of strings, numbers and lists
	return sha256.Sum256(b)
}

// parsed reads a condition that was checked when its token was issued.
func parsed(condition string) approval.Condition {
	c, _ := approval.Parse(condition)
	return c
}

// ruleOf returns the digest of a group's entry in the trust file. p may be nil.
func ruleOf(p *trust.Approvers) state.Digest {
	if p == nil {
		return digest()
	}
	return digest(p.Groups, p.Subjects, p.Need)
}

// checkRule fails a record whose approvers have changed, since its votes may no longer count.
func (d *Desk) checkRule(r *state.ApprovalRecord) {
	if (r.Status == api.ApprovalPending || r.Status == api.ApprovalApproved) && r.Rule != ruleOf(d.node.Trust().Approvers[parsed(r.Condition).Group]) {
		r.Status = api.ApprovalFailed
	}
}

var errNotFound = &api.Error{Code: api.CodeNotFound, Detail: "no such request for approval: it ended long ago, or it is for other people"}

func (d *Desk) record(id capability.TokenID) (*state.ApprovalRecord, []byte, error) {
	r, details, err := d.state.Approval(id, d.now())
	if capability.CodeOf(err) == api.CodeNotFound {
		return nil, nil, errNotFound
	} else if err == nil {
		d.checkRule(r)
	}
	return r, details, err
}

// records returns the records of a task. The zero task stands for all.
func (d *Desk) records(task capability.TokenID) ([]*state.ApprovalRecord, error) {
	all, err := d.state.Approvals(task, d.now())
	for _, r := range all {
		d.checkRule(r)
	}
	return all, err
}

// pending returns the requests that wait for a decision, oldest first.
func (d *Desk) pending() ([]*state.ApprovalRecord, error) {
	all, err := d.records(capability.TokenID{})
	return slices.DeleteFunc(all, func(r *state.ApprovalRecord) bool { return r.Status != api.ApprovalPending }), err
}

func (d *Desk) status(r *state.ApprovalRecord) api.ApprovalStatus {
	s := api.ApprovalStatus{
		ID: r.ID, Status: r.Status, Group: parsed(r.Condition).Group, Need: r.Need, Calls: r.Calls,
		Task: r.Status == api.ApprovalApproved && r.Calls == 0, Expires: time.UnixMilli(r.Ends).UTC(),
	}
	if r.Status != api.ApprovalDenied {
		s.Have = len(r.Votes)
	}
	if base := d.node.PublicURL(); base != "" {
		s.URL = base + "/approvals/" + r.ID.String()
	}
	return s
}

// lookEvery bounds the work of a waiting call, however often the state changes.
const lookEvery = 100 * time.Millisecond

// Await returns the status of a request when it is no longer pending, after wait, or when ctx
// ends. Errors: api.CodeNotFound, capability.CodeUnavailable.
func (d *Desk) Await(ctx context.Context, id capability.TokenID, wait time.Duration) (*api.ApprovalStatus, error) {
	if !d.node.Leads() && !d.node.CatchUp(ctx) {
		return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "the node cannot catch up with its cluster"}
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for {
		changed := d.state.Changed()
		r, _, err := d.record(id)
		if err != nil {
			return nil, err
		}
		if s := d.status(r); s.Status != api.ApprovalPending || ctx.Err() != nil {
			return &s, nil
		}
		rested := time.After(lookEvery)
		select {
		case <-changed:
			<-rested
		case <-time.After(time.Second): // the request may expire
		case <-ctx.Done():
		}
	}
}
