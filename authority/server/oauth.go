package server

import (
	"errors"
	"net/http"
	"net/url"
	"reflect"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/oauth"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
)

const formType = "application/x-www-form-urlencoded"

// decodeForm fills a struct of strings from a form. It ignores unknown parameters and
// refuses duplicates (RFC 6749 section 3.2).
func (x *exchange) decodeForm(into any) error {
	form, err := url.ParseQuery(string(x.body))
	if err != nil {
		return invalid("the form cannot be read")
	}
	v := reflect.ValueOf(into).Elem()
	for i := range v.NumField() {
		name, options, _ := strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
		switch values := form[name]; {
		case len(values) > 1:
			return invalid(name + " is given twice")
		case len(values) == 1:
			v.Field(i).SetString(values[0])
		case options == "":
			return invalid(name + " is missing")
		}
	}
	return nil
}

// introspect answers for a single call: active means that the token allows it. The
// response for an invalid token is the same for every reason.
func introspect(x *exchange, r *api.IntrospectRequest) (*api.IntrospectResponse, error) {
	inactive := new(api.IntrospectResponse)
	token, err := capability.Parse(r.Token)
	if err != nil {
		return inactive, nil
	}
	in, err := token.Inspect()
	if err != nil {
		return inactive, nil
	}
	id := &in.Identifier
	if err := x.clear([]string{"audiences", id.Audience}); errors.Is(err, capability.CodeResourceDenied) {
		return inactive, nil // RFC 7662 section 2.2: not active for this caller
	} else if err != nil {
		return nil, err
	}
	req := verify.Request{Now: x.s.cfg.Now(), Service: r.Service, Action: r.Action}
	if r.Resource != "" {
		if req.Resource, err = caveats.SplitResource(r.Resource); err != nil {
			return nil, invalid("resource: segments with a slash between")
		}
	}
	all := in.Caveats
	for _, d := range in.Discharges {
		all = append(all, d.Caveats...)
	}
	for _, c := range all {
		// Introspection spends no budget, so it cannot answer for tokens with call
		// limits.
		if strings.HasPrefix(c.Condition, "max-") {
			return inactive, nil
		}
	}
	v, err := x.s.a.Verifier(x.call.Caller, id.Audience)
	if err != nil {
		return inactive, nil
	}
	g := new(verify.Grant)
	switch err := x.caughtUp(func() error { return v.DryRun(x.ctx(), g, token.Bytes(), &req) }); {
	case err == nil:
	case capability.CodeOf(err) == capability.CodeUnavailable, capability.CodeOf(err) == capability.CodeStaleRevocations:
		return nil, err
	default:
		return inactive, nil
	}
	info, err := x.s.a.Token(x.ctx(), g.ID())
	if err != nil {
		return nil, err
	}
	var client string
	if person, _ := x.s.a.Identity(g.ID()); person != nil {
		client = person.Client
	}
	return &api.IntrospectResponse{
		Active: true, Act: api.ActOf(info.Act), TokenType: "Bearer", Subject: g.Subject(), Audience: g.Audience(), ID: g.ID().String(),
		Issued: g.ID().Time().Unix(), Expires: g.Ends().Unix(), Scope: oauth.Scope(in), Client: client, Issuer: x.s.a.PublicURL(),
	}, nil
}

func oauthRevoke(x *exchange, r *api.OAuthRevokeRequest) (*struct{}, error) {
	return new(struct{}), oauth.Revoke(x.ctx(), x.s.broker, r.Token)
}

// errGrantType is the error code for an unsupported grant type (RFC 6749 section 5.2).
var errGrantType = errors.New("unsupported_grant_type")

// exchangeToken is a derive in the form of RFC 8693.
func exchangeToken(x *exchange, r *api.ExchangeRequest) (*api.ExchangeResponse, error) {
	if r.GrantType != api.GrantTokenExchange {
		return nil, &api.Error{Code: api.CodeInvalid, Detail: "grant_type is " + api.GrantTokenExchange, Err: errGrantType}
	}
	if r.SubjectTokenType != api.TokenTypeAccessToken {
		return nil, invalid("subject_token_type is " + api.TokenTypeAccessToken)
	}
	audience, conditions, err := oauth.Target(x.s.broker, url.Values{
		"audience": {r.Audience}, "resource": {r.Resource}, "scope": {r.Scope}, "authorization_details": {r.Details},
	})
	if err != nil {
		return nil, err
	}
	if err := x.clear(tokensOf([]string{audience})...); err != nil {
		return nil, err
	}
	t, err := x.s.a.Derive(x.ctx(), x.call, &api.DeriveRequest{Token: r.SubjectToken, Audience: audience, Caveats: conditions})
	if err != nil {
		return nil, err
	}
	return &api.ExchangeResponse{
		AccessToken: t.Token, IssuedTokenType: api.TokenTypeAccessToken, TokenType: "Bearer",
		ExpiresIn: max(int64(t.NotAfter.Sub(x.s.cfg.Now())/time.Second), 0),
	}, nil
}

// basic returns the credential of a client that supports only OAuth: it is sent as the
// client secret (RFC 6749 section 2.3.1). The client id is ignored.
func (x *exchange) basic() (text string, ok bool) {
	_, secret, ok := x.r.BasicAuth()
	if !ok || x.route.contentType != formType {
		return "", false
	}
	text, err := url.QueryUnescape(secret)
	return text, err == nil
}

// oauthError returns the error code that RFC 6749 section 5.2 requires in a refusal.
func oauthError(r *api.Error) string {
	switch {
	case errors.Is(r, errGrantType):
		return errGrantType.Error()
	case errors.Is(r, authority.ErrScope):
		return "invalid_scope"
	case r.Status == http.StatusUnauthorized:
		return "invalid_client"
	case r.Status == http.StatusForbidden:
		return "unauthorized_client"
	case r.Status == http.StatusTooManyRequests || r.Status == http.StatusServiceUnavailable:
		return "temporarily_unavailable"
	case r.Status == http.StatusInternalServerError:
		return "server_error"
	}
	return "invalid_request"
}
