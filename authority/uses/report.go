package uses

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
)

const (
	// A row whose time is further from the node's clock gets the node's time.
	maxAge   = time.Hour
	maxAhead = 5 * time.Second

	keeperWait = 2 * time.Second // for another keeper's answer
	keeperRest = 5 * time.Second // a silent keeper gets no rows that another node can take
)

var (
	errSpace  = &api.Error{Code: api.CodeOverloaded, Detail: "the authority is short of disk space, and takes no use reports", Hint: "free some space in its data directory"}
	errBehind = &api.Error{Code: capability.CodeUnavailable, Detail: "the node cannot catch up with the cluster"}
	errClosed = errors.New("uses: the node is stopping")
)

func invalid(detail string) error { return &api.Error{Code: api.CodeInvalid, Detail: detail} }

var decoder = sync.OnceValue(func() cbor.DecMode {
	d, _ := cbor.DecOptions{ // the options are valid
		MaxArrayElements: report.MaxRows, MaxMapPairs: 32, MaxNestedLevels: 4, DupMapKey: cbor.DupMapKeyEnforcedAPF,
		IndefLength: cbor.IndefLengthForbidden, TagsMd: cbor.TagsForbidden, ExtraReturnErrors: cbor.ExtraDecErrorUnknownField,
	}.DecMode()
	return d
})

// Decode reads the body of a report. Errors: api.CodeInvalid.
func Decode(body []byte) (*report.Batch, error) {
	b := new(report.Batch)
	if len(body) > report.MaxBytes || decoder().Unmarshal(body, b) != nil || b.Format != report.Format {
		return nil, invalid(fmt.Sprintf("the body is not a batch of format %d with at most %d rows", report.Format, report.MaxRows))
	}
	return b, nil
}

// Report stores a batch from a service of an audience. It returns nil when each row is at one of its
// keepers, or was refused for its token's audience. Repeating a batch is harmless. Errors:
// api.CodeOverloaded near a full disk, capability.CodeUnavailable.
func (k *Keeper) Report(ctx context.Context, service, audience string, b *report.Batch) error {
	rows, err := k.resolve(ctx, service, audience, b)
	if err != nil {
		return err
	}
	voters, bySubject := k.voters(), make(map[string][]string)
	taken := make([]bool, len(rows))
	rounds := min(2, len(voters))
	for round := range rounds {
		parcels := make(map[destination][]int)
		for i := range rows {
			name := cmp.Or(rows[i].Subject, service)
			if bySubject[name] == nil {
				bySubject[name] = keepers(voters, name)
			}
			to := destination{bySubject[name][round], !taken[i]}
			parcels[to] = append(parcels[to], i)
		}
		var wg sync.WaitGroup
		failures := make(chan error, len(parcels))
		for to, numbers := range parcels {
			if lastChance := to.first && round == rounds-1; lastChance || !k.link(to.node, peers.MethodKeepUses).resting.Load() {
				wg.Go(func() { failures <- k.deliver(ctx, to, rows, numbers, taken) })
			}
		}
		wg.Wait()
		for range len(failures) {
			err = errors.Join(err, <-failures)
		}
	}
	switch {
	case !slices.Contains(taken, false):
		return nil
	case errors.Is(err, errSpace):
		return errSpace
	}
	return &api.Error{Code: capability.CodeUnavailable, Detail: "no keeper took some of the rows", Err: err}
}

// token has the registry's facts about a token.
type token struct {
	audience, subject, agent, issuer, line, owner string
	grant                                         capability.TokenID
	holder, derived                               bool
	tail                                          capability.BranchID
	budgets                                       []state.OwnedBudget // of its grant
}

// spent returns the largest part of a budget that accepted calls took, in millionths. Only the outermost
// budget of a unit counts: a holder may add a small one for a short task.
func (t *token) spent(u *api.Use) uint32 {
	part := func(unit string, amount uint64) float64 {
		for _, b := range t.budgets {
			if b.Unit == unit {
				return min(1, float64(amount)/float64(max(1, b.Limit)))
			}
		}
		return 0
	}
	return uint32(math.Round(1e6 * max(part("", u.Count), part(u.Unit, u.Cost))))
}

