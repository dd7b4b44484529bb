// Package broker is the base of a node's public listener, which browsers and OAuth clients use. It
// signs people in, and seals the state that travels with them.
//
// Other packages add their routes with [Broker.Page] and [Broker.API]. Each POST runs on the
// leader, and each GET on the node that received it. Package server bounds the requests.
package broker

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/capability"
)

// Broker has the routes of the public listener. It is safe for concurrent use.
type Broker struct {
	Authority *authority.Authority
	Issuer    string // the public URL, without a path
	Log       *slog.Logger
	JWT       *oidc.Verifier
	Metrics   prometheus.Registerer
	// ClientSecrets is a directory with a file for each provider that demands a client secret.
	ClientSecrets string
	APIAddress    string // of this node, as clients reach it

	mux     *http.ServeMux
	forward Forward
	admit   func(http.ResponseWriter, *http.Request, *verified) error
	signIns *prometheus.CounterVec
	logged  *rate.Limiter // strangers can cause refusals
}

// Forward lets the leader answer a request. It returns false if this node is the leader.
type Forward func(http.ResponseWriter, *http.Request) (answered bool, err error)

// New returns a broker with the routes for signing in and out.
func New(a *authority.Authority, log *slog.Logger, metrics prometheus.Registerer, forward Forward) *Broker {
	b := &Broker{
		Authority: a, Issuer: a.PublicURL(), Log: log, JWT: oidc.NewVerifier(a.Now), Metrics: metrics,
		mux: http.NewServeMux(), forward: forward, logged: rate.NewLimiter(2, 50),
		signIns: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "writ_sign_ins_total", Help: "Returns from an identity provider, by outcome.",
		}, []string{"outcome"}),
	}
	metrics.MustRegister(b.signIns)
	b.signIns.WithLabelValues("ok")
	b.mux.HandleFunc("GET "+ConnectionPath, b.connection)
	b.Page("GET /{$}", b.home)
	b.Page("GET /signin/{issuer}", b.chosen)
	b.Page("GET /signin/{issuer}/callback", b.callback)
	b.admit = OnLeader(b, "/signin", b.openSession)
	b.Page("POST /signout", b.signOut)
	return b
}

// CheckURL accepts a public URL in the form in which browsers send an origin.
func CheckURL(public string) error {
	u, err := url.Parse(public)
	if err != nil || u.Hostname() == "" || public != strings.ToLower(u.Scheme+"://"+u.Host) || u.Port() == map[string]string{"https": "443", "http": "80"}[u.Scheme] {
		return fmt.Errorf("%q is not https://HOST or https://HOST:PORT, in lower case, without a path or the default port", public)
	}
	if ip, _ := netip.ParseAddr(u.Hostname()); u.Scheme != "https" && (u.Scheme != "http" || !ip.IsLoopback()) {
		return fmt.Errorf("%q needs https, since its host is not a loopback address", public)
	}
	return nil
}

func (b *Broker) secure() bool { return strings.HasPrefix(b.Issuer, "https:") }

// ServeHTTP implements http.Handler.
func (b *Broker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, forms would send the origin null
	if b.secure() {
		h.Set("Strict-Transport-Security", "max-age=31536000")
	}
	if r.Method == http.MethodOptions { // a preflight; it never allows cookies
		h.Set("Access-Control-Allow-Origin", "*")
		h.Set("Access-Control-Allow-Headers", "Authorization, Content-Type, DPoP, MCP-Protocol-Version")
		w.WriteHeader(http.StatusNoContent)
		return
	}
	b.mux.ServeHTTP(w, r)
}

func (b *Broker) atLeader(w http.ResponseWriter, r *http.Request) (answered bool, err error) {
	if r.Method != http.MethodPost {
		return false, nil
	}
	return b.forward(w, r)
}

// API adds a route for programs. Scripts of any site may call it, so the handler gets no cookies.
func (b *Broker) API(pattern string, handle http.HandlerFunc) {
	b.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Cookie")
		w.Header().Set("Access-Control-Allow-Origin", "*")
		w.Header().Set("Access-Control-Expose-Headers", "DPoP-Nonce, Retry-After, WWW-Authenticate")
		switch answered, err := b.atLeader(w, r); {
		case err != nil:
			b.LogRefusal(r, err)
			Unavailable(w, "no leader answers")
		case !answered:
			handle(w, r)
		}
	})
}

// Unavailable tells a client, in the form of RFC 6749, to try again. why is plain ASCII.
func Unavailable(w http.ResponseWriter, why string) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Retry-After", "1")
	w.WriteHeader(http.StatusServiceUnavailable)
	fmt.Fprintf(w, `{"error":"temporarily_unavailable","error_description":%q}`, why)
}

