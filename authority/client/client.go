// Package client calls the authority for services and token holders. It joins a
// service, and issues, derives and revokes tokens.
//
//	c, err := client.FromEnv()
//	issued, err := c.Issue(ctx, api.IssueRequest{Audience: "corp", Subject: "agent", …})
//
// Package operator has the calls for running a cluster. A service that verifies tokens
// should open a replica (package replica) instead of calling the authority. [Do] makes
// all other calls.
//
// The client retries a call if that can help, and moves on to the next address if there
// are several. All attempts at a change carry the same request id, so that the change
// is made only once.
//
// # Limits
//
// If the response to a change is lost, the change may have been made. The error then
// has the code indeterminate. To find out, repeat the change with the same id
// ([WithRequestID]).
//
// # Server authentication
//
// Each cluster has its own CA, which signs only the certificates of its nodes. The
// server sends the CA certificate in its chain. The client accepts the CA only if its
// SHA-256 matches the configured fingerprint, and then verifies the server certificate
// against it. It does not check the host name: every certificate of this CA belongs to
// a node of this cluster, any node may answer, and addresses may change. The check also
// runs on resumed sessions.
package client

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/authority/internal/feed"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
)

// Environment variables for FromEnv.
const (
	EnvAddr        = "WRIT_ADDR"           // addresses, separated by commas or spaces
	EnvFingerprint = "WRIT_CA_FINGERPRINT" // SHA-256 of the CA certificate, hex
	EnvTokenFile   = "WRIT_TOKEN_FILE"     // file with the credential
	EnvToken       = "WRIT_TOKEN"          // the credential itself
	EnvKeyFile     = "WRIT_KEY_FILE"       // file with the key that the credential is bound to
)

// defaultPort is the API's port. It is used for addresses without a port.
const defaultPort = "7480"

var (
	// ErrConfig is wrapped by every error of New and FromEnv.
	ErrConfig = errors.New("invalid client configuration")
	// ErrUnreachable means that no address could be reached. It wraps
	// capability.CodeUnavailable.
	ErrUnreachable = fmt.Errorf("no node of the authority answers: %w", capability.CodeUnavailable)
	// ErrFingerprint means that a server did not prove that it belongs to the pinned
	// cluster.
	ErrFingerprint = errors.New("the server's certificate does not descend from the pinned CA")
	// ErrNoToken means that a call needs a credential and none is configured.
	ErrNoToken = errors.New("no credential is configured: WRIT_TOKEN_FILE is not set")
	// ErrNotKept means that a renewed credential could not be written to TokenFile.
	ErrNotKept = errors.New("the renewed credential is in memory only")
	// ErrResponse means that a node sent an invalid response.
	ErrResponse = feed.ErrResponse
)

// Config configures a Client. Set at most one of Token, TokenFile and TokenSource.
// Without any of them, only calls that need no credential work.
type Config struct {
	// Addrs lists the nodes in order of preference, each as "host", "host:port" or
	// "https://host:port". Required, at most 16.
	Addrs []string
	// Shuffle puts the nodes in a random order. Otherwise many clients with the same
	// list all use its first nodes, and all move to the next one when a node fails.
	Shuffle bool
	// CAFingerprint is the SHA-256 of the cluster's CA certificate in DER, as 64 hex
	// digits. Colons and the prefix "sha256:" are allowed. Required.
	CAFingerprint string

	// Token is the credential in text form.
	Token string
	// TokenFile is a file with the credential in text form. It is read again when it
	// changes.
	TokenFile string
	// TokenSource returns the credential in text form. It is called for every call.
	TokenSource func(ctx context.Context) (string, error)

	// Prover proves possession of the key that the credential is bound to (holder
	// caveat): a *pop.Key, or pop.NewSession of one. nil: none. Alternatively, KeyFile
	// is a file with the key (pop.WriteKeyFile). It is read once.
	Prover  pop.Signer
	KeyFile string

	// Timeout limits each attempt at one node. 0: 10 s.
	Timeout time.Duration
	// Attempts is the number of attempts for a call, at all nodes together. 0: 6 for
	// each node, which takes more than a second: longer than a failover.
	Attempts int
	// MaxResponse limits the body of a response, in bytes. 0: 16 MiB.
	MaxResponse int64

	// Logger receives retries and failovers, never a credential. nil: none.
	Logger *slog.Logger
	// TracerProvider receives one span for each call, covering all attempts. Feeds have
	// no span. The context's trace is always propagated (W3C traceparent), even without
	// a provider. nil: none.
	TracerProvider trace.TracerProvider
	// Now and Rand are used to create request ids. nil: time.Now, crypto/rand.Reader.
	Now  func() time.Time
	Rand io.Reader
	// DialContext opens connections. nil: a net.Dialer with a timeout of 5 s.
	DialContext func(ctx context.Context, network, addr string) (net.Conn, error)
}

