// Package brokertest starts an authority with its public listener and an identity provider, and
// stands in for a browser.
package brokertest

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/oidc/oidctest"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/internal/ports"
)

// Env is a running broker. It stops at the end of the test.
type Env struct {
	*authoritytest.Node                        // nil after StartCluster
	Cluster             *authoritytest.Cluster // nil after Start
	URL                 string                 // of the public listener
	Provider            *oidctest.Provider     // the issuer corp

	t    testing.TB
	stop func()
}

// Start starts one node, and calls Push. Pass at most one Options.
func Start(t testing.TB, trust string, options ...authoritytest.Options) *Env {
	t.Helper()
	e, o := prepare(t, options)
	e.Node = authoritytest.Start(t, o)
	e.Push(trust)
	e.Server.Broker().APIAddress = e.Addr
	e.Use(e.Server)
	return e
}

// StartCluster is like Start, with three nodes. A follower answers at URL.
func StartCluster(t testing.TB, trust string, options ...authoritytest.Options) *Env {
	t.Helper()
	e, o := prepare(t, options)
	e.Cluster = authoritytest.StartCluster(t, 3, o)
	e.Push(trust)
	followers, err := e.Cluster.Followers(t.Context())
	check(t, err)
	e.Use(followers[0].Server)
	return e
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func prepare(t testing.TB, options []authoritytest.Options) (*Env, authoritytest.Options) {
	port, keeper, err := ports.Keep()
	check(t, err)
	t.Cleanup(func() { keeper.Close() })
	e := &Env{URL: "http://127.0.0.1:" + port, Provider: oidctest.New(t), t: t, stop: func() {}}
	o := append(options, authoritytest.Options{})[0]
	change := o.Authority
	o.Authority = func(c *authority.Config) {
		if c.PublicURL = e.URL; change != nil {
			change(c)
		}
	}
	return e, o
}

// Use lets this server answer at URL from now on.
func (e *Env) Use(s *server.Server) {
	e.t.Helper()
	e.stop()
	ln, err := net.Listen("tcp", e.URL[len("http://"):])
	check(e.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.ServePublic(ctx, ln, nil) }()
	e.stop = sync.OnceFunc(func() {
		cancel()
		check(e.t, <-done)
	})
	e.t.Cleanup(e.stop)
}

// Push replaces the trust file. It puts [issuer.corp] with url and client_id before the text, which
// may begin with more keys of that table.
func (e *Env) Push(trust string) {
	e.t.Helper()
	push := func(a *authority.Authority) {
		_, err := a.PushTrust(e.t.Context(), authority.Call{Caller: authority.Caller{Name: state.SystemActor}},
			&api.TrustRequest{Text: fmt.Sprintf("[issuer.corp]\nurl = %q\nclient_id = \"writ\"\n%s", e.Provider.URL, trust)})
		check(e.t, err)
	}
	if e.Cluster == nil {
		push(e.Authority)
		return
	}
	leader, err := e.Cluster.Leader(e.t.Context())
	check(e.t, err)
	push(leader.Authority)
	check(e.t, e.Cluster.WaitApplied(e.t.Context()))
}

// Browser returns a new browser. Its person has these claims at the provider: sub at least.
func (e *Env) Browser(claims map[string]any) *Browser {
	return NewBrowser(e.t, e.URL, e.Provider.URL, claims)
}
