package api

// The OAuth endpoints of the API. Requests are forms
// (application/x-www-form-urlencoded). Unknown members are ignored, as RFC 6749 section
// 3.2 requires.

// IntrospectRequest is the request of RFC 7662, with a description of the current call.
// The response is "active" only for a specific call, never for a token in general,
// since a resource server that supports only OAuth would ignore the token's caveats. A
// token with a call limit is never active here, since introspection spends no calls.
type IntrospectRequest struct {
	Token    string `json:"token"`
	Action   string `json:"action,omitempty"`   // of the call; if it is missing, caveats on the action deny
	Resource string `json:"resource,omitempty"` // of the call; segments separated by slashes
	Service  string `json:"service,omitempty"`  // the service that asks, for service caveats
}

// IntrospectResponse is the response of RFC 7662. For an inactive token, it contains no
// other fields.
type IntrospectResponse struct {
	Active    bool   `json:"active"`
	TokenType string `json:"token_type,omitempty"`
	Subject   string `json:"sub,omitempty"`
	Act       *Act   `json:"act,omitempty"`
	Scope     string `json:"scope,omitempty"` // its actions; other caveats limit it too
	Client    string `json:"client_id,omitempty"`
	Issuer    string `json:"iss,omitempty"`
	Audience  string `json:"aud,omitempty"`
	ID        string `json:"jti,omitempty"`
	Issued    int64  `json:"iat,omitempty"` // Unix seconds
	Expires   int64  `json:"exp,omitempty"` // Unix seconds
}

// OAuthRevokeRequest is the request of RFC 7009. It revokes the token's own branch. If
// the token is unchanged since it was issued, this revokes the whole token.
type OAuthRevokeRequest struct {
	Token string `json:"token"`
}

// ExchangeRequest is the request of RFC 8693. It works like DeriveRequest. The caller's
// own credential is the actor, so there is no actor_token.
type ExchangeRequest struct {
	GrantType        string `json:"grant_type"`         // urn:ietf:params:oauth:grant-type:token-exchange
	SubjectToken     string `json:"subject_token"`      // the token with its discharges
	SubjectTokenType string `json:"subject_token_type"` // urn:ietf:params:oauth:token-type:access_token
	Audience         string `json:"audience,omitempty"`
	Resource         string `json:"resource,omitempty"`              // instead of Audience: a URL in the trust file
	Scope            string `json:"scope,omitempty"`                 // limits the result to these actions
	Details          string `json:"authorization_details,omitempty"` // more conditions (RFC 9396)
}

// ExchangeResponse is the response of RFC 8693.
type ExchangeResponse struct {
	AccessToken     string `json:"access_token"` // text form; a credential
	IssuedTokenType string `json:"issued_token_type,omitempty"`
	TokenType       string `json:"token_type"`
	ExpiresIn       int64  `json:"expires_in"`      // seconds
	Scope           string `json:"scope,omitempty"` // its actions; empty: all
	RefreshToken    string `json:"refresh_token,omitempty"`
}

// Names defined by OAuth.
const (
	GrantTokenExchange   = "urn:ietf:params:oauth:grant-type:token-exchange"
	TokenTypeAccessToken = "urn:ietf:params:oauth:token-type:access_token"
)
