package broker_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/operator"
)

// writePair writes a certificate for a name, and its key. It is valid for an hour after from.
func writePair(t *testing.T, certFile, keyFile, name string, from time.Time) {
	public, private, err := ed25519.GenerateKey(nil)
	check(t, err)
	c := &x509.Certificate{DNSNames: []string{name}, NotBefore: from, NotAfter: from.Add(time.Hour)}
	cert, err := x509.CreateCertificate(rand.Reader, c, c, public, private)
	check(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	check(t, err)
	check(t, os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
	check(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
}

func TestCertificateIsRenewed(t *testing.T) {
	cert, key := filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	synctest.Test(t, func(t *testing.T) {
		writePair(t, cert, key, "first", time.Now())
		c, err := broker.LoadCertificate(cert, key, slog.New(slog.DiscardHandler))
		check(t, err)
		serves := func(after time.Duration, want string) {
			t.Helper()
			time.Sleep(after)
			if got := c.Current().Leaf.DNSNames[0]; got != want {
				t.Errorf("the certificate is %s, want %s", got, want)
			}
		}
		writePair(t, cert, key+".new", "second", time.Now())
		serves(5*time.Second, "first")
		check(t, os.Rename(key+".new", key))
		serves(5*time.Second, "second")
		check(t, os.Remove(cert))
		serves(5*time.Second, "second")
		writePair(t, cert, key, "early", time.Now().Add(time.Minute))
		serves(5*time.Second, "second")
		serves(time.Minute, "early")
	})
}

func TestOverTLS(t *testing.T) {
	e := brokertest.Start(t, "", authoritytest.Options{Authority: func(c *authority.Config) { c.PublicURL = "https://writ.invalid" }})
	cert, key := filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	writePair(t, cert, key, "writ.invalid", time.Now())
	c, err := broker.LoadCertificate(cert, key, slog.New(slog.DiscardHandler))
	check(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	done := make(chan error, 1)
	go func() { done <- e.Server.ServePublic(t.Context(), ln, c) }()
	t.Cleanup(func() { check(t, <-done) })
	roots := x509.NewCertPool()
	roots.AddCert(c.Current().Leaf)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "writ.invalid"}, ForceAttemptHTTP2: true, DisableKeepAlives: true}
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+ln.Addr().String()+"/", nil)
	check(t, err)
	r.Host = "evil.invalid"
	answer, err := transport.RoundTrip(r)
	check(t, err)
	defer answer.Body.Close()
	to, err := answer.Location()
	check(t, err)
	if got := to.Query().Get("redirect_uri"); got != "https://writ.invalid/signin/corp/callback" {
		t.Errorf("the provider is to answer at %s", got)
	}
	if c := answer.Cookies()[0]; !strings.HasPrefix(c.Name, "__Host-") || !c.Secure || !c.HttpOnly || c.SameSite != http.SameSiteLaxMode {
		t.Errorf("the cookie is %s", c)
	}
}

func TestCheckURL(t *testing.T) {
	for address, good := range map[string]bool{
		"https://writ.example": true, "https://writ.example:8443": true, "http://127.0.0.1:8": true, "http://[::1]:8": true,
		"": false, "http://writ.example": false, "https://writ.example/": false, "https://Writ.example": false,
		"https://writ.example:443": false, "https://a@writ.example": false, "ftp://127.0.0.1:8": false,
	} {
		if err := broker.CheckURL(address); (err == nil) != good {
			t.Errorf("%q: %v", address, err)
		}
	}
}

func TestOneAddressGetsAShareOfMemory(t *testing.T) {
	e := brokertest.Start(t, "")
	statuses := make(chan int, 1000)
	e.Server.Broker().API("POST /wait", func(http.ResponseWriter, *http.Request) {
		statuses <- http.StatusOK
		<-t.Context().Done()
	})
	body := strings.Repeat("x", 128<<10)
	post := func(ctx context.Context) {
		r, _ := http.NewRequestWithContext(ctx, http.MethodPost, e.URL+"/wait", strings.NewReader(body))
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			statuses <- 0
			return
		}
		answer.Body.Close()
		statuses <- answer.StatusCode
	}
	n, status := 0, http.StatusOK
	for ; status == http.StatusOK && n <= 128; n++ {
		go post(t.Context())
		status = <-statuses
	}
	if status != http.StatusServiceUnavailable || n < 100 {
		t.Errorf("request %d has status %d, want a refusal near 16 MiB", n, status)
	}
	expect(t, e.Browser(claims{"sub": "alice"}).Get("/"), 200, "corp:alice")
}

func TestRootTokenRaisesAnAlert(t *testing.T) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(t, err)
	defer log.Close()
	e := brokertest.Start(t, "", authoritytest.Options{Logger: slog.New(slog.NewTextHandler(log, nil))})
	other := operator.New(e.Client(e.Mint(t, "writ", "bob").Token))
	defer other.Close()
	_, err = other.Services(t.Context())
	check(t, err)
	metrics := httptest.NewRecorder()
	e.Server.Metrics().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	lines, err := os.ReadFile(log.Name())
	check(t, err)
	if !strings.Contains(metrics.Body.String(), "\nwrit_root_token_calls_total 1\n") || strings.Count(string(lines), `WARN msg="the root token was used"`) != 1 {
		t.Errorf("want one call in the metric and in the log:\n%s", lines)
	}
}

func TestPublicRefusalsFillNoLog(t *testing.T) {
	var log strings.Builder
	b := broker.New(authoritytest.Start(t).Authority, slog.New(slog.NewTextHandler(&log, nil)), prometheus.NewRegistry(), nil)
	synctest.Test(t, func(t *testing.T) {
		for _, want := range []int{50, 52} {
			for range 60 {
				r := httptest.NewRequest(http.MethodPost, "/signout", nil)
				r.Header.Set("Origin", "https://other.example")
				b.ServeHTTP(httptest.NewRecorder(), r)
			}
			if n := strings.Count(log.String(), "\n"); n != want {
				t.Errorf("%d lines, want %d", n, want)
			}
			time.Sleep(time.Second)
		}
	})
}
