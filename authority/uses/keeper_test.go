package uses

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
)

// rig is a cluster of keepers. Its registry has the tokens of tokenOf.
type rig struct {
	testing.TB
	nodes     map[string]*Keeper
	silent    map[string]bool
	forgotten []state.Forgotten
	sequence  uint64
}

// tokenOf returns a token of the subject sN.
func tokenOf(n int) capability.TokenID { return capability.TokenID{1, byte(n)} }

func (r *rig) Registered(id capability.TokenID) (capability.BranchID, int64, bool) {
	return capability.BranchID{}, 0, id[0] == 1
}

func (r *rig) Token(id capability.TokenID) (*state.TokenRecord, error) {
	return &state.TokenRecord{Audience: "corp", Subject: fmt.Sprint("s", id[1])}, nil
}

func (r *rig) Origin(capability.TokenID) state.Origin    { return state.Origin{} }
func (r *rig) ForgottenUses() ([]state.Forgotten, error) { return r.forgotten, nil }

func (r *rig) IsGuest(string, string) bool { return false }

func (r *rig) RevokedAt(capability.TokenID, capability.BranchID) int64 { return 0 }

func newRig(tb testing.TB, maxBytes int64, names ...string) *rig {
	r := &rig{TB: tb, nodes: make(map[string]*Keeper), silent: make(map[string]bool)}
	all := func() []string { return names }
	for _, name := range names {
		r.open(Config{
			Dir: tb.TempDir(), MaxBytes: maxBytes, Node: name, Registry: r, Voters: all, Members: all, Now: time.Now, Settled: time.Now,
			CatchUp: func(context.Context) bool { return true }, Free: func() (uint64, error) { return 1 << 40, nil }, Logger: slog.New(slog.DiscardHandler),
			Call: func(ctx context.Context, node string, method byte, request []byte) ([]byte, error) {
				if r.silent[node] {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return r.nodes[node].Handlers()[method](ctx, name, request)
			},
		})
	}
	return r
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) open(cfg Config) *Keeper {
	k, err := Open(cfg)
	r.must(err)
	r.nodes[cfg.Node] = k
	return k
}

func (r *rig) batch(rows ...report.Row) *report.Batch {
	r.sequence++
	return &report.Batch{Format: report.Format, Sequence: r.sequence, Start: time.Now().UnixMilli(), Rows: rows}
}

func (r *rig) report(service string, rows ...report.Row) {
	r.Helper()
	r.must(r.nodes["n1"].Report(r.Context(), service, "corp", r.batch(rows...)))
}

// resources returns the resources of the uses that q selects, oldest first.
func (r *rig) resources(q Query) (all []string) {
	_, err := r.nodes["n1"].Replay(r.Context(), q, func(rows []api.Use) error {
		for _, u := range rows {
			all = append(all, u.Resource)
		}
		return nil
	})
	r.must(err)
	return all
}

func (r *rig) want(q Query, resources string) {
	r.Helper()
	if got := strings.Join(r.resources(q), " "); got != resources {
		r.Errorf("%+v: %.200q, want %.200q", q, got, resources)
	}
}

func TestEachRowIsKeptTwiceAndListedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 1<<20, "n1", "n2", "n3")
		for name, k := range r.nodes {
			k.Observe(func(rows []api.Use, first bool) {
				for _, u := range rows {
					if at := slices.Index(k.Keepers(u.Subject), name); at < 0 || first != (at == 0) {
						t.Errorf("%s got a row of %s, first: %v", name, u.Subject, first)
					}
				}
			})
		}
		var want []string
		for range 4 {
			b := r.batch()
			for i := range 600 { // so large that nodes cut their answers
				want = append(want, fmt.Sprint(len(want)))
				b.Rows = append(b.Rows, report.Row{Token: tokenOf(i), Resource: want[len(want)-1], Offset: uint32(i / 7), Arguments: strings.Repeat("x", 1000)})
			}
			r.must(errors.Join(r.nodes["n1"].Report(t.Context(), "files", "corp", b), r.nodes["n2"].Report(t.Context(), "files", "corp", b)))
			time.Sleep(time.Second)
		}
		if n := r.nodes["n1"].Metrics().Stored + r.nodes["n2"].Metrics().Stored + r.nodes["n3"].Metrics().Stored; int(n) != 2*len(want) {
			t.Errorf("%d rows stored", n)
		}
		r.want(Query{}, strings.Join(want, " "))
		r.silent["n3"] = true
		for q := (Query{Limit: 333}); len(want) > 0; {
			page, err := r.nodes["n2"].List(t.Context(), q)
			r.must(err)
			for _, u := range page.Uses {
				if u.Resource != want[len(want)-1] {
					t.Fatalf("got %s, want %s", u.Resource, want[len(want)-1])
				}
				want = want[:len(want)-1]
			}
			if q.Cursor = page.Next; (q.Cursor == "") != (len(want) == 0) || !slices.Equal(page.Silent, []string{"n3"}) {
				t.Fatalf("next %q, silent %v, %d left", page.Next, page.Silent, len(want))
			}
		}
	})
}

