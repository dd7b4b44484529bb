package guard

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/internal/adapter"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// shapeError refuses a call for its form, before the token is checked.
type shapeError struct {
	status   int
	code     string
	detail   string
	own      bool // the detail is the text of an error of the service: for its log only
	unrouted bool // no token can allow the request's action and resource
}

func (e *shapeError) Error() string { return e.detail }

func badRequest(detail string) error {
	return &shapeError{status: http.StatusBadRequest, code: "bad_request", detail: detail}
}

// ErrNotFound is returned by a Route's functions if the resource does not exist, or if
// nobody may call it. The caller gets 404.
var ErrNotFound error = &shapeError{status: http.StatusNotFound, code: "not_found", detail: "nothing is there"}

var errBodyTooLarge = &shapeError{status: http.StatusRequestEntityTooLarge, code: "request_too_large", detail: "the body is over its bound"}

// wrongMedia refuses a body of a type that the route does not take.
func wrongMedia(r *http.Request, takes string) error {
	came := "no Content-Type"
	if types := r.Header["Content-Type"]; len(types) > 0 {
		came = "the Content-Type " + strings.Join(types, ", ")
	}
	if encodings := r.Header["Content-Encoding"]; len(encodings) > 0 {
		came += " and the Content-Encoding " + strings.Join(encodings, ", ")
	}
	return &shapeError{status: http.StatusUnsupportedMediaType, code: "unsupported_media_type",
		detail: "the body came with " + came + ", and the route takes " + takes}
}

var errBodies = &capability.Refusal{Code: capability.CodeUnavailable, Detail: "the bodies of the subject's calls take too much memory at once"}

// shape returns err as a refusal of the call's form, unless err has a code already.
func shape(err error) error {
	if _, ok := errors.AsType[*shapeError](err); ok {
		return err
	}
	if _, ok := errors.AsType[capability.Code](err); ok {
		return err
	}
	if _, ok := errors.AsType[*capability.Refusal](err); ok {
		return err
	}
	known := errors.Is(err, caveats.ErrArguments) || errors.Is(err, caveats.ErrMessage) || errors.Is(err, caveats.ErrResource)
	return &shapeError{status: http.StatusBadRequest, code: "bad_request", detail: err.Error(), own: !known}
}

// refuse answers with the parts of err that a stranger may see. It logs err, unless err
// is a Denial, which was logged before. l may be nil.
func (s *settings) refuse(w http.ResponseWriter, r *http.Request, err error, req *verify.Request, o origin, where string, l *lesson) {
	var p problem
	if e, ok := errors.AsType[*shapeError](err); ok {
		p = problem{status: e.status, code: e.code, reference: s.badShape(r.Context(), e.code, err, req, where)}
	} else {
		d, ok := errors.AsType[*adapter.Denial](err)
		if !ok {
			d = s.deny(r.Context(), err, req, where)
		}
		p = problem{status: d.Code.Status(), code: string(d.Code), reference: d.Reference, retry: d.RetryAfter()}
	}
	if o.table != nil {
		cred, _ := verify.ReadCredential(r.Header["Authorization"], r.Header[verify.DischargesHeader])
		s.reportRefusal(r.Context(), o, p.code, p.reference, err, cred, req)
	}
	// This challenge goes first, because OAuth clients read only the first one.
	if c := s.challenge(p, req); c != "" {
		w.Header().Add("WWW-Authenticate", c)
	}
	if s.http.reader != nil {
		var holder verify.HolderProof
		if req != nil {
			holder = req.Holder
		}
		s.http.reader.Answer(w.Header(), p.status, holder)
	}
	contentType, body := "application/problem+json", []byte(nil)
	if s.http.refusal != nil {
		contentType, body = s.http.refusal(p.status, p.code, p.reference)
	} else {
		body = p.document(l)
	}
	if hasBody(r) {
		// To keep the connection, net/http reads up to 256 KiB of the body before it answers.
		// A refused caller that sends nothing more must not hold it.
		if http.NewResponseController(w).SetReadDeadline(time.Now().Add(defaultRecheck)) != nil {
			w.Header().Set("Connection", "close")
		}
	}
	routed.Hurry(w)
	p.write(w, contentType, body)
}

