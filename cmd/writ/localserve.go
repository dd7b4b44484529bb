package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/guard/gateway"
	"github.com/writ-dev/writ/guard/gateway/description"
)

// byNode is the background process as a caller of its own authority.
var byNode = authority.Call{Caller: authority.Caller{Name: state.SystemActor}}

// serveLocal is the background process. It serves until ctx ends.
func (a *app) serveLocal(ctx context.Context, h localHome) (err error) {
	if err := hardenIfSupported(); err != nil {
		return err
	}
	unlock, err := lockDev(h.dir())
	if err != nil {
		return err
	}
	defer unlock()
	l := &localReady{Home: string(h), Settings: h.settings(), TokenFile: h.file("root.token"), GatewayCA: h.file("ca.pem")}
	c := defaultConfig()
	c.Node, c.DataDir, c.NodeKey = "local", h.file("data"), h.file("node.key")
	if _, err := os.Stat(h.exportsFile()); !errors.Is(err, fs.ErrNotExist) {
		c.Exports = h.exportsFile()
	}
	log := c.logger(&rotatingLog{path: h.file("log")})
	setup := gatewaySetup{Logger: log}
	if setup.Upstreams, err = loadUpstreams(description.ShippedNames(), h.upstreams()); err != nil {
		return err
	}
	if err := readTOML(h.commandsFile(), &setup.Credentials); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	setup.Credentials.Dir = h.file("credentials")
	var audiences []string
	for _, u := range setup.Upstreams {
		l.Upstreams, audiences = append(l.Upstreams, u.Name), append(audiences, u.Audience)
	}
	formed, err := h.prepareData()
	if err != nil {
		return err
	}
	ln, err := listenAsBefore(h.file("authority.addr"))
	if err != nil {
		return err
	}
	defer ln.Close()
	c.laxPolicy = true
	n, err := openNode(context.WithoutCancel(ctx), a, &c, log, !formed)
	if err != nil {
		return err
	}
	if err := os.RemoveAll(h.file("forming")); err != nil {
		return errors.Join(err, n.Close())
	}
	l.Addr, l.CAFingerprint = ln.Addr().String(), n.fingerprint()
	if err = h.newCredentials(ctx, n, slices.Compact(slices.Sorted(slices.Values(audiences)))); err == nil {
		err = h.endStoppedRuns(ctx, n)
	}
	if err != nil {
		return errors.Join(err, n.Close())
	}
	// The authority stops last, so that the gateway can return its leases.
	nodeCtx, stopNode := context.WithCancel(context.WithoutCancel(ctx))
	ctx, stopGateway := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() {
		served <- n.serve(nodeCtx, ln, nil)
		stopGateway()
	}()
	err = a.serveLocalGateway(ctx, l, setup, n.TLSConfig())
	stopNode()
	return errors.Join(err, <-served)
}

// prepareData reports whether the authority exists. If not, it leaves the mark "forming". A start
// that finds the mark and no root token removes half an authority, which has never served.
func (h localHome) prepareData() (formed bool, err error) {
	_, noMark := os.Stat(h.file("forming"))
	if _, err := os.Stat(h.file("root.token")); noMark == nil && errors.Is(err, fs.ErrNotExist) {
		return false, os.RemoveAll(h.file("data"))
	}
	if formed, err = holdsNode(h.file("data")); formed || err != nil {
		return formed, err
	}
	return false, atomicfile.Replace(h.file("forming"), nil)
}