func TestSilentKeepers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, n, firsts := newRig(t, 0, "n1", "n2", "n3"), 0, 0
		for !slices.Equal(r.nodes["n1"].Keepers(fmt.Sprint("s", n)), []string{"n2", "n3"}) {
			n++
		}
		r.nodes["n3"].Observe(func(_ []api.Use, first bool) {
			if first {
				firsts++
			}
		})
		r.silent["n2"] = true
		began, row := time.Now(), report.Row{Token: tokenOf(n)}
		r.report("files", row)
		if r.report("files", row); firsts != 2 || time.Since(began) != keeperWait {
			t.Errorf("the second keeper was first %d times, after %v", firsts, time.Since(began))
		}
		r.silent["n3"] = true
		if err := r.nodes["n1"].Report(t.Context(), "files", "corp", r.batch(row)); !errors.Is(err, capability.CodeUnavailable) {
			t.Errorf("without a keeper: %v", err)
		}
	})
}

func TestQueriesRestartsAndExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 0, "n1")
		r.report("files", report.Row{Token: tokenOf(1), Resource: "old", Offset: 1 << 31}) // the service's clock is wrong
		time.Sleep(20 * 24 * time.Hour)
		r.report("files", report.Row{Token: tokenOf(1), Resource: "write", After: "v"}, report.Row{Token: tokenOf(2), Resource: "read"},
			report.Row{Token: tokenOf(2), Resource: "no", Code: "c", Reference: "REF"}, report.Row{Resource: "stranger", Code: "d"})
		r.report("files", report.Row{Token: tokenOf(2), Resource: "torn"})
		k := r.nodes["n1"]
		r.must(os.Truncate(k.store.path(k.store.files[1]), k.store.files[1].size-1))
		k = r.open(k.cfg)
		r.report("files", report.Row{Token: tokenOf(2), Resource: "later", Offset: 1})
		r.want(Query{Subject: "s1"}, "old write")
		r.want(Query{Tokens: []capability.TokenID{tokenOf(2)}}, "read no later")
		r.want(Query{Refused: true}, "no stranger")
		r.want(Query{Writes: true}, "write")
		r.want(Query{Code: "c"}, "no")
		r.want(Query{Text: "REF"}, "no")
		r.want(Query{Text: "ate"}, "later")
		r.want(Query{Audience: "other"}, "")
		r.want(Query{Subject: "s1", Since: time.Now()}, "write")
		r.want(Query{Until: time.Now().Add(-time.Hour)}, "old")
		for _, left := range []int{5, 0} {
			time.Sleep(16 * 24 * time.Hour)
			r.want(Query{Text: "old"}, "")
			r.must(k.sweep(t.Context()))
			if files, _ := os.ReadDir(k.cfg.Dir); len(files) != left {
				t.Errorf("%d files, want %d", len(files), left)
			}
		}
	})
}

func TestForgottenRowsLeaveTheFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 0, "n1", "n2")
		r.report("files", report.Row{Token: tokenOf(1), Resource: "private"}, report.Row{Token: tokenOf(2), Resource: "other"},
			report.Row{Token: tokenOf(1), Resource: "private", Code: "c"})
		late := r.batch(report.Row{Token: tokenOf(1), Resource: "late"})
		r.forgotten, r.silent["n2"] = []state.Forgotten{{Subject: "s1", Until: time.Now().UnixMilli()}}, true
		if pending := r.nodes["n1"].Erase(t.Context()); !slices.Equal(pending, []string{"n2"}) {
			t.Errorf("pending: %v", pending)
		}
		r.silent["n2"] = false
		r.want(Query{}, "other")
		r.must(r.open(r.nodes["n2"].cfg).sweep(t.Context()))
		r.must(r.nodes["n1"].Report(t.Context(), "files", "corp", late))
		r.report("files", report.Row{Token: tokenOf(1), Resource: "new"})
		r.forgotten = nil // now no query hides the rows
		r.want(Query{}, "other new")
	})
}

func TestLastHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 0, "n1", "n2")
		want := func(text string) {
			t.Helper()
			if got := r.nodes["n1"].LastHour(t.Context(), []Worker{{Subject: "s1"}, {"s1", "other"}}); fmt.Sprint(got.Lines, got.Silent, got.Partial) != text {
				t.Errorf("%+v, want %s", got, text)
			}
		}
		row := report.Row{Token: tokenOf(1), Action: "read", Resource: "a", Count: 2}
		r.report("files", slices.Repeat([]report.Row{row}, 600)...)
		time.Sleep(30 * time.Minute)
		r.silent["n2"] = true
		b := r.batch(row, report.Row{Token: row.Token, Action: "read", Resource: "b", Count: 3, Code: "no", Offset: 1},
			report.Row{Token: row.Token, Resource: "waits", Count: 2, Code: "approval_required", Offset: 2})
		r.must(r.nodes["n1"].Report(t.Context(), "files", "corp", b))
		want("[{1205 3 read b} {0 0 }] [n2] false")
		r.silent["n2"] = false
		r.want(Query{Refused: true}, "b")
		r.want(Query{Code: "approval_required"}, "waits")
		k := r.open(r.nodes["n1"].cfg)
		want("[{1200 0 read a} {0 0 }] [] true")
		r.must(k.sweep(t.Context()))
		want("[{1205 3 read b} {0 0 }] [] false")
		r.must(k.Report(t.Context(), "files", "corp", b))
		time.Sleep(31 * time.Minute)
		want("[{5 3 read b} {0 0 }] [] false")
		r.forgotten = []state.Forgotten{{Subject: "s1", Until: time.Now().UnixMilli()}}
		k.Erase(t.Context())
		want("[{0 0 } {0 0 }] [] false")
	})
}

func TestFloodPushesOutOnlyItsOwnRows(t *testing.T) {
	const most = 1 << 20
	r := newRig(t, most, "n1")
	r.report("honest", report.Row{Token: tokenOf(1), Resource: "read"}, report.Row{Token: tokenOf(1), Resource: "refusal", Code: "c"})
	r.report("flood", report.Row{Token: tokenOf(2), Resource: "write", After: "v"}, report.Row{Token: tokenOf(2), Resource: "lost"})
	rows := make([]report.Row, 1000)
	for range 50 {
		for i := range rows {
			rows[i] = report.Row{Token: tokenOf(3), Resource: rand.Text() + rand.Text(), Code: "c"[:i%2]}
		}
		r.report("flood", rows...)
	}
	r.want(Query{Subject: "s1"}, "read refusal")
	r.want(Query{Subject: "s2"}, "write")
	if n := r.open(r.nodes["n1"].cfg).Metrics().Bytes; n > most || n < most*3/4 {
		t.Errorf("%d bytes", n)
	}
}

// A row cannot name a subject, so the service makes up tokens.
func TestServiceReportsAMillionSubjects(t *testing.T) {
	r := newRig(t, 1<<20, "n1")
	r.report("honest", report.Row{Token: tokenOf(1), Resource: "read"})
	k := r.nodes["n1"]
	k.Observe(func(rows []api.Use, _ bool) {
		if rows[0].Subject != "" {
			t.Errorf("detectors get the subject %s", rows[0].Subject)
		}
	})
	rows := make([]report.Row, 4000)
	for b := range 250 {
		for i := range rows {
			rows[i].Token = capability.TokenID{2, byte(b), byte(i), byte(i >> 8)}
		}
		r.report("liar", rows...)
	}
	if r.want(Query{Subject: "s1"}, "read"); len(k.tokens.young) != 1 || k.Metrics().Bytes > 1<<20 {
		t.Errorf("%d tokens in memory, %+v", len(k.tokens.young), k.Metrics())
	}
}

func FuzzReportsAndFiles(f *testing.F) {
	r := newRig(f, 0, "n1")
	body, err := cbor.Marshal(r.batch(report.Row{Token: tokenOf(1), Resource: "a\n", Client: [16]byte{1}, Holder: true, Count: 1}))
	r.must(err)
	f.Add(body)
	f.Add(appendRow(nil, &api.Use{Subject: "s"}))
	f.Add([]byte(newCodec().newBlock([]*api.Use{{Subject: "s"}})))
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = readRows(data)
		blocks, _ := blocksOf(data)
		new(file).note(blocks...)
		b, err := Decode(data)
		if err != nil {
			return
		}
		rows, _ := r.nodes["n1"].resolve(t.Context(), "files", "corp", b)
		for _, u := range rows {
			if again, err := readRows(appendRow(nil, &u)); err != nil || again[0] != u {
				t.Errorf("%+v became %+v: %v", u, again, err)
			}
		}
	})
}
