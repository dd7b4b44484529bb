package server

import (
	"context"
	"encoding/hex"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/caveats"
)

// one returns a list with a single resource.
func one(segments ...string) (resources, error) { return resources{segments}, nil }

// validAudience refuses audience names that no token can have.
func validAudience(names ...string) error {
	for _, n := range names {
		if !capability.ValidName(n, capability.MaxAudience) {
			return invalid("an audience is 1 to " + strconv.Itoa(capability.MaxAudience) + " bytes of visible ASCII")
		}
	}
	return nil
}

func issueAccess(_ *exchange, r *api.IssueRequest) (resources, error) {
	if err := validAudience(r.Audience); err != nil {
		return nil, err
	}
	return one("audiences", r.Audience, "tokens")
}

func issue(x *exchange, r *api.IssueRequest) (*api.TokenResponse, error) {
	if r.Audience == api.AdminAudience {
		if err := CheckPermissions(r.Caveats); err != nil {
			return nil, err
		}
	}
	return x.s.a.Issue(x.ctx(), x.call, r)
}

func deriveAccess(_ *exchange, r *api.DeriveRequest) (resources, error) {
	if err := validAudience(r.Audience); err != nil {
		return nil, err
	}
	return one("audiences", r.Audience, "tokens")
}

func derive(x *exchange, r *api.DeriveRequest) (*api.TokenResponse, error) {
	return x.s.a.Derive(x.ctx(), x.call, r)
}

func (x *exchange) limit() (int, error) {
	n, err := x.number("limit", 0)
	if err == nil && n > 1000 {
		err = invalid("limit is at most 1000")
	}
	return int(n), err
}

func listTokens(x *exchange) (*api.TokenList, error) {
	n, err := x.limit()
	if err == nil {
		err = x.catchUp()
	}
	if err != nil {
		return nil, err
	}
	grants, err := x.flag("grants")
	if err != nil {
		return nil, err
	}
	return x.s.a.Tokens(x.ctx(), authority.TokenQuery{
		Audience: x.query.Get("audience"), Subject: x.query.Get("subject"), Owner: x.query.Get("owner"),
		Grants: grants, Cursor: x.query.Get("cursor"), Limit: n,
	})
}

// catchUp handles the linearizable parameter: the node first applies all changes that
// were acknowledged before this call.
func (x *exchange) catchUp() error {
	if wanted, err := x.flag("linearizable"); err != nil || !wanted {
		return err
	}
	ctx, cancel := context.WithTimeout(x.ctx(), quorumWait)
	defer cancel()
	if err := x.s.a.Barrier(ctx); err != nil {
		return &api.Error{Code: capability.CodeUnavailable, Detail: "no quorum answers", Err: err}
	}
	return nil
}

// quorumWait is how long a linearizable read waits. It is longer than a failover.
const quorumWait = 3 * time.Second

func (x *exchange) tokenID() (capability.TokenID, error) {
	id, err := capability.ParseTokenID(x.r.PathValue("id"))
	if err != nil {
		return id, invalid("a token id is a UUID in lower case")
	}
	return id, nil
}

func tokenAccess(x *exchange) (resources, error) {
	id, err := x.tokenID()
	if err != nil {
		return nil, err
	}
	return one("tokens", id.String())
}

func getToken(x *exchange) (*api.TokenInfo, error) {
	id, err := x.tokenID()
	if err == nil {
		err = x.catchUp()
	}
	if err != nil {
		return nil, err
	}
	return x.s.a.Token(x.ctx(), id)
}

// revokeAccess returns the resources that a revocation affects. If the registry does
// not know the token, its audience is unknown too: revoking it needs permission for
// tokens/ID.
func revokeAccess(x *exchange, r *revocation.Revocation) (resources, error) {
	if err := r.Validate(); err != nil {
		return nil, invalid(err.Error())
	}
	switch r.Kind {
	case revocation.Token, revocation.Branch:
		info, err := x.s.a.Token(x.ctx(), r.Token)
		if err != nil {
			return one("tokens", r.Token.String())
		}
		if info.Grant != nil {
			return tokensOf(info.Grant.Audiences), nil
		}
		return one("audiences", info.Audience, "tokens")
	case revocation.Subject:
		return one("subjects", asSegment(r.Subject))
	case revocation.Holder:
		return one("holders", r.Holder)
	case revocation.Device:
		return one("devices", r.Device)
	case revocation.Audience:
		return one("audiences", r.Audience)
	}
	return one("epochs", strconv.FormatUint(uint64(r.Epoch), 10))
}

// asSegment returns a name as one segment of a resource. No pattern would match a name such as
// spiffe://corp/agent, so such a name is written in hexadecimal.
func asSegment(name string) string {
	if segments, err := caveats.SplitResource(name); err == nil && len(segments) == 1 {
		return name
	}
	return hex.EncodeToString([]byte(name))
}

// endsCredentials is a separate permission from revoke: an operator who may revoke
// agents' tokens must not be able to lock out other operators.
const endsCredentials = "revoke-credentials credentials"

