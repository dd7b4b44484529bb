package export

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/host"
)

const maxTargets = 8

// Settings describes one export. It has exactly one of File, Syslog and Webhook.
type Settings struct {
	File    string `toml:"file"`
	Syslog  string `toml:"syslog"`  // HOST:PORT
	Webhook string `toml:"webhook"` // URL
	Uses    string `toml:"uses"`    // all (default), refused or none

	Secret  string         `toml:"secret"`  // of a webhook: see webhook.New
	Private []netip.Prefix `toml:"private"` // internal networks that a webhook may be in

	// PEM files. CA replaces the system's roots. Cert and Key are read for each connection.
	CA   string `toml:"ca"`
	Cert string `toml:"cert"`
	Key  string `toml:"key"`
}

// Target is a checked export.
type Target struct {
	name, uses string
	open       func(node string) sink
	settle     time.Duration // a sent event counts as delivered after this time without an error
}

// sink writes to a target. One goroutine uses it.
type sink interface {
	// send without lines only reports whether earlier ones may be lost.
	send(context.Context, []line) error
	close()
}

// Targets checks the settings of exports. An export's name identifies its cursor. Errors contain no
// URL and no secret.
func Targets(byName map[string]Settings) (all []*Target, err error) {
	if len(byName) > maxTargets {
		return nil, fmt.Errorf("more than %d exports", maxTargets)
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		t, err := byName[name].target(name)
		if err != nil {
			return nil, fmt.Errorf("export %q: %w", name, err)
		}
		all = append(all, t)
	}
	return all, nil
}

func (s Settings) target(name string) (*Target, error) {
	t := &Target{name: name, uses: cmp.Or(s.Uses, "all")}
	switch where := cmp.Or(s.File, s.Syslog, s.Webhook); {
	case !capability.ValidName(name, 64):
		return nil, errors.New("the name is not 1 to 64 visible ASCII characters")
	case where == "" || where != s.File+s.Syslog+s.Webhook:
		return nil, errors.New("exactly one of file, syslog and webhook is required")
	case !slices.Contains([]string{"all", "refused", "none"}, t.uses):
		return nil, errors.New("uses is all, refused or none")
	case s.Webhook == "" && (s.Secret != "" || s.Private != nil) || s.File != "" && s.CA+s.Cert+s.Key != "":
		return nil, errors.New("only a webhook has secret and private, and a file has no ca, cert or key")
	}
	cfg, err := s.tls()
	switch {
	case err != nil:
	case s.File != "":
		t.open = func(string) sink { return file{s.File, host.FreeSpace} }
	case s.Syslog != "":
		_, _, err = net.SplitHostPort(s.Syslog)
		t.settle, t.open = syslogSettle, func(node string) sink { return &syslog{address: s.Syslog, tls: cfg, node: node} }
	default:
		var h *hook
		h, err = newHook(s, cfg)
		t.open = func(string) sink { return h }
	}
	return t, err
}

func (s Settings) tls() (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if s.CA != "" {
		pem, err := os.ReadFile(s.CA)
		if cfg.RootCAs = x509.NewCertPool(); !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("ca: %w", cmp.Or(err, errors.New("the file has no certificate")))
		}
	}
	if s.Cert+s.Key != "" {
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			c, err := tls.LoadX509KeyPair(s.Cert, s.Key)
			return &c, err
		}
		if _, err := cfg.GetClientCertificate(nil); err != nil {
			return nil, fmt.Errorf("cert and key: %w", err)
		}
	}
	return cfg, nil
}
