package server

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/writ-dev/writ/authority"
)

// metrics holds the server's own metrics. The authority's are read at each scrape.
// docs/metrics.md documents all of them, and a test compares that page with a running
// node.
type metrics struct {
	registry *prometheus.Registry
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
}

func newMetrics(s *Server) *metrics {
	m := &metrics{
		registry: prometheus.NewRegistry(),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "writ_http_requests_total", Help: "Calls answered, by route and HTTP status.",
		}, []string{"route", "status"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "writ_http_request_seconds", Help: "Time to answer a call, in seconds.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}, []string{"route"}),
	}
	m.registry.MustRegister(m.requests, m.seconds, newCollector(s), watchMetrics(s.a.Watch()),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

func (m *metrics) observe(route string, status int, took time.Duration) {
	m.count(route, status)
	m.seconds.WithLabelValues(route).Observe(took.Seconds())
}

func (m *metrics) count(route string, status int) {
	m.requests.WithLabelValues(route, strconv.Itoa(status)).Inc()
}

func (m *metrics) handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{Registry: m.registry, MaxRequestsInFlight: 4, Timeout: 5 * time.Second})
}

// gauge is a single number from the authority.
type gauge struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*authority.Metrics) float64
}

// collector reads the authority's numbers at each scrape.
type collector struct {
	s       *Server
	gauges  []gauge
	queue   *prometheus.Desc
	streams *prometheus.Desc
	attests *prometheus.Desc
}

