package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/replica"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway"
	"github.com/writ-dev/writ/guard/gateway/description"
)

func newGateway(a *app) *cobra.Command {
	var conn connection
	var file string
	cmd := &cobra.Command{
		Use:   "gateway",
		Short: "run a proxy that checks tokens and attaches the real credentials",
		Long: `Run a gateway until SIGTERM or SIGINT. Agents call it with tokens, at
ORIGIN/UPSTREAM/HOST/path. It sends each allowed call on with the upstream's credential.

The gateway is a service of the authority, with the audience of each upstream:
see writ service add. On one machine, writ run starts a gateway by itself.
GET /livez needs no token, and answers 200 while the gateway runs.

The keys of the TOML file (relative paths begin at its directory):

  listen            address and port; default 127.0.0.1:7490
  origin            the URL by which agents call; default: from listen
  tls_cert, tls_key files in PEM; required unless listen is a loopback address
  unsafe_plaintext  true: do without TLS on any address
  trusted_proxies   networks whose X-Forwarded-For counts
  issuer            the authority's public URL, at which OAuth clients sign in
  upstreams         names of descriptions that come with Writ, such as ["github"]
  descriptions      a directory of your own descriptions, *.yaml
  log_format        text or json
  [credentials]     dir: a lasting directory for the key that opens the secrets;
                    peers, commands: see docs/secrets.md`,
		Example: `  writ gateway check GET https://api.github.com/repos/acme/app/issues`,
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "" {
				return usage(cmd, "--config is required")
			}
			return a.serveGateway(cmd, &conn, file)
		},
	}
	conn.add(cmd)
	cmd.Flags().StringVar(&file, "config", "", "the gateway's TOML `file`")
	cmd.AddCommand(newGatewayCheck(a), newGatewayImport(a))
	return cmd
}

// gatewayConfig is the file of writ gateway.
type gatewayConfig struct {
	Listen          netip.AddrPort    `toml:"listen"`
	Origin          string            `toml:"origin"`
	Issuer          string            `toml:"issuer"`
	TLSCert         string            `toml:"tls_cert"`
	TLSKey          string            `toml:"tls_key"`
	UnsafePlaintext bool              `toml:"unsafe_plaintext"`
	TrustedProxies  []netip.Prefix    `toml:"trusted_proxies"`
	Shipped         []string          `toml:"upstreams"`
	Descriptions    string            `toml:"descriptions"`
	LogFormat       string            `toml:"log_format"`
	Credentials     credentialsConfig `toml:"credentials"`

	upstreams []*description.Upstream
}

func gatewayConfigError(format string, args ...any) error {
	return &failure{Code: "config", Message: fmt.Sprintf(format, args...), Hint: "writ gateway --help lists the keys"}
}

func readGatewayConfig(file string) (c *gatewayConfig, err error) {
	c = &gatewayConfig{Listen: netip.MustParseAddrPort("127.0.0.1:7490"), LogFormat: "text"}
	if err := readTOML(file, c); err != nil {
		return nil, gatewayConfigError("%v", err)
	}
	besideFile(file, &c.TLSCert, &c.TLSKey, &c.Descriptions, &c.Credentials.Dir)
	switch {
	case (c.TLSCert == "") != (c.TLSKey == ""):
		return nil, gatewayConfigError("%s: tls_cert and tls_key go together", file)
	case c.TLSCert == "" && !c.UnsafePlaintext && !c.Listen.Addr().IsLoopback():
		return nil, gatewayConfigError("%s: tokens would travel without TLS: set tls_cert and tls_key", file)
	case c.Origin == "" && c.Listen.Addr().IsUnspecified():
		return nil, gatewayConfigError("%s: origin is required to listen on all addresses", file)
	case c.LogFormat != "text" && c.LogFormat != "json":
		return nil, gatewayConfigError("%s: log_format is text or json", file)
	}
	if c.Descriptions != "" { // a mistyped name must not bring back a shipped description
		if _, err := os.Stat(c.Descriptions); err != nil {
			return nil, err
		}
	}
	if c.upstreams, err = loadUpstreams(c.Shipped, c.Descriptions); err != nil {
		return nil, err
	}
	if len(c.upstreams) == 0 {
		return nil, gatewayConfigError("%s: no upstream: set upstreams or descriptions", file)
	}
	return c, nil
}

// besideFile makes relative paths begin at the directory of the file that names them.
func besideFile(file string, paths ...*string) {
	for _, p := range paths {
		if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(filepath.Dir(file), *p)
		}
	}
}

// loadUpstreams returns the descriptions in dir, which may be missing, and the shipped ones
// that none of those replaces.
func loadUpstreams(shipped []string, dir string) (all []*description.Upstream, err error) {
	has := func(name string) bool {
		return slices.ContainsFunc(all, func(u *description.Upstream) bool { return u.Name == name })
	}
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, f := range files {
		if ext := filepath.Ext(f.Name()); ext != ".yaml" && ext != ".yml" {
			continue
		}
		u, err := loadUpstream(filepath.Join(dir, f.Name()))
		if err != nil {
			return nil, err
		}
		if has(u.Name) {
			return nil, invalidDescription(dir, fmt.Errorf("two files describe %s", u.Name))
		}
		all = append(all, u)
	}
	for _, name := range shipped {
		if has(name) {
			continue
		}
		u, err := description.Shipped(name)
		if err != nil {
			return nil, invalidDescription("upstreams", err)
		}
		all = append(all, u)
	}
	return all, nil
}

