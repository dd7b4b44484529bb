package oauth

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats/pop"
)

// grantTypes has the handlers of the token endpoint.
var grantTypes = map[string]func(*server, *tokenRequest) (*api.ExchangeResponse, error){
	"authorization_code":   (*server).authorizationCode,
	"refresh_token":        (*server).refreshToken,
	api.GrantTokenExchange: (*server).tokenExchange,
	api.GrantJWTBearer:     (*server).jwtBearer,
	grantDeviceCode:        (*server).deviceCode,
}

// tokenRequest is a form that a client posts.
type tokenRequest struct {
	*http.Request
	form   url.Values         // of the body; only audience can have several values
	client string             // the client_id, which nothing has authenticated
	proof  verify.HolderProof // set by holder
	share  capability.TokenID // a code or a grant: its thief gets only a part of the subject's places for proofs
}

func readForm(r *http.Request) (*tokenRequest, error) {
	body, readErr := io.ReadAll(r.Body) // the listener has bounded it
	form, err := url.ParseQuery(string(body))
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != "application/x-www-form-urlencoded" || readErr != nil || err != nil {
		return nil, refuse("invalid_request", "want a form of the type application/x-www-form-urlencoded")
	}
	t := &tokenRequest{Request: r, form: form, client: form.Get("client_id")}
	if user, _, ok := r.BasicAuth(); ok { // some libraries send even a public client's id in this way
		id, err := url.QueryUnescape(user)
		if err != nil || t.client != "" && t.client != id {
			return nil, refuse("invalid_request", "the header and the form name different clients")
		}
		t.client = id
	}
	return t, once(form, "audience")
}

func (s *server) token(r *http.Request) (any, error) {
	t, err := readForm(r)
	if err != nil {
		return nil, err
	}
	kind := t.form.Get("grant_type")
	if grantTypes[kind] == nil {
		return nil, refuse("unsupported_grant_type", "the server's metadata lists the grant types")
	}
	out, err := grantTypes[kind](s, t)
	outcome := errorCode("ok")
	if errors.Is(err, capability.CodeReplayed) {
		outcome = "reused"
	} else if err != nil {
		outcome = failureOf(err, "invalid_grant").Error
	}
	s.answers.WithLabelValues(kind[strings.LastIndexByte(kind, ':')+1:], string(outcome)).Inc()
	return out, err
}

// holder returns the key that the request proves, or "" if it has no proof. The proof takes a place
// in the subject's share of a table, so the caller must have authenticated the subject.
func (s *server) holder(r *tokenRequest, subject string) (string, error) {
	proofs := r.Header.Values(pop.Header)
	if len(proofs) == 0 {
		return "", nil
	}
	v, err := s.proofs()
	if err != nil {
		return "", err
	}
	if r.proof == nil {
		r.proof = v.Holder(pop.Evidence{Proofs: proofs, Method: r.Method, Path: r.URL.EscapedPath()})
	}
	sum := sha256.Sum256([]byte(subject))
	key, err := r.proof.(interface {
		OwnKey(verify.Party) (capability.HolderKey, error)
	}).OwnKey(verify.Party{Subject: [16]byte(sum[:]), Branch: capability.BranchID(r.share)})
	switch {
	case errors.Is(err, capability.CodeUnavailable):
		return "", &api.Error{Code: capability.CodeUnavailable, Detail: "this subject has sent too many proofs"}
	case err != nil:
		return "", refuse("invalid_dpop_proof", err.Error())
	}
	return key.String(), nil
}

// answer describes a token as OAuth does. It has no scope if the token allows every action.
func (s *server) answer(t *api.TokenResponse) (*api.ExchangeResponse, error) {
	token, err := capability.Parse(t.Token)
	if err != nil {
		return nil, err
	}
	in, err := token.Inspect()
	if err != nil {
		return nil, err
	}
	out := &api.ExchangeResponse{
		AccessToken: t.Token, TokenType: "Bearer", Scope: Scope(in), ExpiresIn: max(int64(t.NotAfter.Sub(s.Authority.Now())/time.Second), 1),
	}
	if slices.ContainsFunc(in.Caveats, func(c capability.InspectedCaveat) bool { return strings.HasPrefix(c.Condition, "holder jkt:") }) {
		out.TokenType = "DPoP"
	}
	return out, nil
}

// Scope returns the actions that a token allows, or "" if it does not limit them.
func Scope(in *capability.Inspection) string {
	var conditions []string
	for _, c := range in.Caveats {
		conditions = append(conditions, c.Condition)
	}
	if scope := strings.Join(policy.Actions(conditions, nil), " "); scope != "*" {
		return scope
	}
	return ""
}

// sameTarget checks that a request names no other resource or audience than its grant has.
func (r *tokenRequest) sameTarget(resource string, audiences ...string) error {
	asked := r.form.Get("resource")
	if asked != "" && (resource == "" || trust.ResourceURL(asked) != resource) || r.form.Has("audience") && !slices.Equal(r.form["audience"], audiences) {
		return refuse("invalid_target", "the person has allowed another resource")
	}
	return nil
}