func newCollector(s *Server) *collector {
	c := &collector{
		s:       s,
		queue:   prometheus.NewDesc("writ_queue", "Commands that wait for the proposer, by lane.", []string{"lane"}, nil),
		streams: prometheus.NewDesc("writ_feed_streams", "Feeds open.", nil, nil),
		attests: prometheus.NewDesc("writ_attestations_total", "Attestations accepted, and refused by reason at either step.", []string{"outcome"}, nil),
	}
	add := func(kind prometheus.ValueType, name, help string, value func(*authority.Metrics) float64) {
		c.gauges = append(c.gauges, gauge{prometheus.NewDesc(name, help, nil, nil), kind, value})
	}
	flag := func(b bool) float64 {
		if b {
			return 1
		}
		return 0
	}
	g, n := prometheus.GaugeValue, prometheus.CounterValue
	add(g, "writ_raft_applied_index", "Index of the last command applied.", func(m *authority.Metrics) float64 { return float64(m.Applied) })
	add(g, "writ_raft_commit_index", "Index of the last command committed.", func(m *authority.Metrics) float64 { return float64(m.CommitIndex) })
	add(g, "writ_raft_term", "Raft term.", func(m *authority.Metrics) float64 { return float64(m.Term) })
	add(g, "writ_raft_last_index", "Index of the last entry in the log.", func(m *authority.Metrics) float64 { return float64(m.LastIndex) })
	add(g, "writ_raft_last_term", "Term of the last entry in the log.", func(m *authority.Metrics) float64 { return float64(m.LastTerm) })
	add(g, "writ_raft_leader", "1 on the leader.", func(m *authority.Metrics) float64 { return flag(m.Leader) })
	add(g, "writ_raft_disk_full", "1 while the node cannot write.", func(m *authority.Metrics) float64 { return flag(m.DiskFull) })
	add(n, "writ_raft_proposals_total", "Commands proposed.", func(m *authority.Metrics) float64 { return float64(m.Proposals) })
	add(n, "writ_raft_entries_total", "Raft entries that carried proposed commands.", func(m *authority.Metrics) float64 { return float64(m.ProposedEntries) })
	add(n, "writ_raft_refusals_total", "Commands refused.", func(m *authority.Metrics) float64 { return float64(m.Refusals) })
	add(n, "writ_raft_read_indexes_total", "Quorum reads.", func(m *authority.Metrics) float64 { return float64(m.ReadIndexes) })
	add(n, "writ_feed_pings_total", "Pings received.", func(m *authority.Metrics) float64 { return float64(m.Pings) })
	add(n, "writ_feed_pongs_total", "Pongs sent.", func(m *authority.Metrics) float64 { return float64(m.Pongs) })
	add(g, "writ_ready", "1 while the node can serve; /readyz says why not.", func(*authority.Metrics) float64 {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		return flag(s.a.Ready(ctx) == nil)
	})
	add(g, "writ_raft_failed", "1 once the node has stopped after a fatal error.", func(m *authority.Metrics) float64 { return flag(m.Failed) })
	add(g, "writ_state_age_seconds", "Age of the last quorum confirmation of this node's state, in seconds.", func(m *authority.Metrics) float64 { return m.Age.Seconds() })
	add(g, "writ_disk_free_bytes", "Bytes free on the file system of the data directory.", func(m *authority.Metrics) float64 { return float64(m.FreeBytes) })
	add(g, "writ_tokens", "Tokens in the registry.", func(m *authority.Metrics) float64 { return float64(m.Tokens) })
	add(g, "writ_revocations", "Revocations in force.", func(m *authority.Metrics) float64 { return float64(m.Revocations) })
	add(g, "writ_services", "Services.", func(m *authority.Metrics) float64 { return float64(m.Services) })
	add(g, "writ_leases", "Leases open.", func(m *authority.Metrics) float64 { return float64(m.Leases) })
	add(g, "writ_budgets", "Call budgets alive.", func(m *authority.Metrics) float64 { return float64(m.Budgets) })
	add(g, "writ_policy_version", "Version of the policy in force.", func(m *authority.Metrics) float64 { return float64(m.Policy.Version) })
	add(g, "writ_policy_program_missing", "1 if a pushed policy is in force and this node lacks writ-policy.", func(m *authority.Metrics) float64 { return flag(m.Policy.NoProgram) })
	add(n, "writ_policy_allowed_total", "Requests that the policy allowed.", func(m *authority.Metrics) float64 { return float64(m.Policy.Allowed) })
	add(n, "writ_policy_denied_total", "Requests that the policy denied.", func(m *authority.Metrics) float64 { return float64(m.Policy.Denied) })
	add(n, "writ_policy_failures_total", "Requests denied because the policy gave no valid answer.", func(m *authority.Metrics) float64 { return float64(m.Policy.Failed) })
	add(g, "writ_uses_bytes", "Size of the files of uses.", func(*authority.Metrics) float64 { return float64(s.a.Uses().Metrics().Bytes) })
	add(n, "writ_uses_rows_total", "Rows of uses stored.", func(*authority.Metrics) float64 { return float64(s.a.Uses().Metrics().Stored) })
	add(n, "writ_uses_foreign_total", "Rows refused because their token is of another audience.", func(*authority.Metrics) float64 { return float64(s.a.Uses().Metrics().Foreign) })
	add(n, "writ_uses_dropped_total", "Calls that services could not report.", func(*authority.Metrics) float64 { return float64(s.a.Uses().Metrics().Dropped) })
	add(g, "writ_audit_records", "Records in the audit log.", func(m *authority.Metrics) float64 { return float64(m.AuditSize) })
	return c
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for i := range c.gauges {
		ch <- c.gauges[i].desc
	}
	ch <- c.queue
	ch <- c.streams
	ch <- c.attests
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	m := c.s.a.Metrics()
	for i := range c.gauges {
		g := &c.gauges[i]
		ch <- prometheus.MustNewConstMetric(g.desc, g.kind, g.value(&m))
	}
	for lane, n := range map[string]int{"revoke": m.QueueRevoke, "lease": m.QueueLease, "issue": m.QueueIssue} {
		ch <- prometheus.MustNewConstMetric(c.queue, prometheus.GaugeValue, float64(n), lane)
	}
	for outcome, n := range m.Attestations {
		ch <- prometheus.MustNewConstMetric(c.attests, prometheus.CounterValue, float64(n), outcome)
	}
	ch <- prometheus.MustNewConstMetric(c.streams, prometheus.GaugeValue, float64(m.Streams))
}
