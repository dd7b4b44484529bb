// Package routed lets the gateway, which has a router of its own, hand calls to a guard.
package routed

import (
	"net/http"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/internal/report"
)

// Call is the result of routing a request. The router must have refused ambiguous targets.
type Call struct {
	// Problem, if set, refuses the call. Strangers get their usual refusal instead.
	Problem   *Problem
	Action    string
	Resource  []string
	Arguments capability.Fields // the guard adds those of query and body
	// Each, if set, reads up to MaxHead bytes of a known caller's body, and returns the
	// arguments of each operation in the call. The token must allow all of them. A call
	// with no operation is allowed for every known caller.
	Each func(*http.Request) ([]capability.Fields, error)
	// Prepares marks a call that only reads, before a call with Action. If Action needs an approval
	// and the token may read, it counts as a read. So people are asked once, about the real call.
	Prepares bool
	// Meter, if set, prices the call. Without it, max-units denies.
	Meter Meter
	// BodyUnseen says that another proxy has the body. Caveats that bind the request deny.
	BodyUnseen bool
	// Outcome, if set, can add to the use report of an allowed call.
	Outcome Outcome
	// Upstream, if set, returns a new header with the fields that go on to the upstream. An approval
	// binds them.
	Upstream interface{ Forwarded(http.Header) http.Header }
	// Next serves the call if the token allows it.
	Next http.Handler
}

// Outcome gives the facts about a call that are known only at its end.
type Outcome interface {
	// Await is called before Next. It reports whether the use report must wait for Result.
	Await(*http.Request) bool
	// Result is called after Next.
	Result() (unit string, cost uint64, writes []report.Detail)
	// Age returns the time since the upstream answered a write, or 0.
	Age() time.Duration
}

// Meter is a verify.Meter that needs the request.
type Meter interface {
	verify.Meter
	// Request gives it the guard's copy of the request. The meter may replace the body.
	Request(*http.Request)
}

// MaxHead is the most bytes of a body that Call.Each may hold.
const MaxHead = 256 << 10

// Problem is a refusal that does not depend on the token.
type Problem struct {
	Status int
	Code   string
	Detail string
	// Method and Target are the action and the resource of a call without a route, in logs and reports.
	Method string
	Target []string
}

// Error returns the detail.
func (p *Problem) Error() string { return p.Detail }

// Hurry gives the caller five seconds to take a short answer. Over HTTP/2, a caller that opens no
// window would otherwise keep its request in the server's memory forever.
func Hurry(w http.ResponseWriter) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(5 * time.Second))
}

// Endpoint judges the calls of one route.
type Endpoint func(http.ResponseWriter, *http.Request, *Call)

// Extension is a request to continue a running call under the token of another.
type Extension[Grant any] struct{ Running, Next *Grant }

// Overrides lists headers that let a caller replace the method or the target in some
// frameworks. The guard checks the request line, so it removes them. Canonical form.
var Overrides = [...]string{
	"X-Http-Method-Override", "X-Http-Method", "X-Method-Override",
	"X-Original-Url", "X-Original-Uri", "X-Rewrite-Url",
}

// Scoped is a built guard that can name its actions to OAuth clients.
type Scoped interface{ SetScopes(actions []string) }