// Client calls the authority. It is safe for concurrent use.
type Client struct {
	cfg     Config
	bases   []string // "https://host:port"
	lanes   [lanes]*http.Client
	log     *slog.Logger
	spans   trace.Tracer
	first   atomic.Uint32 // index in bases of the node that answered last
	reports atomic.Uint32 // the same for use reports

	superseded *atomic.Bool // shared like lanes

	typical atomic.Int64 // smoothed duration of a call, in nanoseconds

	mu      sync.Mutex // guards the fields below
	file    tokenFile
	renewed renewal
}

// Each lane has its own connections. The two streams of a feed can then fail
// independently, and a burst of calls does not delay them.
const (
	laneCalls = iota
	laneFeed
	laneWarm
	laneUses
	lanes
)

// New returns a client without connecting. Errors wrap ErrConfig.
func New(cfg Config) (*Client, error) {
	if len(cfg.Addrs) == 0 || len(cfg.Addrs) > 16 {
		return nil, fmt.Errorf("%w: %d addresses, not 1 to 16", ErrConfig, len(cfg.Addrs))
	}
	set := 0
	for _, is := range []bool{cfg.Token != "", cfg.TokenFile != "", cfg.TokenSource != nil} {
		if is {
			set++
		}
	}
	if set > 1 {
		return nil, fmt.Errorf("%w: more than one of Token, TokenFile and TokenSource", ErrConfig)
	}
	if cfg.Token != "" {
		if err := checkToken(cfg.Token); err != nil {
			return nil, fmt.Errorf("%w: %v", ErrConfig, err)
		}
	}
	pin, err := ParseFingerprint(cfg.CAFingerprint)
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, log: cfg.Logger, spans: tracer(cfg.TracerProvider)}
	for _, a := range cfg.Addrs {
		base, err := baseURL(a)
		if err != nil {
			return nil, err
		}
		c.bases = append(c.bases, base)
	}
	if cfg.Shuffle {
		mathrand.Shuffle(len(c.bases), func(i, k int) { c.bases[i], c.bases[k] = c.bases[k], c.bases[i] })
	}
	if c.cfg.Timeout <= 0 {
		c.cfg.Timeout = 10 * time.Second
	}
	if c.cfg.Attempts <= 0 {
		c.cfg.Attempts = 6 * len(cfg.Addrs)
	}
	if c.cfg.MaxResponse <= 0 {
		c.cfg.MaxResponse = 16 << 20
	}
	if c.cfg.Now == nil {
		c.cfg.Now = time.Now
	}
	if c.cfg.Rand == nil {
		c.cfg.Rand = rand.Reader
	}
	if c.log == nil {
		c.log = slog.New(slog.DiscardHandler)
	}
	if cfg.KeyFile != "" {
		if cfg.Prover != nil {
			return nil, fmt.Errorf("%w: both Prover and KeyFile", ErrConfig)
		}
		if c.cfg.Prover, err = pop.ReadKeyFile(cfg.KeyFile); err != nil {
			return nil, fmt.Errorf("%w: key: %w", ErrConfig, err)
		}
	}
	c.superseded = new(atomic.Bool)
	verify := func(chain []*x509.Certificate) error {
		err := verifyPinned(pin, chain, c.cfg.Now())
		if err == nil {
			c.superseded.Store(superseded(pin, chain))
		}
		return err
	}
	for i := range c.lanes {
		var transport http.RoundTripper = newTransport(verify, cfg.DialContext)
		if c.cfg.Prover != nil {
			transport = &pop.Transport{Signer: c.cfg.Prover, Base: transport}
		}
		c.lanes[i] = &http.Client{
			Transport:     transport,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		}
	}
	return c, nil
}

