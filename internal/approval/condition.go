// Package approval has the forms that services, holders and the authority share for approvals:
// the third-party condition, its placeholder, and a service's binding of a refused call.
// docs/design/approvals.md has the design.
package approval

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
)

const (
	// Location is the location of a third-party caveat that people discharge.
	Location = "writ:approval"
	// Self is the group that consists of the token's own person.
	Self = "self"
	// Unapproved is the first word of a placeholder's condition.
	Unapproved = "unapproved"
)

// Condition is the third-party condition "{ when action|resource NAME } approved GROUP [REASON]".
type Condition struct {
	When   string // the words before approved, with a space at the end; empty: all calls
	Group  string
	Reason string
}

var errCondition = errors.New("an approval is written: [when action NAME] [when resource PATTERN] approved GROUP REASON")

// Is reports whether a third-party condition is meant as an approval. It may still be malformed.
func Is(condition string) bool {
	word, _, _ := strings.Cut(condition, " ")
	return word == "approved" || word == "when"
}

// Parse reads a condition.
func Parse(condition string) (c Condition, err error) {
	words := strings.Split(condition, " ")
	for len(words) > 3 && words[0] == "when" {
		c.When += strings.Join(words[:3], " ") + " "
		words = words[3:]
	}
	if len(words) < 2 || words[0] != "approved" || strings.Contains(c.When, `"`) {
		return Condition{}, errCondition
	}
	c.Group, c.Reason = words[1], strings.Join(words[2:], " ")
	if caveats.ValidateDischarge(c.Placeholder()) != nil {
		return Condition{}, errCondition
	}
	return c, nil
}

// Placeholder returns the condition of the discharge that a holder has before an approval.
func (c Condition) Placeholder() string { return Unapproved + " " + c.When + c.Group }

// Open reports whether a token set in text form has a placeholder, so that a call may have to wait.
func Open(token string) bool {
	t, err := capability.Parse(token)
	if err != nil {
		return false
	}
	in, err := t.Inspect()
	return err == nil && slices.ContainsFunc(in.Discharges, func(d capability.InspectedDischarge) bool {
		return len(d.Caveats) > 0 && strings.HasPrefix(d.Caveats[0].Condition, Unapproved+" ")
	})
}

// Split returns the root of a token set, its discharges of approvals, and its other discharges.
func Split(t *capability.Token) (root *capability.Token, approvals, others []*capability.Token, err error) {
	in, err := t.Inspect()
	if err != nil {
		return nil, nil, nil, err
	}
	root, discharges := t.Root()
	for i, d := range discharges {
		if slices.ContainsFunc(in.Caveats, func(c capability.InspectedCaveat) bool {
			return c.Location == Location && bytes.Equal(c.CaveatID, in.Discharges[i].CaveatID)
		}) {
			approvals = append(approvals, d)
		} else {
			others = append(others, d)
		}
	}
	return root, approvals, others, nil
}
