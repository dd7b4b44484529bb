// Package wallet obtains the discharges that a token needs, for a holder with a TPM,
// and stores them until they expire.
//
// [Open] a wallet once with the TPM and the authority. [Wallet.Discharge] then adds the
// missing discharges to a token, and [Wallet.Watch] keeps them up to date. Present the
// result with a proof of possession of the TPM's key (package caveats/pop), since the
// discharges are bound to that key.
//
// A caveat's location is only a hint and is not authenticated. So a wallet contacts
// only the dischargers in its configuration.
package wallet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
	"github.com/writ-dev/writ/caveats/attest/holder"
	"github.com/writ-dev/writ/internal/approval"
)

// OwnLocation is the location of caveats that the authority itself discharges.
const OwnLocation = "writ:authority"

var (
	// ErrDischarger means that the caveat's discharger is not configured.
	ErrDischarger = errors.New("no such discharger is configured")
	// ErrTooMany means that a token needs more discharges than a request can carry, or
	// that discharges keep requiring further discharges.
	ErrTooMany = errors.New("too many discharges are needed")
)

// Attester answers challenges. *holder.Holder implements it.
type Attester interface {
	Attest(context.Context, holder.Discharger, holder.Want) error
}

// Discharger issues discharges. *client.Client implements it.
type Discharger interface {
	AttestBegin(context.Context, *attest.BeginRequest) (*attest.Challenge, error)
	AttestFinish(context.Context, *attest.FinishRequest) (*api.AttestResponse, error)
}

// Config configures a Wallet. Attester, Dischargers and Posture are required.
type Config struct {
	Attester    Attester
	Dischargers map[string]Discharger // by location; the authority's is OwnLocation
	Posture     attest.Posture        // the holder's statement about itself
	File        string                // stores discharges, mode 0600; empty: in memory only
	Now         func() time.Time      // nil: time.Now
	// Waiting is called before each request to a discharger. It may be nil.
	Waiting func(location string)
	// Failed is called when Watch could not renew, with the time until the next
	// attempt. It may be nil.
	Failed func(err error, again time.Duration)
}

// Wallet obtains and stores discharges. It is safe for concurrent use.
type Wallet struct {
	cfg Config

	mu   sync.Mutex
	kept []cached // guarded by mu
}

