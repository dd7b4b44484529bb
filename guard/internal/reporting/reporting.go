// Package reporting lets the tests of the guards see use reports without a replica.
package reporting

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/internal/report"
)

// Reports has the reports of the guards that use one verifier.
type Reports struct {
	verify.Revocations
	table *report.Table
}

// Uses implements report.Source.
func (r *Reports) Uses() *report.Table { return r.table }

// Of changes v, so that its guards report to the result.
func Of(v *verify.Verifier) *Reports {
	r := &Reports{v.Revocations(), report.NewTable()}
	_ = verify.WithRevocations(r, 0)(v) // the arguments are valid
	return r
}

// Want compares the rows since the last call with lines such as "2 bearer GET /a read files/a".
func (r *Reports) Want(tb testing.TB, want ...string) {
	tb.Helper()
	var got []string
	for _, b := range r.table.Take() {
		for _, row := range b.Rows {
			caller, cost := "bearer", ""
			switch {
			case row.Token == capability.TokenID{}:
				caller = "stranger"
			case row.Proven:
				caller = "proven"
			case row.Holder:
				caller = "unproven"
			}
			if row.Unit != "" {
				cost = fmt.Sprint(row.Cost, " ", row.Unit)
			}
			line := fmt.Sprintln(row.Count, caller, row.Route, row.Action, row.Resource, row.Code, cost, row.Before, row.After, row.Arguments)
			got = append(got, strings.Join(strings.Fields(line), " "))
		}
	}
	if !slices.Equal(got, want) {
		tb.Errorf("reported:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
