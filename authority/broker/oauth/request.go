package oauth

import (
	"encoding/base64"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
)

const (
	detailsType = "writ"  // of authorization_details (RFC 9396)
	maxDetails  = 4 << 10 // bytes, like the next two
	maxScope    = 1 << 10
	maxState    = 2 << 10
)

// wish is the part of a request that decides on the grant. The person can narrow it.
type wish struct {
	Resource   string        `json:",omitempty"` // URL
	Audiences  []string      `json:",omitempty"` // none: all of the role
	Conditions []string      `json:",omitempty"` // as in a grant
	Holder     string        `json:",omitempty"` // the key that must redeem the code
	TTL        time.Duration `json:",omitempty"`
	Role       string        `json:",omitempty"`
	Agent      string        `json:",omitempty"`
	ClientHost string        `json:",omitempty"`
	Host       string        `json:",omitempty"` // of writ login, by its own account
	Device     string        `json:",omitempty"` // set in the device flow

	Approvals []capability.TokenID `json:",omitempty"` // see askApprovers
}

// request is an authorization request.
type request struct {
	wish
	Client, ClientName         string
	Redirect, State, Challenge string
	Machine                    *machine `json:",omitempty"` // in the device flow
}

// once refuses a parameter that is given twice (RFC 6749 section 3.1), unless it is one of lists.
func once(form url.Values, lists ...string) error {
	for name, values := range form {
		if len(values) > 1 && !slices.Contains(lists, name) {
			return refuse("invalid_request", fmt.Sprintf("%.40q is given twice", name))
		}
	}
	return nil
}

// parse reads the client and the rights that it asks for. The caller checks the client.
func (s *server) parse(form url.Values) (*request, error) {
	q := &request{Client: form.Get("client_id"), wish: wish{Role: form.Get("role")}}
	if jkt := form.Get("dpop_jkt"); jkt != "" || q.Client == loginClient {
		if _, err := capability.ParseHolderKey("jkt:" + jkt); err != nil {
			return nil, refuse("invalid_request", "dpop_jkt: want the thumbprint of a key")
		}
		q.Holder = "jkt:" + jkt
	}
	if ttl := form.Get("ttl"); ttl != "" {
		seconds, err := strconv.ParseUint(ttl, 10, 31)
		if err != nil {
			return nil, refuse("invalid_request", "ttl: want a number of seconds")
		}
		q.TTL = time.Duration(seconds) * time.Second
	}
	if q.Client == loginClient {
		if form.Get("scope")+form.Get("resource") != "" {
			return nil, refuse("invalid_request", "this client uses audience and authorization_details, in place of resource and scope")
		}
		var err error
		q.Audiences, q.Agent, q.Host = form["audience"], form.Get("agent"), form.Get("host")
		q.Conditions, err = askedConditions(form)
		return q, err
	}
	t, err := s.target(form)
	q.Resource, q.Audiences = t.Resource, []string{t.Audience}
	for _, c := range t.Conditions {
		q.Conditions = append(q.Conditions, "for "+t.Audience+" "+c)
	}
	return q, err
}

// target is one audience, and the conditions that a client asks for there.
type target struct {
	Resource   string // empty if the client named the audience
	Audience   string
	Conditions []string
}

// target reads resource or audience, scope and authorization_details.
func (s *server) target(form url.Values) (t target, err error) {
	if t.Conditions, err = askedConditions(form); err != nil {
		return t, err
	}
	t.Audience = form.Get("audience")
	if address := form.Get("resource"); address != "" {
		r := s.Authority.Trust().ResourceAt(address)
		if r == nil {
			return t, refuse("invalid_target", fmt.Sprintf("no [resource] in the trust file has the url %.200q", address))
		}
		if t.Audience != "" && t.Audience != r.Audience {
			return t, refuse("invalid_target", "the resource has another audience")
		}
		t = target{r.URL, r.Audience, append(t.Conditions, r.Condition())}
	}
	if _, err := terms.Resource([]string{t.Audience}); err != nil || len(form["audience"]) > 1 {
		return t, refuse("invalid_target", "want one resource, or one audience other than writ")
	}
	return t, nil
}

// askedConditions turns scope and authorization_details into conditions.
func askedConditions(form url.Values) (conditions []string, err error) {
	// Clients add these two by habit. They are no actions.
	actions := slices.DeleteFunc(strings.Fields(form.Get("scope")), func(a string) bool { return a == "offline_access" || a == "openid" })
	if len(actions) > 0 {
		c, err := caveats.Action(actions...)
		if err != nil || len(c) > maxScope {
			return nil, refuse("invalid_scope", "each scope is the name of an action")
		}
		conditions = append(conditions, c)
	}
	text := form.Get("authorization_details")
	if text == "" {
		return conditions, nil
	}
	var in struct {
		Details []struct {
			Type       string   `json:"type"`
			Conditions []string `json:"conditions"`
		} `json:"details"`
	}
	if len(text) > maxDetails || api.Decode([]byte(`{"details":`+text+`}`), &in) != nil || len(in.Details) != 1 || in.Details[0].Type != detailsType {
		return nil, refuse("invalid_authorization_details", "want one entry with the type writ and conditions, in at most 4 KB")
	}
	for _, c := range in.Details[0].Conditions {
		if err := caveats.Validate(c); err != nil {
			return nil, refuse("invalid_authorization_details", err.Error())
		}
	}
	return append(conditions, in.Details[0].Conditions...), nil
}

// checkCodeFlow checks the parameters that only the authorization code flow has.
func checkCodeFlow(form url.Values) error {
	challenge, err := base64.RawURLEncoding.Strict().DecodeString(form.Get("code_challenge"))
	switch mode := form.Get("response_mode"); {
	case form.Get("response_type") != "code" || mode != "" && mode != "query":
		return refuse("unsupported_response_type", "response_type must be code, and response_mode query")
	case err != nil || len(challenge) != 32 || form.Get("code_challenge_method") != "S256":
		return refuse("invalid_request", "want a code_challenge with the method S256")
	case form.Has("request") || form.Has("request_uri"):
		return refuse("request_not_supported", "send the parameters in the query")
	case form.Get("prompt") == "none":
		return refuse("consent_required", "the person is asked each time")
	}
	return nil
}
