package console

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/internal/share"
)

const (
	linkLife    = 5 * time.Minute
	relayCookie = "writ-relay"
	relayBody   = 16 << 10 // bytes
	relayWait   = 30 * time.Second
)

// Relay serves the console to one browser on this machine. Other programs and other sites can
// reach its port, so each request needs a secret host name and a cookie.
type Relay struct {
	// host is random, since browsers send a host's cookies to all of its ports.
	host, ticket, cookie string

	now       func() time.Time
	made      time.Time
	used      atomic.Bool
	listeners []net.Listener
	mux       *http.ServeMux
}

// NewRelay listens on a free port of the loopback interface. Call Serve next.
func NewRelay(api API, now func() time.Time) (*Relay, error) {
	listeners, port, err := listen()
	if err != nil {
		return nil, err
	}
	l := &Relay{
		host: strings.ToLower(rand.Text()) + ".localhost:" + port, ticket: rand.Text(), cookie: rand.Text(),
		now: now, made: now(), listeners: listeners, mux: http.NewServeMux(),
	}
	l.mux.Handle("GET /{$}", http.RedirectHandler(home, http.StatusSeeOther))
	for pattern, handle := range routes {
		l.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := (&visit{w: w, r: r, api: api, now: now()}).serve(handle); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	return l, nil
}

// listen takes the same port for IPv6 and IPv4. Browsers try both, so another program could
// otherwise take the free one and receive the link.
func listen() (all []net.Listener, port string, err error) {
	for range 10 {
		all, port = nil, "0"
		if v6, err := net.Listen("tcp", "[::1]:0"); err == nil { // else the machine has no IPv6
			all = append(all, v6)
			_, port, _ = net.SplitHostPort(v6.Addr().String())
		}
		var v4 net.Listener
		if v4, err = net.Listen("tcp", "127.0.0.1:"+port); err == nil {
			_, port, _ = net.SplitHostPort(v4.Addr().String())
			return append(all, v4), port, nil
		}
		for _, ln := range all {
			ln.Close()
		}
	}
	return nil, "", err
}

// Link returns the address that admits a browser, once and within 5 minutes. It is a secret.
func (l *Relay) Link() string { return "http://" + l.host + "/open?" + l.ticket }

// Serve answers until ctx ends, and closes the port.
func (l *Relay) Serve(ctx context.Context) error {
	s := share.Loopback(&http.Server{Handler: http.HandlerFunc(l.serve), ReadTimeout: relayWait, MaxHeaderBytes: relayBody})
	defer context.AfterFunc(ctx, func() { s.Close() })()
	defer s.Close()
	ended := make(chan error, len(l.listeners))
	for _, ln := range l.listeners {
		go func() { ended <- s.Serve(ln) }()
	}
	if err := <-ended; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// fresh reads both clocks: the monotonic one stops during a suspend, and the other can be set back.
func (l *Relay) fresh() bool {
	now := l.now()
	return max(now.Sub(l.made), now.Round(0).Sub(l.made).Abs()) < linkLife
}

func same(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

var relayRefusal = page.New(`<p role="alert">{{.}}</p>`)

func (l *Relay) serve(w http.ResponseWriter, r *http.Request) {
	refuse := func(why string) {
		_ = relayRefusal.Render(w, page.View{Status: http.StatusForbidden, Title: "The request was refused", Data: why})
	}
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Referrer-Policy", "same-origin")
	r.Body = http.MaxBytesReader(w, r.Body, relayBody)
	cookie, err := r.Cookie(relayCookie)
	admitted := err == nil && same(cookie.Value, l.cookie)
	switch {
	case !same(r.Host, l.host):
		http.NotFound(w, r)
	case r.URL.Path == "/open" && (admitted || same(r.URL.RawQuery, l.ticket) && l.fresh() && !l.used.Swap(true)):
		http.SetCookie(w, &http.Cookie{Name: relayCookie, Value: l.cookie, Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode})
		http.Redirect(w, r, home, http.StatusSeeOther)
	case !admitted:
		refuse("The link works once, within 5 minutes. End writ console with Ctrl-C, and start it again.")
	case r.Method != http.MethodGet && r.Header.Get("Origin") != "http://"+l.host:
		refuse("The form was sent from another site, and nothing was done.")
	case r.ParseForm() != nil:
		refuse("The request cannot be read.")
	default:
		share.Claim(r)
		l.mux.ServeHTTP(w, r)
	}
}
