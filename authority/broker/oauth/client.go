package oauth

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

const (
	// loginClient is the client_id of writ login. It gets the grant itself, in place of tokens.
	loginClient = trust.CLI
	// registeredPrefix begins the client_id of a dynamic registration. The registration follows.
	registeredPrefix = "writc_"

	maxClientID   = 1 << 10 // bytes, like the next three
	maxURL        = 500
	maxClientName = 100
	maxDocument   = 5 << 10
)

// client has the members of a client's metadata (RFC 7591 section 2) that the server uses. The
// client chooses all of them.
type client struct {
	Name      string   `json:"client_name,omitempty"`
	Redirects []string `json:"redirect_uris"`
}

// redirectsTo reports whether the client has this redirect URI. A program on the person's computer
// can choose any port (RFC 8252 section 7.3).
func (c *client) redirectsTo(uri string) bool {
	return slices.ContainsFunc(c.Redirects, func(known string) bool { return withoutLoopbackPort(known) == withoutLoopbackPort(uri) })
}

func withoutLoopbackPort(uri string) string {
	u, err := url.Parse(uri)
	if err != nil || u.Scheme != "http" || !isLoopback(u) || u.Port() == "" {
		return uri
	}
	return strings.Replace(uri, u.Host, strings.TrimSuffix(u.Host, ":"+u.Port()), 1)
}

func isLoopback(u *url.URL) bool {
	return slices.Contains([]string{"127.0.0.1", "::1", "localhost"}, u.Hostname())
}

// parseURL accepts only URLs that Go and a browser read alike.
func parseURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || !capability.ValidName(text, maxURL) || strings.ContainsAny(text, "#\\\"'<>`") || u.Scheme == "" || u.User != nil || u.Opaque != "" {
		return nil, fmt.Errorf("want an absolute URL of at most %d ASCII characters, without user, fragment and quotes", maxURL)
	}
	if !isLoopback(u) && strings.Trim(u.Hostname(), "abcdefghijklmnopqrstuvwxyz0123456789.-") != "" {
		return nil, errors.New("want a host name in lower case")
	}
	return u, nil
}

// parseRedirect checks a redirect URI. schemes are the private schemes that the operator allows.
func parseRedirect(text string, schemes []string) (*url.URL, error) {
	u, err := parseURL(text)
	switch {
	case err != nil:
		return nil, err
	case slices.ContainsFunc([]string{"code", "state", "iss", "error"}, u.Query().Has):
		return nil, errors.New("its query has a parameter of the answer")
	case u.Scheme == "https" && u.Hostname() != "", u.Scheme == "http" && isLoopback(u), slices.Contains(schemes, u.Scheme):
		return u, nil
	}
	return nil, errors.New("want https, http on a loopback address, or a scheme under [clients] in the trust file")
}

// receiver names the receiver of a code, and says whether it is on the person's computer.
func receiver(redirect *url.URL) (host string, local bool) {
	if redirect.Scheme != "https" || isLoopback(redirect) {
		return "localhost", true
	}
	return redirect.Hostname(), false
}

// registered returns the client that a client_id holds, or nil.
func registered(id string) *client {
	text, ok := strings.CutPrefix(id, registeredPrefix)
	if !ok || len(id) > maxClientID {
		return nil
	}
	c := new(client)
	if b, err := base64.RawURLEncoding.Strict().DecodeString(text); err != nil || json.Unmarshal(b, c) != nil || len(c.Name) > maxClientName {
		return nil
	}
	return c
}

// register answers a dynamic registration (RFC 7591), and stores nothing. Anybody can register, so
// the client_id needs no seal: each authorization request checks its content again.
func (s *server) register(r *http.Request) (any, error) {
	var c client
	body, err := io.ReadAll(io.LimitReader(r.Body, maxDocument+1))
	if err != nil || len(body) > maxDocument || json.Unmarshal(body, &c) != nil {
		return nil, refuse("invalid_client_metadata", "want a JSON object of at most 5 KB")
	}
	// Editors register several kinds of URI at once, and can do with one of them.
	reason := errors.New("none is given")
	c.Redirects = slices.DeleteFunc(c.Redirects, func(uri string) bool {
		_, reason = parseRedirect(uri, s.Authority.Trust().Clients.Schemes)
		return reason != nil
	})
	if len(c.Redirects) == 0 {
		return nil, refuse("invalid_redirect_uri", "redirect_uris: "+reason.Error())
	}
	text, err := json.Marshal(c)
	id := registeredPrefix + base64.RawURLEncoding.EncodeToString(text)
	if err != nil || registered(id) == nil {
		return nil, refuse("invalid_client_metadata", "client_name has at most 100 bytes, and at most 700 together with redirect_uris")
	}
	return struct {
		client
		ID            string   `json:"client_id"`
		Auth          string   `json:"token_endpoint_auth_method"`
		GrantTypes    []string `json:"grant_types"`
		ResponseTypes []string `json:"response_types"`
	}{c, id, "none", []string{"authorization_code", "refresh_token"}, []string{"code"}}, nil
}
