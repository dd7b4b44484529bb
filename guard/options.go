package guard

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/internal/room"
)

// defaultMaxBody is the default bound on a request's body: 1 MiB. MaxBody and
// Route.MaxBody replace it.
const defaultMaxBody = 1 << 20

// maxBodies bounds the bytes of the bodies that are being read at a time.
const maxBodies = 256 << 20

// Option configures a guard of any protocol.
type Option interface {
	HTTPOption
	everyProtocol()
}

// HTTPOption configures a guard of HTTP, or of MCP, which runs over HTTP. Every Option
// is also an HTTPOption. The guard of gRPC takes only an Option.
type HTTPOption interface{ apply(*settings) error }

type option func(*settings) error

func (f option) apply(s *settings) error { return f(s) }
func (option) everyProtocol()            {}

type httpOption func(*settings) error

func (f httpOption) apply(s *settings) error { return f(s) }

// httpSettings holds the settings that only HTTP needs.
type httpSettings struct {
	public  *url.URL // nil: clients use the URL at which requests arrive
	maxBody int64
	bodies  room.Room // bytes of bodies being read, by subject
	realm   string
	reader  ProofReader
	oauth   *protectedResource
	explain bool
	refusal func(status int, code, reference string) (contentType string, body []byte)
}

// Service sets the service's name, which service caveats check.
func Service(name string) Option {
	return option(func(s *settings) error {
		if !caveats.ValidName(name) {
			return fmt.Errorf("service name %q: want 1 to %d visible ASCII characters without quotes, backslashes and commas", name, capability.MaxAudience)
		}
		s.service = name
		return nil
	})
}

// Logger sets the logger of access records. The record of a call has its subject, token
// and branch. The record of a refusal also has the code and an explanation. Served
// calls have the level info. The default is the value of slog.Default when the guard is
// made.
func Logger(l *slog.Logger) Option {
	return option(func(s *settings) error {
		if l == nil {
			return errors.New("nil logger")
		}
		s.logger = l
		return nil
	})
}

// Tracing records each decision as a span. Its parent is the service's own span or, if
// there is none, the caller's (W3C traceparent). The handler's context is then also
// part of the caller's trace. Transport, Grant.Forward and Grant.Client propagate the
// trace of the context, with or without this option.
func Tracing(p trace.TracerProvider) Option {
	return option(func(s *settings) error {
		if p == nil {
			return errors.New("nil tracer provider")
		}
		s.spans = p.Tracer("github.com/writ-dev/writ/guard")
		return nil
	})
}

// Clock sets the source of the time at which tokens are checked. The default is
// time.Now.
func Clock(now func() time.Time) Option {
	return option(func(s *settings) error {
		if now == nil {
			return errors.New("nil clock")
		}
		s.now = now
		return nil
	})
}

// ForwardAs names the service's own keys. The service can forward a token that is bound
// to one of them, because it can prove possession of the key to the next service.
func ForwardAs(keys ...capability.HolderKey) Option {
	return option(func(s *settings) error {
		s.ours = append(s.ours, keys...)
		return nil
	})
}

// UnsafePlaintext lets Grant.Forward and Grant.Client send credentials without TLS to
// other hosts. Use it only on networks that encrypt at a lower layer.
func UnsafePlaintext() Option {
	return option(func(s *settings) error {
		s.plaintext = true
		return nil
	})
}

// TrustedProxies lists the addresses from which the guard accepts X-Forwarded-For. If
// another address sends it, or a trusted proxy does not, the caller's address is
// unknown, and client-ip caveats deny.
func TrustedProxies(prefixes ...netip.Prefix) Option {
	return option(func(s *settings) error {
		for _, p := range prefixes {
			if !p.IsValid() {
				return errors.New("invalid proxy prefix")
			}
			s.proxies = append(s.proxies, p.Masked())
		}
		return nil
	})
}

// PublicURL sets the URL at which clients call the service, such as
// https://api.corp.example/files. It is needed if a proxy changes the Host or removes a
// part of the path: request caveats and proofs of possession are bound to the call as
// it was sent.
func PublicURL(address string) HTTPOption {
	return httpOption(func(s *settings) error {
		u, err := url.Parse(address)
		if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
			return fmt.Errorf("public URL %q: want a URL without query and fragment", address)
		}
		s.http.public = u
		return nil
	})
}

// MaxBody sets the bound, in bytes, on the body of requests to routes without their own
// bound.
func MaxBody(bytes int64) HTTPOption {
	return httpOption(func(s *settings) error {
		if bytes <= 0 {
			return errors.New("MaxBody must be positive")
		}
		s.http.maxBody = bytes
		return nil
	})
}

// Realm sets the realm in WWW-Authenticate. The default is "writ".
func Realm(realm string) HTTPOption {
	return httpOption(func(s *settings) error {
		for i := range len(realm) {
			if c := realm[i]; c < ' ' || c > '~' || c == '"' || c == '\\' {
				return fmt.Errorf("realm %q: want printable ASCII without quotes", realm)
			}
		}
		s.http.realm = realm
		return nil
	})
}

// ProtectedResource publishes metadata for OAuth clients (RFC 9728). resource is the
// URL by which the clients know the service. servers are the issuers of its
// authorization servers. Refusals then link to the metadata, which the guard serves
// without a token. If a token does not allow the action or the resource, the refusal
// also names the call's action as its scope.
func ProtectedResource(resource string, servers ...string) HTTPOption {
	return httpOption(func(s *settings) (err error) {
		s.http.oauth, err = newProtectedResource(resource, servers)
		return err
	})
}

// Explain adds facts to refusals, so that a caller can correct itself: the action and the
// resource that the call needed, the limits of its token, and a detail. Only a caller that
// may make some call gets them, so its token and its proof are genuine. RefusalBody
// replaces them.
func Explain() HTTPOption {
	return httpOption(func(s *settings) error {
		s.http.explain = true
		return nil
	})
}

// RefusalBody makes f write the body of refusals instead of a problem document, for
// protocols with their own format. code is "" if there was no credential.
func RefusalBody(f func(status int, code, reference string) (contentType string, body []byte)) HTTPOption {
	return httpOption(func(s *settings) error {
		if f == nil {
			return errors.New("nil refusal body")
		}
		s.http.refusal = f
		return nil
	})
}

// ProofReader reads proofs of key possession from requests, and asks for them in
// answers. A *pop.Verifier is one.
type ProofReader interface {
	// HTTP reads the proof that came with a request. token is the text of the request's
	// token. It returns nil if there is no proof.
	HTTP(r *http.Request, token string) verify.HolderProof
	// Answer adds headers that the caller needs for its next proof to an answer with
	// this status: a challenge on 401, a nonce. p is the result of HTTP for the
	// request, or nil.
	Answer(h http.Header, status int, p verify.HolderProof)
}

// Possession makes p read proofs of key possession (DPoP, mTLS) and ask for them. The
// guard then accepts the scheme DPoP beside Bearer.
func Possession(p ProofReader) HTTPOption {
	return httpOption(func(s *settings) error {
		if p == nil {
			return errors.New("nil proof reader")
		}
		s.http.reader = p
		return nil
	})
}
