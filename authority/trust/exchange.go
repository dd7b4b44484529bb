package trust

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/capability"
)

const (
	maxTokenAge = 25 * time.Hour // the kubelet replaces a token after 24 hours
	maxJAGLife  = time.Hour      // the state remembers an ID-JAG until it ends

	typeJAG = "oauth-id-jag+jwt"
)

// headerTypes gives the accepted values of the header typ, for each type of subject or actor token.
var headerTypes = map[string][]string{
	api.TokenTypeJWT:                              {""},
	api.TokenTypeAccessToken:                      {"at+jwt", ""},
	"urn:ietf:params:oauth:token-type:id_token":   {""},
	"urn:ietf:params:oauth:token-type:jwt_spiffe": {""},
}

// Refusal is an error of the token endpoint (RFC 6749 section 5.2).
type Refusal struct{ Code, Description string }

// Error returns the description.
func (r *Refusal) Error() string { return r.Description }

func badGrant(format string, args ...any) error {
	return &Refusal{"invalid_grant", fmt.Sprintf(format, args...)}
}

// Exchange verifies the tokens of other issuers in one request to the token endpoint. Its methods
// return a *Refusal, or an *api.Error if an issuer's keys are unavailable.
type Exchange struct {
	File     *File
	Verifier *oidc.Verifier
	Issuer   string // the authority's public URL
	Now      time.Time
	Form     url.Values
	Client   string // the client_id that the caller states
	// Holder returns the key that the request proves, or "". It is called once, with a verified subject.
	Holder func(subject string) (string, error)
}

// shown is a verified token.
type shown struct {
	*oidc.Token
	issuer *Issuer
	id     *Identity
}

// Token verifies a request of RFC 8693. The caller adds audiences and conditions to the result.
func (x *Exchange) Token(ctx context.Context) (*Request, error) {
	subject, err := x.parameter(ctx, "subject_token")
	if err != nil {
		return nil, err
	}
	actor, err := x.client(ctx)
	if err == nil && (x.Form.Has("actor_token") || x.Form.Has("actor_token_type")) {
		actor, err = x.parameter(ctx, "actor_token")
	}
	if err != nil {
		return nil, err
	}
	r, err := x.request(subject, actor)
	if err != nil {
		return nil, err
	}
	if r.Agent, err = chooseAgent(subject, actor, r.Earlier, x.Form.Get("agent")); err != nil {
		return nil, err
	}
	switch r.Flow = policy.FlowTokenExchange; x.Form.Get("requested_token_type") {
	case "", api.TokenTypeAccessToken:
	case api.TokenTypeGrant:
		r.Kind, r.TTL = Grant, min(subject.grantTTL(x.Now), cmp.Or(actor, subject).grantTTL(x.Now))
	default:
		return nil, &Refusal{"invalid_request", "requested_token_type is " + api.TokenTypeAccessToken + " or " + api.TokenTypeGrant}
	}
	return r, subject.mayAct(actor, r.Agent)
}

// Assertion verifies a request with an ID-JAG. The caller must limit the result to the claims
// resource, scope and authorization_details of the returned token.
func (x *Exchange) Assertion(ctx context.Context) (*Request, *oidc.Token, error) {
	jag, err := x.verify(ctx, "assertion", typeJAG)
	if err != nil {
		return nil, nil, err
	}
	if jag.ID == "" || len(jag.Audience) != 1 || jag.Expiry.Sub(jag.IssuedAt) > maxJAGLife {
		return nil, nil, badGrant("an ID-JAG has jti, iat and one audience, and lives an hour at most")
	}
	client, err := x.client(ctx)
	if err != nil {
		return nil, nil, err
	}
	r, err := x.request(jag, client)
	if err != nil {
		return nil, nil, err
	}
	r.Client, r.Flow = jag.String("client_id"), policy.FlowJWTBearer
	r.Evidence.Once, r.Evidence.OnceUntil = jag.Issuer+" "+jag.ID, jag.Expiry.Add(oidc.Skew)
	if r.Agent, err = jag.issuer.agent(r.Client); err != nil {
		return nil, nil, err
	}
	switch {
	case client == nil && jag.Claims["cnf"] == nil:
		return nil, nil, &Refusal{"invalid_client", "an ID-JAG without cnf needs client_assertion: the client's token from a trusted issuer"}
	case cmp.Or(x.Client, r.Client) != r.Client, cmp.Or(x.Form.Get("agent"), r.Agent) != r.Agent, client != nil && !slices.Contains(client.issuer.Agents, r.Agent):
		return nil, nil, badGrant("the ID-JAG is for another client")
	}
	return r, jag.Token, jag.mayAct(client, r.Agent)
}