// Open opens a wallet. Errors: ErrFile.
func Open(cfg Config) (*Wallet, error) {
	if cfg.Attester == nil || len(cfg.Dischargers) == 0 {
		return nil, errors.New("a wallet needs an attester and a discharger")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	w := &Wallet{cfg: cfg}
	if cfg.File != "" {
		var err error
		if w.kept, err = load(cfg.File); err != nil {
			return nil, err
		}
	}
	return w, nil
}

// maxTries is the largest number of challenges for one discharge.
const maxTries = 5

// exchange adapts a discharger to the interface of package holder.
type exchange struct {
	Discharger
	got *api.AttestResponse
}

func (e *exchange) Begin(ctx context.Context, r *attest.BeginRequest) (*attest.Challenge, error) {
	return e.AttestBegin(ctx, r)
}

func (e *exchange) Finish(ctx context.Context, r *attest.FinishRequest) (err error) {
	e.got, err = e.AttestFinish(ctx, r)
	return err
}

// Enroll enrolls the TPM with a discharger under a policy, without a token. The
// client's credential must allow the action enroll on devices.
func (w *Wallet) Enroll(ctx context.Context, location, policy string) (*api.AttestResponse, error) {
	return w.attest(ctx, location, holder.Want{Policy: policy, Audience: api.AdminAudience, Posture: w.cfg.Posture})
}

func (w *Wallet) attest(ctx context.Context, location string, want holder.Want) (*api.AttestResponse, error) {
	d := w.cfg.Dischargers[location]
	if d == nil {
		return nil, fmt.Errorf("%w: %q", ErrDischarger, location)
	}
	if w.cfg.Waiting != nil {
		w.cfg.Waiting(location)
	}
	for tries := 1; ; tries++ {
		e := &exchange{Discharger: d}
		err := w.cfg.Attester.Attest(ctx, e, want)
		if err == nil {
			return e.got, nil
		}
		// A used or expired challenge does not make the evidence wrong: a response was
		// lost, or another process on this machine was faster.
		if !errors.Is(err, api.CodeChallenge) || tries == maxTries {
			return nil, err
		}
	}
}

// Discharge returns the token with all the discharges it needs, and the time when the
// first of them expires (zero if it needs none). Errors: ErrDischarger, ErrTooMany,
// ErrFile, and errors of the client and the TPM.
func (w *Wallet) Discharge(ctx context.Context, t *capability.Token) (*capability.Token, time.Time, error) {
	in, err := t.Inspect()
	if err != nil {
		return nil, time.Time{}, err
	}
	var first time.Time
	for {
		missing := t.Missing()
		if len(missing) == 0 {
			return t, first, nil
		}
		if _, got := t.Root(); len(got)+len(missing) > capability.MaxDischarges {
			return nil, time.Time{}, ErrTooMany
		}
		for _, c := range missing {
			d, ends, err := w.one(ctx, c, in.Identifier.Audience)
			if err != nil {
				return nil, time.Time{}, err
			}
			if first.IsZero() || ends.Before(first) {
				first = ends
			}
			if t, err = t.WithDischarges(d); err != nil {
				return nil, time.Time{}, err
			}
		}
	}
}

// Renew is Discharge with new discharges, even if the stored ones are still valid.
func (w *Wallet) Renew(ctx context.Context, t *capability.Token) (*capability.Token, time.Time, error) {
	for _, c := range t.Missing() {
		w.drop(c.CaveatID)
	}
	return w.Discharge(ctx, t)
}

// one returns the discharge of one caveat, either stored or new.
func (w *Wallet) one(ctx context.Context, c capability.InspectedCaveat, audience string) (*capability.Token, time.Time, error) {
	now := w.cfg.Now()
	if d, ends := w.find(c.CaveatID, now); d != nil {
		return d, ends, nil
	}
	r, err := w.attest(ctx, c.Location, holder.Want{Caveat: c.CaveatID, Audience: audience, Posture: w.cfg.Posture})
	if err != nil {
		return nil, time.Time{}, err
	}
	d, err := capability.Parse(r.Discharge)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("the discharger's answer: %w", err)
	}
	return d, r.Expires, w.keep(c.CaveatID, r, now)
}

// After a failed renewal, Watch waits for retryAfter. It doubles the wait each time, up
// to retryMost.
const (
	retryAfter = 5 * time.Second
	retryMost  = time.Minute
)

// Watch calls each with the discharged token at once, and again after each renewal. It
// renews the discharges when two thirds of their lifetime have passed. It returns when
// ctx ends, each returns an error, or the token expires.
//
// Only a failure of the first attempt ends Watch. It retries failed renewals, even
// after a refusal and after the current discharges have expired: an operator can change
// the policy or forget the device.
func (w *Wallet) Watch(ctx context.Context, t *capability.Token, each func(*capability.Token, time.Time) error) error {
	in, err := t.Inspect()
	if err != nil {
		return err
	}
	root, approvals, _, err := approval.Split(t)
	if err == nil {
		root, err = root.WithDischarges(approvals...) // a TPM cannot renew these
	}
	if err != nil {
		return err
	}
	whole, ends, err := w.Discharge(ctx, root)
	if err != nil {
		return err
	}
	for {
		if err := each(whole, ends); err != nil {
			return err
		}
		if ends.IsZero() {
			return nil
		}
		wait := ends.Sub(w.cfg.Now()) * 2 / 3
		for again := retryAfter; ; again = min(2*again, retryMost) {
			left := in.Identifier.NotAfter.Add(-margin).Sub(w.cfg.Now())
			if err := sleep(ctx, min(max(wait, time.Second), left)); err != nil {
				return err
			}
			if left <= max(wait, time.Second) {
				return nil
			}
			renewed, until, err := w.Renew(ctx, root)
			if err == nil {
				whole, ends = renewed, until
				break
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if w.cfg.Failed != nil {
				w.cfg.Failed(err, again)
			}
			wait = again
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

var _ Discharger = (*client.Client)(nil)
