package server

import (
	"cmp"
	"net/http"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
)

// watchRoutes returns the endpoints of the detectors.
func watchRoutes() []*route {
	post, get, done := http.MethodPost, http.MethodGet, http.StatusNoContent
	return []*route{
		{method: get, pattern: "/v1/findings", id: "listFindings", summary: "List the detectors' findings", needs: "read findings",
			params: []param{
				{name: "subject", doc: "only this subject's"}, {name: "all", doc: "true: closed findings too"},
				{name: "before", doc: "only findings with a lower id", number: true}, paramLinear,
			}, endpoint: withoutBody(nil, listFindings)},
		{method: post, pattern: "/v1/findings/resume", id: "resume", summary: "Let the agent of a finding go on",
			needs: "watch findings", status: done, limit: 4 << 10, endpoint: noResponse(withBody[api.ResumeRequest](nil, resume))},
		{method: get, pattern: "/v1/detectors", id: "getDetectors", summary: "Read the detectors' settings",
			needs: "read detectors", params: []param{paramLinear}, endpoint: withoutBody(nil, getDetectors)},
		{method: post, pattern: "/v1/detectors", id: "setDetectors", summary: "Replace the detectors' settings",
			needs: "watch detectors", status: done, endpoint: noResponse(withBody[api.WatchSettings](nil, setDetectors))},
		{method: post, pattern: "/v1/detectors/try", id: "tryDetectors", summary: "Replay stored uses with other settings",
			needs: "read activity", endpoint: withBody[api.WatchTryRequest](nil, tryDetectors)},
	}
}

func listFindings(x *exchange) (*api.FindingList, error) {
	before, err := strconv.ParseUint(cmp.Or(x.query.Get("before"), "0"), 10, 64)
	if err != nil {
		return nil, invalid("before: the id of a finding")
	}
	all, err := strconv.ParseBool(cmp.Or(x.query.Get("all"), "false"))
	if err != nil {
		return nil, invalid("all: true or false")
	}
	if err := x.catchUp(); err != nil {
		return nil, err
	}
	return x.s.a.Watch().Findings(api.FindingQuery{Subject: x.query.Get("subject"), All: all, Before: before}), nil
}

func resume(x *exchange, r *api.ResumeRequest) (*struct{}, error) {
	return nil, x.s.a.Watch().Resume(x.ctx(), x.call, r.Finding, r.Reason)
}

func getDetectors(x *exchange) (*api.WatchSettings, error) {
	if err := x.catchUp(); err != nil {
		return nil, err
	}
	return x.s.a.Watch().Settings(), nil
}

func setDetectors(x *exchange, s *api.WatchSettings) (*struct{}, error) {
	if api.Decode(x.body, new(struct{})) == nil { // it has no member
		return nil, &api.Error{Code: api.CodeInvalid, Detail: "the settings are empty", Hint: `to return to the defaults, send {"rules": []}`}
	}
	return nil, x.s.a.Watch().Set(x.ctx(), x.call, s)
}

func tryDetectors(x *exchange, r *api.WatchTryRequest) (*api.WatchTryResponse, error) {
	return x.s.a.Watch().Try(x.ctx(), r)
}

// watchMetrics reads the detectors' numbers at each scrape.
func watchMetrics(w *authority.Watch) prometheus.CollectorFunc {
	findings := prometheus.NewDesc("writ_findings_open", "Open findings of the detectors, by action.", []string{"action"}, nil)
	lost := prometheus.NewDesc("writ_findings_dropped_total", "Findings that found no room or no leader.", nil, nil)
	kept := prometheus.NewDesc("writ_detector_profiles", "Profiles of agents on this node.", nil, nil)
	return func(ch chan<- prometheus.Metric) {
		open, profiles, dropped := w.Counts()
		for action, n := range open {
			ch <- prometheus.MustNewConstMetric(findings, prometheus.GaugeValue, float64(n), string(action))
		}
		ch <- prometheus.MustNewConstMetric(lost, prometheus.CounterValue, float64(dropped))
		ch <- prometheus.MustNewConstMetric(kept, prometheus.GaugeValue, float64(profiles))
	}
}
