package gateway

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/writ-dev/writ/guard/gateway/internal/batch"
	"github.com/writ-dev/writ/internal/address"
)

const connectTimeout = 15 * time.Second

var errAddress = problem(http.StatusBadGateway, "upstream_address", "the host has an address that is not public: name its network under private in the description")

func (u *upstream) buildTransport() error {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if u.CA != "" {
		pem, err := os.ReadFile(u.CA)
		if err != nil {
			return fmt.Errorf("ca: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
			return fmt.Errorf("ca: %s has no certificate in PEM", u.CA)
		}
	}
	// Control sees each address after DNS and before the first packet.
	u.dialer = net.Dialer{Timeout: connectTimeout, Control: func(_, resolved string, _ syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(resolved); err != nil || !address.Public(to.Addr(), u.Private...) {
			return errAddress
		}
		return nil
	}}
	u.transport = &http.Transport{
		DialContext: batched(u.dial), TLSClientConfig: config, TLSHandshakeTimeout: connectTimeout, ForceAttemptHTTP2: true,
		DisableCompression: true, MaxIdleConnsPerHost: 256, IdleConnTimeout: 90 * time.Second, MaxResponseHeaderBytes: 64 << 10,
		// The buffer bounds the memory of a caller that does not read its answer.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 30 * time.Second, MaxReceiveBufferPerStream: 1 << 20},
	}
	return nil
}

// dial connects to a host of the description. An address that the description names, as an
// origin or under connect, needs no check.
func (u *upstream) dial(ctx context.Context, network, address string) (net.Conn, error) {
	for _, name := range []string{address, strings.TrimSuffix(address, ":443"), strings.TrimSuffix(address, ":80")} {
		if to, ok := u.Connect[name]; ok {
			address = to.String()
			break
		}
	}
	d := u.dialer
	if _, err := netip.ParseAddrPort(address); err == nil {
		d.Control = nil
	}
	return d.DialContext(ctx, network, address)
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// batched makes the connections of dial join their writes.
func batched(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		b := &batch.Conn{Conn: c}
		b.Start()
		return b, nil
	}
}
