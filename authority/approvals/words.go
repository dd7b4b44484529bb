package approvals

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/caveats"
)

// Standing describes the status of a request for people.
func Standing(s api.ApprovalStatus) string {
	switch {
	case s.Status == api.ApprovalPending:
		return fmt.Sprintf("pending: %d of %d agreed", s.Have, s.Need)
	case s.Status != api.ApprovalApproved:
		return s.Status
	case s.Task:
		return "approved for the task"
	case s.Calls == 1:
		return "approved for one call"
	}
	return fmt.Sprintf("approved for %d calls", s.Calls)
}

// Wish describes a request in one line. The result contains text that an agent chose.
func Wish(info *api.ApprovalInfo) string {
	if info.Call == nil {
		return "a whole task"
	}
	first := info.Call.Operations[0]
	if more := len(info.Call.Operations) + info.Call.Omitted - 1; more > 0 {
		return fmt.Sprintf("%s %s, and %d more", first.Action, first.Resource, more)
	}
	return first.Action + " " + first.Resource
}

// Limit describes a condition of a task. It leaves out the id of a budget's owner.
func Limit(condition string) string {
	words := strings.TrimPrefix(caveats.Describe(condition), "in a grant: tokens ")
	if budget, _, shared := strings.Cut(words, ", shared with "); shared && strings.HasPrefix(condition, "max-") {
		return budget + " over all renewals"
	}
	return words
}

// Spent describes the use of a budget. Services lease calls ahead, so the answer may be a range.
func Spent(b api.BudgetInfo) string {
	most, unit := b.Limit-min(b.Remaining, b.Limit), cmp.Or(b.Unit, "calls")
	if b.Leased == 0 {
		return fmt.Sprintf("%d of %d %s spent", most, b.Limit, unit)
	}
	return fmt.Sprintf("%d to %d of %d %s spent", most-min(b.Leased, most), most, b.Limit, unit)
}
