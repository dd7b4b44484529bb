package oidc

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-json-experiment/json"
)

const (
	maxDocument  = 256 << 10 // bytes of an issuer's answer
	fetchTimeout = 5 * time.Second
	fetchPause   = 10 * time.Second // after a fetch that failed, or that an unknown key caused
	keysFresh    = 5 * time.Minute  // so a key that the issuer withdraws verifies this long
	keysKept     = 24 * time.Hour   // while the issuer does not answer
	maxSources   = 1024             // each change of an issuer's settings leaves one behind

	spiffe = "spiffe://"
)

// Issuer says where the keys of an issuer are.
type Issuer struct {
	URL        string   // equals iss; or spiffe://DOMAIN, and sub is below it
	KeysURL    string   // of the key set; empty: from OpenID discovery at URL
	Keys       string   // the key set itself; then nothing is fetched
	CA         string   // PEM; replaces the system's roots
	Algorithms []string // empty: every public-key algorithm
}

// Check reports a mistake in the settings. It sends nothing.
func (i Issuer) Check() error {
	for _, a := range i.Algorithms {
		if !slices.Contains(algorithms, jose.SignatureAlgorithm(a)) {
			return fmt.Errorf("algorithm %q is none of %v", a, algorithms)
		}
	}
	if i.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(i.CA)) {
		return errors.New("the CA is not a certificate in PEM")
	}
	if i.URL == "" {
		return errors.New("the issuer has no URL")
	}
	if i.Keys == "" {
		return checkURL(cmp.Or(i.KeysURL, i.URL), true)
	}
	if keys, _ := parseKeys([]byte(i.Keys)); len(keys) == 0 {
		return errors.New("the key set has no public key for signatures")
	}
	return nil
}

// checkURL accepts https, and with plain also http to this machine.
func checkURL(address string, plain bool) error {
	u, err := url.Parse(address)
	if err == nil && u.Host != "" && u.User == nil && u.Fragment == "" {
		ip, _ := netip.ParseAddr(u.Hostname())
		if u.Scheme == "https" || plain && u.Scheme == "http" && (ip.IsLoopback() || u.Hostname() == "localhost") {
			return nil
		}
	}
	return fmt.Errorf("%.200q is not an https URL", address)
}

// Verifier verifies tokens. It is safe for concurrent use.
type Verifier struct {
	now       func() time.Time
	transport http.RoundTripper // nil: the network

	mu      sync.Mutex
	sources map[[4]string]*source // by the issuer's settings; guarded by mu
}

// NewVerifier returns a verifier with this clock.
func NewVerifier(now func() time.Time) *Verifier {
	return &Verifier{now: now, sources: make(map[[4]string]*source)}
}

// published has an issuer's metadata (OpenID Connect Discovery, section 3) and keys.
type published struct {
	Issuer        string   `json:"issuer"`
	Authorization string   `json:"authorization_endpoint"`
	Token         string   `json:"token_endpoint"`
	KeysURL       string   `json:"jwks_uri"`
	SendsIssuer   bool     `json:"authorization_response_iss_parameter_supported"`
	AuthMethods   []string `json:"token_endpoint_auth_methods_supported"`

	keys []jose.JSONWebKey
	at   time.Time
}

// source caches the documents of one issuer.
type source struct {
	issuer Issuer
	client *http.Client
	now    func() time.Time

	mu       sync.Mutex // guards the fields below
	last     *published
	failure  error         // of the last fetch
	paused   time.Time     // the start of the pause
	fetching chan struct{} // closed when the running fetch ends; nil: none runs
}

