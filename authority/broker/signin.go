package broker

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

const (
	signInLife   = 10 * time.Minute
	usualMaxAge  = 30 * 24 * time.Hour
	signInCookie = "signin-"

	cookiePart = 3800     // bytes; browsers keep 4096 with the name
	maxReturn  = 8 << 10  // bytes
	maxCookies = 16 << 10 // bytes; above it, a new sign-in deletes the unfinished ones
)

// attempt is a sign-in under way. Only the browser keeps it, sealed. Its hash is the parameter
// state, so the provider's answer counts only in this browser.
type attempt struct {
	Need
	Nonce, Verifier string
	Began           time.Time
}

func stateOf(sealed string) string {
	sum := sha256.Sum256([]byte(sealed))
	return hex.EncodeToString(sum[:])
}

// partName names one cookie of an attempt. Several tabs can sign in at the same time.
func partName(state string, i int) string {
	return signInCookie + state[:min(len(state), 8)] + "-" + strconv.Itoa(i)
}

func unavailable(detail string, err error) error {
	return &api.Error{Code: capability.CodeUnavailable, Detail: detail, Hint: "try again in a minute", Err: err}
}

// provider returns an issuer at which people sign in, or nil.
func (b *Broker) provider(name string) *trust.Issuer {
	if i := b.Authority.Trust().Issuers[name]; i != nil && i.ClientID != "" {
		return i
	}
	return nil
}

var errNoProvider = &api.Error{Code: api.CodeNotFound, Detail: "no identity provider is set up for this sign-in", Hint: "an operator adds one with writ trust push"}

func (b *Broker) signIn(i *trust.Issuer, at *attempt) *oidc.SignIn {
	in := &oidc.SignIn{
		Issuer: i.OIDC(), ClientID: i.ClientID, Redirect: b.Issuer + "/signin/" + i.Name + "/callback", Scopes: i.Scopes,
		Nonce: at.Nonce, Verifier: at.Verifier,
	}
	if len(in.Scopes) == 0 {
		in.Scopes = []string{"email", "profile"}
	}
	return in
}

var chooser = page.New(`<p>Choose the identity provider that has your account.</p>
<ul class="choices">{{range .Names}}<li><a href="/signin/{{.}}?need={{$.Need}}">{{.}}</a></li>{{end}}</ul>`)

// begin sends the browser to the provider, or lets the person choose one.
func (b *Broker) begin(w http.ResponseWriter, r *http.Request, need Need) error {
	if len(need.Return) > maxReturn {
		return &api.Error{Code: capability.CodeTooLarge, Detail: "the address is longer than 8 KiB"}
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b.Authority.Trust().Issuers)), func(name string) bool {
		return b.provider(name) == nil || need.Issuer != "" && need.Issuer != name
	})
	switch len(names) {
	case 0:
		return errNoProvider
	case 1:
		return b.toProvider(w, r, names[0], need)
	}
	sealed, err := b.Seal("need", need, signInLife)
	if err != nil {
		return err
	}
	return chooser.Render(w, page.View{Title: "Sign in", Data: map[string]any{"Names": names, "Need": sealed}})
}

func (b *Broker) chosen(w http.ResponseWriter, r *http.Request) error {
	var need Need
	if err := b.Open("need", r.Form.Get("need"), &need); err != nil {
		return err
	}
	return b.toProvider(w, r, r.PathValue("issuer"), need)
}

// demands returns the parameters that ask a provider for the need.
func (n *Need) demands(issuer *trust.Issuer) url.Values {
	q, levels := url.Values{}, n.ACR
	if len(levels) == 0 && len(n.AMR) > 0 { // OIDC has no parameter for amr
		levels = issuer.SecondFactorACR
		q.Set("prompt", "login")
	}
	if len(levels) > 0 {
		q.Set("acr_values", strings.Join(levels, " "))
	}
	// Half of MaxAge is left for reading the page. Without max_age, a provider may leave auth_time out.
	q.Set("max_age", strconv.Itoa(max(0, int(cmp.Or(n.MaxAge/2, usualMaxAge)/time.Second))))
	if n.After != 0 {
		q.Set("prompt", "login")
		q.Set("max_age", "0")
	}
	return q
}

