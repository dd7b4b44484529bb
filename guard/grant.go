package guard

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// ErrNoGrant is returned for a context without a Grant.
var ErrNoGrant = errors.New("guard: no grant in the context: the route is open, or no guard stands before the handler")

// Grant describes a call that a guard has allowed. It may be kept after the handler has
// returned, and used by several goroutines. It prints redacted.
type Grant struct {
	judge      *judge
	verifier   Verifier
	identifier capability.Identifier
	branch     capability.BranchID
	holder     bool // the token is bound to a key
	logLevel   string
	credential verify.Credential
	request    *verify.Request
	cover      []Permission          // what a Route's Cover names besides request
	each       []Call                // the other operations of the call
	successor  atomic.Pointer[Grant] // if set, Recheck checks its token instead

	// argumentsHold makes Recheck skip the operations that differ from request only in arguments.
	// Their verdict does not change, and a call at a gateway can have a thousand of them.
	argumentsHold bool

	mu       sync.Mutex
	verified *verify.Grant // guarded by mu; nil after it has returned to the pool
}

// pool holds the results of verifications, several kilobytes each. A Grant copies the
// fields that its methods return later, so that a kept Grant never shows another call's
// data.
var pool = sync.Pool{New: func() any { return new(verify.Grant) }}

// release returns the verification's result to the pool. The HTTP guard calls it when
// the handler has returned. The other guards leave it to the garbage collector.
func (g *Grant) release() {
	g.mu.Lock()
	v := g.verified
	g.verified = nil
	g.mu.Unlock()
	if v != nil {
		pool.Put(v)
	}
}

type contextKey struct{}

// FromContext returns the call's Grant. It returns nil on an open route and where there
// is no guard before the handler. On nil, the methods that return an error return
// ErrNoGrant, and the others panic with it: a handler that needs a guard must not run
// without one.
func FromContext(ctx context.Context) *Grant {
	g, _ := ctx.Value(contextKey{}).(*Grant)
	return g
}

// NewContext returns a context that carries g. The adapters of other protocols use it.
func (*judge) NewContext(ctx context.Context, g *Grant) context.Context {
	if g != nil && g.judge.spans != nil {
		ctx = enterTrace(ctx)
	}
	return context.WithValue(ctx, contextKey{}, g)
}

// must returns g. It panics if g is nil.
func (g *Grant) must() *Grant {
	if g == nil {
		panic(ErrNoGrant)
	}
	return g
}

// ID returns the token's id.
func (g *Grant) ID() capability.TokenID { return g.must().identifier.ID }

// Audience returns the audience that the token was minted for.
func (g *Grant) Audience() string { return g.must().identifier.Audience }

// Subject returns the subject that the token was minted for.
func (g *Grant) Subject() string { return g.must().identifier.Subject }

// NotAfter returns the token's hard expiry. A time-before caveat may end it earlier.
func (g *Grant) NotAfter() time.Time { return g.must().identifier.NotAfter }

// Branch returns the branch id of the token as presented. Revoke this id to revoke the
// presented token.
func (g *Grant) Branch() capability.BranchID { return g.must().branch }

// Declared returns a fact that was declared by a discharge which the minter required.
// The key "agent" gives the agent that acts for the subject, as the authority named it.
// Over HTTP it is available until the handler returns.
func (g *Grant) Declared(key string) (string, bool) {
	g.must().mu.Lock()
	defer g.mu.Unlock()
	if g.verified == nil {
		return "", false
	}
	return g.verified.Declared(key)
}

// Request returns the request that the token was checked against. Do not change it.
func (g *Grant) Request() *verify.Request { return g.must().request }

// Format omits the credential, for every verb.
func (g *Grant) Format(f fmt.State, _ rune) { fmt.Fprint(f, "(grant redacted)") }

// Narrow returns the call's token with conditions appended, for the next hop. Build
// conditions from a caller's input with package caveats, such as caveats.Resource. If
// they are built by joining text, a space in a path starts another pattern.
//
// Errors: CodeNotForwardable for a token bound to one request, or to a key that is not
// this service's (ForwardAs); CodeTooLarge; CodeMalformed; ErrNoGrant.
func (g *Grant) Narrow(conditions ...string) (*capability.Token, error) {
	root, discharges, err := g.narrow(conditions)
	if err != nil {
		return nil, err
	}
	return root.WithDischarges(discharges...)
}

// narrow is Narrow, but returns the root and its discharges apart, as they came.
func (g *Grant) narrow(conditions []string) (root *capability.Token, discharges []*capability.Token, err error) {
	if g == nil {
		return nil, nil, ErrNoGrant
	}
	if root, discharges, err = g.credential.Parse(); err != nil {
		return nil, nil, err
	}
	for _, t := range append(discharges, root) {
		if err := g.judge.forwardable(t); err != nil {
			return nil, nil, err
		}
	}
	root, err = root.Attenuate(conditions...)
	return root, discharges, err
}

