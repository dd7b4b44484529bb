package replica

import (
	"fmt"
	"net/http"
	"time"
)

// ServeMetrics serves Status as gauges in the Prometheus text format; docs/metrics.md
// describes them. It is an http.HandlerFunc. Serve it on a listener that only the
// monitoring system can reach.
func (r *Replica) ServeMetrics(w http.ResponseWriter, _ *http.Request) {
	s := r.Status()
	age := s.Age.Seconds()
	if s.Age < 0 {
		age = -1
	}
	number := map[bool]int{true: 1}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	for _, g := range []struct {
		name  string
		value any
	}{
		{"age_seconds", age},
		{"bound_seconds", s.Bound.Seconds()},
		{"budgets", s.Blocks},
		{"ca_superseded", number[s.Superseded]},
		{"credential_failed", number[s.CredentialErr != nil]},
		{"credential_seconds", s.CredentialEnds.Sub(r.now()).Round(time.Second).Seconds()},
		{"keys", s.Keys},
		{"revocations", s.Revocations},
		{"streams", s.Streams},
		{"uses_dropped", r.uses.Dropped()},
	} {
		fmt.Fprintf(w, "# TYPE writ_replica_%s gauge\nwrit_replica_%[1]s %v\n", g.name, g.value)
	}
}
