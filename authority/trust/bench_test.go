package trust_test

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
)

const smallPolicy = `package writ

default decision := {"allow": false, "reason": "Only CI may ask."}

decision := {"allow": true, "ttl_seconds": 600, "conditions": ["max-calls 200"]} if {
	input.workload.claims["kubernetes.io"].namespace == "ci"
	input.agent.name == "builder"
	every action in input.request.actions { action in {"read", "write"} }
}
`

// BenchmarkBroker compares the processor time of a bare issue and of an exchange of a Kubernetes
// token. It counts client, node and policy process. Run it on Linux, with make bench-broker.
func BenchmarkBroker(b *testing.B) {
	w := newWorld(b, brokertest.Start(b, "", strict))
	pods := make([]string, 64)
	for i := range pods {
		pods[i] = w.pod("ci", claims{"sub": "system:serviceaccount:ci:" + strconv.Itoa(i)})
	}
	measure := func(name string, call func(i int)) {
		b.Run(name, func(b *testing.B) {
			call(0)
			before := processorTime("self")
			for i := 0; b.Loop(); i++ {
				call(i)
			}
			b.ReportMetric(float64(processorTime("self")-before)/float64(b.N), "cpu-ms/op")
		})
	}
	exchange := func(i int) { w.ok(w.swap(pods[i%len(pods)], "scope", "read")) }
	measure("bare-issue", func(int) { must(w.root.Issue(b.Context(), issue("files", "bot", "action read", "resource app/**"))) })
	measure("exchange", exchange)
	must(w.root.PushPolicy(b.Context(), api.PushPolicyRequest{Files: []api.PolicyFile{{Name: "writ.rego", Text: smallPolicy}}}))
	measure("exchange-with-rego", exchange)
}

// processorTime returns the time of a process and its children in milliseconds: see proc_pid_stat(5).
func processorTime(pid string) (ms int) {
	for _, hundredths := range strings.Fields(string(must(os.ReadFile("/proc/" + pid + "/stat"))))[13:17] {
		ms += 10 * must(strconv.Atoi(hundredths))
	}
	for _, thread := range must(filepath.Glob("/proc/" + pid + "/task/*")) {
		for child := range strings.FieldsSeq(string(must(os.ReadFile(thread + "/children")))) {
			ms += processorTime(child)
		}
	}
	return ms
}
