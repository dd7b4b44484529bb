package local

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/internal/approval"
)

// proofsPath takes a POST with the parameters upstream, method and path. It answers with a token
// and a proof for the guard within writ mcp wrap. These are worthless at any other service: the
// token is bound to the run's key, and the proof names a host that cannot exist.
const proofsPath = "/.well-known/writ/proofs"

type proved struct{ Token, Proof string }

func (s *Side) serveProof(w http.ResponseWriter, r *http.Request, b *branch) {
	q := r.URL.Query()
	i := slices.IndexFunc(b.upstreams, func(u *description.Summary) bool { return u.Name == q.Get("upstream") && len(u.Origins) == 0 })
	if i < 0 {
		refuse(w, r, http.StatusForbidden, "host_denied", "this run has no MCP server of that name that speaks stdio")
		return
	}
	var in refused
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxMessage)).Decode(&in); err != nil && !errors.Is(err, io.EOF) {
		refuse(w, r, http.StatusBadRequest, "bad_request", "the body must be empty, or have a token and a binding")
		return
	}
	var proof string
	token, err := b.tokenAfter(r.Context(), b.upstreams[i].Audience, in)
	if err == nil {
		to := url.URL{Scheme: "https", Host: description.WrappedHost, Path: q.Get("path")}
		proof, err = b.run.Signer().Prove(r.Context(), pop.Call{Method: q.Get("method"), URI: to.String(), Token: token})
	}
	if err != nil {
		status, code := failureOf(err)
		refuse(w, r, status, code, "the run gets no token: "+err.Error())
		return
	}
	_ = json.NewEncoder(w).Encode(proved{token, proof})
}

// refused names a call that needs an approval. It is empty for a first attempt.
type refused struct {
	Token   string
	Binding string
}

// tokenAfter returns the token for the next attempt of a call. It waits for the call's approval.
func (b *branch) tokenAfter(ctx context.Context, audience string, call refused) (string, error) {
	token, err := b.run.Token(ctx, audience)
	// The run's key must not prove another branch's token. After a renewal, the caller tries again.
	if err == nil && call.Binding != "" && call.Token == token.Text {
		var approved string
		if approved, err = b.run.Approve(ctx, audience, token.Text, call.Binding); err != nil || approved != "" {
			return approved, err
		}
		token, err = b.run.Token(ctx, audience)
	}
	if err != nil {
		return "", err
	}
	return token.Text, nil
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// Transport returns a transport that sends requests for an upstream's real URL through the local
// side.
func (b *Branch) Transport() http.RoundTripper {
	side := &http.Transport{Proxy: http.ProxyURL(&url.URL{Scheme: "http", Host: b.addr.String()}), IdleConnTimeout: time.Minute}
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		r = r.Clone(r.Context())
		r.URL.Scheme = "http" // to the local side; the description names the upstream's scheme
		r.Header.Set("Authorization", "Bearer "+b.joined.Password)
		return side.RoundTrip(r)
	})
}

// WrapTransport returns a transport that adds the branch's token and a proof to requests for
// description.WrappedHost. If the local side refuses, its refusal is the answer.
func (b *Branch) WrapTransport(upstream string, base http.RoundTripper) http.RoundTripper {
	side := &http.Transport{IdleConnTimeout: time.Minute}
	send := func(r *http.Request, last *refused) (*http.Response, error) {
		body, _ := json.Marshal(last)
		q := url.Values{"upstream": {upstream}, "method": {r.Method}, "path": {r.URL.Path}}
		ask := http.Request{
			Method: http.MethodPost, URL: &url.URL{Scheme: "http", Host: b.addr.String(), Path: proofsPath, RawQuery: q.Encode()},
			Header: http.Header{"Authorization": {"Bearer " + b.joined.Password}},
			Body:   io.NopCloser(bytes.NewReader(body)), ContentLength: int64(len(body)),
		}
		resp, err := side.RoundTrip(ask.WithContext(r.Context()))
		if err != nil || resp.StatusCode != http.StatusOK {
			return resp, err
		}
		defer resp.Body.Close()
		var p proved
		if err := json.NewDecoder(io.LimitReader(resp.Body, maxMessage)).Decode(&p); err != nil {
			return nil, err
		}
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", pop.Header+" "+p.Token)
		r.Header.Set(pop.Header, p.Proof)
		last.Token = p.Token
		return base.RoundTrip(r)
	}
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		var last refused // the local side waits for the approval when it gets the binding
		return approval.Repeat(r,
			func(r *http.Request, _ string) (*http.Response, error) { return send(r, &last) },
			func(binding string) (string, error) { last.Binding = binding; return "", nil })
	})
}

// extendEvery is well below half the life of a run's token.
const extendEvery = time.Minute

// Extending returns a transport whose calls outlive their first token, if the server is a gateway.
// base adds the current token. The caller must end each request's context after the call.
func Extending(base http.RoundTripper) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		ctx, id := r.Context(), rand.Text()
		r = r.Clone(ctx)
		r.Header.Set(description.StreamHeader, id)
		g := Gateway{origin: r.URL.Scheme + "://" + r.URL.Host}
		go func() {
			for pause(ctx, extendEvery) {
				if resp, err := g.send(ctx, base, http.MethodPost, description.StreamsPath+id); err == nil {
					_ = resp.Body.Close()
				}
			}
		}()
		return base.RoundTrip(r)
	})
}

// InProcess serves s on connections that only the returned transport can make, until s is closed.
// They have no TLS, although their URLs say https.
func InProcess(s *http.Server) *http.Transport {
	ln := &handover{addr: new(net.TCPAddr), conns: make(chan net.Conn), closed: make(chan struct{})}
	go func() { _ = s.Serve(ln) }()
	return &http.Transport{IdleConnTimeout: time.Minute, DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		ln.give(far)
		return near, nil
	}}
}
