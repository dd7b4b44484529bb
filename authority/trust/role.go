package trust

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/caveats"
)

// Role gives people the right to reach audiences through agents, or to operate the authority.
type Role struct {
	Name string `toml:"-"`
	Members
	// Operator is viewer, revoker, issuer or admin. A role with one of these names needs no such key.
	Operator string `toml:"operator"`
	// After Parse, Audiences includes those in Conditions, and an operator's Conditions include
	// the ready ones.
	Audiences    []string `toml:"audiences"`
	Conditions   []string `toml:"conditions"`
	SecondFactor *bool    `toml:"second_factor"` // not nil after Parse; always true for admin
}

// Approver is the role that every person has. Its credential only decides on approvals.
const Approver = "approver"

// operators has the conditions of the ready roles.
var operators = map[string][]string{
	"viewer":  {"action read"},
	"revoker": {"action read revoke"},
	"issuer":  {"action issue revoke"},
	"admin":   {},
}

// maxLimits bounds the conditions of a role or a ceiling for one audience. A token carries both.
const maxLimits = 16

func (r *Role) check(f *File, name string) (err error) {
	if _, err := r.issuersIn(f); err != nil {
		return err
	}
	if r.Name = name; r.Operator == "" && operators[name] != nil {
		r.Operator = name
	}
	if r.SecondFactor == nil {
		r.SecondFactor = new(r.Operator == "admin")
	}
	ready := operators[r.Operator]
	switch {
	case r.Operator == "admin" && !*r.SecondFactor:
		return errors.New("an admin always needs a second factor; if the provider reports it in acr, set the issuer's second_factor_acr")
	case name == Approver || operators[name] != nil && r.Operator != name:
		return errors.New("the name is that of a ready role")
	case r.Operator == "":
		r.Audiences, err = CheckLimits(r.Audiences, r.Conditions)
		return err
	case ready == nil:
		return errors.New("operator is viewer, revoker, issuer or admin")
	case (r.Operator == "issuer") != (len(r.Audiences) > 0):
		return errors.New("an issuer needs audiences, and other operators have none")
	case len(r.Conditions) > maxLimits:
		return fmt.Errorf("more than %d conditions", maxLimits)
	case r.Operator == "issuer":
		resource, err := terms.Resource(r.Audiences)
		if err != nil {
			return err
		}
		ready = append(slices.Clone(ready), resource)
	}
	for _, c := range r.Conditions {
		if err := checkLimit(c); err != nil {
			return err
		}
		if strings.HasPrefix(c, "for ") {
			return errors.New("an operator's role has no for conditions; give this role another name")
		}
	}
	r.Conditions = slices.Concat(ready, r.Conditions)
	return nil
}

// CheckLimits checks the audiences and conditions of a role or a ceiling. It returns the
// audiences, which default to those in the conditions.
func CheckLimits(audiences, conditions []string) ([]string, error) {
	count := make(map[string]int)
	listed := len(audiences) > 0
	audiences = slices.Clone(audiences)
	for _, c := range conditions {
		audience, inner, ok := terms.Cut(c)
		if !ok {
			return nil, fmt.Errorf("%.100q: write for AUDIENCE CONDITION", c)
		}
		if err := caveats.Validate(c); err != nil {
			if strings.Contains(c, " approved ") || strings.Contains(c, " attested ") {
				err = fmt.Errorf("%.100q: a role or a ceiling cannot demand an approval or an attestation; let the policy require it", c)
			}
			return nil, err
		}
		if err := checkLimit(inner); err != nil {
			return nil, err
		}
		if listed && !slices.Contains(audiences, audience) { // a misspelt name would leave the right one unlimited
			return nil, fmt.Errorf("%.100q is for none of the audiences", c)
		}
		if count[audience]++; count[audience] > maxLimits {
			return nil, fmt.Errorf("more than %d conditions for %s", maxLimits, audience)
		}
		audiences = append(audiences, audience)
	}
	slices.Sort(audiences)
	audiences = slices.Compact(audiences)
	if _, err := terms.Resource(audiences); err != nil {
		return nil, errors.New("name 1 to 16 audiences, without patterns, and not writ")
	}
	return audiences, nil
}

func checkLimit(condition string) error {
	if err := caveats.Validate(condition); err != nil {
		return err
	}
	words := strings.Fields(condition)
	if most, limited := map[string]int{"agent": 0, "max-calls": 2, "max-rate": 2, "max-units": 3}[words[0]]; limited && len(words) > most {
		return fmt.Errorf("%.100q: only the authority names an agent, or the owner of a budget", condition)
	}
	return nil
}