// token returns nil for an unknown token. It remembers a token for a while after the registry has
// dropped it.
func (k *Keeper) token(id capability.TokenID) (*token, error) {
	k.tokensMu.Lock()
	defer k.tokensMu.Unlock()
	if t := k.tokens.get(id); t != nil {
		return t, nil
	}
	if _, _, ok := k.cfg.Registry.Registered(id); !ok {
		return nil, nil
	}
	r, err := k.cfg.Registry.Token(id)
	if r == nil {
		return nil, cmp.Or(err, error(errBehind)) // memory is a moment ahead of the state's file
	}
	t := &token{audience: r.Audience, subject: r.Subject, owner: r.Owner, grant: k.cfg.Registry.Origin(id).Grant, holder: len(r.Holders) > 0}
	t.derived, t.tail = len(r.Actors) > 0, r.Tail
	w := r.Watched()
	t.agent, t.issuer, t.line = w.Agent, w.Issuer, r.Line
	if t.budgets, err = k.agentBudgets(r); err != nil {
		return nil, err
	}
	k.tokens.put(id, t)
	return t, nil
}

// agentBudgets returns a token's budgets, without those that a run has made for a subagent. A subagent
// is meant to spend these.
func (k *Keeper) agentBudgets(r *state.TokenRecord) ([]state.OwnedBudget, error) {
	budgets := slices.Clone(r.Budgets)
	for len(budgets) > 0 && r.Line != "" && r.Parent != nil {
		parent, err := k.cfg.Registry.Token(r.Parent.Token)
		if parent == nil {
			return budgets, err
		}
		g, added := parent.AsGrant(), r.Parent.Branches[slices.Index(r.Parent.Branches, parent.Tail)+1:]
		budgets = slices.DeleteFunc(budgets, func(b state.OwnedBudget) bool {
			return b.Owner == parent.ID && g != nil && (g.Depth > 1 || g.Depth == 1 && slices.Contains(added, b.Branch))
		})
		r = parent
	}
	return budgets, nil
}

// The id of a row is a hash that names its batch, and its number there, in hexadecimal digits.
const batchDigits, rowDigits = 24, 4

// resolve turns a service's rows into uses.
func (k *Keeper) resolve(ctx context.Context, service, audience string, b *report.Batch) ([]api.Use, error) {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %x %d", service, audience, b.Instance, b.Sequence))
	now := k.cfg.Now().UnixMilli()
	begin := func(number int, at int64, span, count uint32) api.Use {
		latest := now + maxAhead.Milliseconds()
		if at < now-maxAge.Milliseconds() || at > latest {
			at = now
		}
		return api.Use{
			ID:   hex.EncodeToString(append(sum[:batchDigits/2], byte(number>>8), byte(number))),
			Time: time.UnixMilli(at).UTC(), SpanMillis: min(span, uint32(latest-at)), Count: uint64(count), Service: service, Audience: audience,
		}
	}
	guest := k.cfg.Registry.IsGuest(service, audience)
	rows, caughtUp := make([]api.Use, 0, len(b.Rows)+1), false
	for i := range b.Rows {
		r := &b.Rows[i]
		t, err := k.token(r.Token)
		if t == nil && r.Token != (capability.TokenID{}) && !caughtUp {
			if caughtUp = k.cfg.CatchUp(ctx); !caughtUp {
				return nil, errBehind
			}
			t, err = k.token(r.Token)
		}
		if err != nil {
			return nil, err
		}
		if t != nil && t.audience != audience {
			// The other rows count: a forged token can make an honest guard send such a row.
			k.foreign.Add(1)
			continue
		}
		r.Clean()
		u := begin(i, b.Start+int64(r.Offset), r.Span, r.Count)
		u.Token, u.Branch, u.Holder, u.Proven = r.Token, r.Branch, r.Holder, r.Proven
		u.Action, u.Resource, u.Route, u.Code, u.Unit, u.Cost = r.Action, r.Resource, r.Route, r.Code, r.Unit, r.Cost
		u.Reference, u.Before, u.After, u.Arguments = r.Reference, r.Before, r.After, r.Arguments
		if r.Client != ([16]byte{}) {
			u.Client = report.Network(netip.AddrFrom16(r.Client))
		}
		if t != nil {
			u.Subject, u.Agent, u.Owner, u.Grant, u.Holder = t.subject, t.agent, t.owner, t.grant, t.holder || r.Holder
			u.Issuer, u.Line, u.Lent = t.issuer, t.line, guest || t.derived || !t.holder && r.Branch != t.tail
			switch capability.Code(u.Code) {
			case "":
				u.Spent = t.spent(&u)
			case capability.CodeRevoked:
				at := k.cfg.Registry.RevokedAt(r.Token, r.Branch)
				u.Undead = at != 0 && u.Time.Sub(time.UnixMilli(at)) > time.Minute
			}
		}
		rows = append(rows, u)
	}
	if b.Dropped > 0 {
		u := begin(report.MaxRows, b.Start, 0, b.Dropped)
		u.Code = api.UseDropped
		rows = append(rows, u)
	}
	return rows, nil
}

