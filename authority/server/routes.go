package server

import (
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
)

// route describes one endpoint. The mux, the handlers, the OpenAPI document and "writ
// help permissions" are all built from it.
type route struct {
	method, pattern string
	id              string // operationId
	summary         string
	// needs is the required action, followed by the possible resources. A word in
	// capitals stands for one segment. clear refuses other resources.
	needs       string
	also        string // the permission for an additional effect of some calls: see exchange.also
	note        string // for the documentation, in addition to needs and summary
	lane        laneKind
	anonymous   bool  // can be called without a credential
	limit       int64 // of the body, in bytes; 0: smallBody
	contentType string
	status      int // on success; 0: 200
	params      []param
	endpoint

	stream func(x *exchange) error // instead of handle: no time limit for the response, nor for a request body
	raw    func(x *exchange) error // replaces all other handling: probes

	action string // the first word of needs; empty: no credential is read
	on     resources
}

// endpoint is the typed part of a route.
type endpoint struct {
	request, response reflect.Type // nil: none
	handle            func(x *exchange) (any, error)
}

// param is one query or path parameter.
type param struct {
	name, doc string
	many      bool
	required  bool
	number    bool
	path      bool
}

func (rt *route) name() string { return rt.method + " " + rt.pattern }

// duplex reports whether the request body stays open during the response.
func (rt *route) duplex() bool { return rt.stream != nil && rt.request != nil }

func (rt *route) param(name string) *param {
	for i := range rt.params {
		if rt.params[i].name == name && !rt.params[i].path {
			return &rt.params[i]
		}
	}
	return nil
}

type resources = [][]string

// withBody returns an endpoint with a request body of type Req. The caller needs
// permission for the resources that access returns. If access is nil, it is the route's
// single resource.
func withBody[Req, Resp any](access func(*exchange, *Req) (resources, error), serve func(*exchange, *Req) (*Resp, error)) endpoint {
	return open(func(x *exchange, req *Req) (*Resp, error) {
		res := x.route.on
		if access != nil {
			var err error
			if res, err = access(x, req); err != nil {
				return nil, err
			}
		}
		if err := x.clear(res...); err != nil {
			return nil, err
		}
		return serve(x, req)
	})
}

// open returns an endpoint with a request body and no permission check. serve checks
// permissions if needed.
func open[Req, Resp any](serve func(*exchange, *Req) (*Resp, error)) endpoint {
	return endpoint{
		request: reflect.TypeFor[Req](), response: reflect.TypeFor[Resp](),
		handle: func(x *exchange) (any, error) {
			req := new(Req)
			decode := x.decode
			if x.route.contentType == formType {
				decode = x.decodeForm
			}
			if err := decode(req); err != nil {
				return nil, err
			}
			return some(serve(x, req))
		},
	}
}

// withoutBody returns an endpoint without a request body.
func withoutBody[Resp any](access func(*exchange) (resources, error), serve func(*exchange) (*Resp, error)) endpoint {
	return endpoint{
		response: reflect.TypeFor[Resp](),
		handle: func(x *exchange) (any, error) {
			res := x.route.on
			if access != nil {
				var err error
				if res, err = access(x); err != nil {
					return nil, err
				}
			}
			if err := x.clear(res...); err != nil {
				return nil, err
			}
			return some(serve(x))
		},
	}
}

// some converts a nil *T to a nil any.
func some[T any](v *T, err error) (any, error) {
	if err != nil || v == nil {
		return nil, err
	}
	return v, nil
}

var (
	paramLimit  = param{name: "limit", doc: "most items of a page", number: true}
	paramCursor = param{name: "cursor", doc: "next of the page before"}
	paramLinear = param{name: "linearizable", doc: "true: no older than the call; asks a quorum first"}
)

