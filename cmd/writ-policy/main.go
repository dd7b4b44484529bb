// Writ-policy evaluates Rego for writ, which starts it. It is a process of its own, so that a
// policy that loops or grows cannot harm a node.
//
// It reads one JSON request per line, and writes one JSON reply for each. The first request loads
// the policy. If a request passes a limit, the program writes the cause to stderr and ends.
// authority/policy has the other side, and the tests.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"time"
)

// protocol is the only argument. It changes with the form of requests and replies.
const protocol = "--protocol=1"

const (
	maxMemory    = 256 << 20 // bytes
	decisionTime = 100 * time.Millisecond
	toolTime     = 5 * time.Second // to load, to test, or to trace
)

// request has Files, Test or Input.
type request struct {
	Files map[string]string `json:"files"`
	Test  bool              `json:"test"`
	Input any               `json:"input"`
	Trace bool              `json:"trace"`
}

type reply struct {
	Error  string       `json:"error,omitempty"`
	Result any          `json:"result,omitempty"`
	Trace  []string     `json:"trace,omitempty"`
	Tests  []testResult `json:"tests,omitempty"`
}

func main() {
	if len(os.Args) != 2 || os.Args[1] != protocol {
		fail("this program is started by a writ of the same release: see writ policy --help")
	}
	debug.SetMemoryLimit(maxMemory / 2) // collect garbage before it counts as growth
	if err := confine(); err != nil {
		fail("setting limits: " + err.Error())
	}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	in.UseNumber()
	var p *policy
	for {
		var req request
		if err := in.Decode(&req); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			fail("reading a request: " + err.Error())
		}
		limit := decisionTime
		if p == nil || req.Test || req.Trace {
			limit = toolTime
		}
		done := watch(limit)
		var r reply
		var err error
		switch {
		case p == nil:
			p, err = load(req.Files)
		case req.Test:
			r.Tests, err = p.test()
		default:
			r.Result, r.Trace, err = p.decide(req.Input, req.Trace)
		}
		if err != nil {
			r.Error = fmt.Sprintf("%.2000s", err)
		}
		if err := out.Encode(&r); err != nil {
			fail("writing a reply: " + err.Error())
		}
		done()
	}
}

func fail(cause string) {
	fmt.Fprintln(os.Stderr, cause)
	os.Exit(2)
}

// watch ends the process if it passes a limit before done is called. A context would not be
// enough, because OPA does not check it inside a built-in function.
func watch(limit time.Duration) (done func()) {
	const every = 10 * time.Millisecond
	var finished atomic.Bool
	start := processorTime()
	timer := time.AfterFunc(every, func() {
		heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
		for {
			metrics.Read(heap)
			switch used := processorTime() - start; {
			case finished.Load():
				return
			case heap[0].Value.Uint64() > maxMemory:
				fail("out of memory")
			case used > limit:
				fail(fmt.Sprintf("the policy took more than %v of processor time", limit))
			}
			time.Sleep(every)
		}
	})
	return func() {
		finished.Store(true)
		timer.Stop()
	}
}
