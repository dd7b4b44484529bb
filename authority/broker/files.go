package broker

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/trust"
)

// clientSecret returns "" for an issuer that needs none. The trust file must not name the file:
// its author could then send any file of a node to a provider.
func (b *Broker) clientSecret(i *trust.Issuer) (string, error) {
	if b.ClientSecrets == "" {
		return "", nil
	}
	secret, err := os.ReadFile(filepath.Join(b.ClientSecrets, filepath.Base(i.Name)))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return strings.TrimSpace(string(secret)), err
}

// certificateEvery is the longest time for which changed files go unnoticed.
const certificateEvery = 5 * time.Second

// Certificate serves a key pair from two PEM files, and follows their changes. While the files are
// broken, the last good pair stays in use.
type Certificate struct {
	certFile, keyFile string
	log               *slog.Logger
	pair              atomic.Pointer[tls.Certificate]

	mu        sync.Mutex // guards the fields below
	read      time.Time
	cert, key []byte // of pair
}

// LoadCertificate reads the files for the first time.
func LoadCertificate(certFile, keyFile string, log *slog.Logger) (*Certificate, error) {
	c := &Certificate{certFile: certFile, keyFile: keyFile, log: log}
	return c, c.load()
}

func (c *Certificate) load() error {
	c.read = time.Now()
	cert, certErr := os.ReadFile(c.certFile)
	key, keyErr := os.ReadFile(c.keyFile)
	old := c.pair.Load()
	if err := cmp.Or(certErr, keyErr); err != nil || old != nil && bytes.Equal(cert, c.cert) && bytes.Equal(key, c.key) {
		return err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return err
	}
	// A node starts with an expired pair, since its API does not depend on it.
	if old != nil && (c.read.Before(pair.Leaf.NotBefore) || c.read.After(pair.Leaf.NotAfter)) {
		return errors.New("the certificate is not valid now")
	}
	c.cert, c.key = cert, key
	c.pair.Store(&pair)
	return nil
}

// Current returns the pair to use.
func (c *Certificate) Current() *tls.Certificate {
	if c.mu.TryLock() { // a slow disk delays one handshake only
		defer c.mu.Unlock()
		if time.Since(c.read) >= certificateEvery {
			if err := c.load(); err != nil {
				c.log.Warn("the certificate files are not usable; the last good pair stays in use", "file", c.certFile, "error", err)
			}
		}
	}
	return c.pair.Load()
}
