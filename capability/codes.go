package capability

import (
	"errors"
	"strconv"
	"time"
)

// Code is the stable, machine-readable reason for a refusal. A Code is an error itself,
// so errors.Is(err, capability.CodeRevoked) works on every error of a verifier.
type Code string

// Until the MAC is verified, a verifier that has its keys returns only the first four
// codes, so that strangers cannot probe for more.
const (
	CodeMalformed    Code = "malformed"     // not a token set in this format
	CodeTooLarge     Code = "too_large"     // over MaxTokenSize, MaxCaveats or MaxDischarges
	CodeUnknownKey   Code = "unknown_key"   // no root key for the token's audience, epoch and generation
	CodeBadSignature Code = "bad_signature" // the chain's MAC does not match

	CodeRevoked           Code = "revoked"            // the token, or something that it depends on, was revoked
	CodeUnregistered      Code = "unregistered"       // the authority does not know this token (registered tokens only)
	CodeExpired           Code = "expired"            // past not-after or a time-before caveat
	CodeNotYetValid       Code = "not_yet_valid"      // before a time-after caveat
	CodeActionDenied      Code = "action_denied"      // an action caveat
	CodeResourceDenied    Code = "resource_denied"    // a resource caveat
	CodeArgumentDenied    Code = "argument_denied"    // an argument caveat
	CodeServiceDenied     Code = "service_denied"     // a service caveat
	CodeClientDenied      Code = "client_denied"      // a client-ip caveat
	CodeContextDenied     Code = "context_denied"     // a context caveat
	CodeRequestMismatch   Code = "request_mismatch"   // a request caveat names another request
	CodeHolderProof       Code = "holder_proof"       // no proof of possession of a key that the token names
	CodeReplayed          Code = "replayed"           // a proof or a request that was used before
	CodeBudgetExhausted   Code = "budget_exhausted"   // a max-calls or max-units caveat is used up
	CodeRateLimited       Code = "rate_limited"       // a max-rate caveat; the call may be retried later
	CodeDischargeRequired Code = "discharge_required" // a third-party caveat without its discharge
	CodeDischargeInvalid  Code = "discharge_invalid"  // a discharge that does not verify, is not bound, or is not needed
	CodeApprovalRequired  Code = "approval_required"  // people must approve the call first
	CodeUnknownCaveat     Code = "unknown_caveat"     // a condition that this verifier does not know or cannot read
	CodeObligation        Code = "obligation"         // the service does not fulfil an obligation of the token
	CodeNotForwardable    Code = "not_forwardable"    // the token is bound to another hop
	CodeStaleRevocations  Code = "stale_revocations"  // the verifier's revocations are older than its bound
	CodeUnavailable       Code = "unavailable"        // the verifier could not reach something that it needs
)

// Error returns the code itself.
func (c Code) Error() string { return string(c) }

// Status returns the HTTP status of a refusal with this code. "" means no credential.
func (c Code) Status() int {
	switch c {
	case "", CodeMalformed, CodeTooLarge, CodeUnknownKey, CodeBadSignature, CodeRevoked, CodeUnregistered,
		CodeExpired, CodeNotYetValid, CodeHolderProof, CodeReplayed, CodeDischargeRequired, CodeDischargeInvalid:
		return 401
	case CodeRateLimited:
		return 429
	case CodeStaleRevocations, CodeUnavailable:
		return 503
	}
	return 403
}

// Refusal is a denial with its explanation. The explanation names the caveat, and is
// for the owner of the service. Send only Code to the caller.
type Refusal struct {
	Code   Code
	Caveat string // the condition that denied, as in the token; empty if none did
	Detail string // the values that were compared, never a secret; may be empty
	// RetryAfter is the time until such a call can be allowed. 0: unknown, or never.
	RetryAfter time.Duration
}

// Error returns the refusal on one line. It quotes the caveat against terminal and log
// injection.
func (r *Refusal) Error() string {
	s := string(r.Code)
	if r.Caveat != "" {
		s += " by caveat " + strconv.QuoteToASCII(r.Caveat)
	}
	if r.Detail != "" {
		s += ": " + r.Detail
	}
	return s
}

// Is reports whether target is the refusal's Code, for errors.Is.
func (r *Refusal) Is(target error) bool {
	c, ok := target.(Code)
	return ok && c == r.Code
}

// CodeOf returns the code of err. It returns "" for a nil error, and CodeUnavailable
// for an error without a code, because such an error means that no decision was
// possible.
func CodeOf(err error) Code {
	if err == nil {
		return ""
	}
	if c, ok := errors.AsType[Code](err); ok {
		return c
	}
	if r, ok := errors.AsType[*Refusal](err); ok {
		return r.Code
	}
	return CodeUnavailable
}
