package oauth

import (
	"crypto/rand"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/page"
)

// This file has the device flow (RFC 8628). Its codes are easily phished. So only writ login has
// it, and no link can stand in for typing the code.

const (
	grantDeviceCode  = "urn:ietf:params:oauth:grant-type:device_code"
	maxDeviceRequest = 4 << 10 // bytes
)

func (s *server) mountDevice() {
	s.json("POST /oauth/device", http.StatusOK, s.beginDevice)
	s.Page("GET /device", s.typeCode)
	s.Page("POST /device", s.typeCode)
	s.Page("GET /device/consent", s.deviceConsent)
	s.tellDevice = broker.OnLeader(s.Broker, "/device/answer", s.answerDevice)
}

func (s *server) beginDevice(r *http.Request) (any, error) {
	t, err := readForm(r)
	if err != nil {
		return nil, err
	}
	if t.form.Set("client_id", t.client); t.client != loginClient {
		return nil, refuse("unauthorized_client", "only writ login has the device flow")
	}
	secret := rand.Text()
	d := &device{id: digest(secret), query: t.form.Encode(), from: broker.Remote(r), began: time.Now()}
	if len(d.query) > maxDeviceRequest {
		return nil, refuse("invalid_request", "the request is larger than 4 KiB")
	}
	if _, err := s.parse(t.form); err != nil {
		return nil, err
	}
	return map[string]any{
		"device_code": secret, "user_code": s.devices.add(d), "verification_uri": s.Issuer + "/device",
		"expires_in": deviceLife / time.Second, "interval": deviceInterval / time.Second,
	}, nil
}

var codePage = page.New(`{{with .}}<p class="warning" role="alert">{{.}}</p>{{end}}
<p>Type the code that <code>writ login</code> shows in your own terminal.
<strong>Do not type a code that somebody sent you.</strong> Their machine would get your rights.</p>
<form method="post" action="/device">
<p><label>Code <input class="code" name="user_code" required autofocus maxlength="12" autocomplete="off" autocapitalize="characters" spellcheck="false"></label></p>
<button class="primary">Continue</button>
</form>`)

// typed says that a person has typed a device's code.
type typed struct {
	Person, Device, Query string
	machine
}

// machine has the facts about a device for the consent page.
type machine struct {
	Code      string
	From      netip.Addr
	Elsewhere bool // the browser has another address
}

func (s *server) typeCode(w http.ResponseWriter, r *http.Request) error {
	session, err := s.Require(w, r, broker.Need{Return: "/device"})
	if session == nil {
		return err
	}
	view := page.View{Title: "Sign in a machine", Person: session.Name()}
	if r.Method != http.MethodPost {
		return codePage.Render(w, view)
	}
	d, problem := s.devices.claim(r.PostForm.Get("user_code"), session.Person.Subject, time.Now())
	if problem != "" {
		view.Status, view.Data = http.StatusForbidden, problem
		return codePage.Render(w, view)
	}
	sealed, err := s.Seal("device", &typed{d.person, d.id, d.query, machine{d.shownCode(), d.from, d.from != broker.Remote(r)}}, deviceLife)
	if err != nil {
		return err
	}
	http.Redirect(w, r, "/device/consent?typed="+sealed, http.StatusSeeOther)
	return nil
}

func (s *server) deviceConsent(w http.ResponseWriter, r *http.Request) error {
	session, err := s.Require(w, r, broker.Need{})
	if session == nil {
		return err
	}
	var t typed
	if err := s.Open("device", r.Form.Get("typed"), &t); err != nil {
		return err
	}
	if t.Person != session.Person.Subject { // a phisher typed the code, and sent this link
		return errOtherBrowser
	}
	form, _ := url.ParseQuery(t.Query) // beginDevice encoded it
	q, err := s.parse(form)
	if err != nil {
		return err
	}
	q.Device, q.Machine = t.Device, &t.machine
	return s.show(w, r, q, session)
}

// deviceAnswer has an authorization code for a device, or the reason why it gets none.
type deviceAnswer struct {
	Device, Code, Reason string
	Denied               bool // by the person
}

// finishDevice is finish for a device. After a passing fault, the person can try again.
func (s *server) finishDevice(w http.ResponseWriter, r *http.Request, q *request, code string, failed error) error {
	a := &deviceAnswer{Device: q.Device, Code: code}
	if failed != nil {
		if broker.Status(failed) >= http.StatusTooManyRequests {
			return failed
		}
		a.Code, a.Reason, a.Denied = "", reasonOf(failed), errors.Is(failed, errDenied)
	}
	return s.tellDevice(w, r, a)
}

func (s *server) answerDevice(w http.ResponseWriter, _ *http.Request, a *deviceAnswer) error {
	var refusal error
	if a.Code == "" {
		refusal = refuse("access_denied", a.Reason)
	}
	switch open := s.devices.decide(a.Device, a.Code, refusal, time.Now()); {
	case !open:
		return &api.Error{Code: api.CodeNotFound, Detail: "the request has expired or already has an answer, and nothing was done", Hint: "run writ login again"}
	case a.Denied:
		return page.Message(w, "The machine got no access", "If somebody sent you the code, tell your security team.")
	case refusal != nil:
		return &api.Error{Code: "access_denied", Detail: a.Reason}
	}
	return page.Message(w, "The machine is signed in", "Go back to its terminal. You can close this tab.")
}

// deviceCode answers a poll. redeem demands the device's key, and accepts a code once.
func (s *server) deviceCode(r *tokenRequest) (*api.ExchangeResponse, error) {
	text, err := s.devices.poll(digest(r.form.Get("device_code")), time.Now())
	if err != nil {
		return nil, err
	}
	c, err := s.openCode(text)
	if err != nil {
		return nil, err
	}
	return s.redeem(r, c)
}
