package guard

import (
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/guard/internal/adapter"
	"github.com/writ-dev/writ/guard/internal/room"
)

// Verifier is the part of a *verify.Verifier that a guard uses.
type Verifier interface {
	// VerifyText decides whether the token set allows the request, and fills g.
	VerifyText(ctx context.Context, g *verify.Grant, text string, req *verify.Request, extra ...string) error
	// DryRun does the same for the binary form, but spends no budgets or rates.
	DryRun(ctx context.Context, g *verify.Grant, set []byte, req *verify.Request) error
}

// ErrNoCredential is the error for a call without a token.
var ErrNoCredential = errors.New("no credential")

// judge decides on calls of any protocol. The guards for HTTP, gRPC and MCP share it.
// It is safe for concurrent use.
type judge struct {
	verifier  Verifier
	service   string
	logger    *slog.Logger
	now       func() time.Time
	random    io.Reader
	ours      []capability.HolderKey
	proxies   []netip.Prefix
	plaintext bool
	spans     trace.Tracer // nil: no tracing
	refusals  [2]quota     // for callers without a genuine token, and with one
}

// NewJudge is for package grpcguard. A service does not call it.
func NewJudge(v Verifier, opts ...Option) (adapter.Judge[Grant], error) {
	s, err := configure(v, opts)
	if err != nil {
		return nil, err
	}
	return &s.judge, nil
}

// Allow decides whether the credential allows the request, and logs the result. It sets
// req.Now and req.Service. where names the route or the method, for the log. The error
// is a *adapter.Denial. The Grant keeps req: do not reuse it.
func (j *judge) Allow(ctx context.Context, cred verify.Credential, req *verify.Request, where string) (*Grant, error) {
	g, o := new(Grant), originOf(j.verifier, where, nil)
	if err := j.allow(ctx, j.verifier, g, cred, req, where); err != nil {
		if d, ok := errors.AsType[*adapter.Denial](err); ok {
			j.reportRefusal(ctx, o, string(d.Code), d.Reference, err, cred, req)
		}
		return nil, err
	}
	o.accepted(g, req, req.Now)
	return g, nil
}

// AllowNext is Grant.RecheckFor for a further message that a stream's handler will get. It also
// logs the request if the token has a log caveat. The error is a *adapter.Denial.
func (j *judge) AllowNext(ctx context.Context, g *Grant, req verify.Request, where string) error {
	o, err := originOf(j.verifier, where, nil), g.RecheckFor(ctx, req)
	if err == nil && g.logLevel != "" {
		err = j.record(ctx, g, &req, where)
	}
	if err != nil {
		d := j.deny(ctx, err, &req, where)
		j.reportRefusal(ctx, o, string(d.Code), d.Reference, err, g.credential, &req)
		return d
	}
	o.accepted(g, &req, j.now())
	return nil
}

// allow is Allow with another verifier, and fills a Grant that the caller allocated.
func (j *judge) allow(ctx context.Context, v Verifier, g *Grant, cred verify.Credential, req *verify.Request, where string) error {
	if j.spans == nil {
		return j.decide(ctx, v, g, cred, req, where)
	}
	return j.trace(ctx, g, req, where, func() error { return j.decide(ctx, v, g, cred, req, where) })
}

// Knows returns the subject of a caller's token, or an error for a caller that may make no
// call at all. It spends no budget. It reads only the fields of req that describe the
// caller. The adapters call it before they read the body of a call. Errors:
// ErrNoCredential, and those of the verifier.
func (j *judge) Knows(ctx context.Context, cred verify.Credential, req verify.Request) (subject string, err error) {
	return j.knows(ctx, j.verifier, cred, req)
}

func (j *judge) knows(ctx context.Context, v Verifier, cred verify.Credential, req verify.Request) (subject string, err error) {
	req.AnyCall, req.OneRequest = true, false
	return j.dryRun(ctx, v, cred, req)
}

// dryRun returns the subject of a token that allows the request. It spends no budget.
func (j *judge) dryRun(ctx context.Context, v Verifier, cred verify.Credential, req verify.Request) (subject string, err error) {
	known := pool.Get().(*verify.Grant)
	defer pool.Put(known)
	if err := j.dryRunInto(ctx, v, known, cred, req); err != nil {
		return "", err
	}
	return known.Subject(), nil
}

