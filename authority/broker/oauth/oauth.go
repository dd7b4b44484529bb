// Package oauth is the authorization server on a node's public listener: OAuth 2.1 as MCP uses it.
// Its access tokens are Writ tokens.
//
// [Mount] adds the routes. The package keeps only device requests. Requests, codes and refresh
// tokens are sealed and travel with the client, and the authority records grants and tokens.
package oauth

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
)

type server struct {
	*broker.Broker
	documents  documents
	devices    devices
	tellDevice func(http.ResponseWriter, *http.Request, *deviceAnswer) error
	proofs     func() (*pop.Verifier, error)
	answers    *prometheus.CounterVec
}

// Mount adds the authorization server's routes, except for introspection, which package server has.
// derive answers the token requests of services.
func Mount(b *broker.Broker, derive http.Handler) {
	s := &server{Broker: b}
	s.proofs = sync.OnceValues(func() (*pop.Verifier, error) {
		return pop.New(pop.Config{Origins: []string{b.Issuer}, RefuseSessions: true, MaxReplays: 1 << 17, Now: b.Authority.Now})
	})
	s.answers = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "writ_oauth_token_requests_total", Help: "Answers of the token endpoint, by grant type and outcome.",
	}, []string{"grant_type", "outcome"})
	s.answers.WithLabelValues("authorization_code", "reused")
	s.answers.WithLabelValues("refresh_token", "reused")
	b.Metrics.MustRegister(s.answers)

	s.json("GET /.well-known/oauth-authorization-server", http.StatusOK, s.metadata)
	s.json("POST /oauth/register", http.StatusCreated, s.register)
	token := s.jsonHandler(http.StatusOK, s.token)
	s.API("POST /oauth/token", func(w http.ResponseWriter, r *http.Request) {
		if fromService(r) {
			derive.ServeHTTP(w, r)
		} else {
			token(w, r)
		}
	})
	s.json("POST /oauth/revoke", http.StatusOK, s.revoke)
	b.Page("GET /oauth/authorize", s.authorize)
	b.Page("POST /oauth/consent", s.consent)
	b.Page("GET /oauth/waiting", s.wait)
	s.mountDevice()
}

// metadata answers with the document of RFC 8414.
func (s *server) metadata(*http.Request) (any, error) {
	return map[string]any{
		"issuer":                 s.Issuer,
		"authorization_endpoint": s.Issuer + "/oauth/authorize",
		"token_endpoint":         s.Issuer + "/oauth/token",
		"registration_endpoint":  s.Issuer + "/oauth/register",
		"revocation_endpoint":    s.Issuer + "/oauth/revoke",
		"introspection_endpoint": s.Issuer + "/oauth/introspect",

		"device_authorization_endpoint":                  s.Issuer + "/oauth/device",
		"grant_types_supported":                          slices.Sorted(maps.Keys(grantTypes)),
		"authorization_grant_profiles_supported":         []string{"urn:ietf:params:oauth:grant-profile:id-jag"},
		"response_types_supported":                       []string{"code"},
		"response_modes_supported":                       []string{"query"},
		"code_challenge_methods_supported":               []string{"S256"},
		"token_endpoint_auth_methods_supported":          []string{"none"},
		"revocation_endpoint_auth_methods_supported":     []string{"none"},
		"introspection_endpoint_auth_methods_supported":  []string{"client_secret_basic", "Bearer", "DPoP"},
		"dpop_signing_alg_values_supported":              []string{"ES256", "EdDSA", "Ed25519"},
		"authorization_details_types_supported":          []string{detailsType},
		"authorization_response_iss_parameter_supported": true,
		"client_id_metadata_document_supported":          true,
	}, nil
}

// json adds a route that answers with JSON, and refuses as RFC 6749 section 5.2 says.
func (s *server) json(pattern string, success int, handle func(*http.Request) (any, error)) {
	s.API(pattern, s.jsonHandler(success, handle))
}

func (s *server) jsonHandler(success int, handle func(*http.Request) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		status := success
		out, err := handle(r)
		if err != nil {
			if !errors.Is(err, errPending) {
				s.LogRefusal(r, err)
			}
			f := failureOf(err, "invalid_grant")
			if out, status = f, f.status; f.retry > 0 {
				w.Header().Set("Retry-After", strconv.Itoa(int(f.retry/time.Second)))
			}
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(out)
	}
}

// errorCode is a value of OAuth's parameter error.
type errorCode string

func (c errorCode) Error() string { return string(c) }

// refuse returns a refusal with one of OAuth's error codes.
func refuse(code errorCode, description string) error {
	return &api.Error{Code: api.CodeInvalid, Detail: description, Err: code}
}

// failure is an error as a client gets it.
type failure struct {
	Error       errorCode `json:"error"`
	Description string    `json:"error_description"`
	Code        api.Code  `json:"code"`

	status int
	retry  time.Duration
}

// failureOf translates an error. denied is OAuth's code for a refusal by the authority.
func failureOf(err error, denied errorCode) *failure {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		e = &api.Error{Code: api.CodeInternal}
	}
	f := &failure{Error: denied, Description: cmp.Or(e.Detail, string(e.Code)), Code: e.Code, status: http.StatusBadRequest}
	switch status := broker.Status(e); {
	case errors.As(e.Err, &f.Error):
	case errors.Is(e, authority.ErrScope):
		f.Error = "invalid_scope"
	case status == http.StatusInternalServerError:
		f.Error, f.status = "server_error", status
	case e.Code == api.CodePaused: // the client must keep its refresh token
		f.Error, f.status, f.retry = "temporarily_unavailable", http.StatusServiceUnavailable, time.Minute
	case status >= http.StatusTooManyRequests:
		f.Error, f.status, f.retry = "temporarily_unavailable", status, max(e.RetryAfter, time.Second)
	case e.Code == api.CodeInvalid || e.Code == capability.CodeTooLarge:
		f.Error = "invalid_request"
	}
	if e.Hint != "" {
		f.Description += " (" + e.Hint + ")"
	}
	f.Description = strings.Map(func(r rune) rune { // the characters of RFC 6749 appendix A.7
		switch {
		case r == '"':
			return '\''
		case r < ' ' || r > '~' || r == '\\':
			return '?'
		}
		return r
	}, f.Description[:min(len(f.Description), 1<<10)])
	return f
}
