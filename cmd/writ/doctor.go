package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
)

type doctorOptions struct {
	conn  connection
	node  configFlags
	ready string
}

func newDoctor(a *app) *cobra.Command {
	var o doctorOptions
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "look for faults between here and the authority",
		Long: `Look for faults between here and the authority: configuration, credential, reachability,
the pinned and the public certificate, the clock, and in a cluster the other nodes and
their clocks. With --config or --data-dir, check the node of this machine: its
configuration, file modes, disk space, ports, peers and time service. Then the authority
is checked only if WRIT_ADDR or --addr names it. It changes nothing.

--ready only asks the node at an address whether it is ready, and does not check its
identity. Use it for health checks of containers.

Exit code 1 says that something failed.`,
		Example: "  writ doctor",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.doctor(cmd, &o) },
	}
	o.conn.add(cmd)
	o.node.addSome(cmd, "data_dir", "node_key", "listen", "peer_listen")
	cmd.Flags().StringVar(&o.ready, "ready", "", "only ask the node at `HOST:PORT` whether it is ready")
	return cmd
}

// finding is the outcome of one check.
type finding struct {
	Check  string `json:"check"`
	Result string `json:"result"` // ok, warn or fail
	Detail string `json:"detail"`
	Hint   string `json:"hint,omitempty"`
}

// findings collects the outcomes.
type findings []finding

func (f *findings) ok(check, format string, args ...any) {
	*f = append(*f, finding{Check: check, Result: "ok", Detail: fmt.Sprintf(format, args...)})
}

func (f *findings) warn(check, hint, format string, args ...any) {
	*f = append(*f, finding{Check: check, Result: "warn", Detail: fmt.Sprintf(format, args...), Hint: hint})
}

func (f *findings) fail(check string, err error) {
	e := explain(err)
	*f = append(*f, finding{Check: check, Result: "fail", Detail: e.Message, Hint: e.Hint})
}

func (a *app) doctor(cmd *cobra.Command, o *doctorOptions) error {
	var f findings
	here := o.node.file != "" || cmd.Flags().Changed("data-dir")
	if o.ready != "" {
		checkReady(cmd.Context(), "ready", o.ready, &f)
	} else if !here || len(o.conn.addrs) > 0 || a.getenv(client.EnvAddr) != "" {
		a.checkAuthority(cmd.Context(), o, &f)
	}
	if here {
		a.checkHere(cmd, o, &f)
	}
	bad := 0
	for _, x := range f {
		if x.Result == "fail" {
			bad++
		}
	}
	err := a.emit(cmd, f, func(p *printer) {
		for _, x := range f {
			p.line("%-4s  %-12s %s", x.Result, x.Check, x.Detail)
			if x.Hint != "" {
				p.line("%-4s  %-12s hint: %s", "", "", x.Hint)
			}
		}
	})
	if err == nil && bad > 0 {
		err = &failure{Code: "unwell", Message: fmt.Sprintf("%d of %d checks failed", bad, len(f))}
	}
	return err
}

func (a *app) checkAuthority(ctx context.Context, o *doctorOptions, f *findings) {
	cfg, err := o.conn.config(a)
	if err != nil {
		f.fail("config", err)
		return
	}
	f.ok("config", "%d address(es), CA pinned", len(cfg.Addrs))
	a.checkCredential(&cfg, f)
	for _, addr := range cfg.Addrs {
		one := cfg
		one.Addrs, one.Attempts = []string{addr}, 1
		c, err := client.New(one)
		if err != nil {
			f.fail("address", err)
			continue
		}
		a.checkNode(ctx, addr, operator.New(c), f)
		c.Close()
	}
}

func (a *app) checkCredential(cfg *client.Config, f *findings) {
	text := cfg.Token
	if cfg.TokenFile != "" {
		info, err := os.Stat(cfg.TokenFile)
		if err != nil {
			f.fail("credential", err)
			return
		}
		if mode := info.Mode().Perm(); mode&0o077 != 0 {
			f.warn("credential", "chmod 600 "+cfg.TokenFile, "%s has mode %04o: others can read it", cfg.TokenFile, mode)
		}
		b, err := os.ReadFile(cfg.TokenFile)
		if err != nil {
			f.fail("credential", err)
			return
		}
		text = string(b)
	}
	if text == "" {
		f.warn("credential", "set WRIT_TOKEN_FILE", "none: only calls without a credential work")
		return
	}
	token, err := parseSet(strings.Fields(text))
	if err != nil {
		f.fail("credential", err)
		return
	}
	ins, err := token.Inspect()
	if err != nil {
		f.fail("credential", err)
		return
	}
	id := ins.Identifier
	switch left := id.NotAfter.Sub(a.now()); {
	case id.Audience != api.AdminAudience:
		f.fail("credential", &failure{Message: fmt.Sprintf("it is for the audience %s, not %s", id.Audience, api.AdminAudience), Hint: problemHints[api.CodeUnauthorized]})
	case left < 0:
		f.fail("credential", capability.CodeExpired)
	case left < 72*time.Hour && left < id.NotAfter.Sub(id.ID.Time())/3:
		f.warn("credential", "a service renews its own; the root token issues an operator's, and writ keys root makes the next root token", "%s ends %s", id.Subject, a.when(id.NotAfter))
	default:
		f.ok("credential", "%s, not after %s (unverified)", id.Subject, a.when(id.NotAfter))
	}
}

