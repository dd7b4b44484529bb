package keyring

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
)

const (
	caLife   = 20 * 365 * 24 * time.Hour
	nodeLife = 90 * 24 * time.Hour
	backdate = 10 * time.Minute // for clocks that are behind
)

// RenewAfter is how long a node uses a certificate before it takes a new one.
const RenewAfter = nodeLife * 2 / 3

// newCA creates a CA for the cluster. It returns the certificate as DER, and the private key
// as 32 bytes for sealing. The key uses P-256, since browsers do not accept Ed25519. before
// is the certificate of the CA that this one replaces, or nil.
func newCA(cluster string, before *x509.Certificate, now time.Time) (der, private []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	number, name := int64(1), "Writ cluster "+cluster
	if before != nil {
		number = before.SerialNumber.Int64() + 1
		name = fmt.Sprintf("%s, CA %d", name, number)
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(number),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(caLife),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLen:            1, // leaves room for the CA that replaces this one: see Vouch
		KeyUsage:              x509.KeyUsageCertSign,
	}
	if der, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key); err != nil {
		return nil, nil, err
	}
	private, err = key.Bytes()
	return der, private, err
}

// Issuer is the cluster's CA with its private key. It signs the nodes' certificates.
type Issuer struct {
	// Chain begins with the CA's certificate. While clients may still pin the previous CA,
	// two more follow: the new CA's certificate as signed by the previous CA, and the
	// previous CA's own certificate. The previous CA's private key no longer exists.
	Chain []*x509.Certificate

	public []byte // Chain as stored in the state
	key    *ecdsa.PrivateKey
}

func newIssuer(public, private []byte) (*Issuer, error) {
	chain, err := x509.ParseCertificates(public)
	if err != nil || len(chain) == 0 {
		return nil, fmt.Errorf("the cluster's CA certificate: %w", err)
	}
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), private)
	if err != nil {
		return nil, fmt.Errorf("the cluster's CA key: %w", err)
	}
	if !key.PublicKey.Equal(chain[0].PublicKey) {
		return nil, errors.New("the cluster's CA key is not its certificate's")
	}
	return &Issuer{public: public, Chain: chain, key: key}, nil
}

// Sign signs a node's certificate. The result also contains Chain, so that a client can
// verify it with either of the two CAs.
func (i *Issuer) Sign(node string, hosts []string, key crypto.PublicKey, now time.Time) ([][]byte, error) {
	der, err := signNode(i.Chain[0], i.key, node, hosts, key, now)
	if err != nil {
		return nil, err
	}
	certificates := [][]byte{der}
	for _, c := range i.Chain {
		certificates = append(certificates, c.Raw)
	}
	return certificates, nil
}

// Vouch signs the certificate of the CA that replaces this one. A client that trusts this CA
// then also trusts the next.
func (i *Issuer) Vouch(der []byte) ([]byte, error) {
	next, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	serial, err := serialNumber()
	if err != nil {
		return nil, err
	}
	ca, template := i.Chain[0], *next
	template.SerialNumber, template.MaxPathLen, template.MaxPathLenZero = serial, 0, true
	if template.NotAfter.After(ca.NotAfter) {
		template.NotAfter = ca.NotAfter
	}
	cross, err := x509.CreateCertificate(rand.Reader, &template, ca, next.PublicKey, i.key)
	if err != nil {
		return nil, fmt.Errorf("signing the next CA: %w", err)
	}
	return cross, nil
}

// SelfSigned returns a certificate that a node uses until it knows the cluster's CA.
func SelfSigned(node string, key crypto.Signer, now time.Time) (*tls.Certificate, error) {
	der, err := signNode(nil, key, node, nil, key.Public(), now)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// signNode signs a node's certificate. Without a CA, signer must be the node's own key.
func signNode(ca *x509.Certificate, signer crypto.Signer, node string, hosts []string, key crypto.PublicKey, now time.Time) ([]byte, error) {
	serial, err := serialNumber()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: node},
		NotBefore:    now.Add(-backdate),
		NotAfter:     now.Add(nodeLife),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	if ca == nil {
		ca = template
	}
	return x509.CreateCertificate(rand.Reader, template, ca, key, signer)
}

func serialNumber() (*big.Int, error) {
	return rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
}

