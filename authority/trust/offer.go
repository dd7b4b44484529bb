package trust

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
)

// Kind is the type of credential that a Request asks for.
type Kind uint8

// The kinds.
const (
	Session  Kind = iota + 1 // a record of a browser's sign-in; it opens nothing
	Grant                    // becomes Operator with the audience writ, or with an operator's role
	Token                    // for one audience, without a grant
	Operator                 // a key-bound credential of the audience writ
)

const (
	sessionTTL  = 8 * time.Hour
	grantTTL    = 24 * time.Hour
	maxGrantTTL = 30 * 24 * time.Hour
	tokenTTL    = 15 * time.Minute
	maxAgents   = 8 // behind each other

	clientPrefix = "client:"
)

// CLI is the name of the OAuth client "writ login". Unnamed is the agent in its tokens, unless
// the exchange names a registered one.
const (
	CLI     = "writ-cli"
	Unnamed = clientPrefix + CLI
)

// Request asks for a credential in the name of a verified person or workload.
type Request struct {
	Kind     Kind
	Identity *Identity          // may be nil if Session is set
	Session  capability.TokenID // of the browser in which the person agreed; it must still be live
	Evidence Evidence

	Role       string   // empty: the first that fits
	Earlier    []string // registered agents that delegated to Agent, first to last
	Agent      string   // a registered agent
	Client     string   // the OAuth client_id
	ClientHost string   // names the agent client:HOST, if Agent is empty

	Audiences  []string // none: all that are allowed
	Conditions []string // for a grant, as in api.GrantRequest
	ThirdParty []api.ThirdPartyRequest
	Holder     string        // a key that the caller has proved
	TTL        time.Duration // 0: the default of the kind; shortened to its maximum

	Purpose string
	Flow    string // a policy.Flow…
	Address netip.Addr
	Program *api.Agent
}

// Evidence describes the tokens of other issuers behind a Request. It is zero if the request
// names a Session.
type Evidence struct {
	Issued      time.Time // of the subject's token, at the earliest: a later revocation of the subject refuses it
	ActorIssued time.Time // the same, for Identity.Actor
	Once        string    // not empty: the id of a token that is accepted once
	OnceUntil   time.Time // no verifier accepts that token afterwards
}

// Offer is the most that a Request can get, before its own conditions and the policy.
type Offer struct {
	Operator  bool
	Role      string
	Agent     string   // the first of Agents
	Agents    []string // first to last
	Owner     string   // of Agent, if it is registered
	Audiences []string
	Limits    []string // "for AUDIENCE CONDITION", of role and ceilings; for an operator, plain conditions
	TTL       time.Duration
	Ties      []string // see File.Ties
}

// Registry looks up a registered agent.
type Registry func(name string) (*api.RegisteredAgent, error)

func denied(format string, args ...any) *api.Error {
	return &api.Error{Code: capability.CodeActionDenied, Detail: fmt.Sprintf(format, args...), Hint: "an operator can check: writ trust show, writ agent list"}
}

func invalid(detail string) *api.Error { return &api.Error{Code: api.CodeInvalid, Detail: detail} }

// Offer decides on a request, which must have an Identity. Errors: *api.Error.
func (f *File) Offer(r *Request, registry Registry) (*Offer, error) {
	id, role := r.Identity, f.Roles[r.Role]
	switch {
	case f.Issuers[id.Issuer] == nil:
		return nil, denied("the issuer %s is not trusted", id.Issuer)
	case r.TTL < 0 || r.Kind < Session || r.Kind > Operator:
		return nil, invalid("the request has no kind, or a negative lifetime")
	case r.Agent != "" && !ValidName(r.Agent):
		return nil, invalid("agent: " + NameRule)
	case r.Kind == Session && id.Workload:
		return nil, denied("only people sign in")
	case r.Kind == Session:
		return &Offer{TTL: r.ttl(sessionTTL, sessionTTL), Ties: f.tiesOf(id)}, nil
	case r.Kind == Operator, r.Role == Approver, role != nil && role.Operator != "", slices.Contains(r.Audiences, api.AdminAudience):
		return f.offerOperator(r)
	case r.Kind == Token && (len(r.Audiences) != 1 || len(r.agents()) == 0):
		return nil, invalid("a token has one audience, and an agent")
	}
	o, err := f.Rights(id, r.Role, r.agents(), r.Audiences, registry)
	if err != nil {
		return nil, err
	}
	if o.TTL = r.ttl(grantTTL, maxGrantTTL); r.Kind == Token {
		o.TTL = r.ttl(tokenTTL, tokenTTL)
	}
	o.Ties = f.tiesOf(id)
	return o, nil
}

func (r *Request) ttl(usual, most time.Duration) time.Duration {
	return min(cmp.Or(r.TTL, usual), most)
}

// agents returns the agents of the request, first to last. A login without one leaves the choice
// to each exchange.
func (r *Request) agents() []string {
	agents := slices.Clone(r.Earlier)
	switch {
	case r.Agent != "":
		return slices.Compact(append(agents, r.Agent))
	case r.Client == CLI || r.Client+r.ClientHost == "":
		return agents
	case r.ClientHost == "" || r.ClientHost == CLI || !caveats.ValidName(clientPrefix+r.ClientHost):
		sum := sha256.Sum256([]byte(r.Client))
		return append(agents, fmt.Sprintf("%ssha256=%x", clientPrefix, sum[:16]))
	}
	return append(agents, clientPrefix+r.ClientHost)
}

