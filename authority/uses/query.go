package uses

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

const (
	scansAtOnce = 2
	replayRows  = 4096    // in a page of Replay
	answerBytes = 1 << 20 // a node ends its answer after this size
)

// Query selects uses. Zero fields select all.
type Query struct {
	Subject, Agent, Audience, Code string

	Text            string               // a part of the subject, agent, action, resource or route, or a reference
	Tokens          []capability.TokenID // tokens, or the highest grants above them
	Refused, Writes bool                 // only refusals; only writes
	Since, Until    time.Time            // both included

	Oldest bool   // oldest first instead of newest first
	Cursor string // Next of the previous page
	Limit  int    // 1 to 500; 0: 100
}

// position is the place of a row in the order of a query.
type position struct {
	millis int64
	id     string
}

func positionOf(u *api.Use) position { return position{u.Time.UnixMilli(), u.ID} }

func (q *Query) compare(a, b position) int {
	if !q.Oldest {
		a, b = b, a
	}
	return cmp.Or(cmp.Compare(a.millis, b.millis), strings.Compare(a.id, b.id))
}

// start returns the position after which the page begins.
func (q *Query) start() (position, error) {
	switch {
	case q.Cursor == "" && q.Oldest:
		return position{}, nil
	case q.Cursor == "":
		return position{millis: math.MaxInt64}, nil
	}
	text, id, _ := strings.Cut(q.Cursor, "-")
	millis, err := strconv.ParseInt(text, 10, 64)
	if err != nil || len(id) != batchDigits+rowDigits {
		return position{}, invalid("cursor: not one of this list's")
	}
	return position{millis, id}, nil
}

// List returns a page of uses from all nodes. A page may be short or empty and still have a next
// page. Errors: api.CodeInvalid; capability.CodeUnavailable if no node has answered.
func (k *Keeper) List(ctx context.Context, q Query) (*api.UseList, error) {
	if q.Limit = cmp.Or(q.Limit, state.DefaultPage); q.Limit < 0 || q.Limit > state.MaxPage {
		return nil, invalid(fmt.Sprintf("limit: 1 to %d", state.MaxPage))
	}
	return k.page(ctx, &q, nil)
}

// Replay calls f with all uses that q selects, oldest first, until f fails. It returns the nodes that
// did not answer.
func (k *Keeper) Replay(ctx context.Context, q Query, f func([]api.Use) error) (silent []string, err error) {
	q.Oldest = true
	return k.pages(ctx, q, nil, f)
}

func (k *Keeper) pages(ctx context.Context, q Query, silent []string, f func([]api.Use) error) ([]string, error) {
	for q.Limit = replayRows; ; {
		page, err := k.page(ctx, &q, silent)
		if err != nil {
			return silent, err
		}
		if silent, q.Cursor = page.Silent, page.Next; len(page.Uses) > 0 {
			err = f(page.Uses)
		}
		if err != nil || page.Next == "" {
			return silent, err
		}
	}
}

// page merges the answers of all nodes but those in skip.
func (k *Keeper) page(ctx context.Context, q *Query, skip []string) (*api.UseList, error) {
	if _, err := q.start(); err != nil {
		return nil, err
	}
	request, err := json.Marshal(q)
	if err != nil {
		return nil, invalid("since, until: out of range")
	}
	gone, err := k.readForgotten() // a node that was away may still have such rows
	if err != nil {
		return nil, err
	}
	answers, silent := k.askAll(ctx, peers.MethodListUses, request, skip)
	if len(answers) == 0 {
		return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "no node finished the search in time", Hint: "name a subject or a shorter period", Err: ctx.Err()}
	}
	var all []api.Use
	var ends []position // after each, a node has more rows
	for _, answer := range answers {
		rows, err := readRows(answer[min(1, len(answer)):])
		if err != nil {
			return nil, err
		}
		if all = append(all, rows...); len(rows) > 0 && answer[0] == 1 {
			ends = append(ends, positionOf(&rows[len(rows)-1]))
		}
	}
	slices.SortFunc(all, func(a, b api.Use) int { return q.compare(positionOf(&a), positionOf(&b)) })
	list, seen := &api.UseList{Uses: []api.Use{}, Silent: silent}, make(map[string]bool)
	for i := range all {
		u := &all[i]
		if !seen[u.ID] && !gone.has(u) {
			seen[u.ID], list.Uses = true, append(list.Uses, *u)
		}
		if at := positionOf(u); slices.Contains(ends, at) || len(list.Uses) == q.Limit && at != positionOf(&all[len(all)-1]) {
			list.Next = fmt.Sprintf("%d-%s", at.millis, at.id)
			break
		}
	}
	return list, nil
}

