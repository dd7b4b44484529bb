package policy

import (
	"fmt"
	"slices"
	"strings"
)

// Decision is a policy's answer. The zero value denies.
type Decision struct {
	Allow      bool     `json:"allow"`
	TTLSeconds int64    `json:"ttl_seconds,omitempty"` // the longest lifetime; 0: as requested
	Conditions []string `json:"conditions,omitempty"`  // first-party conditions to add
	Require    []string `json:"require,omitempty"`     // "holder", "attested POLICY", "approved GROUP REASON"
	SignIn     *SignIn  `json:"sign_in,omitempty"`
	Reason     string   `json:"reason,omitempty"` // for the person who is refused, or must wait
}

// SignIn is a demand on a person's sign-in. An unmet demand is the cause of a refusal: find it
// with errors.As, and send the person to the provider again.
type SignIn struct {
	ACR    []string `json:"acr,omitempty"`     // one of these
	AMR    []string `json:"amr,omitempty"`     // one of these
	MaxAge int64    `json:"max_age,omitempty"` // seconds since the sign-in; 0: any
}

// MetBy reports whether the person's sign-in meets the demand at now (Unix seconds).
func (s *SignIn) MetBy(p Person, now int64) bool {
	return p.Subject != "" &&
		(len(s.ACR) == 0 || slices.Contains(s.ACR, p.ACR)) &&
		(len(s.AMR) == 0 || slices.ContainsFunc(s.AMR, func(m string) bool { return slices.Contains(p.AMR, m) })) &&
		(s.MaxAge == 0 || now-p.AuthTime <= s.MaxAge)
}

// Error states the demand.
func (s *SignIn) Error() string {
	text := "the policy demands a person's sign-in"
	if len(s.ACR) > 0 {
		text += ", with the acr " + strings.Join(s.ACR, " or ")
	}
	if len(s.AMR) > 0 {
		text += ", by the method " + strings.Join(s.AMR, " or ")
	}
	if s.MaxAge > 0 {
		text += fmt.Sprintf(", at most %d seconds old", s.MaxAge)
	}
	return text
}
