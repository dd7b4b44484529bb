package policy

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
)

// The program limits its own processor time and memory. These limits are for a program that hangs.
const (
	decisionWait = 5 * time.Second
	toolWait     = time.Minute // to load, to test, or to trace
	maxReply     = 1 << 20     // bytes
)

// ErrNoProgram means that writ-policy is not installed.
var ErrNoProgram = errors.New("the program writ-policy is neither beside writ nor in PATH")

// findProgram returns the path of writ-policy. A configured path overrides the search.
func findProgram(configured string) (string, error) {
	names := []string{cmp.Or(configured, "writ-policy")}
	if self, err := os.Executable(); err == nil && configured == "" {
		names = []string{filepath.Join(filepath.Dir(self), names[0]), names[0]}
	}
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", ErrNoProgram
}

// request and reply are the lines of the protocol of cmd/writ-policy.
type request struct {
	Files map[string]string `json:"files,omitempty"`
	Test  bool              `json:"test,omitempty"`
	Input json.RawMessage   `json:"input,omitempty"`
	Trace bool              `json:"trace,omitempty"`
}

type reply struct {
	Error  string          `json:"error"`
	Result json.RawMessage `json:"result"`
	Trace  []string        `json:"trace"`
	Tests  []TestResult    `json:"tests"`
}

// TestResult is the result of one of a policy's own tests.
type TestResult struct {
	Name    string `json:"name"`
	Failure string `json:"failure,omitempty"` // empty if it passed
}

// Process evaluates one policy in writ-policy. It starts the program on first use, and again
// after the program has ended. It is not safe for concurrent use. The caller must close it.
type Process struct {
	Program string // the path of writ-policy; empty: beside this program, or in PATH
	Files   []api.PolicyFile

	wait    time.Duration // replaces decisionWait in tests
	cmd     *exec.Cmd     // nil: not running
	stdin   io.Writer
	replies *bufio.Scanner
	stderr  head
}

// head keeps the first bytes that are written to it.
type head []byte

func (h *head) Write(b []byte) (int, error) {
	*h = append(*h, b[:min(len(b), 1024-len(*h))]...)
	return len(b), nil
}

// Load starts the program if it is not running, and compiles the policy. Errors: ErrNoProgram,
// and those of the compiler.
func (p *Process) Load() error {
	if p.cmd != nil {
		return nil
	}
	path, err := findProgram(p.Program)
	if err != nil {
		return err
	}
	cmd := exec.Command(path, "--protocol=1")
	// The node's environment may have secrets. In a build with cgo, each of glibc's arenas would
	// count against the limit on memory. A second processor makes each decision wake more threads,
	// which costs half as much again.
	cmd.Env = []string{"GOMAXPROCS=1", "GOTRACEBACK=none", "MALLOC_ARENA_MAX=1", "TZ=UTC"}
	p.stderr = nil
	cmd.Stderr = &p.stderr
	if p.stdin, err = cmd.StdinPipe(); err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	p.cmd, p.replies = cmd, bufio.NewScanner(stdout)
	p.replies.Buffer(nil, maxReply)
	files := make(map[string]string)
	for _, f := range p.Files {
		files[f.Name] = f.Text
	}
	if _, err = p.ask(&request{Files: files}, toolWait); err != nil {
		p.Close()
	}
	return err
}

// ask sends one request. After a reply that is late or unreadable it ends the program, so that no
// request can get the reply to another.
func (p *Process) ask(req *request, wait time.Duration) (r reply, err error) {
	if err := p.Load(); err != nil {
		return r, err
	}
	cmd := p.cmd
	timer := time.AfterFunc(wait, func() { _ = cmd.Process.Kill() })
	if err = json.NewEncoder(p.stdin).Encode(req); err == nil {
		if p.replies.Scan() {
			err = json.Unmarshal(p.replies.Bytes(), &r)
		} else {
			err = cmp.Or(p.replies.Err(), io.EOF)
		}
	}
	late := !timer.Stop()
	if err == nil && !late {
		if r.Error != "" {
			err = errors.New(r.Error)
		}
		return r, err
	}
	p.Close()
	switch cause, _, _ := strings.Cut(string(p.stderr), "\n"); {
	case late:
		err = fmt.Errorf("writ-policy did not answer in %v", wait)
	case strings.Contains(cause, "memory"): // the Go runtime has several messages
		err = errors.New("writ-policy ended: the policy asked for more than 256 MiB of memory")
	case cause != "":
		err = errors.New("writ-policy ended: " + cause)
	default:
		err = fmt.Errorf("writ-policy ended (%v): %w", cmd.ProcessState, err)
	}
	return reply{}, err
}

// Decide evaluates the policy for a result of Input.JSON. With trace, it also lists the rules that
// applied and the expressions that were false.
func (p *Process) Decide(input []byte, trace bool) (*Decision, []string, error) {
	wait := cmp.Or(p.wait, decisionWait)
	if trace {
		wait = toolWait
	}
	r, err := p.ask(&request{Input: input, Trace: trace}, wait)
	if err != nil {
		return nil, r.Trace, err
	}
	d, err := parseDecision(r.Result)
	if err != nil {
		err = fmt.Errorf("the decision is not valid: %w", err)
	}
	return d, r.Trace, err
}

// Test runs the policy's own tests. A test that fails is a result, and not an error.
func (p *Process) Test() ([]TestResult, error) {
	r, err := p.ask(&request{Test: true}, toolWait)
	return r.Tests, err
}

// Close ends the program.
func (p *Process) Close() {
	if p.cmd != nil {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
		p.cmd = nil
	}
}