func (f *File) offerOperator(r *Request) (*Offer, error) {
	id := r.Identity
	if r.Kind == Token || len(r.agents()) > 0 || id.Workload || id.Actor != nil || r.Evidence != (Evidence{}) {
		return nil, denied("only a person with writ login becomes an operator, without an agent")
	}
	if slices.ContainsFunc(r.Audiences, func(a string) bool { return a != api.AdminAudience }) {
		return nil, invalid("an operator's credential is for the audience writ alone")
	}
	role, err := f.RoleFor(id, r.Role, true)
	if err != nil {
		return nil, err
	}
	o := &Offer{
		Operator: true, Role: role.Name, Audiences: []string{api.AdminAudience}, Limits: slices.Clone(role.Conditions),
		TTL: r.ttl(role.lifetime(), role.lifetime()), Ties: f.tiesOf(id),
	}
	if role.Name != Approver {
		o.Ties = append(o.Ties, role.tie(role.entryOf(id)))
	}
	return o, nil
}

// Rights intersects a person's role, the issuers' audiences and the agents' ceilings. It refuses
// an audience that one of them does not name. Without audiences, it offers all that are left.
// The result has no TTL and no Ties. Errors: *api.Error.
func (f *File) Rights(id *Identity, role string, agents, audiences []string, registry Registry) (*Offer, error) {
	if err := f.checkAgents(id, agents); err != nil {
		return nil, err
	}
	o := &Offer{Agent: cmp.Or(agents...), Agents: agents}
	var bounds []bound
	if !id.Workload {
		r, err := f.RoleFor(id, role, false)
		if err != nil {
			return nil, err
		}
		o.Role, bounds = r.Name, append(bounds, bound{"the role " + r.Name, r.Audiences, r.Conditions})
	}
	for _, name := range agents {
		if strings.HasPrefix(name, clientPrefix) {
			continue
		}
		agent, err := registry(name)
		if err != nil {
			return nil, err
		}
		if agent.Disabled != "" {
			return nil, denied("the agent %s is disabled", name)
		}
		if name == o.Agent {
			o.Owner = agent.Owner
		}
		bounds = append(bounds, bound{"the agent " + name, agent.Audiences, agent.Ceiling})
	}
	if len(bounds) == 0 {
		return nil, denied("a workload acts as a registered agent")
	}
	for ; id != nil; id = id.Actor {
		if i := f.Issuers[id.Issuer]; len(i.Audiences) > 0 {
			bounds = append(bounds, bound{"the issuer " + i.Name, i.Audiences, nil})
		}
	}
	if err := o.intersect(bounds, audiences); err != nil {
		return nil, err
	}
	return o, nil
}

// checkAgents checks that the identity's issuers are trusted, and may speak for the agents.
func (f *File) checkAgents(id *Identity, agents []string) error {
	if len(agents) > maxAgents {
		return denied("more than %d agents behind each other", maxAgents)
	}
	// An actor answers only for the present agent.
	for ; id != nil; id, agents = id.Actor, agents[max(len(agents)-1, 0):] {
		i := f.Issuers[id.Issuer]
		if i == nil || i.ofPeople() == id.Workload || id.Workload && !i.matches(id.Claims) {
			return denied("%s is no longer trusted", id.Subject)
		}
		for _, name := range agents {
			free := !id.Workload && (len(i.Agents) == 0 || strings.HasPrefix(name, clientPrefix))
			if !free && !slices.Contains(i.Agents, name) {
				return denied("the issuer %s may not speak for the agent %s", i.Name, name)
			}
		}
	}
	return nil
}

// bound is a role, a ceiling, or an issuer's audiences.
type bound struct {
	name                  string
	audiences, conditions []string
}

func (o *Offer) intersect(bounds []bound, asked []string) error {
	candidates := asked
	if len(asked) == 0 {
		candidates = bounds[0].audiences
	}
	for _, audience := range candidates {
		if i := slices.IndexFunc(bounds, func(b bound) bool { return !slices.Contains(b.audiences, audience) }); i < 0 {
			o.Audiences = union(o.Audiences, audience)
		} else if len(asked) > 0 {
			e := denied("%s has the audiences %v, and not %.100q", bounds[i].name, bounds[i].audiences, audience)
			e.Code = capability.CodeResourceDenied
			return e
		}
	}
	if len(o.Audiences) == 0 {
		return denied("role, agent and issuer have no audience in common")
	}
	for _, b := range bounds {
		for _, c := range b.conditions {
			if audience, _, _ := terms.Cut(c); slices.Contains(o.Audiences, audience) {
				o.Limits = union(o.Limits, c)
			}
		}
	}
	return nil
}

// For returns the conditions that a token of this audience must carry.
func (o *Offer) For(audience string) (conditions []string) {
	for _, c := range o.Limits {
		if a, inner, _ := terms.Cut(c); a == audience {
			conditions = append(conditions, inner)
		}
	}
	return conditions
}

// Describe writes the identity into the input of a policy.
func (id *Identity) Describe(in *policy.Input) {
	in.Client = id.Client
	for ; id != nil; id = id.Actor {
		if id.Workload {
			in.Workload = policy.Workload{Subject: id.Subject, Claims: id.Claims}
		} else {
			in.Person = id.person()
		}
	}
}

func (id *Identity) person() policy.Person {
	return policy.Person{Subject: id.Subject, Role: id.Role, Groups: id.Groups, ACR: id.ACR, AMR: id.AMR, AuthTime: id.AuthTime}
}
