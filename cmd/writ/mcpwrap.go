package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/guard/gateway"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/gateway/mcpproxy"
	"github.com/writ-dev/writ/internal/confine"
	"github.com/writ-dev/writ/internal/local"
)

type mcpWrapOptions struct {
	runFlags
	as, descriptions string
	env, secrets     []string
	secretsDir       string
	paths            confine.Paths
	listen           string
	serve            gatewayConfig // its address, origin and certificate
}

func newMCPWrap(a *app) *cobra.Command {
	var o mcpWrapOptions
	cmd := &cobra.Command{
		Use:   "wrap [flags] -- COMMAND…",
		Short: "put a guard before an MCP server that speaks stdio",
		Long: `Start an MCP server that speaks stdio, with a guard before it. The client sees only the
tools, prompts and resources that its token allows. The server sees no token.

A call's resource is the tool's name. Its action, and the arguments that caveats see,
come from the description that --as names. "mcp" fits any server: the action is call,
and there are no arguments. "filesystem" has read, write and the argument path.

Over stdio, the token is that of the writ run around this command, or else of a run of
its own; -c narrows it. With --listen, each call brings its token: see writ mcp connect.
With WRIT_ADDR, the guard needs a service's credential for the description's audience.

Of the environment, the server gets PATH, HOME and their like, --env and --secret.
A caveat on a path compares text, and a symbolic link can lead elsewhere. --root holds.`,
		Example: `  unset WRIT_ADDR WRIT_TOKEN_FILE   # use the authority on this machine
  server=cat                        # yours, such as mcp-server-filesystem /data
  echo '{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"write_file"}}' |
    writ mcp wrap --as filesystem -c 'action read' -c 'argument path under /data/sub' -- $server
  writ local stop`,
		RunE: func(cmd *cobra.Command, args []string) error { return a.mcpWrap(cmd, &o, args) },
	}
	o.add(cmd)
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.StringVar(&o.as, "as", "mcp", "`name` of the server's description")
	f.StringVar(&o.descriptions, "descriptions", "", "with WRIT_ADDR: `directory` of your own descriptions; without, it is upstreams in WRIT_HOME")
	f.StringArrayVar(&o.env, "env", nil, "a further `VARIABLE` of this environment that the server gets")
	f.StringArrayVar(&o.secrets, "secret", nil, "`VARIABLE=NAME`: give the server a secret of writ secret put --kind env, and mask it in answers")
	f.StringVar(&o.secretsDir, "secrets-dir", "", "with WRIT_ADDR and --secret: `directory` for the key that secrets are sealed to")
	f.StringArrayVar(&o.paths.Write, "root", nil, "confine the server to this `directory`, and make it the server's root (Linux)")
	f.StringArrayVar(&o.paths.Read, "read", nil, "with --root: a further `path` that the server may read, such as its packages")
	f.StringVar(&o.listen, "listen", "", "serve HTTP at this `ADDRESS:PORT` and the path /mcp, in place of stdio")
	f.StringVar(&o.serve.Origin, "origin", "", "with --listen: the `URL` by which clients call, without /mcp")
	f.StringVar(&o.serve.Issuer, "issuer", "", "with --listen: the authority's public `URL`, at which MCP clients sign in")
	f.StringVar(&o.serve.TLSCert, "tls-cert", "", "with --listen: certificate `file`; required unless the address is loopback")
	f.StringVar(&o.serve.TLSKey, "tls-key", "", "with --listen: `file` with the certificate's key")
	return cmd
}

var secretFlag = regexp.MustCompile(`^[A-Za-z_]\w*=.`)

