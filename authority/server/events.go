package server

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/signals"
)

// mountEvents adds the route for signals, and the metrics of the exports.
func mountEvents(b *broker.Broker) {
	e := b.Authority.Events()
	b.API(signals.Route, func(w http.ResponseWriter, r *http.Request) {
		if err := e.In.Receive(w, r); err != nil {
			b.LogRefusal(r, err)
		}
	})
	b.Metrics.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "writ_export_lag_records", Help: "Audit records after the cursor of the slowest export."},
			func() float64 { return float64(e.Out.Lag()) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "writ_export_failures_total", Help: "Attempts to export events that failed."},
			func() float64 { return float64(e.Out.Failures.Load()) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "writ_export_lost_uses_total", Help: "Rows of uses that did not fit an export's queue."},
			func() float64 { return float64(e.Out.Lost.Load()) }),
	)
}
