package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/raftstore"
)

// startServe runs writ serve until the test ends it.
func startServe(t *testing.T, args ...string) (*exec.Cmd, ready) {
	t.Helper()
	cmd := exec.Command(filepath.Join(bin(t), "writ"), append([]string{"serve", "--output", "json", "--log-level", "error"}, args...)...)
	var log bytes.Buffer
	cmd.Stderr = &log
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	var r ready
	if err := json.NewDecoder(out).Decode(&r); err != nil {
		_ = cmd.Wait()
		t.Fatalf("writ serve %v: %v\n%s", args, err, log.String())
	}
	return cmd, r
}

// acknowledged holds the changes that the authority acknowledged.
type acknowledged struct {
	mu      sync.Mutex
	tokens  []capability.TokenID
	revoked []capability.TokenID
	leased  uint64 // calls leased from the single budget
}

// A node is killed under load. After a restart it still has every change that it acknowledged:
// tokens, revocations and spent calls.
func TestKillUnderLoad(t *testing.T) {
	dir := t.TempDir()
	args := []string{"--data-dir", filepath.Join(dir, "data"), "--node-key", filepath.Join(dir, "node.key"), "--listen", "127.0.0.1:0"}
	node, r := startServe(t, append(args, "--init", "--root-token", filepath.Join(dir, "root"))...)
	connect := func(r ready) *operator.Client {
		c, err := client.New(client.Config{
			Addrs: []string{r.Addr}, CAFingerprint: r.CAFingerprint, TokenFile: filepath.Join(dir, "root"), Attempts: 1,
			DialContext: (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)
		return operator.New(c)
	}
	const limit = 1 << 20
	c := connect(r)
	budget, err := c.Issue(t.Context(), issueRequest("spender", "max-calls 1048576"))
	if err != nil {
		t.Fatal(err)
	}
	macaroon, err := capability.Parse(budget.Token)
	if err != nil {
		t.Fatal(err)
	}
	var acks acknowledged
	for round := range 2 {
		load(t, connect(r), &acks, macaroon.Bytes(), 60, func() {
			if err := node.Process.Signal(syscall.SIGKILL); err != nil {
				t.Error(err)
			}
		})
		if err := node.Wait(); err == nil {
			t.Fatal("the node ended in good order: it was to be killed")
		}
		node, r = startServe(t, args...)
		c = connect(r)
		t.Logf("round %d: %d tokens, %d revoked, %d calls leased", round, len(acks.tokens), len(acks.revoked), acks.leased)
		for _, id := range acks.tokens {
			if _, err := c.Token(t.Context(), id); err != nil {
				t.Errorf("token %s was acknowledged and is not there: %v", id, err)
			}
		}
		for _, id := range acks.revoked {
			if info, err := c.Token(t.Context(), id); err != nil || !info.Revoked {
				t.Errorf("the revocation of %s was acknowledged and is not there (%v)", id, err)
			}
		}
		info, err := c.Token(t.Context(), budget.ID)
		if err != nil {
			t.Fatal(err)
		}
		if len(info.Budgets) != 1 || info.Budgets[0].Remaining > limit-acks.leased {
			t.Errorf("%d calls were leased, and %+v says that fewer are gone", acks.leased, info.Budgets)
		}
	}
	if len(acks.tokens) == 0 || len(acks.revoked) == 0 || acks.leased == 0 {
		t.Errorf("nothing was acknowledged: %d tokens, %d revocations, %d calls", len(acks.tokens), len(acks.revoked), acks.leased)
	}
}

// The metrics are served at the configured address only.
func TestMetricsListener(t *testing.T) {
	dir := t.TempDir()
	args := []string{"--data-dir", filepath.Join(dir, "data"), "--node-key", filepath.Join(dir, "node.key"), "--listen", "127.0.0.1:0"}
	_, r := startServe(t, append(args, "--init", "--root-token", filepath.Join(dir, "root"), "--metrics-listen", "127.0.0.1:0")...)
	get := func(url string) (int, string) {
		t.Helper()
		c := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
		resp, err := c.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(b)
	}
	if code, body := get("http://" + r.MetricsAddr + "/metrics"); code != http.StatusOK || !strings.Contains(body, "writ_") {
		t.Errorf("metrics: %d %.200s", code, body)
	}
	if code, _ := get("https://" + r.Addr + "/metrics"); code != http.StatusNotFound {
		t.Errorf("the API still serves metrics: %d", code)
	}
	if code, _ := get("https://" + r.Addr + "/readyz"); code != http.StatusOK {
		t.Errorf("readyz: %d", code)
	}
}

func issueRequest(subject string, conditions ...string) api.IssueRequest {
	return api.IssueRequest{Audience: "corp", Subject: subject, Owner: "o", Purpose: "p", TTLSeconds: 900, Caveats: conditions}
}

// load issues, revokes and leases from several goroutines. It kills the node after enough
// acknowledged changes, and returns when every call has failed.
func load(t *testing.T, c *operator.Client, acks *acknowledged, budget []byte, enough int, kill func()) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	var wg sync.WaitGroup
	var once sync.Once
	before := len(acks.tokens)
	for range 8 {
		wg.Go(func() {
			for ctx.Err() == nil {
				issued, err := c.Issue(ctx, issueRequest("loader"))
				if err != nil {
					return
				}
				acks.mu.Lock()
				acks.tokens = append(acks.tokens, issued.ID)
				if len(acks.tokens)-before >= enough {
					once.Do(kill)
				}
				acks.mu.Unlock()
				if _, err := c.RevokeSelf(ctx, api.SelfRevokeRequest{Token: issued.Token, Reason: "load"}); err != nil {
					return
				}
				acks.mu.Lock()
				acks.revoked = append(acks.revoked, issued.ID)
				acks.mu.Unlock()
				lease, err := client.Do[api.LeaseResponse](ctx, c.Client, client.Call{Method: http.MethodPost, Path: "/v1/leases", Body: api.LeaseRequest{Macaroon: budget, Want: 3}})
				if err != nil {
					return
				}
				acks.mu.Lock()
				acks.leased += lease.Granted
				acks.mu.Unlock()
			}
		})
	}
	wg.Wait()
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		t.Fatal("the load did not end")
	}
}

