package broker

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// Session is a person's sign-in in one browser. The registry has it as a credential that allows
// nothing. The cookie has only its sealed id.
type Session struct {
	ID     capability.TokenID
	Person *trust.Identity
	Call   authority.Call // a change with this caller is refused once the session is revoked
}

// Name returns the person's name for a page.
func (s *Session) Name() string { return cmp.Or(s.Person.Email, s.Person.Subject) }

// Need says which sign-in a page needs. The zero value accepts any.
type Need struct {
	Issuer   string        `json:",omitempty"` // its name in the trust file
	ACR, AMR []string      `json:",omitempty"` // one of each
	MaxAge   time.Duration `json:",omitempty"` // since the provider last checked the person
	After    int64         `json:",omitempty"` // the provider must have checked the person then or later, Unix seconds
	Return   string        `json:",omitempty"` // path and query after signing in; default: those of this GET
	// Unmet is appended to Return if the provider does not meet the need. Empty: an error page.
	Unmet string `json:",omitempty"`
}

// NeedOf reports whether a stronger sign-in would end a refusal by a role or by the policy.
func NeedOf(err error) (Need, bool) {
	if s, ok := errors.AsType[*policy.SignIn](err); ok {
		return Need{ACR: s.ACR, AMR: s.AMR, MaxAge: time.Duration(s.MaxAge) * time.Second}, true
	}
	return Need{}, false
}

// missing returns the part of the need that a sign-in lacks, in words, or "".
func (n *Need) missing(id *trust.Identity, now time.Time) string {
	switch {
	case n.Issuer != "" && n.Issuer != id.Issuer:
		return "an account at " + n.Issuer
	case len(n.ACR) > 0 && !slices.Contains(n.ACR, id.ACR):
		return "the level (acr) " + strings.Join(n.ACR, " or ")
	case len(n.AMR) > 0 && !slices.ContainsFunc(n.AMR, func(m string) bool { return slices.Contains(id.AMR, m) }):
		return "the method (amr) " + strings.Join(n.AMR, " or ")
	case id.AuthTime < n.After:
		return "a new sign-in (auth_time)"
	case n.MaxAge != 0 && now.Sub(time.Unix(id.AuthTime, 0)) > n.MaxAge:
		return "a sign-in (auth_time) within the last " + n.MaxAge.Round(time.Second).String()
	}
	return ""
}

// Require returns the browser's session if it meets the need. Otherwise it sends the browser to
// sign in, and returns no session.
func (b *Broker) Require(w http.ResponseWriter, r *http.Request, need Need) (*Session, error) {
	s, err := b.session(r)
	if err != nil {
		return nil, err
	}
	if s != nil {
		if issuer := b.provider(s.Person.Issuer); issuer != nil {
			if need.missing(s.Person, b.Authority.Now()) == "" {
				return s, nil
			}
			need.Issuer = cmp.Or(need.Issuer, issuer.Name)
		}
	}
	if need.Return == "" && r.Method == http.MethodGet {
		need.Return = r.URL.RequestURI()
	}
	return nil, b.begin(w, r, need)
}

const (
	sessionCookie = "session"
	maxSessions   = 32 // in the cookie
)

// sessions returns the browser's sessions, newest first. A new sign-in leaves the earlier ones
// valid, since requests for approval may depend on them. Signing out ends them all.
func (b *Broker) sessions(r *http.Request) (ids []capability.TokenID) {
	if b.OpenCookie(r, sessionCookie, &ids) != nil {
		return nil
	}
	return ids
}

// session returns the browser's live session, or nil.
func (b *Broker) session(r *http.Request) (*Session, error) {
	if ids := b.sessions(r); len(ids) > 0 {
		return b.liveSession(r, ids[0])
	}
	return nil, nil
}

func (b *Broker) liveSession(r *http.Request, id capability.TokenID) (*Session, error) {
	s := &Session{ID: id}
	// Another node may have made or revoked the session a moment ago.
	err := b.Authority.Barrier(r.Context())
	if err != nil {
		return nil, unavailable("the node cannot reach the rest of its cluster", err)
	}
	return b.complete(s)
}

