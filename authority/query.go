package authority

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"slices"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/auditread"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
)

func encodeCursor(key string) string { return base64.RawURLEncoding.EncodeToString([]byte(key)) }

func decodeCursor(cursor string) (string, error) {
	b, err := base64.RawURLEncoding.Strict().DecodeString(cursor)
	if err != nil || len(b) > 512 {
		return "", invalid("cursor: not one of this list's")
	}
	return string(b), nil
}

// Token returns the registry's information about a token.
func (a *Authority) Token(ctx context.Context, id capability.TokenID) (*api.TokenInfo, error) {
	r, err := a.machine.Token(id)
	if err != nil {
		return nil, serviceError(err)
	}
	if r == nil {
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such token, or it ended long ago"}
	}
	info, err := a.tokenInfo(r)
	if err != nil {
		return nil, serviceError(err)
	}
	if info.Budgets, err = a.machine.Budgets(id); err != nil {
		return nil, serviceError(err)
	}
	return info, nil
}

func (a *Authority) tokenInfo(r *state.TokenRecord) (*api.TokenInfo, error) {
	info := &api.TokenInfo{
		ID: r.ID, Audience: r.Audience, Subject: r.Subject, Owner: r.Owner, Purpose: r.Purpose, Auditor: r.Auditor,
		IssuedBy: r.IssuedBy, Issued: r.ID.Time(), NotAfter: time.UnixMilli(r.NotAfter).UTC(), Epoch: r.Epoch, Generation: r.Generation,
		Caveats: []string{}, Branch: r.Tail, Actors: r.Actors, Revoked: a.machine.IsRevoked(r.ID, []capability.BranchID{r.Tail}) || a.holdersRevoked(r),
	}
	if r.Parent != nil {
		info.Parent = &r.Parent.Token
	}
	info.Address, info.Act = r.Address, r.Agents
	if len(r.Decision) > 0 {
		var v policy.Verdict
		if err := json.Unmarshal(r.Decision, &v); err != nil {
			return nil, err
		}
		info.Decision, info.PolicyVersion = v.ID(), v.Version
	}
	if len(r.Agent) > 0 {
		info.Agent = new(api.Agent)
		if err := json.Unmarshal(r.Agent, info.Agent); err != nil {
			return nil, err
		}
	}
	key, _ := a.keys.Key(r.Audience, r.Epoch, r.Generation)
	if key == nil {
		key = a.nobody // only to read the token
	}
	t, err := minter.Remint(key, r.Unsigned)
	if err != nil {
		return nil, err
	}
	if t.Branch() != r.Tail && r.NotAfter > a.now() {
		info.Revoked = true // the key that minted it has ended, for example after a restore
	}
	in, err := t.Inspect()
	if err != nil {
		return nil, err
	}
	if g := r.AsGrant(); g != nil {
		info.Grant = &api.GrantInfo{Audiences: g.Audiences, Run: g.Depth > 0, Single: g.Single}
	}
	for _, c := range in.Caveats {
		if c.ThirdParty {
			info.Caveats = append(info.Caveats, "third-party "+c.Location)
		} else {
			info.Caveats = append(info.Caveats, c.Condition)
		}
	}
	return info, nil
}

// holdersRevoked reports whether all keys that a token is bound to are revoked.
func (a *Authority) holdersRevoked(r *state.TokenRecord) bool {
	return len(r.Holders) > 0 && !slices.ContainsFunc(r.Holders, func(h string) bool {
		k, err := capability.ParseHolderKey(h)
		return err == nil && !a.machine.Revocations().Holder(k)
	})
}

// TokenQuery selects tokens; empty fields select all.
type TokenQuery struct {
	Audience, Subject, Owner string
	Grants                   bool   // only grants and run grants
	Cursor                   string // TokenList.Next of the previous page
	Limit                    int    // 1 to 500; 0: 100
}

// Tokens lists tokens, newest first. A page may be short or empty and still have a next page.
func (a *Authority) Tokens(ctx context.Context, q TokenQuery) (*api.TokenList, error) {
	limit, err := state.PageSize(q.Limit)
	if err != nil {
		return nil, err
	}
	var cursor capability.TokenID
	if q.Cursor != "" {
		if cursor, err = capability.ParseTokenID(q.Cursor); err != nil {
			return nil, invalid("cursor: not one of this list's")
		}
	}
	list := &api.TokenList{AsOf: a.machine.AppliedIndex()}
	page, next, err := a.machine.Tokens(state.TokenQuery{Audience: q.Audience, Subject: q.Subject, Owner: q.Owner, Grants: q.Grants}, cursor, limit)
	if err != nil {
		return nil, serviceError(err)
	}
	list.Tokens = make([]api.TokenInfo, len(page))
	for i, r := range page {
		info, err := a.tokenInfo(r)
		if err != nil {
			return nil, serviceError(err)
		}
		list.Tokens[i] = *info
	}
	if next != (capability.TokenID{}) {
		list.Next = next.String()
	}
	return list, nil
}