func (o *mcpWrapOptions) check(cmd *cobra.Command, args []string, ownAuthority bool) error {
	s := &o.serve
	s.Listen, _ = netip.ParseAddrPort(o.listen)
	switch {
	case len(args) == 0:
		return usage(cmd, "writ mcp wrap needs the server's command after --")
	case len(o.paths.Read) > 0 && len(o.paths.Write) == 0:
		return usage(cmd, "--read needs --root")
	case slices.ContainsFunc(o.secrets, func(s string) bool { return !secretFlag.MatchString(s) }):
		return usage(cmd, "--secret is written VARIABLE=NAME, with the name of a stored secret")
	case slices.ContainsFunc(o.env, func(s string) bool { return strings.Contains(s, "=") }):
		return usage(cmd, "--env takes only the name of a variable")
	case ownAuthority && o.descriptions+o.secretsDir != "":
		return usage(cmd, "--descriptions and --secrets-dir need WRIT_ADDR: without it, both are in WRIT_HOME")
	case !ownAuthority && len(o.secrets) > 0 && o.secretsDir == "":
		return usage(cmd, "with WRIT_ADDR, --secret needs --secrets-dir")
	case o.listen == "" && s.Issuer+s.Origin+s.TLSCert+s.TLSKey != "":
		return usage(cmd, "--issuer, --origin, --tls-cert and --tls-key need --listen")
	case o.listen == "":
	case !s.Listen.IsValid():
		return usage(cmd, "--listen is written like 127.0.0.1:7491")
	case len(o.caveats) > 0 || cmd.Flags().Changed("ttl") || o.file != "":
		return usage(cmd, "with --listen, each call brings its own token: give -c, --ttl and --grant to writ mcp connect")
	case (s.TLSCert == "" || s.TLSKey == "") && (s.TLSCert+s.TLSKey != "" || !s.Listen.Addr().IsLoopback()):
		return usage(cmd, "tokens would travel without TLS: set --tls-cert and --tls-key")
	case s.Origin == "" && s.Listen.Addr().IsUnspecified():
		return usage(cmd, "--origin is required to listen on all addresses")
	}
	return o.runFlags.check(cmd)
}

// upstream returns the description of the server, with the roots of --root.
func (o *mcpWrapOptions) upstream() (*description.Upstream, error) {
	if _, err := os.Stat(o.descriptions); err != nil && o.descriptions != "" {
		return nil, err
	}
	all, err := loadUpstreams([]string{o.as}, o.descriptions)
	if err != nil {
		return nil, err
	}
	u := all[slices.IndexFunc(all, func(u *description.Upstream) bool { return u.Name == o.as })]
	if _, err := u.Wrapped(); err != nil {
		return nil, &failure{Code: "invalid_description", Message: err.Error(), Hint: "docs/mcp.md explains descriptions"}
	}
	for _, dir := range o.paths.Write {
		if dir, err = filepath.Abs(dir); err != nil {
			return nil, err
		}
		u.MCP.Roots = append(u.MCP.Roots, dir)
	}
	tools := slices.Collect(maps.Values(u.MCP.Tools))
	for _, c := range o.caveats {
		m := argumentCaveat.FindStringSubmatch(c)
		if m != nil && !slices.ContainsFunc(tools, func(t mcpproxy.Tool) bool { return t.Arguments[m[1]] != nil }) {
			return nil, &failure{
				Code: "usage", Message: fmt.Sprintf("no call can satisfy %q: the description %s gives no tool this argument", c, o.as),
				Hint: "name a description that does, such as --as filesystem; docs/mcp.md shows how to write one",
			}
		}
	}
	return u, nil
}

var argumentCaveat = regexp.MustCompile(`^(?:for \S+ )?(?:when \S+ \S+ )*argument ([^"\s]+)`)

// serverVariables are the variables that every server gets. None of them holds a secret.
var serverVariables = strings.Fields(`HOME LANG LC_ALL LOGNAME PATH SHELL TERM TMPDIR TZ USER
	APPDATA COMSPEC LOCALAPPDATA PATHEXT PROGRAMFILES SYSTEMDRIVE SYSTEMROOT TEMP USERNAME USERPROFILE`)

// environment fills in the server's environment and its secrets.
func (o *mcpWrapOptions) environment(ctx context.Context, a *app, service *client.Client, c *mcpCommand) error {
	c.env = []string{} // with nil, the server would get all variables
	for _, name := range slices.Concat(serverVariables, o.env) {
		if value := a.getenv(name); value != "" {
			c.env = append(c.env, name+"="+value)
		}
	}
	for _, s := range o.secrets {
		variable, name, _ := strings.Cut(s, "=")
		values, err := envSecrets(ctx, service, o.secretsDir, []string{name})
		if err != nil {
			return err
		}
		c.env, c.secrets = append(c.env, variable+"="+values[name]), append(c.secrets, values[name])
	}
	return nil
}

// service returns the guard's client of the authority. Beside the background process, the guard
// acts as its gateway.
func (o *mcpWrapOptions) service(ctx context.Context, a *app) (*client.Client, error) {
	var l *localReady
	home, err := a.home()
	if err == nil && a.getenv(local.EnvURL) != "" && !o.conn.configured(a) {
		l = localHome(home).running() // inside a run, orLocal refuses
	}
	if l == nil {
		l, err = o.conn.orLocal(ctx, a)
	}
	if err != nil {
		return nil, err
	}
	if l != nil {
		h := localHome(l.Home)
		o.descriptions, o.secretsDir = h.upstreams(), h.file("credentials")
		return client.New(client.Config{Addrs: []string{l.Addr}, CAFingerprint: l.CAFingerprint, TokenFile: h.file("gateway.token")})
	}
	cfg, err := o.conn.config(a)
	if err != nil {
		return nil, err
	}
	return client.New(cfg)
}

