package oidc

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// SignIn is one run of the authorization code flow with PKCE (OpenID Connect Core, section 3.1).
type SignIn struct {
	Issuer       Issuer // uses discovery
	ClientID     string
	ClientSecret string   // empty: a public client
	Redirect     string   // differs for each issuer
	Scopes       []string // beside openid

	Nonce, Verifier string // random, and new for each run
}

// maxSignInAge bounds the age of an ID token that comes directly from the provider.
const maxSignInAge = 10 * time.Minute

func (v *Verifier) provider(ctx context.Context, i Issuer) (*source, *published, error) {
	s, err := v.source(i)
	if err != nil {
		return nil, nil, err
	}
	p, err := s.get(ctx, fetchPause, func(*published) bool { return true })
	if err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(s.checkEndpoint(p.Authorization), s.checkEndpoint(p.Token)); err != nil {
		return nil, nil, unavailable(fmt.Errorf("sign-in needs two endpoints from discovery: %w", err))
	}
	return s, p, nil
}

// Begin returns the provider's address for the browser. extra has state, and any demands.
func (v *Verifier) Begin(ctx context.Context, in *SignIn, extra url.Values) (string, error) {
	_, p, err := v.provider(ctx, in.Issuer)
	if err != nil {
		return "", err
	}
	challenge := sha256.Sum256([]byte(in.Verifier))
	scopes := slices.DeleteFunc(slices.Clone(in.Scopes), func(s string) bool { return s == "openid" })
	q := url.Values{
		"response_type": {"code"}, "client_id": {in.ClientID}, "redirect_uri": {in.Redirect}, "nonce": {in.Nonce},
		"scope":          {strings.Join(append([]string{"openid"}, scopes...), " ")},
		"code_challenge": {base64.RawURLEncoding.EncodeToString(challenge[:])}, "code_challenge_method": {"S256"},
	}
	join := "?"
	if strings.Contains(p.Authorization, "?") {
		join = "&"
	}
	return p.Authorization + join + q.Encode() + "&" + extra.Encode(), nil
}

// Finish redeems the code in the query of the callback, and returns the ID token. The caller has
// checked state.
func (v *Verifier) Finish(ctx context.Context, in *SignIn, callback url.Values) (*Token, error) {
	s, p, err := v.provider(ctx, in.Issuer)
	if err != nil {
		return nil, err
	}
	if (p.SendsIssuer || callback.Has("iss")) && !slices.Equal(callback["iss"], []string{in.Issuer.URL}) { // RFC 9207
		return nil, invalid("the answer comes from another issuer")
	}
	if len(callback["code"]) != 1 {
		return nil, invalid(fmt.Sprintf("the provider refused the sign-in (%+.40q)", callback.Get("error")))
	}
	raw, err := s.redeem(ctx, p, in, callback.Get("code"))
	if err != nil {
		return nil, err
	}
	// The provider itself sent the token, so an unknown key is fetched without a pause.
	t, err := v.verify(ctx, in.Issuer, raw, Expect{Audience: in.ClientID, MaxAge: maxSignInAge}, 0)
	switch {
	case err != nil:
		return nil, err
	case in.Nonce == "" || t.String("nonce") != in.Nonce:
		return nil, invalid("it is from another sign-in (nonce)")
	case (len(t.Audience) > 1 || t.Claims["azp"] != nil) && t.String("azp") != in.ClientID:
		return nil, invalid("it was issued to another client (azp)")
	}
	return t, nil
}

func (s *source) redeem(ctx context.Context, p *published, in *SignIn, code string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	form := url.Values{"grant_type": {"authorization_code"}, "code": {code}, "redirect_uri": {in.Redirect}, "code_verifier": {in.Verifier}}
	basic := in.ClientSecret != "" && (len(p.AuthMethods) == 0 || slices.Contains(p.AuthMethods, "client_secret_basic"))
	if !basic {
		form.Set("client_id", in.ClientID)
		if in.ClientSecret != "" {
			form.Set("client_secret", in.ClientSecret)
		}
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, p.Token, strings.NewReader(form.Encode()))
	if err != nil {
		return "", unavailable(err)
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if basic {
		r.SetBasicAuth(url.QueryEscape(in.ClientID), url.QueryEscape(in.ClientSecret))
	}
	status, body, err := s.send(r)
	if err != nil {
		return "", unavailable(err)
	}
	var answer struct {
		IDToken string `json:"id_token"`
		Error   string `json:"error"`
	}
	switch {
	case json.Unmarshal(body, &answer) != nil || status >= http.StatusTooManyRequests:
		return "", unavailable(fmt.Errorf("its token endpoint answers with status %d and no token", status))
	case status != http.StatusOK:
		return "", invalid(fmt.Sprintf("the provider refused the code (%+.40q)", answer.Error))
	}
	return answer.IDToken, nil
}