func loadUpstream(file string) (*description.Upstream, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	u, err := description.Parse(text)
	if err != nil {
		return nil, invalidDescription(file, err)
	}
	besideFile(file, &u.CA)
	return u, nil
}

func invalidDescription(where string, err error) error {
	return &failure{Code: "invalid_description", Message: where + ": " + strings.Join(strings.Fields(err.Error()), " "), Hint: "docs/gateway.md explains each field"}
}

// gatewaySetup is all that a gateway needs besides a listener.
type gatewaySetup struct {
	Upstreams      []*description.Upstream
	Client         *client.Client // of a service with the audiences of all upstreams
	Origin         string         // by which callers reach the gateway
	Issuer         string         // at which OAuth clients sign in; "": none
	TrustedProxies []netip.Prefix
	Credentials    credentialsConfig
	Logger         *slog.Logger
	New            func(gateway.Config) (*gateway.Gateway, error) // nil: gateway.New
}

// openedGateway is a gateway with its replicas and credentials.
type openedGateway struct {
	*gateway.Gateway
	closers []func()
}

// Close returns the leases and ends all work in the background.
func (g *openedGateway) Close() {
	for _, end := range slices.Backward(g.closers) {
		end()
	}
}

// openGateway waits until the authority has given it keys and revocations, or ctx ends.
func openGateway(ctx context.Context, s gatewaySetup) (_ *openedGateway, err error) {
	g := new(openedGateway)
	defer func() {
		if err != nil {
			g.Close()
		}
	}()
	proofs, err := pop.New(pop.Config{Origins: []string{s.Origin}})
	if err != nil {
		return nil, gatewayConfigError("origin: %v", err)
	}
	checker, err := caveats.Standard(caveats.Honor(caveats.LogLevels()...))
	if err != nil {
		return nil, err
	}
	cfg := gateway.Config{
		Upstreams: s.Upstreams, Verifiers: make(map[string]guard.Verifier), Logger: s.Logger, AuthorizationServer: s.Issuer, Origin: s.Origin,
		Guard: []guard.HTTPOption{guard.Possession(proofs), guard.PublicURL(s.Origin), guard.TrustedProxies(s.TrustedProxies...)},
	}
	for _, u := range s.Upstreams {
		if cfg.Verifiers[u.Audience] == nil {
			r, err := replica.Open(ctx, replica.Config{Audience: u.Audience, Client: s.Client, Checker: checker, Logger: s.Logger})
			if err != nil {
				return nil, fail("the audience "+u.Audience, err)
			}
			cfg.Verifiers[u.Audience], g.closers = r.Verifier(), append(g.closers, func() { _ = r.Close() })
		}
		if cfg.Credentials == nil && !u.Credential.None {
			source, end, err := openCredentials(ctx, s.Client, s.Credentials, s.Logger)
			if err != nil {
				return nil, err
			}
			cfg.Credentials, g.closers = source, append(g.closers, end)
		}
	}
	if s.New == nil {
		s.New = gateway.New
	}
	if g.Gateway, err = s.New(cfg); err != nil {
		return nil, err
	}
	g.closers = append(g.closers, g.Gateway.Close)
	return g, nil
}

// listen opens the listener, and fills in the default origin.
func (c *gatewayConfig) listen() (net.Listener, error) {
	ln, err := net.Listen("tcp", c.Listen.String())
	if err != nil {
		return nil, err
	}
	scheme := "http://"
	if c.TLSCert != "" {
		cert, err := tls.LoadX509KeyPair(c.TLSCert, c.TLSKey)
		if err != nil {
			_ = ln.Close()
			return nil, gatewayConfigError("tls_cert, tls_key: %v", err)
		}
		scheme, ln = "https://", tls.NewListener(gateway.Listener(ln), &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2", "http/1.1"}})
	}
	if c.Origin == "" {
		c.Origin = scheme + ln.Addr().String()
	}
	return ln, nil
}

// gatewayGrace is how long running calls may take after SIGTERM.
const gatewayGrace = 20 * time.Second

func (a *app) serveGateway(cmd *cobra.Command, conn *connection, file string) error {
	c, err := readGatewayConfig(file)
	if err != nil {
		return err
	}
	ln, err := c.listen()
	if err != nil {
		return err
	}
	defer ln.Close()
	authority, err := conn.config(a)
	if err != nil {
		return err
	}
	service, err := client.New(authority)
	if err != nil {
		return err
	}
	defer service.Close()
	log := (&config{LogFormat: c.LogFormat}).logger(a.stderr)
	if err := pop.HardenProcess(); err != nil {
		log.Warn("other processes of this user may be able to read the gateway's memory", "error", err)
	}
	ctx := cmd.Context()
	g, err := openGateway(ctx, gatewaySetup{
		Upstreams: c.upstreams, Client: service, Origin: c.Origin, Issuer: c.Issuer, TrustedProxies: c.TrustedProxies, Credentials: c.Credentials, Logger: log,
	})
	if err != nil {
		return err
	}
	defer g.Close()
	server, served := g.Server(), make(chan error, 1)
	defer server.Close()
	go func() { served <- server.Serve(ln) }()
	err = a.emit(cmd, map[string]string{"origin": c.Origin, "addr": ln.Addr().String()}, func(p *printer) {
		p.line("export WRIT_GATEWAY=%s", c.Origin)
	})
	if err != nil {
		return err
	}
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), gatewayGrace)
	defer cancel()
	_ = server.Shutdown(ctx) // Close cuts the calls that are left
	return nil
}
