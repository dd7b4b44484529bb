package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/gateway/internal/mask"
	"github.com/writ-dev/writ/guard/gateway/internal/meter"
	"github.com/writ-dev/writ/guard/gateway/mcpproxy"
	"github.com/writ-dev/writ/guard/internal/routed"
)

// upstream is a description with its guard and its connections.
type upstream struct {
	*description.Upstream
	gateway    *Gateway
	log        *slog.Logger
	guard      builtGuard
	endpoints  map[*description.Route]routed.Endpoint
	refused    routed.Endpoint    // for calls without a route
	everything []guard.Permission // the cover of a credential that states none
	trial      bool               // set by Check: calls are priced although none is sent
	dialer     net.Dialer
	transport  *http.Transport
	mcp        *mcpproxy.Policy // nil unless the upstream is an MCP server
	metadata   string           // path of its metadata for OAuth clients; "": none

	mu    sync.Mutex
	masks map[string]*mask.Set // by secrets; guarded by mu
}

// builtGuard is the handler that guard.Build returns.
type builtGuard interface {
	http.Handler
	routed.Scoped
	Routed(name string, route guard.Route) routed.Endpoint
	Extend(context.Context, routed.Extension[guard.Grant]) error
}

func newUpstream(g *Gateway, d *description.Upstream, cfg *Config) (*upstream, error) {
	if !d.Credential.None && cfg.Credentials == nil {
		return nil, fmt.Errorf("no source for the credential %s", d.Credential.Secret)
	}
	u := &upstream{
		Upstream: d, gateway: g, log: g.log.With("upstream", d.Name),
		endpoints: make(map[*description.Route]routed.Endpoint), masks: make(map[string]*mask.Set),
	}
	if err := errors.Join(u.buildGuard(cfg), u.buildPolicy()); err != nil {
		return nil, err
	}
	u.refused = u.guard.Routed("", guard.Route{MaxBody: math.MaxInt64})
	actions := []string{"read", "write"} // also if all routes are bounded, and name none
	for _, h := range d.Hosts {
		for _, r := range h.Routes {
			u.endpoints[r] = u.guard.Routed(r.Match, u.guardRoute(r))
			if r.Action != "" && !slices.Contains(actions, r.Action) {
				actions = append(actions, r.Action)
			}
		}
	}
	for _, action := range actions {
		u.everything = append(u.everything, guard.Permission{Action: action, Resource: "**"})
	}
	if u.mcp != nil {
		actions = u.mcp.Actions()
	}
	u.guard.SetScopes(actions)
	return u, u.buildTransport()
}

func (u *upstream) buildGuard(cfg *Config) error {
	options := append([]guard.HTTPOption{guard.Service(u.Name), guard.Explain(), guard.Logger(u.log)}, cfg.Guard...)
	if u.ForwardAuth {
		own, err := u.forwardAuthOptions()
		if err != nil {
			return err
		}
		options = append(options, own...)
	} else if cfg.AuthorizationServer != "" {
		options = append(options, guard.ProtectedResource(strings.TrimSuffix(cfg.Origin, "/")+u.resourcePath(), cfg.AuthorizationServer))
		u.metadata = metadataPath + strings.TrimSuffix(u.resourcePath(), "/")
	}
	g, err := guard.New(cfg.Verifiers[u.Audience], options...)
	if err != nil {
		return err
	}
	anyCall := func(action string) guard.Route {
		return guard.Route{MaxBody: 1, Call: func(*http.Request, []byte) (guard.Call, error) {
			return guard.Call{AnyCall: true, Action: action}, nil
		}}
	}
	g.HandleFunc("POST "+description.StreamsPath+"{id}", anyCall("extend"), u.extend)
	g.HandleFunc("GET "+description.UpstreamsPath+u.Name, anyCall("describe"), func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		routed.Hurry(w)
		_ = json.NewEncoder(w).Encode(u.Summary())
	})
	h, err := g.Build()
	if err != nil {
		return err
	}
	u.guard = h.(builtGuard)
	return nil
}

// guardRoute tells the guard how to read the query and the body of a route's calls.
func (u *upstream) guardRoute(r *description.Route) guard.Route {
	if u.mcp != nil {
		return guard.Route{Call: u.readMessage, MaxBody: r.MaxBody}
	}
	route := guard.Route{Query: r.Kinds, JSON: r.JSON, MaxBody: r.MaxBody, ReportArguments: r.ReportArguments}
	if !slices.Contains(r.Body, "*") {
		route.MediaTypes = append([]string{}, r.Body...)
	}
	if r.Bounded {
		route.Cover = func(r *http.Request) ([]guard.Permission, error) { return callOf(r.Context()).findCover() }
	}
	return route
}

// call is one request on its way through the gateway.
type call struct {
	routed.Call
	upstream *upstream
	host     *description.Host
	route    *description.Route
	target   string // path and query, as judged and as sent
	next     func(http.ResponseWriter, *http.Request, *call)

	authorization string                // the caller's
	credential    credential.Credential // nil if the upstream has none
	cover         []guard.Permission    // on a bounded route
	grant         *guard.Grant          // once the call is allowed
	mask          *mask.Set
	pace          pace
	meter         meter.Call
	updates       []refUpdate // of a push
	change        *change     // nil unless the call is a write that is reported
}

