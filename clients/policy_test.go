//go:build clients

package clients

import (
	"encoding/json"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/policy"
)

func withOPA(t testing.TB, files ...api.PolicyFile) *policy.Process {
	p := &policy.Process{Program: "../bin/writ-policy", Files: files}
	t.Cleanup(p.Close)
	return p
}

// TestPolicyBuiltInAgrees compares the built-in policies with their Rego.
func TestPolicyBuiltInAgrees(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	for lax, n := range map[bool]int{false: 5000, true: 20} {
		_, files, err := policy.BuiltInFiles(lax)
		if err != nil {
			t.Fatal(err)
		}
		p := withOPA(t, files...)
		for range n {
			in := policy.Input{Kind: pick("issue", "grant", "exchange", "discharge")}
			in.Origin.Flow = pick("", "api", "api", "exchange", "derive", "login", "device", "code", "refresh", "token-exchange", "jwt-bearer")
			in.Person.Subject, in.Agent.Name, in.Workload.Subject = pick("", "corp:a"), pick("", "builder"), pick("", "", "k8s:a")
			in.Request.Audience, in.Evidence.Holder = pick("writ", "corp"), pick("", "jkt:a")
			in.Request.Actions = strings.Fields(pick("", "*", "write", "list read", "read write"))
			if c := pick("", "", "attested prod", "approved release", "when action a approved release"); c != "" {
				in.Request.Require = []string{c}
			}
			input, _ := in.JSON()
			d, _, err := p.Decide(input, false)
			got, _ := json.Marshal(d)
			if want, _ := json.Marshal(policy.BuiltIn(&in, lax)); err != nil || string(got) != string(want) {
				t.Fatalf("%s\nRego: %s, %v\nGo: %s", input, got, err, want)
			}
		}
	}
}

func TestPolicyReachesNothing(t *testing.T) {
	for _, call := range []string{
		`http.send({"method": "get", "url": "http://127.0.0.1:1"})`, `net.lookup_ip_addr("localhost")`, `opa.runtime()`, `time.now_ns()`,
		`rand.intn("a", 2)`, `uuid.rfc4122("a")`, `json.match_schema({}, {"$ref": "file:///dev/null"})`,
		`is_object({"method": "get", "url": "http://127.0.0.1:1"}) with is_object as http.send`, // CVE-2022-36085
	} {
		err := withOPA(t, api.PolicyFile{Name: "p.rego", Text: "package writ\ndecision := x if { x := " + call + " }"}).Load()
		if err == nil || !regexp.MustCompile("undefined function|is unsafe").MatchString(err.Error()) {
			t.Errorf("%s: %v", call, err)
		}
	}
}

// policyShell returns a function that runs a script in one directory, against one authority. The
// output must match a pattern.
func policyShell(t *testing.T) func(script, pattern string) {
	a, dir := start(t), t.TempDir()
	bin, err := filepath.Abs("../bin")
	if err != nil {
		t.Fatal(err)
	}
	return func(script, pattern string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-euc", script)
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "PATH=" + bin + ":" + os.Getenv("PATH")}
		for k, v := range a.env {
			cmd.Env = append(cmd.Env, k+"="+v)
		}
		out, err := cmd.CombinedOutput()
		if t.Logf("%s", out); err != nil || !regexp.MustCompile("(?s)"+pattern).Match(out) {
			t.Fatalf("%s\n%v; want %s", script, err, pattern)
		}
	}
}

// TestPolicyLoopsAndGrows: a hostile policy costs its own request, and the node goes on.
func TestPolicyLoopsAndGrows(t *testing.T) {
	sh := policyShell(t)
	sh(`mkdir p; cat > p/p.rego << 'END'
package writ
decision := {"allow": allow}
s := input.request.subject
allow if { s == "fine"; time.clock([input.now * 1000000000, data.zone])[0] >= 0 }
allow if { s == "shift"; bits.lsh(1, 4000000000) > 0 }
allow if { s == "slow"; bits.lsh(1, 40000000) > 0 }
allow if { s == "range"; count(numbers.range(1, 30000000)) > 0 }
allow if { s == "loop"; r := numbers.range(1, 1000); some a in r; some b in r; some c in r; a + b + c < 0 }
allow if { s == "error"; not blocked }
blocked if to_number(s) > 0
allow := x if { s == "conflict"; some x in [true, false] }
END
echo '{"zone": "Europe/Berlin"}' > p/data.json
writ policy push p
writ mint --audience writ --subject ci --owner o --purpose p --out ci`, "version 1 is in force")
	const mint = "writ mint --credential-file ci --audience corp --owner o --purpose p > t --subject "
	for subject, cause := range map[string]string{
		"shift": "256 MiB", "slow": "100ms", "range": "100ms|256 MiB", "loop": "100ms", "error": "to_number", "conflict": "conflict_error", "other": "undefined",
	} {
		sh("! "+mint+subject+"; writ policy explain | tail -1; "+mint+"fine", "policy_failed.*fail: .*("+cause+")")
	}
	sh(`! writ policy try p`, "7 of 14 requests")
	sh(`printf 'package t\ntest_no if false' > p/t.rego; ! writ policy test p; ! writ policy push p`, "FAIL t.test_no.*0 of 1.*t.test_no fails")
	sh(`printf 'package t\ntest_big if bits.lsh(1, 4000000000)' > p/t.rego; ! writ policy push p`, "256 MiB")
	sh(`printf 'package t\nold { true }' > p/t.rego; ! writ policy push p; writ policy show`, "t.rego:2: rego_parse_error.*version 1,")
}

// TestPolicyExamples runs docs/policy.md, and the examples of the commands that need OPA.
func TestPolicyExamples(t *testing.T) {
	sh := policyShell(t)
	page, err := os.ReadFile("../docs/policy.md")
	if err != nil {
		t.Fatal(err)
	}
	script := ""
	for _, block := range regexp.MustCompile("(?s)```(sh|rego)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		if block[1] == "rego" {
			block[2] = "mkdir -p own; cat > own/writ.rego << 'END'\n" + block[2] + "END\n"
		}
		script += block[2]
	}
	sh(script, `3 of 3 tests.*was  allow\n  now  deny: More.*1 of 1 requests.*version 1 is in force.*policy_denied.*1 of 1 tests.*version 2 is`)
	sh(`writ policy explain "$(writ policy explain | tail -1 | cut -d' ' -f1)" --with own`, `outcome +deny: More.*would be +deny.*writ.rego:\d+: false`)
	sh(`writ policy explain "$(writ tokens list --audience corp | grep -oE '[0-9a-f-]{36}')"`, `version +0.*applies: decision`)
	for _, command := range []string{"test", "try", "push"} {
		sh(`rm -r policy; writ policy `+command+` --help | grep '^  writ policy' | grep -v DIR | sh -eux`, "writ policy "+command+" policy")
	}
}

// BenchmarkPolicy measures the strict policy in writ-policy, with the way there and back.
func BenchmarkPolicy(b *testing.B) {
	_, files, _ := policy.BuiltInFiles(false)
	p := withOPA(b, files...)
	input, _ := policy.Input{Kind: "exchange", Request: policy.Request{Actions: []string{"write"}}, Workload: policy.Workload{Subject: "k8s:a"}}.JSON()
	for b.Loop() {
		if _, _, err := p.Decide(input, false); err != nil {
			b.Fatal(err)
		}
	}
}
