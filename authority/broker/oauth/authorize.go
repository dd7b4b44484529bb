package oauth

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"html/template"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

// authorize begins the authorization code flow. A stranger causes no fetch and no redirect to a client.
func (s *server) authorize(w http.ResponseWriter, r *http.Request) error {
	session, err := s.Require(w, r, broker.Need{})
	if session == nil {
		return err
	}
	q := &request{Client: r.Form.Get("client_id"), Redirect: r.Form.Get("redirect_uri"), State: r.Form.Get("state"), Challenge: r.Form.Get("code_challenge")}
	if len(q.State) > maxState || strings.ContainsFunc(q.State, func(c rune) bool { return c < ' ' || c > '~' }) {
		return refuse("invalid_request", "state has at most 2,048 printable ASCII characters")
	}
	if err := once(r.Form, "audience"); err != nil {
		return err
	}
	host, err := s.checkClient(r, session, q)
	if err != nil {
		return err
	}
	asked, err := s.parse(r.Form)
	if err := cmp.Or(checkCodeFlow(r.Form), err); err != nil {
		return s.finish(w, r, q, "", err)
	}
	q.wish = asked.wish
	q.ClientHost, q.Agent = host, cmp.Or(s.Authority.Trust().Clients.Agents[q.Client], q.Agent)
	return s.show(w, r, q, session)
}

// checkClient checks that the redirect URI is the client's, and sets the client's name. It returns
// the host that stands for the client: that of its document, or else the receiver of the code.
func (s *server) checkClient(r *http.Request, session *broker.Session, q *request) (host string, err error) {
	rules := &s.Authority.Trust().Clients
	redirect, err := parseRedirect(q.Redirect, rules.Schemes)
	if err != nil {
		return "", refuse("invalid_request", "the client's redirect_uri: "+err.Error())
	}
	c := registered(q.Client)
	switch {
	case q.Client == loginClient:
		c = &client{Redirects: []string{"http://127.0.0.1/callback"}}
	case c != nil:
		host, _ = receiver(redirect)
	default:
		u, err := parseDocumentURL(q.Client)
		if err != nil {
			return "", refuse("invalid_client", "the client_id is not from a registration, and names no document: "+err.Error())
		}
		if c, err = s.documents.get(r.Context(), q.Client, session.Person.Subject, rules, s.Authority.Now()); err != nil {
			return "", refuse("invalid_client", "the client's metadata document cannot be used: "+err.Error())
		}
		host = u.Hostname()
	}
	if q.ClientName = c.Name; !c.redirectsTo(q.Redirect) {
		return "", refuse("invalid_request", "the redirect_uri is not one of this client's")
	}
	return host, nil
}

// admission returns the request for the grant.
func (w *wish) admission(r *http.Request, client string, session capability.TokenID) *trust.Request {
	req := &trust.Request{
		Kind: trust.Grant, Session: session, Role: w.Role, Agent: w.Agent, Client: client, ClientHost: w.ClientHost,
		Audiences: w.Audiences, Conditions: w.Conditions, Holder: w.Holder, TTL: w.TTL,
		Flow: policy.FlowCode, Purpose: "OAuth access to " + cmp.Or(w.Resource, cmp.Or(w.Audiences...)), Address: broker.Remote(r),
	}
	if client == loginClient {
		req.Flow, req.Purpose, req.Program = policy.FlowLogin, "writ login", &api.Agent{Name: "writ", Host: w.Host}
	}
	if w.Device != "" {
		req.Flow = policy.FlowDevice
	}
	return req
}

const codeLife = time.Minute

// code is the content of an authorization code.
type code struct {
	wish
	ID, Session      capability.TokenID
	Subject          string
	Client, Redirect string // digests
	Challenge        string
}

// digest is also PKCE's method S256 (RFC 7636 section 4.2).
func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// grant sends the client a code for a request that the person has allowed.
func (s *server) grant(w http.ResponseWriter, r *http.Request, q *request, session *broker.Session) error {
	var random [10]byte
	rand.Read(random[:])
	text, err := s.Seal("code", &code{
		wish: q.wish, ID: capability.NewTokenID(s.Authority.Now().UnixMilli(), random), Session: session.ID, Subject: session.Person.Subject,
		Client: digest(q.Client), Redirect: digest(q.Redirect), Challenge: q.Challenge,
	}, codeLife)
	return s.finish(w, r, q, text, err)
}

func (s *server) openCode(text string) (*code, error) {
	c := new(code)
	return c, s.open("code", text, c)
}

// open is Open for a code or a refresh token. Clients drop their tokens after invalid_grant, so a
// fault of the node keeps its own error.
func (s *server) open(purpose, text string, into any) error {
	err := s.Open(purpose, text, into)
	if err != nil && broker.Status(err) == http.StatusBadRequest {
		return refuse("invalid_grant", "the "+purpose+" has expired, or was not made here")
	}
	return err
}

var errDenied = refuse("access_denied", "the person said no")

var refusedPage = page.New(`<p role="alert">{{visible .Reason}}</p>
<p>The program got no access. <a id="back" href="{{.Back}}">Tell {{.Host}}</a>, or close this page.</p>`)

// finish sends a code or an error to the client. Anybody can register any redirect URI. So the
// browser goes there only after the person has seen the host and pressed a button.
func (s *server) finish(w http.ResponseWriter, r *http.Request, q *request, code string, failed error) error {
	if q.Device != "" {
		return s.finishDevice(w, r, q, code, failed)
	}
	u, err := parseRedirect(q.Redirect, s.Authority.Trust().Clients.Schemes)
	if err != nil {
		return refuse("invalid_request", "the client's redirect_uri: "+err.Error())
	}
	answer := url.Values{"code": {code}}
	if failed != nil {
		s.LogRefusal(r, failed)
		f := failureOf(failed, "access_denied")
		answer = url.Values{"error": {string(f.Error)}, "error_description": {f.Description}}
	}
	if answer.Set("iss", s.Issuer); q.State != "" {
		answer.Set("state", q.State)
	}
	u.RawQuery = strings.TrimPrefix(u.RawQuery+"&"+answer.Encode(), "&")
	if failed == nil || errors.Is(failed, errDenied) || q.Client == loginClient {
		return page.MoveOn(w, u.String())
	}
	host, local := receiver(u)
	if local {
		host = "the program"
	}
	return refusedPage.Render(w, page.View{Status: broker.Status(failed), Title: "The request was refused", Data: map[string]any{
		"Reason": reasonOf(failed), "Host": host, "Back": template.URL(u.String()),
	}})
}

// reasonOf returns the text of an error for the person.
func reasonOf(err error) string {
	if e, ok := errors.AsType[*api.Error](err); ok && e.Detail != "" {
		return strings.TrimSuffix(e.Detail+" ("+e.Hint+")", " ()")
	}
	return "the node's log has the reason"
}