// search is a query at one node.
type search struct {
	Query
	after  position
	times  period // that can still reach the page
	marks  *marks // nil: any
	tokens map[capability.TokenID]bool
	hits   []hit
}

type hit struct {
	position
	row []byte
}

func (k *Keeper) newSearch(request []byte) (s *search, err error) {
	s = &search{tokens: make(map[capability.TokenID]bool)}
	if json.Unmarshal(request, &s.Query) != nil || s.Limit < 1 || s.Limit > replayRows {
		return nil, invalid("not a query")
	}
	if s.after, err = s.start(); err != nil {
		return nil, err
	}
	s.times = period{max(s.Since.UnixMilli(), k.cfg.Now().Add(-k.cfg.Keep).UnixMilli()), math.MaxInt64}
	if !s.Until.IsZero() {
		s.times.last = s.Until.UnixMilli()
	}
	if s.Oldest {
		s.times.first = max(s.times.first, s.after.millis)
	} else {
		s.times.last = min(s.times.last, s.after.millis)
	}
	if len(s.Tokens) > 0 || s.Subject != "" {
		s.marks = new(marks)
	}
	for _, id := range s.Tokens {
		s.tokens[id] = true
		s.marks.add(markOf(id[:]))
	}
	if len(s.Tokens) == 0 && s.Subject != "" {
		s.marks.add(markOf(s.Subject))
	}
	return s, nil
}

func (s *search) selects(u *api.Use) bool {
	is := func(want, got string) bool { return want == "" || want == got }
	in := func(text string) bool { return strings.Contains(text, s.Text) }
	at := positionOf(u)
	return is(s.Subject, u.Subject) && is(s.Agent, u.Agent) && is(s.Audience, u.Audience) && is(s.Code, u.Code) &&
		(!s.Refused || u.Refused()) && (!s.Writes || isWrite(u)) && (len(s.tokens) == 0 || s.tokens[u.Token] || s.tokens[u.Grant]) &&
		s.times.overlaps(period{at.millis, at.millis}) && s.compare(s.after, at) < 0 &&
		(in(u.Subject) || in(u.Agent) || in(u.Action) || in(u.Resource) || in(u.Route) || u.Reference == s.Text)
}

// reads reports whether files of a kind can have rows for the search.
func (s *search) reads(k kind) bool {
	return k == kindNameless || s.Code != api.UseDropped && (k == kindRefusals || !s.Refused && s.Code == "" && (k == kindWrites || !s.Writes))
}

// trim keeps one hit more than a page. Rows beyond that one no longer matter.
func (s *search) trim() {
	slices.SortFunc(s.hits, func(a, b hit) int { return s.compare(a.position, b.position) })
	if len(s.hits) <= s.Limit {
		return
	}
	if s.hits = s.hits[:s.Limit+1]; s.Oldest {
		s.times.last = s.hits[s.Limit].millis
	} else {
		s.times.first = s.hits[s.Limit].millis
	}
}

// hearQuery answers with one byte that says whether there is more, and this node's first rows.
func (k *Keeper) hearQuery(ctx context.Context, _ string, request []byte) ([]byte, error) {
	s, err := k.newSearch(request)
	if err != nil {
		return nil, err
	}
	files := k.store.find(s.times, s.marks)
	slices.SortFunc(files, func(a, b candidate) int {
		if s.Oldest {
			return cmp.Compare(a.first, b.first)
		}
		return cmp.Compare(b.last, a.last)
	})
	for _, c := range files {
		if c.overlaps(s.times) && s.reads(c.kind) {
			if err := k.scan(ctx, s, c.file); err != nil {
				return nil, err
			}
		}
	}
	s.trim()
	answer := []byte{0}
	for i, h := range s.hits {
		if i == s.Limit || len(answer) > answerBytes {
			answer[0] = 1
			break
		}
		answer = append(answer, h.row...)
	}
	return answer, nil
}

// scan searches one file. Queries take turns by files, so a long one does not shut out the others.
func (k *Keeper) scan(ctx context.Context, s *search, f *file) error {
	select {
	case k.scans <- struct{}{}:
		defer func() { <-k.scans }()
	case <-ctx.Done():
		return ctx.Err()
	}
	blocks, err := k.store.read(f)
	if !s.Oldest {
		slices.Reverse(blocks)
	}
	for _, b := range blocks {
		if err != nil || !b.period().overlaps(s.times) || !b.mayHave(s.marks) {
			continue
		}
		err = cmp.Or(ctx.Err(), k.store.each(b, func(u *api.Use, row []byte) {
			if s.selects(u) {
				s.hits = append(s.hits, hit{position{u.Time.UnixMilli(), strings.Clone(u.ID)}, bytes.Clone(row)})
			}
		}))
		if len(s.hits) > s.Limit+s.Limit/4 {
			s.trim()
		}
	}
	return err
}
