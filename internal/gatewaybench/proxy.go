//go:build unix

package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/guardtest"
)

const upstreamKey = "key_0123456789abcdefghijklmnopqrstuvwxyz"

// report is a line from a proxy's process.
type report struct {
	URL, Bearer, Bound string
	Processor          time.Duration
	Memory             uint64 // bytes of live heap and stacks
}

// runProxy serves as "bare" or "gateway". It answers each line of standard input with a report.
func runProxy(kind, origin, caFile, holder string) {
	server, a := httptest.NewUnstartedServer(nil), must(guardtest.New())
	own := "https://" + server.Listener.Addr().String()
	d := must(description.Parse(fmt.Appendf(nil, "{extends: github, audience: corp, ca: %q}", caFile)))
	to := must(url.Parse(origin))
	d.Hosts[0].Name = to.Host // GitHub's routes, at the fake's address
	proofs := must(pop.New(pop.Config{Origins: []string{own}, MaxReplays: 1 << 22}))
	g := must(gateway.New(gateway.Config{
		Upstreams: []*description.Upstream{d}, Verifiers: map[string]guard.Verifier{"corp": a.Verifier},
		Credentials: must(credential.Fixed(credential.Secret{
			Name: "github", Kind: credential.KindHeader, Value: []byte(upstreamKey),
			Targets: []credential.Target{{Origin: origin, Header: "Authorization", Format: "Bearer {}"}},
		})),
		Guard:  []guard.HTTPOption{guard.Possession(proofs), guard.PublicURL(own)},
		Logger: slog.New(slog.NewTextHandler(must(os.OpenFile(os.DevNull, os.O_WRONLY, 0)), nil)),
	}))
	server.Config, server.EnableHTTP2 = g.Server(), true
	if kind == "bare" {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(caFile)))
		server.Config.Handler = &httputil.ReverseProxy{
			Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(to)
				r.Out.Header.Set("Authorization", "Bearer "+upstreamKey)
				r.Out.Header.Del("Dpop")
			},
			Transport:  &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true, DisableCompression: true, MaxIdleConnsPerHost: 256},
			BufferPool: &buffers{sync.Pool{New: func() any { return new([32 << 10]byte) }}}, ErrorLog: log.New(io.Discard, "", 0),
		}
	} else {
		server.Listener = gateway.Listener(server.Listener)
	}
	server.StartTLS()
	limits := []string{"action read write", "resource repos/acme/app/**", "max-calls 1000000000"}
	r := report{
		URL:    own + "/github/" + to.Host + "/repos/acme/app/issues",
		Bearer: must(a.Mint(limits...)).Text(), Bound: must(a.Mint(append(limits, "holder "+holder)...)).Text(),
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if lines.Text() == "memory" {
			runtime.GC()
			runtime.GC() // empties the pools
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			r.Memory = m.HeapAlloc + m.StackInuse
		}
		r.Processor = processorTime()
		check(json.NewEncoder(os.Stdout).Encode(r))
	}
}

func processorTime() time.Duration {
	var u syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte    { return b.pool.Get().(*[32 << 10]byte)[:] }
func (b *buffers) Put(buf []byte) { b.pool.Put((*[32 << 10]byte)(buf)) }