// challenge returns the value of WWW-Authenticate (RFC 6750 section 3), or "".
func (s *settings) challenge(p problem, req *verify.Request) string {
	c := `Bearer realm="` + s.http.realm + `"`
	if s.http.oauth != nil {
		c += `, resource_metadata="` + s.http.oauth.url + `"`
		if p.status == http.StatusUnauthorized {
			c += scope(s.http.oauth.document.Scopes...)
		}
	}
	switch {
	case p.status == http.StatusUnauthorized && p.code == "":
		return c
	case p.status == http.StatusUnauthorized:
		return c + `, error="invalid_token", error_description="` + p.code + `"`
	case p.code == string(capability.CodeActionDenied), p.code == string(capability.CodeResourceDenied):
		c += `, error="insufficient_scope", error_description="` + p.code + `"`
		if s.http.oauth != nil && req != nil {
			c += scope(req.Action)
		}
		return c
	case p.status == http.StatusBadRequest:
		return c + `, error="invalid_request", error_description="` + p.code + `"`
	}
	return ""
}

// problem is a problem document (RFC 9457) of type about:blank, with the title of the
// status and two more members: code and reference. It contains nothing that the caller
// sent, unless there is a lesson.
type problem struct {
	status    int
	code      string
	reference string
	retry     time.Duration // 0: a retry does not help
}

func (p *problem) document(l *lesson) []byte {
	var b strings.Builder
	b.WriteString(`{"title":` + strconv.Quote(http.StatusText(p.status)) + `,"status":` + strconv.Itoa(p.status))
	if p.code != "" {
		b.WriteString(`,"code":` + strconv.Quote(p.code))
	}
	b.WriteString(`,"reference":` + strconv.Quote(p.reference))
	if text, err := json.Marshal(l); err == nil && l != nil && len(text) > len("{}") {
		b.WriteString("," + string(text[1:len(text)-1]))
	}
	b.WriteString("}\n")
	return []byte(b.String())
}

// lesson has the facts of a refusal for a known caller, so that it can correct itself.
type lesson struct {
	Detail   string   `json:"detail,omitempty"`
	Action   string   `json:"action,omitempty"` // that the call needs
	Resource string   `json:"resource,omitempty"`
	Limits   []string `json:"limits,omitempty"` // conditions of the token
}

// maxLimits is the most bytes of conditions in a lesson.
const maxLimits = 2 << 10

func newLesson(err error, req *verify.Request, cred verify.Credential) *lesson {
	l := &lesson{Action: adapter.Printable(req.Action), Resource: adapter.Printable(strings.Join(req.Resource, "/"))}
	if e, ok := errors.AsType[*shapeError](err); ok {
		if e.unrouted {
			l.Action, l.Resource = "", ""
		}
		if !e.own {
			l.Detail = adapter.Printable(e.detail)
		}
	} else if e, ok := errors.AsType[*capability.Refusal](err); ok && e.Code.Status() < http.StatusInternalServerError {
		l.Detail = adapter.Printable(e.Detail)
	}
	root, _, err := cred.Parse()
	if err != nil {
		return l
	}
	in, err := root.Inspect()
	if err != nil {
		return l
	}
	size := 0
	for _, c := range in.Caveats {
		word, _, _ := strings.Cut(c.Condition, " ")
		switch word {
		case "branch", "bound", "holder", "request", "device", "log": // not about what it allows
			continue
		case "max-calls":
			c.Condition = firstWords(c.Condition, 2) // without the id of the budget's owner
		case "max-units":
			c.Condition = firstWords(c.Condition, 3)
		}
		if size += len(c.Condition); !c.ThirdParty && size <= maxLimits {
			l.Limits = append(l.Limits, adapter.Printable(c.Condition))
		}
	}
	return l
}

func firstWords(s string, n int) string {
	words := strings.SplitN(s, " ", n+1)
	return strings.Join(words[:min(n, len(words))], " ")
}

func (p *problem) write(w http.ResponseWriter, contentType string, body []byte) {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if p.retry > 0 {
		h.Set("Retry-After", strconv.FormatInt(int64((p.retry+time.Second-1)/time.Second), 10))
	}
	w.WriteHeader(p.status)
	_, _ = w.Write(body)
}