// Fingerprint returns the SHA-256 of the CA's certificate. public is the public half of the
// CA's key, as stored in the state. Clients pin the fingerprint.
func Fingerprint(public []byte) [32]byte {
	chain, err := x509.ParseCertificates(public)
	if err != nil || len(chain) == 0 {
		return [32]byte{}
	}
	return sha256.Sum256(chain[0].Raw)
}

// Certificates creates the node's TLS certificates for clients. Each has a new private key,
// which is never written to disk.
type Certificates struct {
	Issuer func() (*Issuer, error) // the current CA
	Node   string
	Hosts  []string
	Clock  func() time.Time

	mu      sync.Mutex
	current *tls.Certificate // guarded by mu
	by      *Issuer          // issuer of current; guarded by mu
	signed  time.Time        // when current was signed; guarded by mu
}

// Get returns the current certificate. It creates a new one after RenewAfter, when the
// cluster has another CA, and when the clock was set back: a certificate from a clock that
// was ahead is not valid yet.
func (c *Certificates) Get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.Clock()
	ca, err := c.Issuer()
	if c.current != nil && (err != nil || ca == c.by && now.Before(c.signed.Add(RenewAfter)) && !now.Before(c.signed.Add(-backdate))) {
		return c.current, nil // also if the CA's key cannot be opened now
	}
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	hosts := append([]string{"localhost", c.Node, "127.0.0.1", "::1"}, c.Hosts...)
	chain, err := ca.Sign(c.Node, hosts, key.Public(), now)
	if err != nil {
		return nil, err
	}
	c.current, c.by, c.signed = &tls.Certificate{Certificate: chain, PrivateKey: key}, ca, now
	return c.current, nil
}

// TLSConfig returns the server side of TLS 1.3: the node's certificate, followed by that of the
// cluster CA. A client that resumes a session does not see these certificates, so no session
// outlasts a change of the CA. pinned identifies the CAs that clients may pin.
func (c *Certificates) TLSConfig(pinned func() [32]byte) *tls.Config {
	tickets := new(tls.Config) // has the tickets' keys
	return &tls.Config{
		MinVersion:     tls.VersionTLS13,
		GetCertificate: c.Get,
		NextProtos:     []string{"h2", "http/1.1"},
		WrapSession: func(cs tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
			pins := pinned()
			s.Extra = append(s.Extra, pins[:])
			return tickets.EncryptTicket(cs, s)
		},
		UnwrapSession: func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
			s, err := tickets.DecryptTicket(ticket, cs)
			pins := pinned()
			if s == nil || !slices.ContainsFunc(s.Extra, func(b []byte) bool { return bytes.Equal(b, pins[:]) }) {
				return nil, err
			}
			return s, err
		},
	}
}

// The public half of the CA's key in the state holds the CA's certificate. While clients may
// still pin the previous CA, two certificates follow it: the new CA signed by the old one, and
// the old CA. Nodes send all of them, so the chain ends at either CA that a client may pin. The
// private key of the old CA is deleted.

// DescribeCA returns the fingerprints in the public half of the CA's key.
func DescribeCA(public []byte) (*api.CAInfo, error) {
	chain, err := x509.ParseCertificates(public)
	if err != nil {
		return nil, err
	}
	hexOf := func(c *x509.Certificate) string {
		sum := sha256.Sum256(c.Raw)
		return hex.EncodeToString(sum[:])
	}
	info := &api.CAInfo{CAFingerprint: hexOf(chain[0]), NotAfter: chain[0].NotAfter}
	if len(chain) > 1 {
		info.Retiring = hexOf(chain[len(chain)-1])
	}
	return info, nil
}

// NextCA creates the CA that follows k. The present CA vouches for it, unless atOnce is set.
func (r *Keyring) NextCA(k state.SealedKey, atOnce bool) (state.SealedKey, error) {
	before, err := r.Issuer()
	if err != nil {
		return k, err
	}
	if len(before.Chain) > 1 && !atOnce {
		return k, &api.Error{Code: api.CodeConflict, Detail: "the CA before the present one is still good", Hint: "retire it first: writ keys ca retire"}
	}
	next, err := r.Draw(k)
	if err != nil || atOnce {
		return next, err
	}
	cross, err := before.Vouch(next.Public)
	next.Public = slices.Concat(next.Public, cross, before.Chain[0].Raw)
	return next, err
}

// RetireCA removes the previous CA from k.
func RetireCA(k state.SealedKey) (state.SealedKey, error) {
	chain, err := x509.ParseCertificates(k.Public)
	if err == nil {
		k.Public = chain[0].Raw
	}
	return k, err
}
