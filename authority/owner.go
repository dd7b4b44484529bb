package authority

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/budget"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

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
	for _, c := range terms.Distinct(conditions) {
		l, err := budget.Parse(c)
		switch {
		case err != nil:
			return err
		case l.Owned:
			return budget.OwnerError()
		case l.Word == "" || owner == capability.TokenID{} || m.isSubjectRate(c):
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
	return budget.Record(r, words(m.caveats), nil)
}
