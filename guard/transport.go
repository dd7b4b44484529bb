package guard

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
)

// Errors of Transport and Grant.Forward.
var (
	// ErrCredentialPresent is returned for a request that already has a credential.
	ErrCredentialPresent = errors.New("guard: the request carries a credential already")
	// ErrPlaintext is returned for a request that would send a credential to another
	// host without TLS.
	ErrPlaintext = errors.New("guard: a credential does not travel without TLS")
)

// Source returns the token for a request, given the request's context. It is called for
// each request.
type Source func(ctx context.Context) (*capability.Token, error)

// Static returns a Source that always returns t.
func Static(t *capability.Token) Source {
	return func(context.Context) (*capability.Token, error) { return t, nil }
}

// Forward returns a Source for use within a handler. It returns the token of the call
// that is being served, narrowed by these conditions. The context must be the
// handler's, or derived from it. Errors: those of Grant.Narrow.
func Forward(conditions ...string) Source {
	return func(ctx context.Context) (*capability.Token, error) { return FromContext(ctx).Narrow(conditions...) }
}

// Transport is an http.RoundTripper that adds a credential to each request. On a
// redirect to another origin it sends no credential. It sends a credential without TLS
// only to loopback addresses.
type Transport struct {
	// Base sends the requests; nil is http.DefaultTransport.
	Base http.RoundTripper
	// Source returns the token of each request. Required.
	Source Source
	// Discharges are sent in a header of their own. Discharges inside a long token are
	// moved to that header too.
	Discharges []*capability.Token
	// Binder, if set, binds the token to each request before it is sent. A proxy or a
	// log that sees the token then cannot use it for another request.
	Binder *caveats.Binder
	// UnsafePlaintext allows sending the credential without TLS to any host.
	UnsafePlaintext bool
}

// RoundTrip implements http.RoundTripper. It returns the errors of Base, Source and
// Binder, ErrCredentialPresent and ErrPlaintext.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	base := t.Base
	if base == nil {
		base = http.DefaultTransport
	}
	out, err := t.prepare(r)
	if err != nil {
		if r.Body != nil {
			_ = r.Body.Close() // RoundTripper must close the body, also on errors
		}
		return nil, err
	}
	return base.RoundTrip(out)
}

func (t *Transport) prepare(r *http.Request) (*http.Request, error) {
	if !sameOriginChain(r) {
		return r, nil
	}
	if err := mayCarry(r, t.UnsafePlaintext); err != nil {
		return nil, err
	}
	if t.Source == nil {
		return nil, ErrNoCredential
	}
	token, err := t.Source(r.Context())
	if err != nil {
		return nil, fmt.Errorf("guard: credential: %w", err)
	}
	if token == nil {
		return nil, ErrNoCredential
	}
	out := r.Clone(r.Context())
	if t.Binder != nil {
		if token, err = t.Binder.Bind(out, token); err != nil {
			return nil, fmt.Errorf("guard: binding the request: %w", err)
		}
	}
	setCredential(out, token, t.Discharges)
	return out, nil
}

// sameOriginChain reports whether r is no redirect, or one of a chain of redirects that
// never left the first origin. Some RoundTrippers return responses without their
// request; the origin is then unknown, and the result is false.
func sameOriginChain(r *http.Request) bool {
	for at := r; at.Response != nil; at = at.Response.Request {
		if at.Response.Request == nil {
			return false
		}
		before := at.Response.Request.URL
		if before.Scheme != r.URL.Scheme || !strings.EqualFold(before.Host, r.URL.Host) {
			return false
		}
	}
	return true
}

func mayCarry(r *http.Request, plaintext bool) error {
	if len(r.Header.Values("Authorization")) > 0 || len(r.Header.Values(verify.DischargesHeader)) > 0 {
		return ErrCredentialPresent
	}
	if r.URL.Scheme != "https" && !plaintext && !loopback(r.URL.Hostname()) {
		return fmt.Errorf("%w: %s://%s", ErrPlaintext, r.URL.Scheme, r.URL.Host)
	}
	return nil
}

// loopback checks the name alone. A DNS look-up could return another address when the
// connection is made.
func loopback(host string) bool {
	a, err := netip.ParseAddr(host)
	return err == nil && a.Unmap().IsLoopback() || strings.EqualFold(host, "localhost")
}

// maxLine is the longest token text, in characters, that is sent in one line with its
// discharges. Many servers and proxies limit a header line to 8 KiB.
const maxLine = 7 << 10

// setCredential sets the credential on a request, in one line if it is short.
func setCredential(r *http.Request, root *capability.Token, discharges []*capability.Token) {
	text := root.Text()
	if len(text) > maxLine {
		var within []*capability.Token
		root, within = root.Root()
		text, discharges = root.Text(), append(within, discharges...)
	}
	r.Header.Set("Authorization", "Bearer "+text)
	for _, d := range discharges {
		r.Header.Add(verify.DischargesHeader, d.Text())
	}
	handOnTrace(r)
}