func revoke(x *exchange, r *revocation.Revocation) (*api.RevokeResponse, error) {
	credentials, err := x.s.a.CheckRevocation(x.call, r)
	if err == nil && credentials {
		err = x.also()
	}
	if err != nil {
		return nil, err
	}
	return x.s.a.Revoke(x.ctx(), x.call, r)
}

// revokeSelf needs no credential except the token in the body. With whole set, a
// credential is required, and the token only identifies the target. The subject of a
// genuine credential is recorded as the author, even if it does not allow the revocation.
func revokeSelf(x *exchange, r *api.SelfRevokeRequest) (*api.RevokeResponse, error) {
	if x.set == nil {
		if r.Whole {
			return nil, errNoCredential
		}
		return x.s.a.RevokeSelf(x.ctx(), x.call, false, r)
	}
	id, err := x.s.a.TokenIdentity(r.Token)
	if err != nil {
		return nil, err
	}
	err = x.clear([]string{"audiences", id.Audience, "tokens"})
	permitted := err == nil
	if !permitted && !r.Whole && refuse(err).Status == http.StatusForbidden {
		err = x.identify()
	}
	if err != nil {
		return nil, err
	}
	if !r.Whole {
		return x.s.a.RevokeSelf(x.ctx(), x.call, permitted, r)
	}
	if id.Audience == api.AdminAudience { // also for the caller's own credential, which may be a narrowed branch
		if err := x.also(); err != nil {
			return nil, err
		}
	}
	return x.s.a.Revoke(x.ctx(), x.call, &revocation.Revocation{Kind: revocation.Token, Token: id.ID, Reason: r.Reason})
}

func listRevocations(x *exchange) (*api.RevocationList, error) {
	n, err := x.limit()
	if err != nil {
		return nil, err
	}
	if k := x.query.Get("kind"); k != "" && !slices.Contains(revocation.Kinds, revocation.Kind(k)) {
		return nil, invalid("kind is one of token, branch, subject, holder, device, audience, epoch")
	}
	return x.s.a.RevocationList(x.ctx(), authority.RevocationQuery{
		Kind: revocation.Kind(x.query.Get("kind")), Cursor: x.query.Get("cursor"), Limit: n,
	})
}

func leaseAccess(_ *exchange, r *api.LeaseRequest) (resources, error) {
	if len(r.Macaroon) > capability.MaxTokenSize {
		return nil, capability.CodeTooLarge
	}
	audience, err := authority.MacaroonAudience(r.Macaroon)
	if err != nil {
		return nil, err
	}
	return one("audiences", audience, "budgets")
}

func lease(x *exchange, r *api.LeaseRequest) (*api.LeaseResponse, error) {
	return x.s.a.Lease(x.ctx(), x.call, r)
}

// returnAccess returns the resource of a lease. Returning an unknown or closed lease
// credits nothing, for any caller. To recognise the retry of a call that closed the
// lease, the subject is read from the credential before authorization: it only selects
// the resource to check.
func returnAccess(x *exchange, _ *api.ReturnRequest) (resources, error) {
	if x.token == nil {
		return nil, errNoCredential
	}
	in, err := x.token.Inspect()
	if err != nil {
		return nil, err
	}
	audience, ok, err := x.s.a.LeaseAudience(x.r.PathValue("id"), in.Identifier.Subject, x.call.Request)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, errLeaseGone
	}
	return one("audiences", audience, "budgets")
}

var errLeaseGone = &api.Error{Code: api.CodeNotFound, Detail: "the lease is unknown or closed; nothing was credited"}

func returnLease(x *exchange, r *api.ReturnRequest) (*api.ReturnResponse, error) {
	return x.s.a.Return(x.ctx(), x.call, x.r.PathValue("id"), r)
}

func registeredAccess(_ *exchange, r *api.RegisteredRequest) (resources, error) {
	if err := validAudience(r.Audience); err != nil {
		return nil, err
	}
	return one("audiences", r.Audience)
}

func registered(x *exchange, r *api.RegisteredRequest) (*api.RegisteredResponse, error) {
	return x.s.a.Registered(x.ctx(), x.call.Caller, r)
}

const maxAudiences = 16 // per request

func audiencesAccess(x *exchange) (resources, error) {
	names := x.query["audience"]
	if len(names) > maxAudiences {
		return nil, invalid("at most " + strconv.Itoa(maxAudiences) + " audiences")
	}
	if err := validAudience(names...); err != nil {
		return nil, err
	}
	var res resources
	for _, n := range names {
		res = append(res, []string{"audiences", n})
	}
	return res, nil
}

func getKeys(x *exchange) (*api.KeySet, error) {
	return x.s.a.Keys(x.ctx(), x.call.Caller, x.query["audience"])
}

func listEpochs(x *exchange) (*api.EpochList, error) { return x.s.a.Epochs(x.ctx()) }

func rotate(x *exchange, _ *struct{}) (*api.EpochInfo, error) { return x.s.a.Rotate(x.ctx(), x.call) }

