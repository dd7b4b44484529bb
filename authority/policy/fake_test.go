package policy

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
)

// TestMain lets the test binary stand in for writ-policy. The tests with OPA are in clients.
func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == "--protocol=1" {
		fake()
		return
	}
	m.Run()
}

// fake reads p.rego as a JSON object. It has the answer for a subject, a kind, or "*". The answer
// "exit" ends the process, "hang" never comes, and "flood" has no end. For a host and port, fake
// connects and reads the answer there.
func fake() {
	var answers map[string]json.RawMessage
	for lines := json.NewDecoder(os.Stdin); ; {
		var req request
		var in Input
		var r reply
		if lines.Decode(&req) != nil {
			return
		}
		_ = json.Unmarshal(req.Input, &in)
		switch {
		case req.Files != nil:
			if json.Unmarshal([]byte(req.Files["p.rego"]), &answers) != nil {
				r.Error = "p.rego:1: parse error"
			}
		case req.Test:
			r.Tests = []TestResult{{Name: "test_one", Failure: string(answers["test"])}}
		default:
			for _, key := range []string{"*", in.Kind, in.Request.Subject} {
				if answers[key] != nil {
					r.Result = answers[key]
				}
			}
		}
		switch word := strings.Trim(string(r.Result), `"`); {
		case word == "exit":
			fmt.Fprintln(os.Stderr, "fatal error: out of memory")
			os.Exit(2)
		case word == "hang":
			_, _ = io.Copy(io.Discard, os.Stdin)
		case word == "flood":
			fmt.Print(strings.Repeat(" ", 2*maxReply))
		case strings.HasPrefix(word, "127.0.0.1:"):
			if conn, err := net.Dial("tcp", word); err == nil {
				r.Result, _ = io.ReadAll(conn)
			}
		}
		_ = json.NewEncoder(os.Stdout).Encode(r)
	}
}