func (s *server) authorizationCode(r *tokenRequest) (*api.ExchangeResponse, error) {
	c, err := s.openCode(r.form.Get("code"))
	switch verifier := r.form.Get("code_verifier"); {
	case err != nil:
		return nil, err
	case len(verifier) < 43 || len(verifier) > 128 || digest(verifier) != c.Challenge:
		return nil, refuse("invalid_grant", "the code_verifier does not match")
	case r.form.Has("redirect_uri") && digest(r.form.Get("redirect_uri")) != c.Redirect:
		return nil, refuse("invalid_grant", "the code is for another redirect_uri")
	}
	return s.redeem(r, c)
}

// redeem makes the grant of a code. writ login gets the grant, and other clients its first token.
func (s *server) redeem(r *tokenRequest, c *code) (*api.ExchangeResponse, error) {
	if digest(r.client) != c.Client {
		return nil, refuse("invalid_grant", "the code is for another client")
	}
	if err := r.sameTarget(c.Resource, c.Audiences...); err != nil {
		return nil, err
	}
	r.share = c.ID
	holder, err := s.holder(r, c.Subject)
	if err != nil {
		return nil, err
	}
	if c.Holder != "" && holder != c.Holder || holder == "" && r.client == loginClient {
		return nil, refuse("invalid_grant", "the code needs a proof of the key in dpop_jkt")
	}
	c.Holder = holder
	grant, err := s.Authority.Redeem(r.Context(), c.Subject, c.ID, c.admission(r.Request, r.client, c.Session))
	if err != nil {
		return nil, err
	}
	if err := s.Authority.Approvals().Attach(r.Context(), c.Approvals, grant.ID); err != nil {
		return nil, errors.Join(err, s.Authority.EndGrant(r.Context(), grant.ID, "its approval could not be used"))
	}
	if r.client == loginClient {
		return s.answer(grant)
	}
	return s.next(r, &refresh{
		Grant: grant.ID, Last: grant.ID, Subject: c.Subject, Client: c.Client, Audience: c.Audiences[0], Resource: c.Resource, Bound: holder != "",
	})
}

// refreshPrefix begins every refresh token, so that secret scanners recognize it.
const refreshPrefix = "writr_"

// refresh is the content of a refresh token. The authority keeps the grant.
type refresh struct {
	Grant, Last                 capability.TokenID // Last: see authority.Refresh.Spends
	Subject, Audience, Resource string
	Client                      string // digest
	Bound                       bool   // the grant has a key, and the token does not rotate
}

// IsRefresh reports whether a request is a refresh. If its answer is lost, it can be sent once more.
func IsRefresh(path string, body []byte) bool {
	form, _ := url.ParseQuery(string(body))
	return path == "/oauth/token" && form.Get("grant_type") == "refresh_token"
}

func (s *server) refreshToken(r *tokenRequest) (*api.ExchangeResponse, error) {
	text, t := r.form.Get("refresh_token"), new(refresh)
	if err := s.open("refresh_token", strings.TrimPrefix(text, refreshPrefix), t); err != nil {
		return nil, err
	}
	if digest(r.client) != t.Client {
		return nil, refuse("invalid_grant", "the refresh token is for another client")
	}
	if err := r.sameTarget(t.Resource, t.Audience); err != nil {
		return nil, err
	}
	out, err := s.next(r, t)
	if err == nil && t.Bound {
		out.RefreshToken = text
	}
	return out, err
}

// next returns a grant's next access token and refresh token. scope and authorization_details
// narrow this access token only.
func (s *server) next(r *tokenRequest, t *refresh) (_ *api.ExchangeResponse, err error) {
	exchange := api.GrantExchangeRequest{Audience: t.Audience}
	if exchange.Caveats, err = askedConditions(r.form); err != nil {
		return nil, err
	}
	// The refresh token of an ended grant must not use up the person's share of proofs.
	if _, err := s.Authority.Identity(t.Grant); err != nil {
		return nil, err
	}
	r.share = t.Grant
	if exchange.Holder, err = s.holder(r, t.Subject); err != nil {
		return nil, err
	}
	token, err := s.Authority.Refresh(r.Context(), &authority.Refresh{
		GrantExchangeRequest: exchange, Grant: t.Grant, Spends: t.Last, Proof: r.proof, From: broker.Remote(r.Request),
	})
	if err != nil {
		return nil, err
	}
	out, err := s.answer(token)
	if err != nil {
		return nil, err
	}
	t.Last = token.ID
	sealed, err := s.Seal("refresh_token", t, 0)
	out.RefreshToken = refreshPrefix + sealed
	return out, err
}

func (s *server) revoke(r *http.Request) (any, error) {
	t, err := readForm(r)
	if err != nil {
		return nil, err
	}
	if t.form.Get("token") == "" {
		return nil, refuse("invalid_request", "token is missing")
	}
	return struct{}{}, Revoke(r.Context(), s.Broker, t.form.Get("token"))
}

// Revoke ends the grant of a refresh token, or the branch of any other token. An invalid token
// counts as revoked (RFC 7009 section 2.2).
func Revoke(ctx context.Context, b *broker.Broker, token string) error {
	const reason = "revoked over OAuth"
	var t refresh
	if b.Open("refresh_token", strings.TrimPrefix(token, refreshPrefix), &t) == nil {
		return b.Authority.EndGrant(ctx, t.Grant, reason)
	}
	_, err := b.Authority.RevokeSelf(ctx, authority.Call{}, false, &api.SelfRevokeRequest{Token: token, Reason: reason})
	if err != nil && broker.Status(err) < http.StatusTooManyRequests && !errors.Is(err, api.CodeBranches) {
		return nil
	}
	return err
}