// request begins the request for a subject. actor may be nil.
func (x *Exchange) request(subject, actor *shown) (r *Request, err error) {
	r = &Request{Kind: Token, Identity: subject.id, Role: x.Form.Get("role"), Evidence: Evidence{Issued: earliest(subject.IssuedAt)}}
	if actor != nil {
		if !actor.id.Workload || actor.Claims["act"] != nil {
			return nil, badGrant("the actor's or the client's token must be a workload's own")
		}
		if subject.id.Workload && !reflect.DeepEqual(subject.Claims, actor.Claims) { // the policy would see only the actor
			return nil, badGrant("a workload acts for a person, and not for another workload")
		}
		r.Identity.Actor, r.Evidence.ActorIssued = actor.id, earliest(actor.IssuedAt)
	}
	if r.Holder, err = x.Holder(subject.id.Subject); err != nil {
		return nil, err
	}
	if !subject.heldBy(r.Holder) || actor != nil && !actor.heldBy(r.Holder) {
		return nil, badGrant("a token with cnf needs a DPoP proof of the key in cnf.jkt")
	}
	r.Earlier, err = subject.acts()
	return r, err
}

// client returns the workload that authenticates as the client (RFC 7523 section 2.2), or nil.
func (x *Exchange) client(ctx context.Context) (*shown, error) {
	const prefix = "urn:ietf:params:oauth:client-assertion-type:"
	typ := x.Form.Get("client_assertion_type")
	if typ == "" && !x.Form.Has("client_assertion") {
		return nil, nil
	}
	if typ != prefix+"jwt-bearer" && typ != prefix+"jwt-spiffe" {
		return nil, &Refusal{"invalid_client", "client_assertion_type is " + prefix + "jwt-bearer"}
	}
	client, err := x.verify(ctx, "client_assertion", "")
	if r, ok := errors.AsType[*Refusal](err); ok {
		r.Code = "invalid_client"
	}
	return client, err
}

// parameter verifies subject_token or actor_token.
func (x *Exchange) parameter(ctx context.Context, name string) (*shown, error) {
	types := headerTypes[x.Form.Get(name+"_type")]
	if types == nil || x.Form.Get(name) == "" {
		return nil, &Refusal{"invalid_request", name + " is required, with a " + name + "_type such as " + api.TokenTypeJWT}
	}
	return x.verify(ctx, name, types...)
}

// verify returns the token in a parameter, with the first issuer that accepts it.
func (x *Exchange) verify(ctx context.Context, name string, types ...string) (*shown, error) {
	raw := strings.TrimSpace(x.Form.Get(name))
	iss, sub, err := oidc.Peek(raw)
	if err != nil {
		return nil, badGrant("%s: %v", name, err)
	}
	type result struct {
		token *oidc.Token
		err   error
	}
	// Many issuers may differ only in when. A stranger's token costs one check for all of them.
	checked := make(map[[5]string]result)
	err = errors.New("its issuer is not trusted for this exchange")
	for _, i := range x.File.issuers {
		audience, accepts := i.Audience, i.Audience != ""
		if types[0] == typeJAG {
			audience, accepts = x.Issuer, i.IDJAG
		}
		if !accepts || !i.names(iss, sub) {
			continue
		}
		key := [5]string{i.URL, i.KeysURL + i.Keys, i.CA, strings.Join(i.Algorithms, " "), audience}
		r, done := checked[key]
		if !done {
			r.token, r.err = x.check(ctx, i, raw, audience, types)
			checked[key] = r
		}
		if errors.Is(r.err, oidc.ErrUnavailable) { // a later issuer must not take this one's subjects meanwhile
			return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "the keys of the issuer " + i.Name + " are unavailable", Err: r.err}
		}
		if err = r.err; err != nil {
			continue
		}
		var id *Identity
		if id, err = i.Identify(r.token.Claims); err == nil {
			if types[0] != typeJAG {
				id.Ties = append(id.Ties, i.exchangeTie)
			}
			return &shown{r.token, i, id}, nil
		}
	}
	return nil, badGrant("%s: %v", name, err)
}