// The address that a node prints for clients is one that they can call.
func TestReachedAt(t *testing.T) {
	for _, c := range []struct {
		listen string
		config config
		want   string
	}{
		{"10.0.0.1:7480", config{Hosts: []string{"writ.corp.example"}}, "10.0.0.1:7480"},
		{"[::]:7480", config{}, "127.0.0.1:7480"},
		{"0.0.0.0:7480", config{Hosts: []string{"writ.corp.example"}}, "writ.corp.example:7480"},
		{"0.0.0.0:7480", config{Hosts: []string{"2001:db8::1"}}, "[2001:db8::1]:7480"},
		{"10.0.0.1:7480", config{APIAddress: "writ.corp.example:443"}, "writ.corp.example:443"},
	} {
		addr, err := net.ResolveTCPAddr("tcp", c.listen)
		if err != nil {
			t.Fatal(err)
		}
		if got := c.config.reachedAt(addr); got != c.want {
			t.Errorf("%s: %s, not %s", c.listen, got, c.want)
		}
	}
}

// TestDivergedNodeSaysWhy: if one node's disk was set back, another node can end because of it.
// That node must not be thrown away: it may be the only one that knows of a revocation.
func TestDivergedNodeSaysWhy(t *testing.T) {
	for _, cause := range []error{state.ErrDiverged, audit.ErrDiverged} {
		f := explainNode(fatalError{fmt.Errorf("%w: %w at index 7\na stack", raftstore.ErrStateMachine, cause)})
		if f == nil || f.Code != "diverged" || strings.Contains(f.Message, "stack") || !strings.Contains(f.Hint, "keep this directory") {
			t.Errorf("%v: %+v", cause, f)
		}
	}
}

// A copy of a node's disk goes on with other changes. The node gets that log, as it would from a
// leader whose disk was set back, and its own audit trail contradicts it.
func TestLogThatWasSetBackIsExplained(t *testing.T) {
	dir := t.TempDir()
	in := func(names ...string) string { return filepath.Join(dir, filepath.Join(names...)) }
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	args := func(data string, more ...string) []string {
		return append(more, "--data-dir", in(data), "--node-key", in("key"), "--listen", "127.0.0.1:0")
	}
	issue := func(data string, more ...string) {
		node, r := startServe(t, args(data, more...)...)
		c, err := client.New(client.Config{Addrs: []string{r.Addr}, CAFingerprint: r.CAFingerprint, TokenFile: in("root")})
		check(err)
		_, err = c.Issue(t.Context(), issueRequest(data))
		c.Close()
		check(errors.Join(err, node.Process.Signal(syscall.SIGTERM), node.Wait()))
	}
	issue("data", "--init", "--root-token", in("root"))
	check(exec.Command("cp", "-a", in("data"), in("copy")).Run())
	issue("data")
	issue("copy")
	check(errors.Join(os.RemoveAll(in("data", "raft")), os.Rename(in("copy", "raft"), in("data", "raft"))))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, filepath.Join(bin(t), "writ"), args("data", "serve")...).CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("set back to an older state: keep this directory")) {
		t.Errorf("%v: %s", err, out)
	}
}