// Page adds a route for browsers. A POST must come from one of the broker's own pages. The handler
// gets a parsed form. The person reads Detail and Hint of an *api.Error that it returns.
func (b *Broker) Page(pattern string, handle func(http.ResponseWriter, *http.Request) error) {
	serve := func(w http.ResponseWriter, r *http.Request) error {
		if r.Method != http.MethodGet && r.Method != http.MethodHead && r.Header.Get("Origin") != b.Issuer {
			return &api.Error{Code: capability.CodeActionDenied, Detail: "the form was sent from another site, and nothing was done"}
		}
		if answered, err := b.atLeader(w, r); answered || err != nil {
			return err
		}
		if r.ParseForm() != nil {
			return &api.Error{Code: api.CodeInvalid, Detail: "the request cannot be read"}
		}
		return handle(w, r)
	}
	b.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		if err := serve(w, r); err != nil {
			b.refuse(w, r, err)
		}
	})
}

// OnLeader returns a function with which any page lets the leader finish it. The value travels to
// path sealed, and never leaves the nodes.
func OnLeader[T any](b *Broker, path string, finish func(http.ResponseWriter, *http.Request, *T) error) func(http.ResponseWriter, *http.Request, *T) error {
	b.Page("POST "+path, func(w http.ResponseWriter, r *http.Request) error {
		v := new(T)
		if err := b.Open(path, r.PostForm.Get("sealed"), v); err != nil {
			return err
		}
		return finish(w, r, v)
	})
	return func(w http.ResponseWriter, r *http.Request, v *T) error {
		sealed, err := b.Seal(path, v, time.Minute)
		if err != nil {
			return err
		}
		post, err := http.NewRequestWithContext(r.Context(), http.MethodPost, path, strings.NewReader("sealed="+sealed))
		if err != nil {
			return err
		}
		post.RemoteAddr, post.Header = r.RemoteAddr, http.Header{"Origin": {b.Issuer}, "Content-Type": {"application/x-www-form-urlencoded"}}
		b.mux.ServeHTTP(w, post)
		return nil
	}
}

// Status returns the HTTP status for an error.
func Status(err error) int {
	e, ok := errors.AsType[*api.Error](err)
	switch {
	case !ok:
		return http.StatusInternalServerError
	case e.Status != 0:
		return e.Status
	}
	switch e.Code {
	case api.CodeInternal:
		return http.StatusInternalServerError
	case api.CodeInvalid, capability.CodeTooLarge:
		return http.StatusBadRequest
	case api.CodeNotFound:
		return http.StatusNotFound
	case api.CodeConflict:
		return http.StatusConflict
	case api.CodeOverloaded, capability.CodeRateLimited:
		return http.StatusTooManyRequests
	case api.CodeNotLeader, api.CodeIndeterminate, api.CodeDiskFull, capability.CodeUnavailable, capability.CodeStaleRevocations:
		return http.StatusServiceUnavailable
	}
	return http.StatusForbidden
}

var refusal = page.New(`<p role="alert">{{visible .Detail}}</p>{{with .Hint}}<p>{{visible .}}</p>{{end}}<p class="note">Code: <code>{{.Code}}</code></p>`)

func (b *Broker) refuse(w http.ResponseWriter, r *http.Request, err error) {
	b.LogRefusal(r, err)
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		e = &api.Error{Code: api.CodeInternal}
	}
	v := page.View{Status: Status(err), Title: "The request was refused"}
	if v.Status >= http.StatusTooManyRequests {
		v.Title = "Writ cannot do this now"
	}
	v.Data = api.Error{Code: e.Code, Detail: sentence(cmp.Or(e.Detail, "the node's log has the reason")), Hint: sentence(e.Hint)}
	if refusal.Render(w, v) != nil {
		w.WriteHeader(v.Status)
	}
}

// LogRefusal logs the reason of a refusal, at a bounded rate.
func (b *Broker) LogRefusal(r *http.Request, err error) {
	level := slog.LevelInfo
	if Status(err) >= http.StatusInternalServerError {
		level = slog.LevelWarn
	}
	if b.logged.Allow() {
		b.Log.Log(r.Context(), level, "refused", "route", r.Pattern, "remote", r.RemoteAddr, "error", err)
	}
}

// sentence turns the text of an error into a sentence. A command stays as it is.
func sentence(s string) string {
	if s == "" || strings.HasPrefix(s, "writ ") {
		return s
	}
	first, n := utf8.DecodeRuneInString(s)
	return string(unicode.ToUpper(first)) + strings.TrimSuffix(s[n:], ".") + "."
}

// Remote returns the client's address, as the node that received the request saw it.
func Remote(r *http.Request) netip.Addr {
	from, _ := netip.ParseAddrPort(r.RemoteAddr)
	return from.Addr().Unmap().WithZone("")
}

// ConnectionPath serves a Connection.
const ConnectionPath = "/.well-known/writ"

// Connection tells writ login how to reach the API. The public certificate vouches for it.
type Connection struct {
	Addrs         []string `json:"addrs"`
	CAFingerprint string   `json:"ca_fingerprint"`
}

func (b *Broker) connection(w http.ResponseWriter, _ *http.Request) {
	c := Connection{b.Authority.APIAddresses(), fmt.Sprintf("%x", b.Authority.CAFingerprint())}
	if len(c.Addrs) <= 1 && b.APIAddress != "" {
		c.Addrs = []string{b.APIAddress}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(c)
}
