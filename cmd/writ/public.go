package main

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"os"

	"golang.org/x/sync/errgroup"

	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/server"
)

// envLoginURL names the public URL for writ login.
const envLoginURL = "WRIT_LOGIN_URL"

// checkPublic checks the keys of the listener for browsers and OAuth clients.
func (c *config) checkPublic() error {
	if c.PublicURL+c.PublicListen+c.PublicCert+c.PublicKey+c.ClientSecrets == "" {
		return nil
	}
	if err := broker.CheckURL(c.PublicURL); err != nil {
		return configError("public_url %v", err)
	}
	if err := checkListen("public_listen", c.PublicListen); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(c.PublicListen)
	if (c.PublicCert == "") != (c.PublicKey == "") || c.PublicCert == "" && !net.ParseIP(host).IsLoopback() {
		return configError("public_listen needs public_cert and public_key; only a loopback address works without both")
	}
	return nil
}

// publicFiles checks the files of the public listener. It returns no certificate for plain HTTP.
func (c *config) publicFiles(log *slog.Logger) (*broker.Certificate, error) {
	if _, err := os.ReadDir(c.ClientSecrets); err != nil && c.ClientSecrets != "" {
		return nil, configError("client_secrets: %v", err)
	}
	if c.PublicCert == "" {
		return nil, nil
	}
	cert, err := broker.LoadCertificate(c.PublicCert, c.PublicKey, log)
	if err != nil {
		return nil, configError("public_cert and public_key: %v", err)
	}
	return cert, nil
}

// serveListeners serves the API and, if the node has them, the public listener and the metrics.
func (n *node) serveListeners(ctx context.Context, s *server.Server, api, metrics net.Listener) error {
	s.Broker().APIAddress = cmp.Or(n.address, api.Addr().String())
	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return s.Serve(ctx, api) })
	if n.public != nil {
		all.Go(func() error { return s.ServePublic(ctx, n.public, n.certificate) })
	}
	if metrics != nil {
		all.Go(func() error { return s.ServeMetrics(ctx, metrics) })
	}
	return all.Wait()
}
