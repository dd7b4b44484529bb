// Package terms reads and writes the conditions of grants, for the authority and for holders.
// It also selects from lists of conditions.
package terms

import (
	"fmt"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Action is the first condition of every grant.
const Action = "action exchange"

// maxAudiences bounds the audiences of one grant.
const maxAudiences = 16

// IsGrant reports whether a token has the form of a grant. Only the registry knows whether it
// is one.
func IsGrant(in *capability.Inspection) bool {
	return in.Identifier.Audience == api.AdminAudience && in.Identifier.Issued > 0 && len(in.Caveats) > 0 && in.Caveats[0].Condition == Action
}

// Cut splits the condition "for AUDIENCE CONDITION".
func Cut(condition string) (audience, inner string, ok bool) {
	rest, ok := strings.CutPrefix(condition, "for ")
	if !ok {
		return "", "", false
	}
	return strings.Cut(rest, " ")
}

// Resource returns the condition that limits a grant to these audiences. Errors: *api.Error.
func Resource(audiences []string) (string, error) {
	if len(audiences) == 0 || len(audiences) > maxAudiences {
		return "", &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("a grant has 1 to %d audiences", maxAudiences)}
	}
	condition := "resource"
	for _, a := range audiences {
		if a == api.AdminAudience || !capability.ValidName(a, capability.MaxAudience) || strings.ContainsAny(a, `/*,"\%;?#`) {
			return "", &api.Error{Code: api.CodeInvalid, Detail: `a grant's audience is not writ, and is 1 to 100 bytes of visible ASCII without / * , " \ % ; ? #`}
		}
		condition += " audiences/" + a + "/tokens"
	}
	return condition, nil
}

// Audiences returns the audiences that all resource conditions of a grant name. It skips
// conditions with stars or quotes, so the authority may still refuse some of the audiences.
func Audiences(in *capability.Inspection) (audiences []string) {
	first := true
	for _, c := range in.Caveats {
		patterns, ok := strings.CutPrefix(c.Condition, "resource ")
		if !ok || strings.ContainsAny(patterns, `*"`) {
			continue
		}
		var left []string
		for p := range strings.FieldsSeq(patterns) {
			s := strings.Split(p, "/")
			if len(s) == 3 && s[0] == "audiences" && s[2] == "tokens" && (first || slices.Contains(audiences, s[1])) && !slices.Contains(left, s[1]) {
				left = append(left, s[1])
			}
		}
		audiences, first = left, false
	}
	return audiences
}

// Check refuses conditions that would not limit a grant in the way that they seem to. One kind
// is a limit for a misspelt audience. The other is a limit on calls without "for AUDIENCE".
// Errors: *api.Error.
func Check(audiences, conditions []string) error {
	for _, c := range conditions {
		word, rest, _ := strings.Cut(c, " ")
		switch {
		case word == "for":
			if audience, _, _ := Cut(c); !slices.Contains(audiences, audience) {
				return NotGranted(api.CodeInvalid, audience, audiences)
			}
		case word == "resource" && strings.HasPrefix(rest, "audiences/"):
		case word == "context" && strings.HasPrefix(rest, "pop "):
		case !slices.Contains([]string{"time-before", "time-after", "client-ip", "max-rate", "device", "branch"}, word):
			return &api.Error{
				Code: api.CodeInvalid, Detail: fmt.Sprintf("a condition %.64q cannot limit the exchange of a grant", word),
				Hint: "to limit its tokens, write: for AUDIENCE CONDITION",
			}
		}
	}
	return nil
}

// NotGranted returns the error for an audience that a grant does not have.
func NotGranted(code api.Code, audience string, audiences []string) error {
	return &api.Error{Code: code, Detail: fmt.Sprintf("the grant has the audiences %v, and not %.100q", audiences, audience)}
}

// RunAudiences leaves out the audiences that a run's conditions exclude, so that the policy does
// not judge the run by them.
func RunAudiences(granted, conditions []string) []string {
	var asked capability.Inspection
	for _, c := range conditions {
		asked.Caveats = append(asked.Caveats, capability.InspectedCaveat{Condition: c})
	}
	if left := slices.DeleteFunc(Audiences(&asked), func(a string) bool { return !slices.Contains(granted, a) }); len(left) > 0 {
		return left
	}
	return granted
}
