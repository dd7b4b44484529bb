package local

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/internal/address"
)

// connect serves CONNECT. For an upstream's host, TLS ends here. For an open host, bytes pass
// untouched. Every other host is refused.
func (s *Side) connect(w http.ResponseWriter, r *http.Request, b *branch) {
	target, host := strings.ToLower(r.Host), plainHost(r.Host)
	switch {
	case lookup(b.upstreams, "", host) != nil:
		if t := accept(w, b, host); t != nil {
			s.tunnels.give(tls.Server(t, s.tls))
		}
	case s.open.has(target) || slices.ContainsFunc(b.upstreams, func(u *description.Summary) bool { return slices.Contains(u.Open, host) }):
		if err := b.checkAccess(s.cfg.Gateway); err != nil {
			s.deny(w, r, b, target, http.StatusForbidden, "host_denied", "open hosts need a run that the gateway accepts: "+err.Error())
			return
		}
		dialer := net.Dialer{Timeout: 30 * time.Second, Control: s.open.checkAddress}
		far, err := dialer.DialContext(r.Context(), "tcp", target)
		if e, ok := errors.AsType[internalAddress](err); ok {
			s.refuseHost(w, r, b, string(e))
			return
		}
		if err != nil {
			refuse(w, r, http.StatusBadGateway, "unavailable", err.Error())
			return
		}
		defer far.Close()
		if t := accept(w, b, host); t != nil {
			ctx, cancel := context.WithCancel(b.ctx)
			defer cancel()
			go func() {
				for pause(ctx, checkEvery) {
					if b.checkAccess(s.cfg.Gateway) != nil {
						cancel()
					}
				}
			}()
			splice(ctx, t, far)
		}
	default:
		s.refuseHost(w, r, b, target)
	}
}

func (s *Side) refuseHost(w http.ResponseWriter, r *http.Request, b *branch, target string) {
	s.mu.Lock()
	report := s.cfg.Refused != nil && !s.reported[target] && len(s.reported) < maxReported
	if report {
		s.reported[target] = true
	}
	s.mu.Unlock()
	if report {
		s.cfg.Refused(target)
	}
	s.deny(w, r, b, strings.ToLower(r.Host), http.StatusForbidden, "host_denied", fmt.Sprintf("%q is neither an upstream of this run nor named with --open", target))
}

// tunnel is a client's connection after CONNECT.
type tunnel struct {
	net.Conn
	reader io.Reader
	branch *branch
	host   string
}

// accept answers CONNECT. It returns nil if the client is gone.
func accept(w http.ResponseWriter, b *branch, host string) *tunnel {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil
	}
	early, _ := buffered.Peek(buffered.Reader.Buffered())
	_, _ = io.WriteString(conn, "HTTP/1.1 200 Connection established\r\n\r\n") // the next read fails too
	return &tunnel{conn, io.MultiReader(bytes.NewReader(early), conn), b, host}
}

func (t *tunnel) Read(b []byte) (int, error) { return t.reader.Read(b) }
func (t *tunnel) CloseWrite() error          { return closeWrite(t.Conn) }

// agrees reports whether a request in the tunnel names the tunnel's host, in TLS and in HTTP.
func (t *tunnel) agrees(r *http.Request) bool {
	name := hostName(t.host)
	if net.ParseIP(name) != nil {
		name = "" // clients send no server name for an address
	}
	return r.Method != http.MethodConnect && plainHost(r.Host) == t.host && r.TLS != nil && strings.EqualFold(r.TLS.ServerName, name)
}

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}

// splice copies in both directions until both have ended or ctx ends. It closes a and b.
func splice(ctx context.Context, a, b net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _, _ = a.Close(), b.Close() })
	var both sync.WaitGroup
	for _, pair := range [][2]net.Conn{{a, b}, {b, a}} {
		both.Go(func() {
			if _, err := io.Copy(pair[0], pair[1]); err != nil {
				cancel()
			}
			_ = closeWrite(pair[0])
		})
	}
	both.Wait()
}

// handover is a listener for connections that exist already.
type handover struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
}

func (h *handover) give(c net.Conn) {
	select {
	case h.conns <- c:
	case <-h.closed:
		_ = c.Close()
	}
}

func (h *handover) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *handover) Close() error   { close(h.closed); return nil } // http.Server calls it once
func (h *handover) Addr() net.Addr { return h.addr }

// openHosts lists HOST:PORT. A host that begins with a star stands for all with the same end.
type openHosts []string

var openName = regexp.MustCompile(`^(\*|[a-z0-9_-]+)(\.[a-z0-9_-]+)*$`)

// CheckOpen checks the entries of Config.Open. Each is a host name, *.DOMAIN, * or an IP address,
// with an optional port; the default is 443. An internal address is dialled only if an entry
// names that address.
func CheckOpen(entries []string) error {
	_, err := parseOpen(entries)
	return err
}

func parseOpen(entries []string) (openHosts, error) {
	var open openHosts
	for _, entry := range entries {
		host, port, err := net.SplitHostPort(strings.ToLower(entry))
		if err != nil {
			host, port = strings.ToLower(entry), "443"
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || net.ParseIP(host) == nil && !openName.MatchString(host) {
			return nil, fmt.Errorf("%q is no HOST[:PORT], such as pypi.example or *.corp.example:8443", entry)
		}
		open = append(open, net.JoinHostPort(host, port))
	}
	return open, nil
}

func (o openHosts) has(target string) bool {
	return slices.ContainsFunc(o, func(entry string) bool {
		end, star := strings.CutPrefix(entry, "*")
		return entry == target || star && strings.HasSuffix(target, end)
	})
}

// internalAddress is the refusal to dial this ADDRESS:PORT.
type internalAddress string

func (a internalAddress) Error() string { return string(a) + " is an internal address" }

// checkAddress runs after the name was resolved, so a changed DNS answer does not pass.
func (o openHosts) checkAddress(_, to string, _ syscall.RawConn) error {
	if a, err := netip.ParseAddrPort(to); err == nil && (address.Public(a.Addr()) || slices.Contains(o, to)) {
		return nil
	}
	return internalAddress(to)
}