func (b *Broker) toProvider(w http.ResponseWriter, r *http.Request, name string, need Need) error {
	issuer := b.provider(name)
	if issuer == nil {
		return errNoProvider
	}
	need.Issuer = name
	at := &attempt{Need: need, Nonce: rand.Text(), Verifier: rand.Text() + rand.Text(), Began: b.Authority.Now()}
	sealed, err := b.Seal(signInCookie, at, signInLife)
	if err != nil {
		return err
	}
	q, state := need.demands(issuer), stateOf(sealed)
	q.Set("state", state)
	address, err := b.JWT.Begin(r.Context(), b.signIn(issuer, at), q)
	if err != nil {
		return unavailable("the identity provider "+name+" does not answer", err)
	}
	if len(r.Header.Get("Cookie")) > maxCookies {
		for _, c := range r.Cookies() {
			if rest, ok := strings.CutPrefix(c.Name, b.cookieName(signInCookie)); ok {
				b.setCookie(w, signInCookie+rest, "", 0)
			}
		}
	}
	for i, part := range slices.Collect(slices.Chunk([]byte(sealed), cookiePart)) {
		b.setCookie(w, partName(state, i), string(part), signInLife)
	}
	if r.Method == http.MethodPost || r.Header.Get("Sec-Fetch-Site") == "same-origin" { // possibly after a form
		return page.MoveOn(w, address)
	}
	http.Redirect(w, r, address, http.StatusSeeOther)
	return nil
}

// takeAttempt returns the attempt that a callback answers, and deletes its cookies.
func (b *Broker) takeAttempt(w http.ResponseWriter, r *http.Request) (*attempt, error) {
	state, sealed, at := r.Form.Get("state"), "", new(attempt)
	for i := 0; len(sealed) == i*cookiePart; i++ {
		sealed += b.cookie(r, partName(state, i))
		b.setCookie(w, partName(state, i), "", 0)
	}
	if stateOf(sealed) != state || b.Open(signInCookie, sealed, at) != nil || at.Issuer != r.PathValue("issuer") {
		return nil, &api.Error{
			Code: api.CodeInvalid, Detail: "this sign-in did not begin in this browser, is already finished, or is older than 10 minutes",
			Hint: "begin again, and allow cookies for " + b.Issuer,
		}
	}
	return at, nil
}

// verified is a finished sign-in on its way to the leader.
type verified struct {
	Person *trust.Identity
	Need
	Began   time.Time            // a later revocation of the person refuses the sign-in: a browser can hold a code back
	Earlier []capability.TokenID // the browser's sessions
}

// identify asks the provider for the person behind a callback.
func (b *Broker) identify(w http.ResponseWriter, r *http.Request) (*verified, error) {
	at, err := b.takeAttempt(w, r)
	if err != nil {
		return nil, err
	}
	issuer := b.provider(at.Issuer)
	if issuer == nil {
		return nil, errNoProvider
	}
	in := b.signIn(issuer, at)
	if in.ClientSecret, err = b.clientSecret(issuer); err != nil {
		return nil, unavailable("the node cannot read its client secret for "+issuer.Name, err)
	}
	t, err := b.JWT.Finish(r.Context(), in, r.Form)
	if errors.Is(err, oidc.ErrUnavailable) {
		return nil, unavailable("the identity provider "+issuer.Name+" does not answer", err)
	} else if err != nil {
		return nil, &api.Error{Code: api.CodeUnauthorized, Detail: "the sign-in failed: " + err.Error(), Hint: "begin again"}
	}
	person, err := issuer.Identify(t.Claims)
	if err != nil {
		return nil, err
	}
	// A provider may ignore a demand, and the browser can remove it. Asking again would loop.
	if missing := at.missing(person, b.Authority.Now()); missing != "" && at.Unmet != "" {
		at.Return += at.Unmet
	} else if missing != "" {
		return nil, &api.Error{
			Code: api.CodeSignIn, Detail: "this needs " + missing + ", and the identity provider did not confirm that",
			Hint: "check your account at the provider, or ask your operator",
		}
	}
	return &verified{person, at.Need, at.Began, b.sessions(r)}, nil
}

// callback talks to the provider from this node, so a slow provider holds no place at the leader.
func (b *Broker) callback(w http.ResponseWriter, r *http.Request) error {
	v, err := b.identify(w, r)
	if err != nil {
		b.signIns.WithLabelValues(string(capability.CodeOf(err))).Inc()
		return err
	}
	b.signIns.WithLabelValues("ok").Inc()
	return b.admit(w, r, v)
}

func (b *Broker) openSession(w http.ResponseWriter, r *http.Request, v *verified) error {
	s, err := b.Authority.Admit(r.Context(), &trust.Request{
		Kind: trust.Session, Identity: v.Person, Evidence: trust.Evidence{Issued: v.Began}, Purpose: "browser session", Address: Remote(r),
	})
	if errors.Is(err, capability.CodeRevoked) && v.After == 0 {
		// A signal has ended a sign-in that the provider still remembers.
		v.After = v.Person.AuthTime + 1
		return b.toProvider(w, r, v.Issuer, v.Need)
	}
	if err != nil {
		return err
	}
	all := slices.Insert(v.Earlier, 0, s.ID)
	if err := b.SealCookie(w, sessionCookie, all[:min(len(all), maxSessions)], s.NotAfter.Sub(b.Authority.Now())); err != nil {
		return err
	}
	// With the slash, no text in Return can name another host.
	http.Redirect(w, r, b.Issuer+"/"+strings.TrimPrefix(v.Return, "/"), http.StatusSeeOther)
	return nil
}
