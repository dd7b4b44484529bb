package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard/gateway/mcpproxy"
	"github.com/writ-dev/writ/internal/local"
)

func newMCP(a *app) *cobra.Command {
	return group("mcp", "connect MCP clients, and guard MCP servers, that do not know Writ", newMCPConnect(a), newMCPWrap(a))
}

type mcpConnectOptions struct {
	runFlags
	audience, ca string
}

func newMCPConnect(a *app) *cobra.Command {
	var o mcpConnectOptions
	cmd := &cobra.Command{
		Use:   "connect URL",
		Short: "be an MCP server over stdio that passes each call on, with token and proof",
		Long: `Be an MCP server over stdio that passes each call on to URL, with a token and a proof.
Put this command into the settings of an MCP client. It takes its tokens from a grant,
renews them, and revokes them when the client leaves. A refusal is the error of one call.

URL is a server with a guard: writ mcp wrap --listen, the Go package mcpguard, or a
gateway. Inside writ run, URL is the url in the description of one of the run's
upstreams; the calls then have the run's limits, and need no grant or --audience.`,
		Example: `  unset WRIT_ADDR WRIT_TOKEN_FILE   # use the authority on this machine
  writ mcp connect --audience mcp -c 'resource echo' http://127.0.0.1:7491/mcp < /dev/null
  writ local stop`,
		Args: exactArguments("URL"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.mcpConnect(cmd, &o, args[0]) },
	}
	o.add(cmd)
	cmd.Flags().StringVar(&o.audience, "audience", "", "the `audience` of the server's tokens")
	cmd.Flags().StringVar(&o.ca, "ca", "", "`file` with the certificates to trust for URL, in PEM; default: the system's")
	return cmd
}

func (a *app) mcpConnect(cmd *cobra.Command, o *mcpConnectOptions, endpoint string) error {
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" || u.User != nil || u.Scheme != "https" && u.Scheme != "http" {
		return usage(cmd, "URL is written like https://tools.corp.example/mcp")
	}
	if err := cmp.Or(o.check(cmd), hardenIfSupported()); err != nil {
		return err
	}
	log := (&config{}).logger(a.stderr)
	if a.getenv(local.EnvURL) != "" {
		if o.audience != "" || o.file != "" {
			return usage(cmd, "inside writ run, only the run's upstreams can be called: leave out --audience and --grant, and name the url of one")
		}
		branch, err := a.joinRun(cmd, &o.runFlags, nil, nil)
		if err != nil {
			return err
		}
		defer branch.Close()
		return a.serveMCPClient(cmd.Context(), endpoint, branch.Transport(), log)
	}
	if addr, _ := netip.ParseAddr(u.Hostname()); u.Scheme == "http" && !addr.IsLoopback() && u.Hostname() != "localhost" {
		return usage(cmd, "tokens would travel without TLS: use https, or a loopback address")
	}
	if o.audience == "" {
		return usage(cmd, "--audience is required outside of writ run")
	}
	base, err := local.NewTransport(o.ca)
	if err != nil {
		return err
	}
	defer base.CloseIdleConnections()
	self, err := os.Executable()
	if err != nil {
		return err
	}
	run, err := a.openRun(cmd.Context(), &o.runFlags, []string{o.audience}, self)
	if err != nil {
		return err
	}
	return a.serveMCPClient(cmd.Context(), endpoint, local.Extending(run.Transport(o.audience, base)), log)
}

// hardenIfSupported keeps other processes of the user out of this one's memory, where the system can.
func hardenIfSupported() error {
	if err := pop.HardenProcess(); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

// serveMCPClient serves the client on standard input and output. A signal is a usual end.
func (a *app) serveMCPClient(ctx context.Context, endpoint string, via http.RoundTripper, log *slog.Logger) error {
	// A write to a client that has left must fail, and not end the process before it has revoked
	// its run.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	err := mcpproxy.Connect(ctx, a.stdin, a.stdout, endpoint, via, log)
	if _, ours := errors.AsType[*failure](err); !ours && ctx.Err() != nil {
		return nil
	}
	return err
}
