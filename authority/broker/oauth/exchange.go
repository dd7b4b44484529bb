package oauth

import (
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/trust"
)

// writPrefix begins the text of every Writ token.
const writPrefix = "writ_"

// fromService reports whether a request comes with a Writ credential, as its client secret or
// in another scheme.
func fromService(r *http.Request) bool {
	_, credential, basic := r.BasicAuth()
	if !basic {
		_, credential, _ = strings.Cut(r.Header.Get("Authorization"), " ")
	}
	credential, _ = url.QueryUnescape(credential)
	return strings.HasPrefix(credential, writPrefix)
}

// Target returns the audience and the conditions that a token request asks for. Errors: *api.Error.
func Target(b *broker.Broker, form url.Values) (audience string, conditions []string, err error) {
	t, err := (&server{Broker: b}).target(form)
	return t.Audience, t.Conditions, err
}

func (s *server) exchange(r *tokenRequest) *trust.Exchange {
	return &trust.Exchange{
		File: s.Authority.Trust(), Verifier: s.JWT, Issuer: s.Issuer, Now: s.Authority.Now(), Form: r.form, Client: r.client,
		Holder: func(subject string) (string, error) { return s.holder(r, subject) },
	}
}

func exchangeError(err error) error {
	if r, ok := errors.AsType[*trust.Refusal](err); ok {
		return refuse(errorCode(r.Code), r.Description)
	}
	return err
}

// tokenExchange gives a token or a grant for another issuer's token (RFC 8693).
func (s *server) tokenExchange(r *tokenRequest) (*api.ExchangeResponse, error) {
	if strings.HasPrefix(r.form.Get("subject_token"), writPrefix) {
		return nil, refuse("invalid_client", "only a service exchanges a Writ token, with its credential as the client secret")
	}
	req, err := s.exchange(r).Token(r.Context())
	if err != nil {
		return nil, exchangeError(err)
	}
	if req.Kind == trust.Grant && req.Holder == "" {
		return nil, refuse("invalid_request", "a grant needs a DPoP proof")
	}
	return s.admit(r, req, r.form)
}

// jwtBearer gives a token for an ID-JAG.
func (s *server) jwtBearer(r *tokenRequest) (*api.ExchangeResponse, error) {
	req, jag, err := s.exchange(r).Assertion(r.Context())
	if err != nil {
		return nil, exchangeError(err)
	}
	if req.Conditions, err = assertedConditions(jag); err != nil {
		return nil, err
	}
	form := maps.Clone(r.form)
	if _, has := jag.Claims["resource"]; has {
		allowed := jag.Strings("resource")
		if len(allowed) == 1 && !form.Has("resource") {
			form["resource"] = allowed
		}
		asked := trust.ResourceURL(form.Get("resource"))
		if asked == "" || !slices.ContainsFunc(allowed, func(address string) bool { return trust.ResourceURL(address) == asked }) {
			return nil, refuse("invalid_target", "resource must be one of the ID-JAG's")
		}
	}
	return s.admit(r, req, form)
}

// assertedConditions returns the limits in an ID-JAG. It refuses a limit that it cannot read.
func assertedConditions(jag *oidc.Token) ([]string, error) {
	actions, err := askedConditions(url.Values{"scope": {jag.String("scope")}})
	if _, has := jag.Claims["scope"]; err != nil || has && len(actions) == 0 {
		return nil, refuse("invalid_scope", "the scope of the ID-JAG names no action")
	}
	details, has := jag.Claims["authorization_details"]
	if !has {
		return actions, nil
	}
	text, err := json.Marshal(details)
	if err != nil {
		return nil, err
	}
	conditions, err := askedConditions(url.Values{"authorization_details": {string(text)}})
	return append(actions, conditions...), err
}

// admit adds the form's target to a verified request, and answers it. A grant needs no target.
func (s *server) admit(r *tokenRequest, req *trust.Request, form url.Values) (*api.ExchangeResponse, error) {
	grant := req.Kind == trust.Grant
	if !grant || slices.ContainsFunc([]string{"audience", "resource", "scope", "authorization_details"}, form.Has) {
		t, err := s.target(form)
		if err != nil {
			return nil, err
		}
		req.Audiences = []string{t.Audience}
		for _, c := range t.Conditions {
			if grant {
				c = "for " + t.Audience + " " + c
			}
			req.Conditions = append(req.Conditions, c)
		}
	}
	req.Address = broker.Remote(r.Request)
	token, err := s.Authority.Admit(r.Context(), req)
	if err != nil {
		return nil, err
	}
	out, err := s.answer(token)
	if err != nil {
		return nil, err
	}
	if out.IssuedTokenType = api.TokenTypeAccessToken; grant {
		out.IssuedTokenType, out.TokenType, out.Scope = api.TokenTypeGrant, "N_A", ""
	}
	return out, nil
}