func (j *judge) dryRunInto(ctx context.Context, v Verifier, g *verify.Grant, cred verify.Credential, req verify.Request) error {
	if cred.Token == "" {
		return ErrNoCredential
	}
	whole, err := cred.Whole()
	if err != nil {
		return err
	}
	req.Now, req.Service = j.now(), j.service
	return v.DryRun(ctx, g, whole.Bytes(), withFacts(&req))
}

func (j *judge) decide(ctx context.Context, v Verifier, g *Grant, cred verify.Credential, req *verify.Request, where string) error {
	if cred.Token == "" {
		return j.deny(ctx, ErrNoCredential, req, where)
	}
	req.Now, req.Service = j.now(), j.service
	verified := pool.Get().(*verify.Grant)
	if err := v.VerifyText(ctx, verified, cred.Token, withFacts(req), cred.Discharges...); err != nil {
		pool.Put(verified)
		return j.deny(ctx, err, req, where)
	}
	g.judge, g.verifier, g.credential, g.request = j, v, cred, req
	g.identifier, g.branch, g.verified = verified.Identifier(), verified.Branch(), verified
	g.logLevel, g.holder = verified.LogLevel(), verified.Holder()
	err := j.record(ctx, g, req, where)
	for _, c := range g.each {
		if err == nil && g.logLevel != "" {
			err = j.record(ctx, g, &verify.Request{Client: req.Client, Action: c.Action, Resource: c.Resource, Arguments: c.Arguments}, where)
		}
	}
	if err != nil {
		g.release()
		return j.deny(ctx, err, req, where)
	}
	return nil
}

// withFacts returns req with the facts of the holder's proof added to its context, such
// as the fact that a session key signed it. If the service supplies a fact of the same
// name, the fact is ambiguous, and caveats on it deny.
func withFacts(req *verify.Request) *verify.Request {
	f, ok := req.Holder.(interface{ Facts() capability.Fields })
	if !ok {
		return req
	}
	facts := f.Facts()
	if len(facts) == 0 {
		return req
	}
	if len(req.Context) > 0 {
		facts = slices.Concat(req.Context, facts)
	}
	with := *req
	with.Context = facts
	return &with
}

// record writes the access record before the handler runs, so that a panic or crash of
// the handler does not lose it. The record fulfils log caveats. Their level full adds
// the arguments.
func (j *judge) record(ctx context.Context, g *Grant, req *verify.Request, where string) error {
	if !j.logger.Enabled(ctx, slog.LevelInfo) {
		if g.logLevel == "" {
			return nil
		}
		return &capability.Refusal{Code: capability.CodeObligation, Detail: "the guard's logger drops access records"}
	}
	attrs := appendCall(appendToken(make([]slog.Attr, 0, 8), &g.identifier, g.branch), req, where)
	if agent, ok := g.Declared("agent"); ok {
		attrs = append(attrs, slog.String("agent", agent))
	}
	if g.logLevel == "full" {
		for _, f := range req.Arguments {
			attrs = append(attrs, slog.String("argument "+adapter.Printable(f.Name), adapter.Printable(f.Value.Text())))
		}
	}
	record := slog.NewRecord(time.Now(), slog.LevelInfo, "capability used", 0) // LogAttrs would walk the stack
	record.AddAttrs(attrs...)
	if err := j.logger.Handler().Handle(ctx, record); err != nil && g.logLevel != "" {
		return &capability.Refusal{Code: capability.CodeObligation, Detail: "the guard's logger cannot write the access record"}
	}
	return nil
}

// appendToken appends the log attributes of a genuine token.
func appendToken(attrs []slog.Attr, id *capability.Identifier, branch capability.BranchID) []slog.Attr {
	return append(attrs, slog.String("subject", id.Subject), slog.String("token", id.ID.String()), slog.String("branch", branch.String()))
}

// appendCall appends the log attributes of a call. req may be nil.
func appendCall(attrs []slog.Attr, req *verify.Request, where string) []slog.Attr {
	attrs = append(attrs, slog.String("route", adapter.Printable(where)))
	if req == nil {
		return attrs
	}
	attrs = append(attrs, slog.String("action", adapter.Printable(req.Action)),
		slog.String("resource", adapter.Printable(strings.Join(req.Resource, "/"))))
	if req.Client.IsValid() {
		attrs = append(attrs, slog.String("client", req.Client.String()))
	}
	return attrs
}

