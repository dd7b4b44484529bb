package report

import (
	"net/netip"
	"strconv"
	"strings"
	"testing"

	"github.com/fxamacker/cbor/v2"
)

func TestFoldingAllocatesNothing(t *testing.T) {
	table, c := NewTable(), Call{Action: "read", Resource: []string{"a", "b"}, Unit: "cents", Cost: 2, Client: netip.MustParseAddr("192.0.2.7")}
	if n := testing.AllocsPerRun(99, func() { c.Millis++; table.Add(&c) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
	want := Row{Action: "read", Resource: "a/b", Unit: "cents", Cost: 200, Count: 100, Span: 99, Client: netip.MustParseAddr("192.0.2.0").As16()}
	if b := table.Take()[0]; b.Start != 1 || len(b.Rows) != 1 || b.Rows[0] != want || table.Take() != nil {
		t.Errorf("%+v", b)
	}
}

func TestOneTokenCannotFillTheReport(t *testing.T) {
	table := NewTable()
	for i := range 2 * tableRows {
		name := strconv.Itoa(i)
		table.Add(&Call{Token: [16]byte{1}, Route: name, Resource: []string{name}, Code: "no", Detail: Detail{Reference: name}})
	}
	table.Add(&Call{Token: [16]byte{1}, Detail: Detail{Before: "v1"}})
	table.Add(&Call{Token: [16]byte{2}, Resource: []string{"honest"}, Code: "no", Detail: Detail{Reference: "R"}})
	rows, calls := table.Take()[0].Rows, 0
	for _, r := range rows {
		calls += int(r.Count)
	}
	if last := rows[len(rows)-2:]; calls != 2*tableRows+2 || last[0].Before != "v1" || last[1].Resource != "honest" || last[1].Reference != "R" {
		t.Errorf("%d calls in %d rows, the last %+v", calls, len(rows), last)
	}
}

// One push has a row for each ref, and one grant gives many tokens.
func TestPushesCannotFillTheReport(t *testing.T) {
	table := NewTable()
	for i := range 100 * tokenWrites {
		table.Add(&Call{Token: [16]byte{1, byte(i / tokenWrites)}, Counted: true, Detail: Detail{After: "junk"}})
	}
	table.Add(&Call{Token: [16]byte{2}, Detail: Detail{Before: "v1"}})
	table.Add(&Call{Token: [16]byte{1}, Resource: []string{"secret"}})
	batches := table.Take()
	rows := batches[len(batches)-1].Rows
	if last := rows[len(rows)-2:]; last[0].Before != "v1" || last[1].Resource != "secret" {
		t.Errorf("%d dropped, the last rows %+v", table.Dropped(), last)
	}
}

func TestFullTableCountsDroppedCalls(t *testing.T) {
	table, long := NewTable(), strings.Repeat("x", 2000)
	for i := range tableRows + 100 {
		table.Add(&Call{Millis: int64(i) << 17, Token: [16]byte{1, byte(i), byte(i >> 8)}, Branch: [16]byte{1}, Client: netip.MustParseAddr("2001:db8::1"),
			Holder: true, Proven: true, Cost: 1 << 60, Action: long, Resource: []string{long, long}, Route: long, Code: long, Unit: long, Detail: Detail{long, long, long, long}})
	}
	var rows, dropped int
	for i, b := range table.Take() {
		if body, err := cbor.Marshal(b); err != nil || len(body) > MaxBytes || b.Sequence != uint64(i+1) {
			t.Fatalf("batch %d has %d bytes: %v", b.Sequence, len(body), err)
		}
		rows, dropped = rows+len(b.Rows), dropped+int(b.Dropped)
	}
	if rows != tableRows || dropped != 100 {
		t.Errorf("%d rows, %d dropped", rows, dropped)
	}
}

func TestFoldedWritesStayWrites(t *testing.T) {
	table, counts := NewTable(), make(map[string]uint32)
	for _, after := range []string{"", Unknown, "v"} {
		for range tokenWrites + 5 {
			table.Add(&Call{Proven: true, Detail: Detail{After: after}})
		}
	}
	b := table.Take()[0]
	for _, r := range b.Rows {
		counts[r.After] += r.Count * uint32(bit(r.Proven))
	}
	if len(b.Rows) != tokenWrites+3 || counts[Unknown] != tokenWrites+5 || counts["v"] != tokenWrites || counts[Lost] != 5 {
		t.Errorf("%d rows: %v", len(b.Rows), counts)
	}
}

func TestIdleServiceTellsItsDroppedCalls(t *testing.T) {
	table := NewTable()
	table.Add(new(Call))
	table.Drop(table.Take()[0])
	if b := table.Take(); len(b) != 1 || b[0].Dropped != 1 || table.Take() != nil {
		t.Errorf("%+v", b)
	}
}

func FuzzClean(f *testing.F) {
	f.Add("a\x1b[2J\n\u202e\xff writ_AgEwrit_Ag/x")
	f.Fuzz(func(t *testing.T, s string) {
		r := Row{Resource: s}
		r.Clean()
		if len(r.Resource) > maxResource || strings.ContainsFunc(r.Resource, unprintable) || strings.Contains(r.Resource, tokenStart) {
			t.Errorf("%q", r.Resource)
		}
	})
}

// BenchmarkReports measures the worst case for a call: each one makes a new row.
func BenchmarkReports(b *testing.B) {
	table, c := NewTable(), Call{Action: "read", Route: "GET /files/{path...}", Resource: []string{"files", "reports", "q3"}}
	for i := 1; b.Loop(); i++ {
		c.Token[0], c.Branch[0] = byte(i>>8), byte(i)
		if table.Add(&c); i%MaxRows == 0 {
			b.StopTimer()
			table.Take()
			b.StartTimer()
		}
	}
}
