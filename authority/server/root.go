package server

import (
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
)

// rootAlarm reports calls with a root token, which belongs in a safe.
type rootAlarm struct {
	calls  prometheus.Counter
	logged *rate.Limiter
}

func newRootAlarm(r prometheus.Registerer) rootAlarm {
	calls := prometheus.NewCounter(prometheus.CounterOpts{
		Name: "writ_root_token_calls_total", Help: "Calls with a root token, also a narrowed or revoked one.",
	})
	r.MustRegister(calls)
	return rootAlarm{calls, rate.NewLimiter(1, 100)}
}

// rootUsed counts a call at the node that received it. It warns only once an issuer is trusted:
// until then, the root token is the usual way in.
func (x *exchange) rootUsed() {
	if x.ctx().Value(forwardedKey{}) != nil {
		return
	}
	x.s.root.calls.Inc()
	if len(x.s.a.Trust().Issuers) > 0 && x.s.root.logged.Allow() {
		x.s.log.WarnContext(x.ctx(), "the root token was used", "route", x.route.name(), "remote", x.r.RemoteAddr)
	}
}
