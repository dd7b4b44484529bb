package server

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

func invalid(detail string) error {
	return &api.Error{Code: api.CodeInvalid, Detail: detail}
}

var (
	errNoCredential = &api.Error{Code: api.CodeUnauthorized,
		Detail: "this endpoint needs a capability of the audience writ",
		Hint:   "send it as Authorization: Bearer writ_…"}
	errOverloaded = &api.Error{Code: api.CodeOverloaded, Detail: "too many such calls are under way; nothing was done"}
	errNotFound   = &api.Error{Code: api.CodeNotFound, Detail: "no such endpoint", Hint: "GET /v1/openapi.json lists them"}
)

// credentialRefusal converts an error about the caller's own credential. The response
// contains the code. The caveat that denied the call appears only in the log.
func credentialRefusal(err error) *api.Error {
	e := &api.Error{Code: capability.CodeOf(err), Err: err}
	e.Status = e.Code.Status()
	switch e.Status {
	case http.StatusServiceUnavailable:
		e.Detail = "the node cannot decide about credentials now"
		if e.Code == capability.CodeStaleRevocations {
			e.Hint = "no quorum confirms the node's state: a majority of the nodes must be up and see each other; writ doctor asks each"
		}
	case http.StatusTooManyRequests:
	case http.StatusUnauthorized:
		e.Detail = "the credential is not accepted"
		if e.Code == capability.CodeHolderProof {
			e.Hint = "it names a key that the call must prove: --key-file, WRIT_KEY_FILE or --tpm-key"
		}
		if e.Code == capability.CodeUnknownKey || e.Code == capability.CodeBadSignature {
			e.Hint = "it must be a capability of this authority's audience writ"
		}
	default:
		e.Detail = "the credential does not allow this"
	}
	return e
}

// statusOf maps error codes of package api to HTTP statuses.
var statusOf = map[api.Code]int{
	api.CodeInvalid:        http.StatusBadRequest,
	api.CodeNotFound:       http.StatusNotFound,
	api.CodeConflict:       http.StatusConflict,
	api.CodeRequestExpired: http.StatusGone,
	api.CodeOverloaded:     http.StatusTooManyRequests,
	api.CodeNotLeader:      http.StatusServiceUnavailable,
	api.CodeIndeterminate:  http.StatusServiceUnavailable,
	api.CodeTooOld:         http.StatusGone,
	api.CodeInternal:       http.StatusInternalServerError,
	api.CodeAuditCorrupt:   http.StatusInternalServerError,
	api.CodeDiskFull:       http.StatusServiceUnavailable,
	api.CodeUnauthorized:   http.StatusUnauthorized,
	api.CodeBodyTooLarge:   http.StatusRequestEntityTooLarge,
	api.CodeBranches:       http.StatusConflict,
	api.CodePolicyDenied:   http.StatusForbidden,
	api.CodePolicyFailed:   http.StatusForbidden,
	api.CodePolicyChanged:  http.StatusServiceUnavailable,
	api.CodeSignIn:         http.StatusForbidden,
	api.CodeAttestation:    http.StatusForbidden,
	api.CodeNotApprover:    http.StatusForbidden,
	api.CodePaused:         http.StatusForbidden,
	api.CodeChallenge:      http.StatusConflict,

	capability.CodeUnavailable:      http.StatusServiceUnavailable,
	capability.CodeStaleRevocations: http.StatusServiceUnavailable,
	capability.CodeActionDenied:     http.StatusForbidden,
	capability.CodeServiceDenied:    http.StatusForbidden,
	capability.CodeResourceDenied:   http.StatusForbidden,
}

// refuse converts any error to one with a code and an HTTP status. An error without a
// code is internal: its text appears only in the log.
func refuse(err error) *api.Error {
	var e api.Error
	if known, ok := errors.AsType[*api.Error](err); ok {
		e = *known
	} else if c, ok := errors.AsType[capability.Code](err); ok {
		e.Code = c
	} else if r, ok := errors.AsType[*capability.Refusal](err); ok {
		e.Code = r.Code
	} else {
		e.Code = api.CodeInternal
	}
	if e.Status == 0 {
		e.Status = statusOf[e.Code]
	}
	if e.Status == 0 {
		e.Status = http.StatusUnprocessableEntity // about a token in the request
	}
	if e.RetryAfter == 0 && (e.Status == http.StatusTooManyRequests || e.Status == http.StatusServiceUnavailable) {
		e.RetryAfter = time.Second
	}
	return &e
}

