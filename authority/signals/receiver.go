// Package signals receives the security events of identity providers: Shared Signals 1.0 and
// CAEP 1.0, pushed as in RFC 8935. It does not create or manage streams.
package signals

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
)

// Route is the pattern that Receive serves.
const Route = "POST /signals/{issuer}"

const (
	maxBody          = 64 << 10 // bytes; the verifier's bound is lower
	perSecond, burst = 50, 2000 // new events of one issuer
	checkEvery       = time.Minute
	alertEvery       = 10 * time.Minute // keeps a finding open
)

// Config connects a Receiver to its node. All fields are required.
type Config struct {
	Trust func() *trust.File
	Knows func(*state.Signal) (bool, error)
	// Apply commits a signal.
	Apply func(context.Context, *state.Signal) (*state.SignalResult, error)
	// Finish returns when all tokens of the committed signals are revoked.
	Finish func(context.Context) error
	Alert  func(ctx context.Context, name, subject, summary string) error
	Leads  func() bool
	Now    func() time.Time
	Log    *slog.Logger
}

// Receiver takes events at the leader. It is safe for concurrent use.
type Receiver struct {
	cfg Config
	jwt *oidc.Verifier

	mu      sync.Mutex
	streams map[string]*stream // by issuer
}

type stream struct {
	changes, unmatched, silent *rate.Limiter
	heard                      time.Time // the latest iat, so that a replay hides no silence
}

// New returns a Receiver. Then call Run.
func New(cfg Config) *Receiver {
	return &Receiver{cfg: cfg, jwt: oidc.NewVerifier(cfg.Now), streams: make(map[string]*stream)}
}

// hear notes the time of an event, and returns its stream.
func (rc *Receiver) hear(issuer string, at time.Time) stream {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	s := rc.streams[issuer]
	if s == nil {
		s = &stream{rate.NewLimiter(perSecond, burst), rate.NewLimiter(rate.Every(alertEvery), 1), rate.NewLimiter(rate.Every(alertEvery), 1), rc.cfg.Now()}
		rc.streams[issuer] = s
	}
	if at.After(s.heard) {
		s.heard = at
	}
	return *s
}

// refusal is an error of RFC 8935, section 2.3. A transmitter does not repeat such an event.
type refusal struct {
	Code        string `json:"err"`
	Description string `json:"description"`
}

func (r *refusal) Error() string { return r.Code + ": " + r.Description }

var errRate = errors.New("the issuer sends too many events")

var errSuspended = errors.New("the trust file is suspended")

// Receive answers a request. It returns the reason of a refusal, for the log.
func (rc *Receiver) Receive(w http.ResponseWriter, r *http.Request) error {
	err := rc.receive(r)
	switch refused, final := errors.AsType[*refusal](err); {
	case err == nil:
		w.WriteHeader(http.StatusAccepted)
	case final:
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Language", "en")
		w.WriteHeader(http.StatusBadRequest)
		_ = json.NewEncoder(w).Encode(refused)
	default:
		w.Header().Set("Retry-After", "10")
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	return err
}

func (rc *Receiver) receive(r *http.Request) error {
	file := rc.cfg.Trust()
	if file == trust.Suspended {
		return errSuspended
	}
	i := file.Issuers[r.PathValue("issuer")]
	if i == nil || i.Signals == nil {
		return &refusal{"invalid_issuer", "the trust file has no issuer of this name with signals"}
	}
	t, err := rc.verify(r, i.Signals)
	if err != nil {
		return err
	}
	b, err := read(i, t)
	if err != nil {
		return &refusal{"invalid_request", err.Error()}
	}
	s := rc.hear(i.Name, t.IssuedAt)
	if b == nil {
		return nil
	}
	result, err := rc.apply(r.Context(), s, b)
	if err != nil {
		return err
	}
	if result.Unmatched {
		rc.alert(r.Context(), s.unmatched, "signal-unmatched", i.Name, b.Event+" matches nobody: "+b.Detail)
		return nil
	}
	return rc.cfg.Finish(r.Context()) // also for a repeated event: its first delivery may not have finished
}

// apply commits a signal, unless it would change nothing.
func (rc *Receiver) apply(ctx context.Context, s stream, b *state.Signal) (*state.SignalResult, error) {
	if len(b.Aliases) == 0 {
		return &state.SignalResult{Unmatched: true}, nil
	}
	if known, err := rc.cfg.Knows(b); known || err != nil {
		return new(state.SignalResult), err // a replay takes nothing from the issuer's rate
	}
	if !s.changes.Allow() {
		return nil, errRate
	}
	return rc.cfg.Apply(ctx, b)
}

func (rc *Receiver) verify(r *http.Request, s *trust.Signals) (*oidc.Token, error) {
	if media, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); media != "application/"+oidc.SecurityEvent {
		return nil, &refusal{"invalid_request", "the Content-Type is not application/" + oidc.SecurityEvent}
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBody))
	if err != nil {
		return nil, err
	}
	want := oidc.Expect{Audience: s.Audience, Type: oidc.SecurityEvent, MaxAge: state.MaxAdminTTL} // no grant lives longer
	t, err := rc.jwt.Verify(r.Context(), s.Transmitter, strings.TrimSpace(string(body)), want)
	code := "invalid_request"
	switch {
	case !errors.Is(err, oidc.ErrInvalid), errors.Is(err, oidc.ErrEarly): // a wrong clock must not lose a revocation
		return t, err
	case errors.Is(err, oidc.ErrKey):
		code = "invalid_key"
	case errors.Is(err, oidc.ErrIssuer):
		code = "invalid_issuer"
	case errors.Is(err, oidc.ErrAudience):
		code = "invalid_audience"
	}
	return nil, &refusal{code, err.Error()}
}

func (rc *Receiver) alert(ctx context.Context, limit *rate.Limiter, name, issuer, summary string) {
	if !limit.Allow() {
		return
	}
	if err := rc.cfg.Alert(ctx, name, issuer, summary); err != nil {
		rc.cfg.Log.Warn("an alert was not recorded", "alert", name, "issuer", issuer, "summary", summary, "error", err)
	}
}

// Run raises alerts for silent streams until ctx ends. A new leader counts from its election.
func (rc *Receiver) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(checkEvery):
		}
		for name, i := range rc.cfg.Trust().Issuers {
			if i.Signals == nil || i.Signals.MaxSilence == 0 || !rc.cfg.Leads() {
				rc.hear(name, rc.cfg.Now())
			} else if s := rc.hear(name, time.Time{}); rc.cfg.Now().Sub(s.heard) > i.Signals.MaxSilence {
				rc.alert(ctx, s.silent, "signals-silent", name, fmt.Sprintf("the issuer has sent no security event for %s", i.Signals.MaxSilence))
			}
		}
	}
}