// Deny logs and reports err, and returns it as a Denial. The adapters use it for their own refusals.
// req may be nil.
func (j *judge) Deny(ctx context.Context, err error, req *verify.Request, where string) *adapter.Denial {
	d := j.deny(ctx, err, req, where)
	j.reportRefusal(ctx, originOf(j.verifier, where, nil), string(d.Code), d.Reference, err, verify.Credential{}, req)
	return d
}

// deny is Deny without the use report.
func (j *judge) deny(ctx context.Context, err error, req *verify.Request, where string) *adapter.Denial {
	d := &adapter.Denial{Reference: j.reference(), Cause: err}
	level := slog.LevelInfo
	if !errors.Is(err, ErrNoCredential) {
		d.Code, level = capability.CodeOf(err), slog.LevelWarn
	}
	j.log(ctx, level, string(d.Code), d.Reference, err, req, where)
	return d
}

// BadRequest logs a malformed or ambiguous call, and returns the reference. The
// adapters use it. req may be nil.
func (j *judge) BadRequest(ctx context.Context, err error, req *verify.Request, where string) (reference string) {
	reference = j.badShape(ctx, "bad_request", err, req, where)
	j.reportRefusal(ctx, originOf(j.verifier, where, nil), "bad_request", reference, err, verify.Credential{}, req)
	return reference
}

func (j *judge) badShape(ctx context.Context, code string, err error, req *verify.Request, where string) string {
	reference := j.reference()
	j.log(ctx, slog.LevelInfo, code, reference, err, req, where)
	return reference
}

func (j *judge) log(ctx context.Context, level slog.Level, code, reference string, err error, req *verify.Request, where string) {
	if !j.logger.Enabled(ctx, level) {
		return
	}
	genuine, ok := errors.AsType[*verify.RefusedToken](err)
	quota := &j.refusals[0]
	if ok {
		quota = &j.refusals[1]
	}
	missed, ok := quota.take(j.now())
	if !ok {
		return
	}
	attrs := []slog.Attr{
		slog.String("reference", reference), slog.String("code", code), slog.String("explanation", adapter.Printable(err.Error())),
	}
	if genuine != nil {
		attrs = appendToken(attrs, &genuine.Identifier, genuine.Branch)
	}
	attrs = appendCall(attrs, req, where)
	if missed > 0 {
		attrs = append(attrs, slog.Int("unlogged", missed))
	}
	j.logger.LogAttrs(ctx, level, "capability refused", attrs...)
}

// quota limits the refusals in the log: logBurst at once, then one each logEvery.
type quota struct {
	mu     sync.Mutex
	full   time.Time // when logBurst lines are available again
	missed int       // refusals not logged since the last line
}

// Refusals cost a caller little, and each adds a line to the log. The log takes
// logBurst lines at once, then one each logEvery, with the number of lines left out.
// Callers with a genuine token have a quota of their own.
const (
	logBurst = 1000
	logEvery = 100 * time.Millisecond
)

// take reports whether a line may be written, and how many were left out before it.
func (q *quota) take(now time.Time) (missed int, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.full.Before(now) || q.full.Sub(now) > 2*logBurst*logEvery { // the clock may have been set back
		q.full = now
	}
	if q.full.Sub(now) >= logBurst*logEvery {
		q.missed++
		return 0, false
	}
	q.full = q.full.Add(logEvery)
	missed, q.missed = q.missed, 0
	return missed, true
}

// reference returns 80 random bits as 16 characters that are easy to read aloud.
func (j *judge) reference() string {
	var b [10]byte
	if _, err := io.ReadFull(j.random, b[:]); err != nil {
		return "unavailable"
	}
	return base32.HexEncoding.EncodeToString(b[:])
}

// settings is a judge with the settings that only HTTP needs.
type settings struct {
	judge
	http httpSettings
}

func configure[O HTTPOption](v Verifier, opts []O) (*settings, error) {
	if v == nil {
		return nil, errors.New("guard: no verifier")
	}
	s := &settings{
		judge: judge{verifier: v, logger: slog.Default(), now: time.Now, random: rand.Reader},
		http:  httpSettings{maxBody: defaultMaxBody, realm: "writ", bodies: room.Room{Size: maxBodies}},
	}
	for _, o := range opts {
		if err := o.apply(s); err != nil {
			return nil, fmt.Errorf("guard: %w", err)
		}
	}
	return s, nil
}