// challenge returns the WWW-Authenticate header of a refusal (RFC 6750 section 3.1), or
// "".
func challenge(e *api.Error) string {
	switch {
	case e.Status == http.StatusForbidden:
		return `Bearer realm="writ", error="insufficient_scope"`
	case e.Code == api.CodeUnauthorized:
		return `Bearer realm="writ"`
	case e.Status == http.StatusUnauthorized:
		return `Bearer realm="writ", error="invalid_token"`
	}
	return ""
}

// refusals limits the log lines about refused calls, so that callers cannot fill the
// log's disk. Strangers and callers with a genuine credential have separate limits.
// Failures of the node itself are always logged.
type refusals struct {
	strangers, known *rate.Limiter
	held             atomic.Int64 // lines suppressed since the last one
}

func newRefusals() *refusals {
	return &refusals{strangers: rate.NewLimiter(10, 100), known: rate.NewLimiter(100, 1000)}
}

// line reports whether to log a refusal, and how many were suppressed since the last
// line.
func (r *refusals) line(known bool, level slog.Level) (held int64, yes bool) {
	limit := r.strangers
	if known {
		limit = r.known
	}
	if level < slog.LevelError && !limit.Allow() {
		r.held.Add(1)
		return 0, false
	}
	return r.held.Swap(0), true
}

// reference returns a random id for a refusal: 16 hex digits.
func (s *Server) reference() string {
	var b [8]byte
	if _, err := io.ReadFull(s.cfg.Rand, b[:]); err != nil {
		return "unavailable"
	}
	return hex.EncodeToString(b[:])
}

// writeProblem sends a problem document and logs the reason. It returns the error as
// sent.
func (s *Server) writeProblem(w http.ResponseWriter, req *http.Request, route, caller string, err error) *api.Error {
	s.hurry(w)
	e := refuse(err)
	e.Reference = s.reference()
	level := slog.LevelInfo
	if e.Status >= 500 {
		level = slog.LevelWarn
	}
	if e.Status == http.StatusInternalServerError {
		level = slog.LevelError
	}
	attrs := []slog.Attr{
		slog.String("reference", e.Reference), slog.String("route", route), slog.Int("status", e.Status),
		slog.String("code", string(e.Code)), slog.String("remote", req.RemoteAddr), slog.String("why", strconv.QuoteToASCII(err.Error())),
	}
	if caller != "" {
		attrs = append(attrs, slog.String("caller", caller))
	}
	if held, yes := s.refusals.line(caller != "", level); yes {
		if held > 0 {
			attrs = append(attrs, slog.Int64("held_back", held))
		}
		s.log.LogAttrs(req.Context(), level, "refused", appendTrace(req.Context(), attrs)...)
	}

	h := w.Header()
	if c := challenge(e); c != "" {
		h.Add("WWW-Authenticate", c)
	}
	if e.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(int(e.RetryAfter/time.Second)))
	}
	p := api.Problem{
		Type: "about:blank", Title: http.StatusText(e.Status), Status: e.Status, Code: e.Code,
		Detail: e.Detail, Hint: e.Hint, Reference: e.Reference,
	}
	contentType := "application/problem+json"
	if strings.HasPrefix(req.URL.Path, "/oauth/") {
		contentType, p.Error = "application/json", oauthError(e)
		if e.Status == http.StatusUnauthorized {
			h.Add("WWW-Authenticate", `Basic realm="writ"`)
		}
	}
	body, err := json.Marshal(p)
	if err != nil {
		body = []byte(`{"code":"internal"}`)
	}
	h.Set("Content-Type", contentType)
	w.WriteHeader(e.Status)
	_, _ = w.Write(append(body, '\n'))
	return e
}