// FromEnv returns a client configured by the environment variables WRIT_ADDR,
// WRIT_CA_FINGERPRINT, WRIT_TOKEN_FILE or WRIT_TOKEN, and WRIT_KEY_FILE.
func FromEnv() (*Client, error) {
	cfg, err := ConfigFromEnv(os.Getenv)
	if err != nil {
		return nil, err
	}
	return New(cfg)
}

// ConfigFromEnv reads the configuration through getenv. WRIT_TOKEN_FILE takes
// precedence over WRIT_TOKEN. Errors wrap ErrConfig.
func ConfigFromEnv(getenv func(string) string) (Config, error) {
	cfg := Config{CAFingerprint: getenv(EnvFingerprint), KeyFile: getenv(EnvKeyFile)}
	cfg.Addrs = strings.FieldsFunc(getenv(EnvAddr), func(r rune) bool { return r == ',' || r == ' ' })
	if len(cfg.Addrs) == 0 {
		return Config{}, fmt.Errorf("%w: %s is not set", ErrConfig, EnvAddr)
	}
	if cfg.CAFingerprint == "" {
		return Config{}, fmt.Errorf("%w: %s is not set", ErrConfig, EnvFingerprint)
	}
	if cfg.TokenFile = getenv(EnvTokenFile); cfg.TokenFile == "" {
		cfg.Token = strings.TrimSpace(getenv(EnvToken))
	}
	return cfg, nil
}

// Addrs returns the nodes as URLs without a path.
func (c *Client) Addrs() []string { return append([]string(nil), c.bases...) }

// Superseded reports whether the cluster has another CA than the pinned one. The client works
// until the pinned CA is retired.
func (c *Client) Superseded() bool { return c.superseded.Load() }

// WithToken returns a client for the same nodes with another credential. The two
// clients share connections.
func (c *Client) WithToken(text string) *Client {
	o := &Client{cfg: c.cfg, bases: c.bases, lanes: c.lanes, log: c.log, spans: c.spans, superseded: c.superseded}
	o.cfg.Token, o.cfg.TokenFile, o.cfg.TokenSource = text, "", nil
	o.first.Store(c.first.Load())
	return o
}

// Close closes idle connections.
func (c *Client) Close() {
	for _, l := range c.lanes {
		l.CloseIdleConnections()
	}
}

// Format prints the nodes and omits the credential, for every verb.
func (c *Client) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "(client of %s)", strings.Join(c.bases, ", "))
}

// Format prints the nodes and omits the credential, for every verb.
func (c Config) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "(client configuration for %q)", c.Addrs) }

// MarshalText keeps the credential out of JSON and of logs.
func (c Config) MarshalText() ([]byte, error) { return fmt.Append(nil, c), nil }

func baseURL(addr string) (string, error) {
	host := strings.TrimSuffix(strings.TrimPrefix(addr, "https://"), "/")
	if h, p, err := net.SplitHostPort(host); err == nil {
		host = net.JoinHostPort(h, p)
	} else {
		host = net.JoinHostPort(strings.Trim(host, "[]"), defaultPort)
	}
	u, err := url.Parse("https://" + host)
	if err != nil || u.Hostname() == "" || u.Host != host || u.Path != "" || u.User != nil {
		return "", fmt.Errorf("%w: address %q is no host:port", ErrConfig, addr)
	}
	return "https://" + host, nil
}
