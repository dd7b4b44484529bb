package verify

import (
	"errors"
	"time"

	"github.com/writ-dev/writ/capability"
)

// Option configures a Verifier.
type Option func(*Verifier) error

// WithRevocations makes the verifier refuse tokens that r reports as revoked. It
// refuses all tokens while r is older than bound. A bound of 0 means r's own.
func WithRevocations(r Revocations, bound time.Duration) Option {
	return func(v *Verifier) error {
		if r == nil || bound < 0 {
			return errors.New("revocations must be given, with a bound of 0 or more")
		}
		v.revocations, v.bound = r, bound
		return nil
	}
}

// UnsafeWithoutRevocations states explicitly that no token can be revoked before it
// expires. New requires this option or WithRevocations.
func UnsafeWithoutRevocations() Option {
	return func(v *Verifier) error { v.unsafe = true; return nil }
}

// WithBudgets sets the budgets that max-calls and max-units caveats use. Without it, such
// caveats deny.
func WithBudgets(b Budgets) Option {
	return func(v *Verifier) error { v.budgets = b; return nil }
}

// WithRegistry makes the verifier accept only registered tokens.
func WithRegistry(r Registry) Option {
	return func(v *Verifier) error {
		if r == nil {
			return errors.New("registered tokens only, and no registry")
		}
		v.registry = r
		return nil
	}
}

// New returns a verifier that takes root keys from keys and checks caveats with
// checker. It accepts only tokens for these audiences, of which there must be at least
// one.
func New(keys Keys, audiences []string, checker Checker, opts ...Option) (*Verifier, error) {
	if keys == nil {
		return nil, errors.New("a verifier needs keys; a service without keys uses NewKeyless")
	}
	return complete(&Verifier{keys: keys}, audiences, checker, opts)
}

// NewKeyless is New for a service without keys.
func NewKeyless(auth Authenticator, audiences []string, checker Checker, opts ...Option) (*Verifier, error) {
	if auth == nil {
		return nil, errors.New("a keyless verifier needs an authenticator")
	}
	return complete(&Verifier{auth: auth}, audiences, checker, opts)
}

func complete(v *Verifier, audiences []string, checker Checker, opts []Option) (*Verifier, error) {
	if checker == nil {
		return nil, errors.New("a verifier needs a checker of caveats")
	}
	if len(audiences) == 0 {
		return nil, errors.New("a verifier needs at least one audience")
	}
	for _, a := range audiences {
		if !capability.ValidName(a, capability.MaxAudience) {
			return nil, errors.New("malformed audience")
		}
	}
	v.audiences, v.checker = append([]string(nil), audiences...), checker
	for _, opt := range opts {
		if err := opt(v); err != nil {
			return nil, err
		}
	}
	if (v.revocations == nil) != v.unsafe {
		return nil, errors.New("a verifier needs either WithRevocations or UnsafeWithoutRevocations")
	}
	return v, nil
}

// Within returns a copy of v that refuses all tokens while its revocations are older
// than bound. Use it for calls that need fresher revocations than others. A bound of 0
// means the revocations' own.
func (v *Verifier) Within(bound time.Duration) *Verifier {
	tighter := *v
	tighter.bound = bound
	return &tighter
}

// Revocations returns the revocations of WithRevocations, or nil. If they are a replica's, a guard
// reports its calls through that replica.
func (v *Verifier) Revocations() Revocations { return v.revocations }