// names reports whether a token's unverified claims point to this issuer.
func (i *Issuer) names(iss, sub string) bool {
	if strings.HasPrefix(i.URL, "spiffe://") {
		return strings.HasPrefix(sub, i.URL+"/")
	}
	return iss == i.URL
}

func (x *Exchange) check(ctx context.Context, i *Issuer, raw, audience string, types []string) (t *oidc.Token, err error) {
	for _, typ := range types {
		if t, err = x.Verifier.Verify(ctx, i.OIDC(), raw, oidc.Expect{Audience: audience, Type: typ}); !errors.Is(err, oidc.ErrInvalid) {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	if t.IssuedAt.IsZero() { // a JWT-SVID needs no iat: assume the longest life
		t.IssuedAt = t.Expiry.Add(-maxTokenAge)
	}
	if age := x.Now.Sub(t.IssuedAt); age > maxTokenAge || age < -oidc.Skew {
		return nil, errors.New("it is, or may be, older than 25 hours")
	}
	if t.Claims["events"] != nil {
		return nil, errors.New("it reports an event, such as a logout")
	}
	return t, nil
}

// agent returns the registered agent behind the issuer's name for an actor or a client.
func (i *Issuer) agent(name string) (string, error) {
	agent := cmp.Or(i.AgentNames[name], name)
	if !slices.Contains(i.Agents, agent) {
		return "", badGrant("the issuer %s may not speak for the agent %.100q", i.Name, name)
	}
	return agent, nil
}

// acts returns the agents in the claim act, first to last (RFC 8693 section 4.1).
func (s *shown) acts() (agents []string, err error) {
	for claims := s.Claims; claims["act"] != nil; {
		claims, _ = claims["act"].(map[string]any)
		if iss, has := claims["iss"]; has && iss != s.Issuer || len(agents) == maxAgents {
			return nil, badGrant("the claim act names another issuer, or too many agents")
		}
		agent, err := s.issuer.agent(text(claims["sub"]))
		if err != nil {
			return nil, err
		}
		agents = slices.Insert(agents, 0, agent)
	}
	return agents, nil
}

// chooseAgent returns the agent that acts now. A parameter only chooses among the agents that a
// verified token stands for, so leaving one out never hides an agent.
func chooseAgent(subject, actor *shown, earlier []string, asked string) (string, error) {
	var possible []string
	switch {
	case actor != nil:
		possible = actor.issuer.Agents
	case len(earlier) > 0:
		possible = earlier[len(earlier)-1:]
	case subject.id.Workload:
		possible = subject.issuer.Agents
	default:
		return "", badGrant("a person's token needs an actor: actor_token, client_assertion, or the claim act")
	}
	if asked == "" && len(possible) == 1 {
		return possible[0], nil
	}
	if !slices.Contains(possible, asked) {
		return "", badGrant("agent is one of: %s", strings.Join(possible, ", "))
	}
	return asked, nil
}

// mayAct checks the claim may_act (RFC 8693 section 4.4). It names the agent, or the actor's
// token by iss and sub.
func (s *shown) mayAct(actor *shown, agent string) error {
	value, has := s.Claims["may_act"]
	may, _ := value.(map[string]any)
	iss, sub := cmp.Or[any](may["iss"], s.Issuer), text(may["sub"])
	if !has || iss == s.Issuer && cmp.Or(s.issuer.AgentNames[sub], sub) == agent || actor != nil && iss == actor.issuer.URL && sub == actor.Subject {
		return nil
	}
	return badGrant("the claim may_act names another actor")
}

// heldBy reports whether the token is free of a key, or bound to this one (RFC 9449 section 6.1).
func (s *shown) heldBy(holder string) bool {
	return s.Claims["cnf"] == nil || holder == "jkt:"+text(claim(s.Claims, "/cnf/jkt"))
}

func (s *shown) grantTTL(now time.Time) time.Duration {
	return cmp.Or(s.issuer.grantLifetime, min(max(s.Expiry.Sub(now), time.Second), grantTTL))
}

// earliest returns the earliest time of the node's clock that an issuer's time can stand for.
func earliest(t time.Time) time.Time { return t.Add(-oidc.Skew) }