type callKey struct{}

// callOf returns the call of a request that has passed judge.
func callOf(ctx context.Context) *call { return ctx.Value(callKey{}).(*call) }

var noMask = mask.New()

// judge maps a request for a host and a target, and calls next if the token allows it.
// With a nil next, the gateway forwards the call. Only then can it count units.
func (u *upstream) judge(w http.ResponseWriter, r *http.Request, host, target string, next func(http.ResponseWriter, *http.Request, *call)) *call {
	c := &call{upstream: u, host: u.Host(host), target: target, next: next, authorization: r.Header.Get("Authorization"), mask: noMask}
	c.Next, c.Upstream, c.BodyUnseen = c, c, u.ForwardAuth
	if c.Problem = c.find(r); c.Problem != nil {
		if c.route == nil {
			c.Problem = unrouted(*c.Problem, r.Method, host, target)
		}
		u.refused(w, r, &c.Call)
		return c
	}
	if next == nil || u.trial || u.Units.None {
		c.meter = meter.Call{Units: &u.Units, Cost: c.route.Cost, Log: u.log}
		c.Meter = &c.meter
		defer c.meter.End()
	}
	c.Outcome = c
	u.endpoints[c.route](w, r.WithContext(context.WithValue(r.Context(), callKey{}, c)), &c.Call)
	return c
}

// find finds the route and the credential of a call. It runs for strangers too, so it reads
// no body and keeps nothing.
func (c *call) find(r *http.Request) *routed.Problem {
	u := c.upstream
	if c.host == nil {
		return notDescribed("the description of " + u.Name + " has no such host")
	}
	m, err := c.host.Map(r.Method, c.target, r.Header)
	if errors.Is(err, description.ErrNotDescribed) {
		return notDescribed(err.Error())
	} else if err != nil {
		return problem(http.StatusBadRequest, "bad_request", err.Error())
	}
	c.route, c.Action, c.Resource, c.Arguments = m.Route, m.Action, m.Resource, m.Arguments
	c.Prepares = c.route.Git == description.GitRefs && c.Action != "read"
	if c.route.Git == description.GitPush {
		c.Each = c.readPush
	}
	if isWebSocket(r.Header) && (!c.route.WebSocket || r.Method != http.MethodGet) {
		return notDescribed("the route takes no WebSocket")
	}
	if id := r.Header[description.StreamHeader]; id != nil && (len(id) != 1 || !validStreamID(id[0])) {
		return errStreamID
	}
	if !u.Credential.None {
		if c.credential, err = u.gateway.credentials.Get(u.Credential.Secret); err != nil {
			return problemOf(err)
		}
	}
	return nil
}

func notDescribed(detail string) *routed.Problem {
	return problem(http.StatusForbidden, "not_described", detail)
}

// findCover returns all that a bounded call can reach.
func (c *call) findCover() (all []guard.Permission, err error) {
	if c.credential != nil {
		if all, err = c.credential.Cover(c.authorization); err != nil {
			return nil, err
		}
	}
	if all == nil {
		all = c.upstream.everything
	}
	for _, p := range all {
		if c.Action != "" {
			p.Action = c.Action
		}
		if !slices.Contains(c.cover, p) {
			c.cover = append(c.cover, p)
		}
	}
	return c.cover, nil
}

// ServeHTTP continues a call that the guard has allowed.
func (c *call) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.grant = guard.FromContext(r.Context())
	claimConn(r, c.grant.Subject())
	req := c.grant.Request()
	if req.AnyCall && c.route.Git == description.GitPush {
		// git tests its credential with an empty push before it sends a large one.
		w.Header().Set("Content-Type", "application/x-git-receive-pack-result")
		return
	}
	if r.Header[description.LearnHeader] != nil && !req.AnyCall {
		for _, p := range c.needs() {
			w.Header().Add(description.CallHeader, p.Action+" "+unescapePattern.Replace(url.PathEscape(p.Resource)))
		}
	}
	if c.next == nil {
		c.upstream.forward(w, r, c)
		return
	}
	c.next(w, r, c)
}

var unescapePattern = strings.NewReplacer("%2F", "/", "%2A", "*")

// needs returns the permissions that an allowed call needed.
func (c *call) needs() []guard.Permission {
	if c.route.Bounded {
		return c.cover
	}
	req := c.grant.Request()
	need := guard.Permission{Action: req.Action, Resource: strings.Join(req.Resource, "/")}
	if c.Prepares {
		need.Action = c.Action // the upstream demands it, even if the guard judged a read
	}
	return []guard.Permission{need}
}

// maxMasks bounds the sets that an upstream keeps. A GitHub App has a token for each repository.
const maxMasks = 1024

func (u *upstream) maskOf(secrets []string) *mask.Set {
	key := strings.Join(secrets, "\n")
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.masks[key]
	if s == nil {
		if len(u.masks) == maxMasks {
			clear(u.masks)
		}
		s = mask.New(secrets...)
		u.masks[key] = s
	}
	return s
}