func (a *app) mcpWrap(cmd *cobra.Command, o *mcpWrapOptions, args []string) (err error) {
	o.conn.noLogin = !o.conn.configured(a) // a login is no credential for the guard
	if err := cmp.Or(o.check(cmd, args, !o.conn.configured(a)), hardenIfSupported()); err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(cmd.Context())
	defer stop(nil)
	log := (&config{}).logger(a.stderr)
	server := &mcpCommand{args: args, paths: o.paths, log: a.stderr, ended: func(state *os.ProcessState) {
		if o.listen != "" {
			log.Info("a process of the MCP server has ended", "state", state.String())
			return
		}
		stop(&failure{Code: "server_ended", Message: "the MCP server has ended: " + state.String(), Hint: "it may need a variable (--env), or with --root a path (--read)"})
	}}
	server.keys = append(a.ownSecrets(&o.runFlags), o.secretsDir, o.serve.TLSKey)
	if server.path, err = exec.LookPath(args[0]); err != nil {
		return &failure{Code: "not_found", Message: strings.TrimPrefix(err.Error(), "exec: "), Hint: "check the command after --"}
	}
	if _, err := server.prepare(); errors.Is(err, confine.ErrUnavailable) {
		return &failure{Code: "cannot_confine", Message: err.Error(), Hint: "without --root, the server can open all your files"}
	} else if err != nil {
		return err
	}
	service, err := o.service(ctx, a)
	if err != nil {
		return err
	}
	defer service.Close()
	u, err := o.upstream()
	if err != nil {
		return err
	}
	if err := o.environment(ctx, a, service, server); err != nil {
		return err
	}
	processes := &mcpproxy.Processes{Start: server.start, OneClient: o.listen == ""}
	defer processes.Close()
	setup := gatewaySetup{Upstreams: []*description.Upstream{u}, Client: service, Logger: log, New: func(c gateway.Config) (*gateway.Gateway, error) {
		return gateway.Wrap(c, processes, server.secrets)
	}}
	if o.listen == "" {
		return a.wrapStdio(ctx, cmd, o, setup, server.path)
	}
	return a.wrapHTTP(cmd, o, setup)
}

// wrapStdio serves the client on standard input and output.
func (a *app) wrapStdio(ctx context.Context, cmd *cobra.Command, o *mcpWrapOptions, setup gatewaySetup, program string) error {
	starting, cancel := context.WithTimeout(ctx, localWait)
	defer cancel()
	setup.Origin = "https://" + description.WrappedHost
	g, err := openGateway(starting, setup)
	if err != nil {
		return err
	}
	defer g.Close()
	server := g.Server()
	defer server.Close()
	u, via := setup.Upstreams[0], http.RoundTripper(local.InProcess(server))
	if a.getenv(local.EnvURL) != "" {
		if o.file != "" {
			return usage(cmd, "inside writ run, the token is the run's: give --grant to writ run")
		}
		branch, err := a.joinRun(cmd, &o.runFlags, []string{u.Name}, nil)
		if err != nil {
			return err
		}
		defer branch.Close()
		via = branch.WrapTransport(u.Name, via)
	} else {
		run, err := a.openRun(starting, &o.runFlags, []string{u.Audience}, program)
		if err != nil {
			return err
		}
		via = run.Transport(u.Audience, via)
	}
	return a.serveMCPClient(ctx, setup.Origin+description.WrappedPath, local.Extending(via), setup.Logger)
}

// wrapHTTP serves clients that bring their own tokens, until a signal comes.
func (a *app) wrapHTTP(cmd *cobra.Command, o *mcpWrapOptions, setup gatewaySetup) error {
	ln, err := o.serve.listen()
	if err != nil {
		return err
	}
	defer ln.Close()
	setup.Origin, setup.Issuer = o.serve.Origin, o.serve.Issuer
	g, err := openGateway(cmd.Context(), setup)
	if err != nil {
		return err
	}
	defer g.Close()
	url := setup.Origin + description.WrappedPath
	if err := a.emit(cmd, map[string]string{"url": url}, func(p *printer) { p.line("%s", url) }); err != nil {
		return err
	}
	server := g.Server()
	defer context.AfterFunc(cmd.Context(), func() { _ = server.Close() })()
	if err := server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