type destination struct {
	node  string
	first bool // no keeper has the rows yet
}

// deliver gives the rows with these numbers to a keeper, and marks them as taken.
func (k *Keeper) deliver(ctx context.Context, to destination, rows []api.Use, numbers []int, taken []bool) error {
	parcel := make([]api.Use, 0, min(len(numbers), blockRows))
	for part := range slices.Chunk(numbers, blockRows) {
		parcel = parcel[:0]
		for _, i := range part {
			parcel = append(parcel, rows[i])
		}
		if err := k.send(ctx, to, parcel); err != nil {
			return err
		}
		for _, i := range part {
			taken[i] = true
		}
	}
	return nil
}

// send sends one byte for first, and the rows. An answer that is not empty means a full disk.
func (k *Keeper) send(ctx context.Context, to destination, rows []api.Use) error {
	if to.node == k.cfg.Node {
		return k.keep(rows, to.first)
	}
	request := make([]byte, 1, 320*len(rows))
	if to.first {
		request[0] = 1
	}
	for i := range rows {
		request = appendRow(request, &rows[i])
	}
	short, cancel := context.WithTimeout(ctx, keeperWait)
	defer cancel()
	answer, err := k.call(short, to.node, peers.MethodKeepUses, request)
	if l := k.link(to.node, peers.MethodKeepUses); short.Err() != nil && ctx.Err() == nil && !l.resting.Swap(true) {
		time.AfterFunc(keeperRest, func() { l.resting.Store(false) })
	}
	if len(answer) > 0 {
		return errSpace
	}
	return err
}

func (k *Keeper) hearRows(_ context.Context, _ string, request []byte) ([]byte, error) {
	rows, err := readRows(request[min(1, len(request)):])
	if err != nil || len(rows) == 0 || len(rows) > blockRows || slices.ContainsFunc(rows, func(u api.Use) bool { return len(u.ID) != batchDigits+rowDigits }) {
		return nil, errDamaged
	}
	if err = k.keep(rows, request[0] == 1); errors.Is(err, errSpace) {
		return []byte{1}, nil
	}
	return nil, err
}

// rowSet has a bit for each row of a batch.
type rowSet [report.MaxRows/8 + 1]byte

func (s *rowSet) bit(u *api.Use) (*byte, byte) {
	n, _ := strconv.ParseUint(u.ID[batchDigits:], 16, 16)
	return &s[min(n, report.MaxRows)/8], 1 << (n % 8)
}

// seenOf returns the stored rows of a row's batch. The caller holds k.mu.
func (k *Keeper) seenOf(u *api.Use) *rowSet {
	batch := strings.Clone(u.ID[:batchDigits])
	seen := k.seen.get(batch)
	if seen == nil {
		seen = new(rowSet)
		k.seen.put(batch, seen)
	}
	return seen
}

// keep stores rows of one batch on this node, except those that it has. It changes rows.
func (k *Keeper) keep(rows []api.Use, first bool) error {
	free := k.free()
	if free < minFree {
		return errSpace
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return errClosed
	}
	seen := k.seenOf(&rows[0])
	rows = slices.DeleteFunc(rows, func(u api.Use) bool {
		at, bit := seen.bit(&u)
		return *at&bit != 0 || k.forgotten.has(&u)
	})
	if len(rows) == 0 {
		return nil
	}
	if err := k.store.add(rows, free); err != nil {
		return err
	}
	for i := range rows {
		k.totals.add(&rows[i])
		at, bit := seen.bit(&rows[i])
		if *at |= bit; first && rows[i].Code == api.UseDropped {
			k.dropped.Add(rows[i].Count)
		}
	}
	k.stored.Add(uint64(len(rows)))
	for _, f := range k.observers {
		f(rows, first)
	}
	return nil
}
