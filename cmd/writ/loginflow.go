package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/internal/share"
)

const (
	loginWait     = time.Hour // for the browser; the page may wait for approvers
	loginCallWait = 20 * time.Second
	tokenPath     = "/oauth/token"
)

var errLoginTime = &failure{Code: "expired_token", Message: "the sign-in was not finished in time", Hint: "run writ login again"}

// loginFlow is the OAuth client of writ login.
type loginFlow struct {
	a   *app
	url string
	key *pop.Key
}

// call posts a form to the public listener, or without one gets a document.
func (f *loginFlow) call(ctx context.Context, path string, form url.Values, into any) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, f.url+path, strings.NewReader(form.Encode()))
	if err != nil {
		return err
	}
	if form != nil {
		r.Method = http.MethodPost
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if path == tokenPath {
		proof, err := f.key.Prove(ctx, pop.Call{Method: r.Method, URI: f.url + path})
		if err != nil {
			return err
		}
		r.Header.Set(pop.Header, proof)
	}
	c := &http.Client{Timeout: loginCallWait, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	unreachable := &failure{Code: "unreachable", Hint: "the URL is the authority's public_url, not WRIT_ADDR; the system must trust its certificate (on Linux, SSL_CERT_FILE names a private CA)"}
	answer, err := c.Do(r)
	if err != nil {
		unreachable.Message = lower(err.Error())
		return unreachable
	}
	defer answer.Body.Close()
	var refusal struct {
		Code   string `json:"error"`
		Detail string `json:"error_description"`
	}
	switch body := json.NewDecoder(io.LimitReader(answer.Body, 256<<10)); {
	case answer.StatusCode == http.StatusOK && body.Decode(into) == nil:
		return nil
	case body.Decode(&refusal) == nil && refusal.Code != "":
		return loginRefused(refusal.Code, refusal.Detail)
	}
	unreachable.Message = fmt.Sprintf("%s does not answer like an authority (status %d)", f.url, answer.StatusCode)
	return unreachable
}

func loginRefused(code, detail string) error {
	return &failure{Code: code, Message: "the sign-in was refused: " + cmp.Or(detail, code), Hint: "run writ login again; --role and --with change the request"}
}

func (f *loginFlow) redeem(ctx context.Context, form url.Values) (string, error) {
	var answer struct {
		Token string `json:"access_token"`
	}
	form.Set("client_id", trust.CLI)
	err := f.call(ctx, tokenPath, form, &answer)
	return answer.Token, err
}

// tell prints an instruction on standard error. With --output json, it prints only the facts.
func (f *loginFlow) tell(text, address, code string) {
	if f.a.output == outputJSON {
		_ = writeJSON(f.a.stderr, map[string]string{"open": address, "user_code": code})
		return
	}
	fmt.Fprintf(f.a.stderr, "%s\n\n  %s\n\n", text, strings.TrimSpace(safe(address)+"\n  "+safe(code)))
}

// inBrowser runs the authorization code flow with a redirect to a loopback port (RFC 8252).
func (f *loginFlow) inBrowser(ctx context.Context, q url.Values) (token string, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, loginWait, errLoginTime)
	defer cancel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	state, verifier, redirect := rand.Text(), rand.Text()+rand.Text(), "http://"+ln.Addr().String()+"/callback"
	challenge := sha256.Sum256([]byte(verifier))
	answers := make(chan url.Values, 1)
	var first sync.Once
	s := &http.Server{ReadTimeout: loginCallWait, MaxHeaderBytes: 64 << 10, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got := r.URL.Query()
		if got.Get("state") != state || got.Get("iss") != f.url { // any page can call this port
			http.NotFound(w, r)
			return
		}
		_ = page.Message(w, "Go back to your terminal", "It shows the result of the sign-in. You can close this tab.")
		first.Do(func() { answers <- got })
	})}
	go func() { _ = share.Loopback(s).Serve(ln) }() // returns at Shutdown
	defer func() {
		// The page may still be on its way. A browser's spare connections never become idle.
		grace, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		_, _ = s.Shutdown(grace), s.Close()
	}()
	address := f.url + "/oauth/authorize?" + q.Encode() + "&" + url.Values{
		"response_type": {"code"}, "redirect_uri": {redirect}, "state": {state},
		"code_challenge": {base64.RawURLEncoding.EncodeToString(challenge[:])}, "code_challenge_method": {"S256"},
	}.Encode()
	f.tell("Sign in with a browser on this machine. If it has none, use writ login --device.", address, "")
	f.a.openBrowser(address)
	select {
	case <-ctx.Done():
		return "", context.Cause(ctx)
	case got := <-answers:
		if got.Has("error") {
			return "", loginRefused(got.Get("error"), got.Get("error_description"))
		}
		return f.redeem(ctx, url.Values{"grant_type": {"authorization_code"}, "code": got["code"], "redirect_uri": {redirect}, "code_verifier": {verifier}})
	}
}

// openBrowser tries to start a browser. The person also has the address in the terminal.
func (a *app) openBrowser(address string) {
	command := strings.Fields(a.getenv("BROWSER"))
	switch {
	case len(command) > 0:
	case runtime.GOOS == "darwin":
		command = []string{"open"}
	case runtime.GOOS == "windows":
		command = []string{"rundll32", "url.dll,FileProtocolHandler"}
	case a.getenv("DISPLAY")+a.getenv("WAYLAND_DISPLAY") != "":
		command = []string{"xdg-open"}
	default:
		return
	}
	browser := exec.Command(command[0], append(command[1:], address)...)
	browser.SysProcAttr = ownSession() // Ctrl-C must not end it
	go func() { _ = browser.Run() }()
}

// onOtherDevice runs the device flow (RFC 8628).
func (f *loginFlow) onOtherDevice(ctx context.Context, q url.Values) (string, error) {
	var d struct {
		DeviceCode string `json:"device_code"`
		UserCode   string `json:"user_code"`
		Address    string `json:"verification_uri"`
		Interval   uint8  `json:"interval"`
	}
	if err := f.call(ctx, "/oauth/device", q, &d); err != nil {
		return "", err
	}
	if d.Address != f.url+"/device" { // the code could give the person's rights there to this server
		return "", &failure{Code: "invalid_request", Message: f.url + " sent a code for another address", Hint: "use the authority's public_url"}
	}
	f.tell("Open this page on any machine, sign in, and type the code. Give it to nobody else.", d.Address, d.UserCode)
	pause := time.Duration(cmp.Or(d.Interval, 5)) * time.Second
	const maxFailures = 10 // in a row
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(pause):
		}
		token, err := f.redeem(ctx, url.Values{"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {d.DeviceCode}})
		if err == nil {
			return token, nil
		}
		switch code := explain(err).Code; {
		case code == "authorization_pending":
			failures = 0
		case code == "slow_down":
			pause += 5 * time.Second
		case (code == "unreachable" || code == "temporarily_unavailable") && failures < maxFailures:
			failures++
		default:
			return "", err
		}
	}
}