func rekeyAccess(_ *exchange, r *api.RekeyRequest) (resources, error) {
	if err := validAudience(r.Audience); err != nil {
		return nil, err
	}
	return one("audiences", r.Audience)
}

func rekey(x *exchange, r *api.RekeyRequest) (*api.RekeyResponse, error) {
	generation, err := x.s.a.Rekey(x.ctx(), x.call, r)
	if err != nil {
		return nil, err
	}
	return &api.RekeyResponse{Audience: r.Audience, Generation: generation}, nil
}

func verifyAccess(_ *exchange, r *api.VerifyRequest) (resources, error) {
	if len(r.Set) > capability.MaxTokenSize {
		return nil, capability.CodeTooLarge
	}
	audience, err := authority.SetAudience(r.Set)
	if err != nil {
		return nil, err
	}
	return one("audiences", audience)
}

func verifySet(x *exchange, r *api.VerifyRequest) (*api.VerifyResponse, error) {
	return x.s.a.Verify(x.ctx(), x.call.Caller, r)
}

// serviceAccess returns the service, each audience that it verifies for (the service
// gets that audience's keys), and each audience that it may derive tokens for.
func serviceAccess(_ *exchange, r *api.ServiceRequest) (resources, error) {
	if r.Name == "" {
		return nil, invalid("name is missing")
	}
	if len(r.Audiences) > state.MaxAudiences || len(r.Derive) > state.MaxAudiences {
		return nil, invalid("at most " + strconv.Itoa(state.MaxAudiences) + " audiences")
	}
	res := resources{{"services", r.Name}}
	for _, name := range r.Audiences {
		res = append(res, []string{"audiences", name})
	}
	for _, name := range r.Derive {
		res = append(res, []string{"audiences", name, "tokens"})
	}
	return res, nil
}

func addService(x *exchange, r *api.ServiceRequest) (*api.ServiceResponse, error) {
	if x.s.a.WasPool(r.Name) {
		if err := x.alsoFor("take over a pool of gateways", "secrets", "pools", r.Name); err != nil {
			return nil, err
		}
	}
	return x.s.a.AddService(x.ctx(), x.call, r)
}

func listServices(x *exchange) (*api.ServiceList, error) { return x.s.a.Services(x.ctx()) }

// serviceNameAccess returns the service and each audience that it verifies for.
func serviceNameAccess(x *exchange) (resources, error) {
	name := x.r.PathValue("name")
	return serviceAccess(x, &api.ServiceRequest{Name: name, Audiences: x.s.a.ServiceAudiences(name)})
}

func removeService(x *exchange) (*struct{}, error) {
	return nil, x.s.a.RemoveService(x.ctx(), x.call, x.r.PathValue("name"))
}

func join(x *exchange, r *api.JoinRequest) (*api.CredentialResponse, error) {
	return x.s.a.Join(x.ctx(), x.call, r)
}

// renewAccess returns the service itself. A narrowed credential cannot be renewed: the
// new one would be broader.
func renewAccess(x *exchange, _ *struct{}) (resources, error) {
	if x.token == nil {
		return nil, errNoCredential
	}
	in, err := x.token.Inspect()
	if err != nil {
		return nil, credentialRefusal(err)
	}
	if !strings.HasPrefix(in.Identifier.Subject, state.ServicePrefix) || len(in.Caveats) != in.Identifier.Issued {
		return nil, errNotRenewable
	}
	return one("services", "self")
}

var errNotRenewable = &api.Error{Code: capability.CodeActionDenied, Detail: "only a service's own credential, as it was issued, renews"}

func renew(x *exchange, _ *struct{}) (*api.CredentialResponse, error) {
	return x.s.a.Renew(x.ctx(), x.call)
}

func listDischargers(x *exchange) (*api.DischargerList, error) { return x.s.a.Dischargers(), nil }

func auditCheckpoint(x *exchange) (*api.CheckpointResponse, error) {
	return x.s.a.Audit().Checkpoint()
}

func auditRecords(x *exchange) (*api.AuditRecords, error) {
	from, err := x.number("from", 0)
	if err != nil {
		return nil, err
	}
	n, err := x.limit()
	if err != nil {
		return nil, err
	}
	return x.s.a.Audit().Records(int64(from), n)
}

func (x *exchange) two(a, b string) (int64, int64, error) {
	n, err := x.number(a, 0)
	if err != nil {
		return 0, 0, err
	}
	m, err := x.number(b, 0)
	return int64(n), int64(m), err
}

func auditInclusion(x *exchange) (*api.Proof, error) {
	size, n, err := x.two("size", "record")
	if err != nil {
		return nil, err
	}
	return x.s.a.Audit().Inclusion(size, n)
}

func auditConsistency(x *exchange) (*api.Proof, error) {
	older, newer, err := x.two("old", "new")
	if err != nil {
		return nil, err
	}
	return x.s.a.Audit().Consistency(older, newer)
}

func status(x *exchange) (*api.Status, error) {
	s := x.s.a.Status()
	if c := x.s.certificate.Load(); c != nil {
		s.PublicCertificateEnds = c.Current().Leaf.NotAfter
	}
	return s, nil
}
