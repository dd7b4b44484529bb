// Package budget reads the conditions that count, and names their owners. A token made from
// another one then spends from the same budgets. Its errors are of type *api.Error.
package budget

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
)

// Limit is a condition that counts: max-calls, max-units or max-rate.
type Limit struct {
	Word     string // empty for every other condition
	Audience string // set if it stands in "for AUDIENCE …"
	Owned    bool
	state.OwnedBudget
}

// IsBudget reports whether the authority counts the condition. Services count rates.
func (l *Limit) IsBudget() bool { return l.Word == "max-calls" || l.Word == "max-units" }

// Parse reads a condition that counts. For other conditions it returns the zero Limit.
func Parse(condition string) (l Limit, err error) {
	if rest, ok := strings.CutPrefix(condition, "for "); ok {
		l.Audience, condition, _ = strings.Cut(rest, " ")
	}
	if l.Word, _, _ = strings.Cut(condition, " "); !l.IsBudget() && l.Word != "max-rate" {
		return Limit{}, nil
	}
	if err := caveats.Validate(condition); err != nil {
		return l, &api.Error{Code: api.CodeInvalid, Detail: err.Error()}
	}
	// Validate has checked the number of words, and the form of each.
	words := strings.Split(condition, " ")
	if l.IsBudget() {
		l.Limit, _ = strconv.ParseUint(words[1], 10, 64)
	}
	if words = words[2:]; l.Word == "max-units" {
		l.Unit, words = words[0], words[1:]
	}
	if l.Owned = len(words) > 0; l.Owned {
		token, branch, _ := strings.Cut(words[0], "/")
		l.Owner, _ = capability.ParseTokenID(token)
		l.Branch, _ = capability.ParseBranchID(branch)
	}
	return l, nil
}

// OwnerError refuses an owner that the authority did not write.
func OwnerError() error {
	return &api.Error{
		Code: api.CodeInvalid, Detail: "only the authority names the owner of a max-calls, max-units or max-rate",
		Hint: "leave out the condition's last word",
	}
}

// TooManyError refuses more budgets than a token can have.
func TooManyError() error {
	return &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("more than %d max-calls and max-units in a chain", verify.MaxBudgets)}
}

// Own adds the owner to each condition of a token that counts, so that copies of the
// condition count together with the original. It changes in. The token must be verified and
// registered; branches are the points of its chain. It refuses an owner that the authority did
// not write, and a budget in a discharge.
func Own(in *capability.Inspection, branches []capability.BranchID) error {
	for i := range in.Caveats {
		c := &in.Caveats[i]
		if c.ThirdParty {
			continue
		}
		switch l, err := Parse(c.Condition); {
		case err != nil:
			return err
		case l.Owned && i >= in.Identifier.Issued:
			return OwnerError()
		case l.Word != "" && !l.Owned:
			c.Condition += " " + in.Identifier.ID.String() + "/" + branches[i+1].String()
		}
	}
	for _, d := range in.Discharges {
		for i, c := range d.Caveats {
			switch l, err := Parse(c.Condition); {
			case c.ThirdParty:
			case err != nil || l.Owned || l.IsBudget():
				return &api.Error{Code: api.CodeInvalid, Detail: "a discharge cannot have a budget, or name an owner"}
			case l.Word != "":
				// No condition of the token has the first point, and it stays the same in the next discharge.
				d.Caveats[i].Condition += " " + in.Identifier.ID.String() + "/" + branches[0].String()
			}
		}
	}
	return nil
}

// Record writes the owners of a new token's inherited budgets into its record. It refuses
// an owner that the caller asked for, and more budgets than a token can have.
func Record(r *state.TokenRecord, inherited, asked []string) error {
	byAudience := make(map[string]int)
	for i, condition := range slices.Concat(inherited, asked) {
		l, err := Parse(condition)
		switch {
		case err != nil:
			return err
		case l.Owned && i >= len(inherited):
			return OwnerError()
		case !l.IsBudget():
			continue
		case l.Owned:
			r.Budgets = append(r.Budgets, l.OwnedBudget)
		}
		if byAudience[l.Audience]++; byAudience[l.Audience] > verify.MaxBudgets {
			return TooManyError()
		}
	}
	return nil
}

// Issued returns the budgets in the issued prefix of a verified token.
func Issued(in *capability.Inspection, branches []capability.BranchID) (all []state.OwnedBudget) {
	for i, c := range in.Caveats[:in.Identifier.Issued] {
		if l, err := Parse(c.Condition); err == nil && l.IsBudget() {
			if !l.Owned {
				l.Owner, l.Branch = in.Identifier.ID, branches[i+1]
			}
			all = append(all, l.OwnedBudget)
		}
	}
	return all
}
