// Package authoritytest starts a real authority for tests and examples: a single node
// with one Raft voter, TLS on loopback and its own directory.
package authoritytest

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/replica"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/internal/ports"
)

// Options configures the authority.
type Options struct {
	Bound       time.Duration           // staleness bound; 0: the authority's default
	Limits      server.Limits           // of the server
	Logger      *slog.Logger            // nil: none
	Authority   func(*authority.Config) // changes the authority's configuration last
	Listen      string                  // a free port of 127.0.0.1 if empty
	RotateEvery time.Duration           // key rotation interval; 0: the authority's default
	Tracing     trace.TracerProvider    // of the servers; nil: none
}

// Node is a running authority.
type Node struct {
	Addr          string // host:port
	CAFingerprint string // hex
	RootToken     string // of audience writ; allows everything
	Dir           string // contains all the node's files
	Authority     *authority.Authority
	Server        *server.Server
}

// Start starts an authority that stops at the end of the test. Pass at most one
// Options.
func Start(t testing.TB, options ...Options) *Node {
	t.Helper()
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n, stop, err := Run(ctx, dir, options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("stopping the authority: %v", err)
		}
	})
	return n
}

// Run is like Start, but without a test, for examples. It starts an authority in dir.
// Call stop to end it. ctx limits only the start.
func Run(ctx context.Context, dir string, options ...Options) (n *Node, stop func() error, err error) {
	var o Options
	if len(options) > 0 {
		o = options[0]
	}
	if o.Listen == "" {
		port, keeper, err := ports.Keep()
		if err != nil {
			return nil, nil, err
		}
		defer keeper.Close()
		o.Listen = "127.0.0.1:" + port
	}
	cfg := authority.Config{
		Dir: filepath.Join(dir, "data"), KeyFile: filepath.Join(dir, "node.key"), NodeID: "n1", Bootstrap: true,
		Bound: o.Bound, RotateEvery: o.RotateEvery, Version: "test", LaxPolicy: true, Logger: o.Logger,
	}
	if o.Authority != nil {
		o.Authority(&cfg)
	}
	a, formed, err := authority.Open(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	fp := a.CAFingerprint()
	n = &Node{CAFingerprint: hex.EncodeToString(fp[:]), Dir: dir, Authority: a}
	root := filepath.Join(dir, "root.token")
	if formed != nil {
		n.RootToken = formed.RootToken
		err = os.WriteFile(root, []byte(n.RootToken+"\n"), 0o600)
	} else {
		// On a restart in the same directory, the first root token is still valid.
		var b []byte
		b, err = os.ReadFile(root)
		n.RootToken = string(trim(b))
	}
	if err != nil {
		return nil, nil, errors.Join(err, a.Close())
	}
	if n.Server, err = server.New(server.Config{Authority: a, Logger: o.Logger, Limits: o.Limits, TracerProvider: o.Tracing}); err != nil {
		return nil, nil, errors.Join(err, a.Close())
	}
	ln, err := net.Listen("tcp", o.Listen)
	if err != nil {
		return nil, nil, errors.Join(err, a.Close())
	}
	n.Addr = ln.Addr().String()
	serving, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Server.Serve(serving, ln) }()
	return n, func() error {
		cancel()
		return errors.Join(<-done, a.Close())
	}, nil
}

func trim(b []byte) []byte {
	for len(b) > 0 && b[len(b)-1] == '\n' {
		b = b[:len(b)-1]
	}
	return b
}

// Config returns a client configuration for this node with the given credential.
func (n *Node) Config(token string) client.Config {
	return client.Config{Addrs: []string{n.Addr}, CAFingerprint: n.CAFingerprint, Token: token}
}

// Root returns a client with the root token.
func (n *Node) Root() *operator.Client { return operator.New(n.Client(n.RootToken)) }

// Client returns a client with the given credential. With an empty token, it sends
// none.
func (n *Node) Client(token string) *client.Client {
	c, err := client.New(n.Config(token))
	if err != nil {
		panic("authoritytest: " + err.Error()) // cannot fail: the configuration is valid
	}
	return c
}

// Join adds a service, joins it and returns its credential.
func (n *Node) Join(ctx context.Context, r api.ServiceRequest) (string, error) {
	root := n.Root()
	defer root.Close()
	return join(ctx, root, r)
}

func join(ctx context.Context, root *operator.Client, r api.ServiceRequest) (string, error) {
	added, err := root.AddService(ctx, r)
	if err != nil {
		return "", fmt.Errorf("adding service %s: %w", r.Name, err)
	}
	joined, err := root.Join(ctx, api.JoinRequest{Name: r.Name, JoinSecret: added.JoinSecret})
	if err != nil {
		return "", fmt.Errorf("joining service %s: %w", r.Name, err)
	}
	return joined.Token, nil
}

// Service adds a service, joins it and returns a client with its credential.
func (n *Node) Service(t testing.TB, r api.ServiceRequest) *client.Client {
	t.Helper()
	token, err := n.Join(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	c := n.Client(token)
	t.Cleanup(c.Close)
	return c
}

// Replica adds a service for this audience and opens a replica for it. The replica
// closes at the end of the test.
func (n *Node) Replica(t testing.TB, name, audience string) *replica.Replica {
	t.Helper()
	return Open(t, replica.Config{
		Client: n.Service(t, api.ServiceRequest{Name: name, Audiences: []string{audience}}), Audience: audience,
	})
}

// Open opens a replica that closes at the end of the test. Without a Logger, it logs
// nothing.
func Open(t testing.TB, cfg replica.Config) *replica.Replica {
	t.Helper()
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	r, err := replica.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Errorf("closing the replica: %v", err)
		}
	})
	return r
}

// Mint issues a token that is valid for 15 minutes, with the root token.
func (n *Node) Mint(t testing.TB, audience, subject string, caveats ...string) *api.TokenResponse {
	t.Helper()
	root := n.Root()
	defer root.Close()
	return mint(t, root, audience, subject, caveats...)
}

func mint(t testing.TB, root *operator.Client, audience, subject string, caveats ...string) *api.TokenResponse {
	t.Helper()
	got, err := root.Issue(t.Context(), api.IssueRequest{
		Audience: audience, Subject: subject, Owner: "owner@" + audience + ".example", Purpose: "test", TTLSeconds: 900, Caveats: caveats,
	})
	if err != nil {
		t.Fatal(err)
	}
	return got
}