func (v *Verifier) source(i Issuer) (*source, error) {
	name := [4]string{i.URL, i.KeysURL, i.Keys, i.CA}
	v.mu.Lock()
	defer v.mu.Unlock()
	if s := v.sources[name]; s != nil {
		return s, nil
	}
	if err := i.Check(); err != nil {
		return nil, unavailable(err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if i.CA != "" {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM([]byte(i.CA))
	}
	s := &source{issuer: i, now: v.now, client: &http.Client{
		Transport: cmp.Or[http.RoundTripper](v.transport, &http.Transport{
			Proxy: http.ProxyFromEnvironment, TLSClientConfig: config, TLSHandshakeTimeout: fetchTimeout,
			IdleConnTimeout: time.Minute, MaxResponseHeaderBytes: 64 << 10,
		}),
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if len(v.sources) >= maxSources {
		clear(v.sources)
	}
	v.sources[name] = s
	return s, nil
}

func unavailable(err error) error { return fmt.Errorf("%w: %w", ErrUnavailable, err) }

// within reports whether less than d has passed since t. It is false if the clock was set back.
func (s *source) within(t time.Time, d time.Duration) bool {
	age := s.now().Sub(t)
	return age >= 0 && age < d
}

// get returns the issuer's documents, and calls enough with them. If enough returns false, get
// fetches them again, but only once in each pause.
func (s *source) get(ctx context.Context, pause time.Duration, enough func(*published) bool) (*published, error) {
	// A fetch that is already running may be older than the key. So a caller waits for two at most.
	for waits := 0; ; waits++ {
		s.mu.Lock()
		p, failure := s.last, s.failure
		s.mu.Unlock()
		fresh := p != nil && s.within(p.at, keysFresh)
		kept := p != nil && failure != nil && s.within(p.at, keysKept)
		if (fresh || kept) && (enough(p) || s.issuer.Keys != "" || waits >= 2 && failure == nil) {
			if !fresh {
				s.start(p, fetchPause, false) // the issuer was away, so the caller does not wait
			}
			return p, nil
		}
		if waits >= 2 {
			return nil, unavailable(cmp.Or(failure, errPaused))
		}
		done, own := s.start(p, pause, fresh)
		if done == nil {
			return nil, unavailable(cmp.Or(failure, errPaused))
		}
		if own {
			waits++
		}
		select {
		case <-done:
		case <-ctx.Done():
			return nil, unavailable(ctx.Err())
		}
	}
}

var errPaused = errors.New("the token's key is unknown, and the keys were fetched less than 10 seconds ago")

// start begins a fetch for documents newer than seen, or joins the running one. done is nil
// during the pause. An early fetch replaces fresh documents.
func (s *source) start(seen *published, pause time.Duration, early bool) (done chan struct{}, own bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	done = make(chan struct{})
	switch {
	case s.fetching != nil:
		return s.fetching, false
	case s.last != seen:
		close(done)
		return done, false
	case s.within(s.paused, pause):
		return nil, false
	}
	s.fetching = done
	go func() { // other callers wait too, so the first caller must not cancel it
		defer close(done)
		p, err := s.fetch()
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.fetching, s.failure = nil, err; err == nil {
			s.last, p.at = p, s.now()
		}
		if err != nil || early {
			s.paused = s.now()
		}
	}()
	return done, true
}

func (s *source) fetch() (p *published, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	p = &published{KeysURL: s.issuer.KeysURL}
	document := []byte(s.issuer.Keys)
	if len(document) == 0 {
		if p.KeysURL == "" {
			if err := s.discover(ctx, p); err != nil {
				return nil, err
			}
		}
		if document, err = s.download(ctx, p.KeysURL); err != nil {
			return nil, err
		}
	}
	p.keys, err = parseKeys(document)
	return p, err
}

func (s *source) discover(ctx context.Context, p *published) error {
	document, err := s.download(ctx, strings.TrimSuffix(s.issuer.URL, "/")+"/.well-known/openid-configuration")
	switch {
	case err != nil:
		return err
	case json.Unmarshal(document, p) != nil:
		return errors.New("its metadata is malformed")
	case p.Issuer != s.issuer.URL:
		return fmt.Errorf("its metadata names the issuer %.200q, not %q", p.Issuer, s.issuer.URL)
	}
	return s.checkEndpoint(p.KeysURL)
}

// checkEndpoint checks an address from the metadata. An issuer with TLS uses it everywhere.
func (s *source) checkEndpoint(address string) error {
	return checkURL(address, strings.HasPrefix(s.issuer.URL, "http:"))
}

func (s *source) download(ctx context.Context, address string) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	status, body, err := s.send(r)
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("%.200q answers with status %d", address, status)
	}
	return body, err
}

func (s *source) send(r *http.Request) (status int, body []byte, err error) {
	r.Header.Set("Accept", "application/json, application/jwk-set+json")
	answer, err := s.client.Do(r)
	if err != nil {
		return 0, nil, err
	}
	defer answer.Body.Close()
	if body, err = io.ReadAll(io.LimitReader(answer.Body, maxDocument+1)); len(body) > maxDocument {
		err = errors.New("its answer is larger than 256 KiB")
	}
	return answer.StatusCode, body, err
}
