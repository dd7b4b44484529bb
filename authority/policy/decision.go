package policy

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/internal/approval"
)

const (
	maxDecision = 4 << 10 // bytes of JSON
	maxReason   = 500     // bytes
)

// RequireHolder in Decision.Require binds the result to the client's key.
const RequireHolder = "holder"

// Decision is a policy's answer. The zero value denies.
type Decision struct {
	Allow      bool     `json:"allow"`
	TTLSeconds int64    `json:"ttl_seconds,omitempty"` // the longest lifetime; 0: as requested
	Conditions []string `json:"conditions,omitempty"`  // first-party conditions to add
	Require    []string `json:"require,omitempty"`     // "holder", "attested POLICY", "approved GROUP REASON"
	SignIn     *SignIn  `json:"sign_in,omitempty"`
	Reason     string   `json:"reason,omitempty"` // for the person who is refused, or must wait
}

// parseDecision reads an answer strictly. A limit that is misspelt, null or 0 is an error, because
// ignoring it would allow more than its author meant.
func parseDecision(answer []byte) (*Decision, error) {
	if len(answer) > maxDecision {
		return nil, fmt.Errorf("it is larger than %d bytes", maxDecision)
	}
	d := new(Decision)
	var members map[string]any
	if err := api.Decode(answer, d); err != nil {
		return nil, err
	}
	if err := api.Decode(answer, &members); err != nil {
		return nil, err
	}
	signIn, _ := members["sign_in"].(map[string]any)
	for _, object := range []map[string]any{members, signIn} {
		for name, value := range object {
			number, isNumber := value.(float64)
			list, isList := value.([]any)
			if value == nil || isNumber && number <= 0 || isList && len(list) == 0 && (name == "acr" || name == "amr") {
				return nil, fmt.Errorf("%s is null, empty or not positive: leave it out, or deny", name)
			}
		}
	}
	if members["allow"] == nil {
		return nil, errors.New("it has no member allow")
	}
	if d.SignIn != nil && slices.Contains(slices.Concat(d.SignIn.ACR, d.SignIn.AMR), "") {
		return nil, errors.New("sign_in has an empty value")
	}
	for _, c := range d.Conditions {
		if err := caveats.Validate(c); err != nil {
			return nil, fmt.Errorf("conditions: %w", err)
		}
	}
	for _, r := range d.Require {
		if name, attested := strings.CutPrefix(r, "attested "); r != RequireHolder && !isApproval(r) && (!attested || !attest.ValidName(name)) {
			return nil, fmt.Errorf("require: %.100q is none of holder, attested POLICY and approved GROUP REASON", r)
		}
	}
	d.Reason = printable(d.Reason, maxReason)
	return d, nil
}

func isApproval(r string) bool {
	_, err := approval.Parse(r)
	return err == nil
}

// printable cuts a text to most bytes, and replaces control and invisible characters. A policy
// can copy text of the caller's choice into its reason.
func printable(s string, most int) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || r == unicode.ReplacementChar {
			return '?'
		}
		return r
	}, s[:min(len(s), most)])
}

// Shorten returns the lifetime that the decision leaves of a requested one.
func (d *Decision) Shorten(ttl time.Duration) time.Duration {
	if d.TTLSeconds == 0 || d.TTLSeconds > int64(ttl/time.Second) {
		return ttl
	}
	return time.Duration(d.TTLSeconds) * time.Second
}

// Refusal returns nil if the decision lets a request go on. A demand that the request cannot
// meet refuses it too.
func (d *Decision) Refusal(in *Input) *api.Error {
	e := &api.Error{Code: api.CodePolicyDenied}
	switch {
	case !d.Allow && d.Reason != "":
		e.Detail = d.Reason
		return e
	case !d.Allow:
		e.Detail = "the policy does not allow this"
	case d.SignIn != nil && in.Person.Subject == "":
		e.Detail = d.SignIn.Error()
	case d.SignIn != nil && !d.SignIn.MetBy(in.Person, in.Now):
		e.Code, e.Detail, e.Err = api.CodeSignIn, d.SignIn.Error(), d.SignIn
	case in.Evidence.Holder == "" && slices.ContainsFunc(d.Require, func(r string) bool { return !isApproval(r) }):
		e.Detail = "the policy demands a client that proves a key"
	case d.lateAttestation(in) != "":
		e.Detail = "the policy demands a grant with the caveat " + d.lateAttestation(in) + ", so sign in again or ask for a new grant"
	default:
		return nil
	}
	if d.Reason != "" {
		e.Detail += ": " + d.Reason
	}
	return e
}

// lateAttestation returns a demand for an attestation that the parent of the result has not met.
// A caveat would not help, because the holder has already chosen a key outside its TPM.
func (d *Decision) lateAttestation(in *Input) string {
	for _, r := range d.Require {
		if name, ok := strings.CutPrefix(r, "attested "); ok && in.narrows() && !slices.Contains(in.Evidence.Attested, name) {
			return r
		}
	}
	return ""
}

// Verdict is a decision as commands, token records and the audit log have it.
type Verdict struct {
	Version  uint64 `json:"version"`      // of the policy; the state expects this member first
	Hash     string `json:"input_sha256"` // of Input.JSON, in hexadecimal
	Decision `json:"answer"`
}

// ID returns the short name of the decision, for writ policy explain.
func (v *Verdict) ID() string { return fmt.Sprintf("v%d-%.12s", v.Version, v.Hash) }

// Record returns the verdict as JSON.
func (v *Verdict) Record() []byte {
	b, _ := json.Marshal(v) // it has only numbers and strings
	return b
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

// FitsDischarge refuses a decision with limits that a discharge cannot carry.
func (d *Decision) FitsDischarge(req *Request) error {
	for _, c := range d.Conditions {
		if terms.IsOneOf(c, []string{"for", "max-calls", "max-units"}) || caveats.ValidateDischarge(c) != nil {
			return fmt.Errorf("a discharge cannot have the condition %q", c)
		}
	}
	for _, r := range d.Require {
		if r != req.Discharge && r != RequireHolder && !slices.Contains(req.Require, r) {
			return fmt.Errorf("a discharge cannot demand %q", r)
		}
	}
	return nil
}