func (a *app) checkNode(ctx context.Context, addr string, c *operator.Client, f *findings) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	start := time.Now()
	if err := c.Ready(ctx); err != nil {
		f.fail("reach", fail(addr, err))
		// A certificate outside its validity period can mean that the clock is wrong.
		if errors.Is(err, client.ErrFingerprint) {
			a.checkClock(ctx, c.Addrs()[0], f)
		}
		return
	}
	f.ok("reach", "%s is ready, certificate as pinned, %s", addr, time.Since(start).Round(100*time.Microsecond))
	a.checkClock(ctx, c.Addrs()[0], f)
	status, err := c.Status(ctx)
	if err != nil {
		f.fail("status", fail(addr, err))
		return
	}
	role := "follower"
	if status.Leader {
		role = "leader"
	}
	f.ok("status", "node %s of %s, %s, %s, index %d, epoch %d", status.Node, status.Cluster, status.Version, role, status.Applied, status.Epoch)
	a.checkPublicCertificate(status.PublicCertificateEnds, f)
	a.checkMembers(ctx, c, f)
}

// checkMembers checks the other nodes of a cluster, as seen by this one. It reports nothing if
// the credential does not permit the call.
func (a *app) checkMembers(ctx context.Context, c *operator.Client, f *findings) {
	s, err := c.Cluster(ctx)
	if err != nil {
		return
	}
	s.Nodes = slices.DeleteFunc(s.Nodes, func(n api.NodeStatus) bool { return n.State == "removed" })
	if len(s.Nodes) < 2 {
		return
	}
	bad := len(*f)
	for i := range s.Nodes {
		if detail, hint := s.Fault(&s.Nodes[i]); detail != "" && s.Nodes[i].Node != s.Node {
			f.warn("nodes", hint, "%s", detail)
		}
	}
	if len(*f) == bad {
		f.ok("nodes", "%d answer %s", len(s.Nodes), s.Node)
	}
}

// anyone calls url without checking the server's certificate. Use the answer for diagnosis
// only.
func anyone(ctx context.Context, url string) (*http.Response, error) {
	t := &http.Transport{
		TLSClientConfig:   &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true},
		DisableKeepAlives: true,
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	return t.RoundTrip(req)
}

const (
	// maxSkew is the largest clock difference that is not reported.
	maxSkew = 2 * time.Second
	// certificateLeft is the shortest remaining validity of a healthy node's certificate: the
	// node renews it after two thirds of its 90 days.
	certificateLeft = 20 * 24 * time.Hour
	// publicCertificateLeft is the same for the public listener. Some CAs issue for only six days.
	publicCertificateLeft = 2 * 24 * time.Hour
)

// checkCertificate checks when a node's certificate expires.
func (a *app) checkCertificate(s *tls.ConnectionState, f *findings) {
	if s == nil || len(s.PeerCertificates) == 0 {
		return
	}
	const hint = "a node renews its certificate by itself: look at its log and at its clock"
	ends := s.PeerCertificates[0].NotAfter
	switch left := ends.Sub(a.now()); {
	case left < 0:
		f.warn("certificate", hint, "it ended %s", a.when(ends))
	case left < certificateLeft:
		f.warn("certificate", hint, "it ends %s", a.when(ends))
	default:
		f.ok("certificate", "good until %s", a.when(ends))
	}
}

// checkPublicCertificate checks the end of the public listener's certificate. Zero: it has none.
func (a *app) checkPublicCertificate(ends time.Time, f *findings) {
	const check, hint = "public cert", "renew the files public_cert and public_key; the node needs no restart"
	switch left := ends.Sub(a.now()); {
	case ends.IsZero():
	case left < 0:
		f.fail(check, &failure{Message: "it ended " + a.when(ends) + ": nobody can sign in", Hint: hint})
	case left < publicCertificateLeft:
		f.warn(check, hint, "it ends %s", a.when(ends))
	default:
		f.ok(check, "good until %s", a.when(ends))
	}
}

// checkClock compares the clocks by the Date header of an answer, which has a resolution of one
// second. The server's identity was checked before; here an impostor could at most give a wrong
// time.
func (a *app) checkClock(ctx context.Context, base string, f *findings) {
	resp, err := anyone(ctx, base+"/livez")
	if err != nil {
		f.fail("clock", err)
		return
	}
	resp.Body.Close()
	a.checkCertificate(resp.TLS, f)
	theirs, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		f.warn("clock", "", "the authority does not report its time")
		return
	}
	if skew := a.now().Sub(theirs).Abs(); skew > maxSkew {
		f.warn("clock", "is time synchronized here and there? timedatectl tells", "this clock and the authority's differ by %s", skew.Round(time.Second))
		return
	}
	f.ok("clock", "within %s of the authority's", maxSkew)
}