// routes returns all endpoints.
func routes() []*route {
	post, get := http.MethodPost, http.MethodGet
	all := append(slices.Concat(approvalRoutes(), attestRoutes(), usesRoutes(), watchRoutes(), clusterRoutes(), custodyRoutes(), policyRoutes(), secretRoutes(), surveyRoutes(), trustRoutes()), []*route{
		{method: post, pattern: "/v1/tokens", id: "issueToken", summary: "Issue a token",
			needs: "issue audiences/AUD/tokens", lane: laneIssues,
			endpoint: withBody(issueAccess, issue)},
		{method: post, pattern: "/v1/tokens/derive", id: "deriveToken", summary: "Derive a token for another audience that dies with the one presented",
			needs: "derive audiences/AUD/tokens", lane: laneIssues, limit: setBody,
			endpoint: withBody(deriveAccess, derive)},
		{method: post, pattern: "/v1/grants", id: "issueGrant", summary: "Issue a grant, which its holder exchanges for tokens",
			needs: "issue audiences/AUD/tokens", lane: laneIssues,
			endpoint: withBody(grantAccess, issueGrant)},
		{method: post, pattern: "/v1/exchange", id: "exchangeGrant", summary: "Exchange a grant for a token, or for a run grant",
			needs: "exchange audiences/AUD/tokens", lane: laneExchanges,
			note:     "the credential is a grant; its proof has the request id in the claim writ_rid, and the body's SHA-256 in writ_body",
			endpoint: open(exchangeGrant)},
		{method: get, pattern: "/v1/tokens", id: "listTokens", summary: "List tokens, newest first",
			needs: "read tokens",
			params: []param{{name: "audience", doc: "of this audience only"}, {name: "subject", doc: "of this subject only"},
				{name: "owner", doc: "of this owner only"}, {name: "grants", doc: "true: grants and run grants only"}, paramLinear, paramCursor, paramLimit},
			endpoint: withoutBody(nil, listTokens)},
		{method: get, pattern: "/v1/tokens/{id}", id: "getToken", summary: "Show the registry's record of a token",
			needs: "read tokens/ID", params: []param{{name: "id", doc: "token id", path: true, required: true}, paramLinear},
			endpoint: withoutBody(tokenAccess, getToken)},

		{method: post, pattern: "/v1/revocations", id: "revoke", summary: "Revoke",
			needs: "revoke audiences/AUD/tokens tokens/ID subjects/S holders/K devices/D audiences/AUD epochs/N", lane: laneRevocations,
			also: endsCredentials, note: "where it ends credentials of operators or services it also takes the action revoke-credentials on credentials",
			endpoint: withBody(revokeAccess, revoke)},
		{method: post, pattern: "/v1/revocations/self", id: "revokeSelf", summary: "Revoke the branch of the token in the body",
			needs: "revoke audiences/AUD/tokens", also: endsCredentials, note: "the token in the body is the authorization; a whole token that was narrowed needs the capability. The subject of a genuine credential is recorded as the author",
			lane: laneRevocations, anonymous: true,
			endpoint: open(revokeSelf)},
		{method: get, pattern: "/v1/revocations", id: "listRevocations", summary: "List the revocations in force",
			needs:    "read revocations",
			params:   []param{{name: "kind", doc: "of this kind only"}, paramCursor, paramLimit},
			endpoint: withoutBody(nil, listRevocations)},

		{method: post, pattern: "/v1/feed", id: "feed", summary: "Stream revocations in log order",
			note:  "one FeedEvent a line; the body goes on meanwhile, with one FeedPing a line, and each is answered",
			needs: "feed audiences/AUD", contentType: "application/x-ndjson", lane: laneFree,
			params: []param{{name: "audience", doc: "audience to follow", many: true, required: true},
				{name: "registered", doc: "true: registered tokens too"},
				{name: "warm", doc: "true: a replica's standby feed. Events may be held back until the next pong, and at most for the bound"},
				{name: "incarnation", doc: "of the cursor to resume after", number: true},
				{name: "index", doc: "of the cursor to resume after", number: true}},
			endpoint: endpoint{request: reflect.TypeFor[api.FeedPing](), response: reflect.TypeFor[api.FeedEvent]()}, stream: feed},

		{method: post, pattern: "/v1/leases", id: "lease", summary: "Lease calls of a call budget",
			needs: "lease audiences/AUD/budgets", lane: laneLeases, limit: setBody,
			endpoint: withBody(leaseAccess, lease)},
		{method: post, pattern: "/v1/leases/{id}/return", id: "returnLease", summary: "Give unspent calls back and close the lease",
			needs: "lease audiences/AUD/budgets", lane: laneLeases,
			params:   []param{{name: "id", doc: "lease id", path: true, required: true}},
			endpoint: withBody(returnAccess, returnLease)},
		{method: post, pattern: "/v1/registered", id: "registered", summary: "Ask whether a token is registered",
			needs: "feed audiences/AUD", lane: laneLeases,
			endpoint: withBody(registeredAccess, registered)},

		{method: get, pattern: "/v1/keys", id: "getKeys", summary: "Fetch the root keys of audiences: secrets",
			needs:    "keys audiences/AUD",
			params:   []param{{name: "audience", doc: "audience whose keys to fetch", many: true, required: true}},
			endpoint: withoutBody(audiencesAccess, getKeys)},
		{method: get, pattern: "/v1/keys/epochs", id: "listEpochs", summary: "List the epochs of the master key",
			needs: "read keys", endpoint: withoutBody(nil, listEpochs)},
		{method: post, pattern: "/v1/keys/rotate", id: "rotateKeys", summary: "Publish the next master key",
			needs: "rotate keys", lane: laneRevocations,
			endpoint: withBody[struct{}](nil, rotate)},
		{method: post, pattern: "/v1/keys/rekey", id: "rekeyAudience", summary: "Move one audience to its next generation",
			needs: "rotate audiences/AUD", lane: laneRevocations,
			endpoint: withBody(rekeyAccess, rekey)},
		{method: post, pattern: "/v1/verify", id: "verify", summary: "Ask whether exactly this token set is genuine",
			needs: "verify audiences/AUD", lane: laneLeases, limit: setBody,
			endpoint: withBody(verifyAccess, verifySet)},

		{method: post, pattern: "/v1/services", id: "addService", summary: "Add a service; the answer carries its join secret, once",
			needs:    "services services/NAME audiences/AUD audiences/AUD/tokens",
			endpoint: withBody(serviceAccess, addService)},
		{method: get, pattern: "/v1/services", id: "listServices", summary: "List services",
			needs: "read services", endpoint: withoutBody(nil, listServices)},
		{method: http.MethodDelete, pattern: "/v1/services/{name}", id: "removeService", summary: "Remove a service and revoke its credentials",
			needs: "services services/NAME audiences/AUD", lane: laneRevocations, status: http.StatusNoContent,
			params:   []param{{name: "name", doc: "the service's name", path: true, required: true}},
			endpoint: noResponse(withoutBody(serviceNameAccess, removeService))},
		{method: post, pattern: "/v1/services/join", id: "joinService", summary: "Exchange a join secret for a service's credential, once",
			note: "the single-use join secret in the body is the authorization", lane: laneStrangers, anonymous: true, limit: 4 << 10,
			endpoint: open(join)},
		{method: post, pattern: "/v1/services/renew", id: "renewService", summary: "Exchange a service's credential for one that lasts longer",
			needs:    "renew services/self",
			endpoint: withBody(renewAccess, renew)},
		{method: get, pattern: "/v1/dischargers", id: "listDischargers", summary: "List the dischargers that third-party caveats can name",
			needs: "read dischargers", endpoint: withoutBody(nil, listDischargers)},

		{method: get, pattern: "/v1/audit/checkpoint", id: "auditCheckpoint", summary: "Show the audit log's signed checkpoint",
			needs: "read audit", endpoint: withoutBody(nil, auditCheckpoint)},
		{method: get, pattern: "/v1/audit/records", id: "auditRecords", summary: "Read audit records",
			needs:    "read audit",
			params:   []param{{name: "from", doc: "number of the first record", number: true}, paramLimit},
			endpoint: withoutBody(nil, auditRecords)},
		{method: get, pattern: "/v1/audit/inclusion", id: "auditInclusion", summary: "Prove that a record is in the log",
			needs: "read audit/proofs",
			params: []param{{name: "size", doc: "of the log", number: true, required: true},
				{name: "record", doc: "number of the record", number: true, required: true}},
			endpoint: withoutBody(nil, auditInclusion)},
		{method: get, pattern: "/v1/audit/consistency", id: "auditConsistency", summary: "Prove that a log continues an older one",
			needs: "read audit/proofs",
			params: []param{{name: "old", doc: "size of the older log", number: true, required: true},
				{name: "new", doc: "size of the newer log", number: true, required: true}},
			endpoint: withoutBody(nil, auditConsistency)},
		{method: get, pattern: "/v1/status", id: "status", summary: "Show this node's status",
			needs: "read status", endpoint: withoutBody(nil, status)},

		{method: post, pattern: "/oauth/token", id: "oauthToken", summary: "Exchange a token for one of another audience (RFC 8693): derivation",
			needs: "derive audiences/AUD/tokens", lane: laneIssues, contentType: formType,
			endpoint: open(exchangeToken)},
		{method: post, pattern: "/oauth/introspect", id: "oauthIntrospect", summary: "Ask whether a token allows a call (RFC 7662)",
			needs: "verify audiences/AUD", lane: laneLeases, contentType: formType,
			endpoint: open(introspect)},
		{method: post, pattern: "/oauth/revoke", id: "oauthRevoke", summary: "Revoke the branch of the token in the form (RFC 7009)",
			note: "the token in the form is the authorization", lane: laneRevocations, anonymous: true, contentType: formType,
			endpoint: open(oauthRevoke)},

		{method: get, pattern: "/v1/openapi.json", id: "openapi", summary: "This document", lane: laneFree, anonymous: true, raw: openapi},
		{method: get, pattern: "/livez", id: "livez", summary: "Say that the process runs", lane: laneFree, anonymous: true, raw: livez},
		{method: get, pattern: "/readyz", id: "readyz", summary: "Say whether the node can serve, and why not", lane: laneFree, anonymous: true, raw: readyz},
		{method: get, pattern: "/metrics", id: "metrics", summary: "Metrics in Prometheus' text format", note: "another listener can have it instead", lane: laneFree, anonymous: true, raw: metricsPage},
	}...)
	for _, rt := range all {
		for i, word := range strings.Fields(rt.needs) {
			if i == 0 {
				rt.action = word
			} else {
				rt.on = append(rt.on, strings.Split(word, "/"))
			}
		}
	}
	return all
}

func noResponse(e endpoint) endpoint {
	e.response = nil
	return e
}

// names reports whether a resource matches one of the route table.
func names(known, resource []string) bool {
	return slices.EqualFunc(known, resource, func(k, r string) bool { return k == r || isPlaceholder(k) })
}

// isPlaceholder reports whether a segment of the route table matches any value.
func isPlaceholder(segment string) bool { return segment == strings.ToUpper(segment) }
