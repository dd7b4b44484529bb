package authority

import (
	"cmp"
	"crypto/sha256"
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

// limit is a condition that counts: max-calls, max-units or max-rate.
type limit struct {
	word     string // empty for every other condition
	audience string // set if it stands in "for AUDIENCE …"
	owned    bool
	state.OwnedBudget
}

func (l *limit) isBudget() bool { return l.word == "max-calls" || l.word == "max-units" }

// parseLimit reads a condition that counts. For other conditions it returns the zero limit.
func parseLimit(condition string) (l limit, err error) {
	if rest, ok := strings.CutPrefix(condition, "for "); ok {
		l.audience, condition, _ = strings.Cut(rest, " ")
	}
	if l.word, _, _ = strings.Cut(condition, " "); !l.isBudget() && l.word != "max-rate" {
		return limit{}, nil
	}
	if err := caveats.Validate(condition); err != nil {
		return l, invalid(err.Error())
	}
	// Validate has checked the number of words, and the form of each.
	words := strings.Split(condition, " ")
	if l.isBudget() {
		l.Limit, _ = strconv.ParseUint(words[1], 10, 64)
	}
	if words = words[2:]; l.word == "max-units" {
		l.Unit, words = words[0], words[1:]
	}
	if l.owned = len(words) > 0; l.owned {
		token, branch, _ := strings.Cut(words[0], "/")
		l.Owner, _ = capability.ParseTokenID(token)
		l.Branch, _ = capability.ParseBranchID(branch)
	}
	return l, nil
}

func errOwner() error {
	return &api.Error{
		Code: api.CodeInvalid, Detail: "only the authority names the owner of a max-calls, max-units or max-rate",
		Hint: "leave out the condition's last word",
	}
}

func errBudgets() error {
	return &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("more than %d max-calls and max-units in a chain", verify.MaxBudgets)}
}

// ownBudgets adds the owner to each condition of a token that counts, so that copies of the
// condition count together with the original. It changes in. The token must be verified and
// registered; branches are the points of its chain. It refuses an owner that the authority did
// not write, and a budget in a discharge.
func ownBudgets(in *capability.Inspection, branches []capability.BranchID) error {
	for i := range in.Caveats {
		c := &in.Caveats[i]
		if c.ThirdParty {
			continue
		}
		switch l, err := parseLimit(c.Condition); {
		case err != nil:
			return err
		case l.owned && i >= in.Identifier.Issued:
			return errOwner()
		case l.word != "" && !l.owned:
			c.Condition += " " + in.Identifier.ID.String() + "/" + branches[i+1].String()
		}
	}
	for _, d := range in.Discharges {
		for i, c := range d.Caveats {
			switch l, err := parseLimit(c.Condition); {
			case c.ThirdParty:
			case err != nil || l.owned || l.isBudget():
				return invalid("a discharge cannot have a budget, or name an owner")
			case l.word != "":
				// No condition of the token has the first point, and it stays the same in the next discharge.
				d.Caveats[i].Condition += " " + in.Identifier.ID.String() + "/" + branches[0].String()
			}
		}
	}
	return nil
}

// recordBudgets writes the owners of a new token's inherited budgets into its record. It refuses
// an owner that the caller asked for, and more budgets than a token can have.
func recordBudgets(r *state.TokenRecord, inherited, asked []string) error {
	byAudience := make(map[string]int)
	for i, condition := range slices.Concat(inherited, asked) {
		l, err := parseLimit(condition)
		switch {
		case err != nil:
			return err
		case l.owned && i >= len(inherited):
			return errOwner()
		case !l.isBudget():
			continue
		case l.owned:
			r.Budgets = append(r.Budgets, l.OwnedBudget)
		}
		if byAudience[l.audience]++; byAudience[l.audience] > verify.MaxBudgets {
			return errBudgets()
		}
	}
	return nil
}

// isSubjectRate reports whether a limit is a rate that counts over all tokens of the subject. A
// caller can repeat a token exchange at will, so the result cannot own the rate.
func (m *minting) isSubjectRate(condition string) bool {
	return m.identity.Exchanged() && m.record.Audience != api.AdminAudience && strings.HasPrefix(condition, "max-rate ")
}

// withSubjectOwner adds the owner to such a rate. Services count rates, so it needs no record.
func (m *minting) withSubjectOwner(condition string) string {
	if !m.isSubjectRate(condition) {
		return condition
	}
	sum := sha256.Sum256([]byte("writ/v1/rate " + m.record.Subject))
	return condition + " " + capability.TokenID(sum[:16]).String() + "/" + capability.BranchID(sum[16:]).String()
}

// addLimits adds the conditions of a role, a ceiling or a policy, unless the token has them. Its
// top grant owns those that count, so that another exchange does not renew them.
func (a *Authority) addLimits(m *minting, conditions []string) error {
	if len(conditions) == 0 {
		return nil
	}
	r := &m.record
	var owner capability.TokenID
	if r.Parent != nil && r.Audience != api.AdminAudience {
		owner = cmp.Or(r.Source, a.machine.Origin(r.Parent.Token).Grant)
	}
	var owned, plain []string
	has := words(m.caveats)
	for _, c := range distinct(conditions) {
		l, err := parseLimit(c)
		switch {
		case err != nil:
			return err
		case l.owned:
			return errOwner()
		case l.word == "" || owner == capability.TokenID{} || m.isSubjectRate(c):
			if c = m.withSubjectOwner(c); !slices.Contains(has, c) {
				plain = append(plain, c)
			}
		default:
			if c += " " + owner.String() + "/" + state.LimitBranch(owner, r.Audience, l.Limit, l.Unit).String(); !slices.Contains(has, c) {
				owned = append(owned, c)
			}
		}
	}
	if len(has)+len(owned)+len(plain) > maxConditions+maxThirdParty {
		return &api.Error{Code: capability.CodeTooLarge, Detail: "role, ceiling, request and policy have too many conditions together"}
	}
	m.endBy(plain)
	// Budgets stand outermost first, and the top grant is the outermost owner.
	rest := m.caveats
	m.caveats, r.Budgets = nil, nil
	if err := addConditions(m, owned, nil); err != nil {
		return err
	}
	m.caveats = append(m.caveats, rest...)
	if err := addConditions(m, plain, nil); err != nil {
		return err
	}
	r.Budgets = nil
	return recordBudgets(r, words(m.caveats), nil)
}