// serveLocalGateway serves with the authority's certificate, and announces that l is ready.
func (a *app) serveLocalGateway(ctx context.Context, l *localReady, setup gatewaySetup, secure *tls.Config) error {
	h := localHome(l.Home)
	ln, err := listenAsBefore(h.file("gateway.addr"))
	if err != nil {
		return err
	}
	defer ln.Close()
	setup.Origin = "https://" + ln.Addr().String()
	l.Gateway = setup.Origin
	if setup.Client, err = client.New(client.Config{Addrs: []string{l.Addr}, CAFingerprint: l.CAFingerprint, TokenFile: h.file("gateway.token")}); err != nil {
		return err
	}
	defer setup.Client.Close()
	g, err := openGateway(ctx, setup)
	if err != nil {
		return err
	}
	defer g.Close()
	cert, err := secure.GetCertificate(new(tls.ClientHelloInfo))
	if err != nil {
		return err
	}
	ready, err := json.Marshal(l)
	if err == nil {
		err = atomicfile.Replace(l.GatewayCA, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[1]}))
	}
	if err == nil {
		err = atomicfile.Replace(h.file("ready.json"), ready)
	}
	if f, ok := a.stdout.(*os.File); ok && err == nil {
		err = letGo(f)
	}
	if err != nil {
		return err
	}
	server := g.Server()
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(tls.NewListener(gateway.Listener(ln), secure)); ctx.Err() == nil {
		return err
	}
	return nil
}

// endStoppedRuns revokes every run if writ local stop has left its mark.
func (h localHome) endStoppedRuns(ctx context.Context, n *node) error {
	if _, err := os.Stat(h.file("stopped")); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	q := authority.TokenQuery{Grants: true, Limit: 500}
	for more := true; more; more = q.Cursor != "" {
		page, err := n.Tokens(ctx, q)
		if err != nil {
			return err
		}
		for _, t := range page.Tokens {
			if t.Grant != nil && (t.Grant.Run || strings.HasPrefix(t.Subject, localSubject)) && !t.Revoked && t.NotAfter.After(n.Now()) {
				if _, err := n.Revoke(ctx, byNode, &revocation.Revocation{Kind: revocation.Token, Token: t.ID, Reason: "writ local stop"}); err != nil {
					return err
				}
			}
		}
		q.Cursor = page.Next
	}
	return atomicfile.Remove(h.file("stopped"))
}

// newCredentials replaces the root token and the gateway's credential. Both may have ended while
// the machine was off. A new root token also makes the authority accept a clock that is weeks
// ahead of its last change.
func (h localHome) newCredentials(ctx context.Context, n *node, audiences []string) error {
	root, err := n.ResetRoot(ctx, false)
	if err != nil {
		return err
	}
	if err := n.RemoveService(ctx, byNode, localPool); err != nil && !errors.Is(err, api.CodeNotFound) {
		return err
	}
	added, err := n.AddService(ctx, byNode, &api.ServiceRequest{Name: localPool, Audiences: audiences})
	if err != nil {
		return err
	}
	joined, err := n.Join(ctx, byNode, &api.JoinRequest{Name: localPool, JoinSecret: added.JoinSecret})
	if err != nil {
		return err
	}
	return errors.Join(
		atomicfile.Replace(h.file("root.token"), []byte(root.RootToken+"\n")),
		atomicfile.Replace(h.file("gateway.token"), []byte(joined.Token+"\n")))
}

// listenAsBefore listens on loopback, if possible at the port that the file names. So runs find a
// process that was started again.
func listenAsBefore(file string) (net.Listener, error) {
	b, _ := os.ReadFile(file)
	if _, port, err := net.SplitHostPort(string(b)); err == nil {
		if ln, err := net.Listen("tcp", "127.0.0.1:"+port); err == nil {
			return ln, nil
		}
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(file, []byte(ln.Addr().String()), 0o600); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

const maxLocalLog = 16 << 20 // bytes

// rotatingLog appends to a file. At maxLocalLog bytes, the file replaces PATH.1.
type rotatingLog struct {
	path string

	mu   sync.Mutex
	file *os.File // guarded by mu
	size int64    // guarded by mu
}

func (l *rotatingLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.file == nil {
		f, err := os.OpenFile(l.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			return 0, err
		}
		l.file = f
		if info, err := f.Stat(); err == nil {
			l.size = info.Size()
		}
	}
	n, err := l.file.Write(b)
	if l.size += int64(n); l.size >= maxLocalLog {
		err = errors.Join(err, l.file.Close(), os.Rename(l.path, l.path+".1"))
		l.file = nil
	}
	return n, err
}