// forwardable returns an error for a token that the next hop would refuse: holder and
// request caveats bind a token to this hop.
func (j *judge) forwardable(t *capability.Token) error {
	in, err := t.Inspect()
	if err != nil {
		return err
	}
	for _, c := range in.Caveats {
		if err := j.forwardableCaveat(c); err != nil {
			return err
		}
	}
	for _, d := range in.Discharges {
		for _, c := range d.Caveats {
			if err := j.forwardableCaveat(c); err != nil {
				return err
			}
		}
	}
	return nil
}

func (j *judge) forwardableCaveat(c capability.InspectedCaveat) error {
	if c.ThirdParty {
		return nil
	}
	name, words, _ := strings.Cut(c.Condition, " ")
	switch name {
	case "request":
	case "holder":
		for word := range strings.SplitSeq(words, " ") {
			for _, k := range j.ours {
				if word == k.String() {
					return nil
				}
			}
		}
	default:
		return nil
	}
	return &capability.Refusal{Code: capability.CodeNotForwardable, Caveat: c.Condition,
		Detail: "derive a token for the next audience, or have the holder prepare one"}
}

// Forward narrows the call's token and sets it on a request to the next service.
// Errors: those of Narrow; ErrCredentialPresent if the request already has a
// credential; ErrPlaintext if it would go to another host without TLS (see
// UnsafePlaintext).
func (g *Grant) Forward(r *http.Request, conditions ...string) error {
	root, discharges, err := g.narrow(conditions)
	if err != nil {
		return err
	}
	if err := mayCarry(r, g.judge.plaintext); err != nil {
		return err
	}
	setCredential(r, root, discharges)
	return nil
}

// Client returns a client that sends the call's token with each request. The token is
// narrowed once, by this call. A nil base is http.DefaultTransport. On a redirect to
// another origin the client does not send the token. Errors: those of Narrow.
func (g *Grant) Client(base http.RoundTripper, conditions ...string) (*http.Client, error) {
	root, discharges, err := g.narrow(conditions)
	if err != nil {
		return nil, err
	}
	return &http.Client{Transport: &Transport{
		Base: base, Source: Static(root), Discharges: discharges, UnsafePlaintext: g.judge.plaintext,
	}}, nil
}

// Recheck verifies again that the token allows the call now. It spends no budget. It
// uses the proof of key possession that came with the call. Errors: those of the
// verifier (capability.CodeOf), ErrNoGrant.
func (g *Grant) Recheck(ctx context.Context) error {
	if g == nil {
		return ErrNoGrant
	}
	if next := g.successor.Load(); next != nil {
		return next.Recheck(ctx)
	}
	for _, c := range g.each {
		if g.argumentsHold && c.Action == g.request.Action && slices.Equal(c.Resource, g.request.Resource) {
			continue
		}
		req := *g.request
		req.Action, req.Resource, req.Arguments = c.Action, c.Resource, c.Arguments
		if err := g.RecheckFor(ctx, req); err != nil {
			return err
		}
	}
	for _, p := range g.cover {
		if err := g.RecheckFor(ctx, p.of(*g.request)); err != nil {
			return err
		}
	}
	return g.RecheckFor(ctx, *g.request)
}

// RecheckFor verifies that the token allows another request of the same call, such as
// the next message of a stream. It spends no budget. It sets the request's Now, Began and
// Service. Errors: those of Recheck.
func (g *Grant) RecheckFor(ctx context.Context, req verify.Request) error {
	if g == nil {
		return ErrNoGrant
	}
	if next := g.successor.Load(); next != nil {
		req.Holder, req.Client = next.request.Holder, next.request.Client
		return next.RecheckFor(ctx, req)
	}
	whole, err := g.credential.Whole()
	if err != nil {
		return err
	}
	req.Now, req.Began, req.Service = g.judge.now(), g.request.Now, g.judge.service
	again := pool.Get().(*verify.Grant)
	defer pool.Put(again)
	return g.verifier.DryRun(ctx, again, whole.Bytes(), withFacts(&req))
}

// Watch rechecks the token at the given interval, and returns a context that ends when
// a recheck fails. context.Cause then returns the error. Handlers already run under
// such a context; Watch is for work that goes on after they return. The caller cancels
// it when done.
func (g *Grant) Watch(ctx context.Context, every time.Duration) (context.Context, context.CancelFunc) {
	w := new(watch)
	if g == nil {
		every = 0
	}
	ctx = w.start(ctx, g, every, nil)
	return ctx, w.stop
}
