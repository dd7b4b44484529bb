// Package gateway is a reverse proxy with a guard in front and an upstream's real credential
// behind. An agent calls
//
//	https://GATEWAY/UPSTREAM/HOST/path
//
// with a token. The gateway maps the call by the upstream's description, has the guard judge
// it, and sends it to HOST with the credential. It masks that credential in the answer.
//
// Call [New] with descriptions (package description), verifiers, and credentials (package
// credential). docs/gateway.md lists the rules and the codes of refusals.
//
// The gateway does not stop harm within a token's limits. It cannot mask a credential that an
// upstream transforms or returns in pieces.
package gateway

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/internal/room"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// Config configures a Gateway.
type Config struct {
	// Upstreams come from description.Parse or description.Shipped. Required.
	Upstreams []*description.Upstream
	// Verifiers has a verifier for each audience of the upstreams.
	Verifiers map[string]guard.Verifier
	// Credentials is required if an upstream has a credential.
	Credentials credential.Source
	// Guard has options for each upstream's guard, such as guard.Possession. For service
	// caveats, an upstream is a service of its own name.
	Guard []guard.HTTPOption
	// AuthorizationServer is the issuer at which OAuth clients sign in. If it is set, refusals
	// lead there (RFC 9728), and Origin is required: the URL by which clients call the gateway.
	AuthorizationServer, Origin string
	// Logger gets a record of each call. nil: slog.Default().
	Logger *slog.Logger
}

// Gateway is an http.Handler. It is safe for concurrent use.
type Gateway struct {
	upstreams   map[string]*upstream
	credentials credential.Source
	log         *slog.Logger
	calls       room.Room // running calls, by subject
	streams     sync.Map  // of *call, by the id that its caller chose
	wrapped     *wrapped  // set by Wrap
}

// maxCalls is the size of the room for running calls. One subject gets a sixteenth.
const maxCalls = 16384

// New returns a gateway. It reads the files of certificates that the descriptions name, and
// opens no connection.
func New(cfg Config) (*Gateway, error) {
	if len(cfg.Upstreams) == 0 {
		return nil, errors.New("gateway: no upstreams")
	}
	g := &Gateway{
		upstreams: make(map[string]*upstream), credentials: cfg.Credentials,
		log: cmp.Or(cfg.Logger, slog.Default()), calls: room.Room{Size: maxCalls},
	}
	for _, d := range cfg.Upstreams {
		if g.upstreams[d.Name] != nil {
			return nil, fmt.Errorf("gateway: the upstream %s is described twice", d.Name)
		}
		u, err := newUpstream(g, d, &cfg)
		if err != nil {
			return nil, fmt.Errorf("gateway: upstream %s: %w", d.Name, err)
		}
		g.upstreams[d.Name] = u
	}
	return g, nil
}

// Close closes the idle connections to upstreams.
func (g *Gateway) Close() {
	for _, u := range g.upstreams {
		u.transport.CloseIdleConnections()
	}
}

// ServeHTTP serves a call. It reads r.RequestURI, so the gateway must be at the server's root.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !strings.HasPrefix(r.RequestURI, "/") {
		refuse(w, r, problem(http.StatusBadRequest, "bad_request", "the target is not in origin form"), "")
		return
	}
	if r.RequestURI == "/livez" && (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.ContentLength == 0 {
		routed.Hurry(w)
		w.Header().Set("Cache-Control", "no-store")
		return // 200 without a body, which a stranger could leave unread
	}
	if g.serveDecision(w, r) || g.serveMetadata(w, r) {
		return
	}
	if id, ok := strings.CutPrefix(r.RequestURI, description.StreamsPath); ok {
		if c := g.stream(id); c != nil {
			c.upstream.guard.ServeHTTP(w, r)
		} else {
			refuse(w, r, errNoStream, "")
		}
		return
	}
	if rest, ok := strings.CutPrefix(r.RequestURI, description.RefusalsPath); ok {
		g.serveRefusal(w, r, rest)
		return
	}
	if name, ok := strings.CutPrefix(r.RequestURI, description.UpstreamsPath); ok && g.upstreams[name] != nil && !g.upstreams[name].ForwardAuth {
		w.Header().Set(description.AudienceHeader, g.upstreams[name].Audience)
		if r.Header["Authorization"] == nil { // each run asks for the audience in this way; the guard would report a refused call
			w.Header().Set("WWW-Authenticate", "Bearer")
			refuse(w, r, problem(http.StatusUnauthorized, "", ""), "")
			return
		}
		g.upstreams[name].guard.ServeHTTP(w, r)
		return
	}
	if x := g.wrapped; x != nil {
		x.judge(w, r, description.WrappedHost, r.RequestURI, x.forward)
		return
	}
	name, rest, _ := strings.Cut(r.RequestURI[1:], "/")
	u, end := g.upstreams[name], strings.IndexByte(rest, '/')
	if u == nil || u.ForwardAuth || end < 0 {
		refuse(w, r, problem(http.StatusNotFound, "not_found", "no such upstream: a call has the form /UPSTREAM/HOST/path"), "")
		return
	}
	u.judge(w, r, rest[:end], rest[end:], nil)
}

func problem(status int, code, detail string) *routed.Problem {
	return &routed.Problem{Status: status, Code: code, Detail: detail}
}

const problemType = "application/problem+json"

// refuse answers with a problem document (RFC 9457) in the guard's form.
func refuse(w http.ResponseWriter, r *http.Request, p *routed.Problem, reference string) {
	if r.ContentLength != 0 { // net/http waits for the rest of the body before it answers
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(time.Second))
	}
	routed.Hurry(w)
	w.Header().Set("Content-Type", problemType)
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if p.Status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(struct {
		Title     string `json:"title"`
		Status    int    `json:"status"`
		Code      string `json:"code,omitempty"`
		Reference string `json:"reference,omitempty"`
		Detail    string `json:"detail,omitempty"`
	}{http.StatusText(p.Status), p.Status, p.Code, reference, p.Detail})
}

// report logs the failure of a call that was allowed, and returns the record's reference.
func (c *call) report(err error) string {
	reference := rand.Text()[:16]
	text := c.mask.Text(err.Error()) // net/http quotes answers that it cannot parse
	c.upstream.log.Warn("call failed", "reference", reference, "code", problemOf(err).Code, "explanation", text[:min(len(text), 1<<10)],
		"subject", c.grant.Subject(), "token", c.grant.ID().String(), "route", c.route.Match)
	return reference
}

// fail logs err, and tells the caller the part of it that no upstream chose.
func (c *call) fail(w http.ResponseWriter, r *http.Request, err error) {
	refuse(w, r, problemOf(err), c.report(err))
}