// lifetime returns the longest life of an operator's credential.
func (r *Role) lifetime() time.Duration {
	if r.Operator == "admin" || r.Operator == Approver {
		return time.Hour
	}
	return sessionTTL
}

// RoleFor returns the role that a person asked for, or else the person's first role in the file.
// operator selects the roles of operators, or the others. Errors: *api.Error. If a second factor
// is missing, it wraps ErrSecondFactor and a *policy.SignIn.
func (f *File) RoleFor(id *Identity, asked string, operator bool) (*Role, error) {
	if asked == Approver && operator && !id.Workload {
		return &Role{Name: Approver, Operator: Approver, Conditions: []string{"action approve"}, SecondFactor: new(false)}, nil
	}
	var others []string
	for _, r := range f.roles {
		if !r.Has(id) {
			continue
		}
		if (asked == "" || asked == r.Name) && operator == (r.Operator != "") {
			if err := f.checkSecondFactor(r, id); err != nil {
				return nil, err
			}
			return r, nil
		}
		others = append(others, r.Name)
	}
	e := denied("%s has no role for this request", id.Subject)
	if asked != "" {
		e = denied("%s does not have the role %.40q for this request", id.Subject, asked)
	}
	if len(others) > 0 {
		e.Hint = "this person's roles: " + strings.Join(others, ", ")
	}
	return nil, e
}

// Operates reports whether a person has an operator's role.
func (f *File) Operates(id *Identity) bool {
	return slices.ContainsFunc(f.roles, func(r *Role) bool { return r.Operator != "" && r.Has(id) })
}

// ErrSecondFactor is in the refusal of a role that demands a second factor.
var ErrSecondFactor = errors.New("a second factor is required")

// SecondFactor reports whether the person signed in with a second factor.
func (i *Issuer) SecondFactor(id *Identity) bool { return i.secondFactor().MetBy(id.person(), 0) }

func (i *Issuer) secondFactor() *policy.SignIn {
	if len(i.SecondFactorACR) > 0 {
		return &policy.SignIn{ACR: i.SecondFactorACR}
	}
	return &policy.SignIn{AMR: []string{"mfa", "otp", "hwk", "sc"}} // RFC 8176
}

func (f *File) checkSecondFactor(r *Role, id *Identity) error {
	i := f.Issuers[id.Issuer]
	if !*r.SecondFactor || i.SecondFactor(id) {
		return nil
	}
	return &api.Error{
		Code: api.CodeSignIn, Detail: "the role " + r.Name + " demands a sign-in with a second factor",
		Hint: "if the provider reports it in acr, set second_factor_acr in the trust file", Err: fmt.Errorf("%w: %w", ErrSecondFactor, i.secondFactor()),
	}
}

// Ties returns the facts of the file that admissions depend on, sorted. The state revokes an
// admission when a push removes one of its ties. So the state never has to read the file.
func (f *File) Ties() (ties []string) {
	for _, i := range f.issuers {
		ties = append(ties, i.ties...)
		if i.Audience != "" {
			ties = append(ties, i.exchangeTie)
		}
	}
	for _, r := range f.roles {
		if r.Operator == "" {
			continue // read again at each exchange
		}
		for _, s := range r.Subjects {
			ties = append(ties, r.tie("subject "+s))
		}
		for _, g := range r.Groups {
			ties = append(ties, r.tie("group "+g))
		}
	}
	slices.Sort(ties)
	return slices.Compact(ties)
}

// setTies hashes the settings that decide whose tokens are accepted. Tokens are not kept for a
// later check. Each listed key has its own tie, so adding a key ends nothing.
func (i *Issuer) setTies() {
	i.ties = []string{tieOf("issuer", i.Name, i.ofPeople(), i.When, i.KeysURL, i.GroupsClaim)}
	for _, key := range publicKeys(i.Keys) {
		i.ties = append(i.ties, tieOf("key", i.Name, key))
	}
	i.exchangeTie = tieOf("audience", i.Name, i.Audience)
}

// tiesOf returns the ties of an identity's issuers: at its verification, and now. So the state
// refuses an identity that a push has overtaken.
func (f *File) tiesOf(id *Identity) (ties []string) {
	for ; id != nil; id = id.Actor {
		ties = union(union(ties, f.Issuers[id.Issuer].ties...), id.Ties...)
	}
	return ties
}

func (r *Role) tie(member string) string {
	return tieOf("role", r.Name, member, *r.SecondFactor, strings.Join(r.Conditions, "\n"))
}

// tieOf hashes facts. Its results are stored, so its form is permanent.
func tieOf(facts ...any) string {
	b, _ := json.Marshal(facts) // strings, bools and maps of them always encode
	sum := sha256.Sum256(b)
	return fmt.Sprintf("%x", sum[:16])
}