// KnownSession returns the browser's session if it is live as far as this node knows, or nil. It
// does not wait for a quorum, so the caller must bound the age of the node's state.
func (b *Broker) KnownSession(r *http.Request) *Session {
	ids := b.sessions(r)
	if len(ids) == 0 {
		return nil
	}
	s, _ := b.complete(&Session{ID: ids[0]})
	if s == nil || b.provider(s.Person.Issuer) == nil {
		return nil
	}
	return s
}

// complete fills in a session from its id. It returns nil if the session has ended.
func (b *Broker) complete(s *Session) (_ *Session, err error) {
	if s.Person, err = b.Authority.Identity(s.ID); err == nil {
		s.Call, err = b.Authority.AsHolder(s.ID)
	}
	switch {
	case err == nil && s.Person != nil:
		return s, nil
	case err != nil && Status(err) >= http.StatusInternalServerError:
		return nil, err
	}
	return nil, nil
}

// cookieName has the prefix __Host-, so that other hosts of the domain cannot plant the cookie.
func (b *Broker) cookieName(name string) string {
	if b.secure() {
		return "__Host-writ-" + name
	}
	return "writ-" + name
}

func (b *Broker) cookie(r *http.Request, name string) string {
	if all := r.CookiesNamed(b.cookieName(name)); len(all) == 1 {
		return all[0].Value
	}
	return ""
}

// SealCookie gives the browser a value that only nodes can read, for the time life.
func (b *Broker) SealCookie(w http.ResponseWriter, name string, v any, life time.Duration) error {
	sealed, err := b.Seal(name, v, life)
	if err == nil {
		b.setCookie(w, name, sealed, life)
	}
	return err
}

// OpenCookie is the reverse of SealCookie.
func (b *Broker) OpenCookie(r *http.Request, name string, into any) error {
	return b.Open(name, b.cookie(r, name), into)
}

// setCookie deletes the cookie if life is 0.
func (b *Broker) setCookie(w http.ResponseWriter, name, value string, life time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name: b.cookieName(name), Value: value, Path: "/", MaxAge: cmp.Or(int(life/time.Second), -1),
		Secure: b.secure(), HttpOnly: true, SameSite: http.SameSiteLaxMode,
	})
}

var homePage = page.New(`<dl class="facts">
<dt>Subject</dt><dd><code>{{visible .Subject}}</code></dd>
<dt>Groups</dt><dd>{{range .Groups}}<code>{{visible .}}</code> {{else}}none{{end}}</dd>
{{with .AMR}}<dt>Methods</dt><dd>{{range .}}<code>{{visible .}}</code> {{end}}</dd>{{end}}
{{with .ACR}}<dt>Level</dt><dd><code>{{visible .}}</code></dd>{{end}}
</dl>
<ul class="choices">
<li><a href="/approvals">Requests that wait for approval</a></li>
<li><a href="/console">The console, for operators</a></li>
<li><a href="/device">Sign in a machine without a browser</a></li>
</ul>
<form method="post" action="/signout"><button>Sign out</button></form>`)

func (b *Broker) home(w http.ResponseWriter, r *http.Request) error {
	s, err := b.Require(w, r, Need{})
	if s == nil {
		return err
	}
	return homePage.Render(w, page.View{Title: "Your account", Person: s.Name(), Data: s.Person})
}

func (b *Broker) signOut(w http.ResponseWriter, r *http.Request) error {
	for _, id := range b.sessions(r) {
		s, err := b.liveSession(r, id)
		if s != nil {
			_, err = b.Authority.Revoke(r.Context(), s.Call, &revocation.Revocation{Kind: revocation.Token, Token: s.ID, Reason: "signed out"})
		}
		if err != nil {
			return err
		}
	}
	b.setCookie(w, sessionCookie, "", 0)
	return page.Message(w, "You are signed out", "This browser's session has ended. Programs keep the access that you gave them, and you may still be signed in at your identity provider.")
}
