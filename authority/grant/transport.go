package grant

import (
	"errors"
	"net/http"
	"net/netip"
	"strings"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/internal/approval"
)

var errPlaintext = errors.New("grant: a token does not travel without TLS")

// Client returns an HTTP client for the services of an audience: see [Run.Transport].
func (r *Run) Client(audience string) *http.Client {
	return &http.Client{Transport: r.Transport(audience, nil)}
}

// Transport returns a transport that sends the audience's token and a proof with each request,
// in place of its Authorization. After an answer with status 401, the transport renews the token
// and repeats the request once, provided that the body can be read again. It sends no token after
// a redirect to another origin, and none without TLS except to loopback addresses. A nil base is
// http.DefaultTransport.
//
// A call that needs people's approval waits for it, and fails with the errors of [Run.Approve].
// With a token that has such a caveat, the transport keeps bodies of up to 64 MiB in memory.
func (r *Run) Transport(audience string, base http.RoundTripper) http.RoundTripper {
	return &transport{run: r, audience: audience, Transport: pop.Transport{Signer: r.x.key, Base: base}}
}

type transport struct {
	pop.Transport
	run      *Run
	audience string
}

// RoundTrip implements http.RoundTripper.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if leftOrigin(r) {
		out := r.Clone(r.Context())
		out.Header.Del("Authorization") // so that no proof is made
		return t.Transport.RoundTrip(out)
	}
	token, err := t.tokenFor(r)
	if err != nil {
		if r.Body != nil {
			_ = r.Body.Close() // RoundTripper requires this, also on errors
		}
		return nil, err
	}
	if !token.waits {
		resp, _, err := t.send(r, token)
		return resp, err
	}
	return approval.Repeat(r, func(r *http.Request, approved string) (resp *http.Response, err error) {
		if approved != "" {
			return t.Transport.RoundTrip(withToken(r, &Token{Text: approved}))
		}
		resp, token, err = t.send(r, token)
		return resp, err
	}, func(binding string) (string, error) {
		approved, err := t.run.Approve(r.Context(), t.audience, token.Text, binding)
		if err == nil && approved == "" {
			token, err = t.tokenFor(r)
		}
		return approved, err
	})
}

// send also returns the token that the answer is about.
func (t *transport) send(r *http.Request, token *Token) (*http.Response, *Token, error) {
	resp, err := t.Transport.RoundTrip(withToken(r, token))
	if err != nil || resp.StatusCode != http.StatusUnauthorized {
		return resp, token, err
	}
	next, err := t.run.Renew(r.Context(), t.audience, token)
	if err != nil || next == token {
		return resp, token, nil
	}
	again := repetition(r, next)
	if again == nil {
		return resp, token, nil
	}
	_ = resp.Body.Close()
	resp, err = t.Transport.RoundTrip(again)
	return resp, next, err
}

func (t *transport) tokenFor(r *http.Request) (*Token, error) {
	if r.URL.Scheme != "https" {
		if a, _ := netip.ParseAddr(r.URL.Hostname()); !a.IsLoopback() && !strings.EqualFold(r.URL.Hostname(), "localhost") {
			return nil, errPlaintext
		}
	}
	return t.run.Token(r.Context(), t.audience)
}

// repetition returns the request with a new token, or nil if it cannot be repeated.
func repetition(r *http.Request, token *Token) *http.Request {
	out := withToken(r, token)
	if r.Body == nil || r.Body == http.NoBody {
		return out
	}
	if r.GetBody == nil {
		return nil
	}
	var err error
	if out.Body, err = r.GetBody(); err != nil {
		return nil
	}
	return out
}

func withToken(r *http.Request, t *Token) *http.Request {
	out := r.Clone(r.Context())
	out.Header.Set("Authorization", pop.Header+" "+t.Text)
	return out
}

// leftOrigin reports whether redirects led r through another origin, or an unknown one.
func leftOrigin(r *http.Request) bool {
	for at := r; at.Response != nil; at = at.Response.Request {
		before := at.Response.Request
		if before == nil || before.URL.Scheme != r.URL.Scheme || !strings.EqualFold(before.URL.Host, r.URL.Host) {
			return true
		}
	}
	return false
}