// Audit returns the reader of the node's audit log.
func (a *Authority) Audit() *auditread.Reader { return a.audit }

// Status returns the node's status.
func (a *Authority) Status() *api.Status {
	counts, cluster, raft := a.machine.Counts(), a.machine.Cluster(), a.store.Status()
	epoch := uint32(0)
	for _, e := range a.machine.Epochs() {
		if e.MintsFrom <= a.now() && !e.Revoked {
			epoch = e.Epoch
		}
	}
	return &api.Status{
		Node: a.cfg.NodeID, Cluster: cluster.ID, Version: a.cfg.Version, Incarnation: cluster.Incarnation,
		Leader: raft.Ready, Term: raft.Term, Applied: a.machine.AppliedIndex(),
		Tokens: counts.Tokens, Revocations: counts.Revocations, Services: counts.Services,
		Epoch: epoch, AuditSize: counts.Audit, Started: a.started.UTC(),
	}
}

// Ready returns nil if the node can serve. Otherwise the error gives the reason.
func (a *Authority) Ready(ctx context.Context) error {
	raft := a.store.Status()
	switch {
	case raft.Err != nil:
		return &api.Error{Code: capability.CodeUnavailable, Detail: "the node has failed", Err: raft.Err}
	case raft.DiskFull:
		return &api.Error{Code: api.CodeDiskFull, Detail: "the disk is full"}
	case a.proposer.Space() < propose.SpaceAll:
		return &api.Error{Code: api.CodeDiskFull, Detail: "short of disk space"}
	case !a.fresh.Fresh():
		return &api.Error{Code: capability.CodeStaleRevocations, Detail: "no quorum has confirmed this node's state within the bound"}
	case !raft.Ready && raft.Leader == "":
		return &api.Error{Code: api.CodeNotLeader, Detail: "the cluster has no leader"}
	}
	return nil
}

// Metrics is a snapshot of the node's numbers for monitoring.
type Metrics struct {
	Applied, CommitIndex, Term           uint64
	LastIndex, LastTerm                  uint64 // of the log's last entry
	Leader, DiskFull                     bool
	Tokens, Revocations, Services        int
	Leases, Budgets                      int
	AuditSize                            int64
	Streams                              int // feeds open
	Pings, Pongs, ReadIndexes            uint64
	QueueRevoke, QueueLease, QueueIssue  int // waiting for the proposer
	Proposals, ProposedEntries, Refusals uint64
	Age                                  time.Duration     // since the start of the quorum read that last confirmed this node's state
	FreeBytes                            uint64            // on the data directory's file system; 0 if unknown
	Failed                               bool              // the node met an error that it cannot recover from
	Attestations                         map[string]uint64 // "accepted", or the reason of a refusal
	Policy                               policy.Counts
}

// Metrics returns the node's numbers.
func (a *Authority) Metrics() Metrics {
	counts, raft, p := a.machine.Counts(), a.store.Status(), a.proposer.Counts()
	free, _ := a.cfg.Free()
	return Metrics{
		Age: a.fresh.Age(), FreeBytes: free, Failed: raft.Err != nil,
		Applied: a.machine.AppliedIndex(), CommitIndex: raft.CommitIndex, Term: raft.Term, LastIndex: raft.LastIndex, LastTerm: raft.LastTerm, Leader: raft.Ready, DiskFull: raft.DiskFull,
		Tokens: counts.Tokens, Revocations: counts.Revocations, Services: counts.Services, Leases: counts.Leases, Budgets: counts.Budgets,
		AuditSize: counts.Audit, Streams: a.feeds.count(),
		Pings: a.feeds.pings.Load(), Pongs: a.feeds.pongs.Load(), ReadIndexes: a.fresh.Count(),
		QueueRevoke: p.Waiting[propose.LaneRevoke], QueueLease: p.Waiting[propose.LaneLease], QueueIssue: p.Waiting[propose.LaneIssue],
		Proposals: p.Proposals, ProposedEntries: p.Entries, Refusals: p.Refusals,
		Attestations: a.attestation.outcomes(), Policy: a.policy.Counts(),
	}
}
