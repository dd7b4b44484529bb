package oauth

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/internal/address"
)

const (
	fetchTimeout     = 5 * time.Second
	fetchesPerPerson = 2 // at a time
	maxDocuments     = 1024
	documentLife     = 5 * time.Minute // without Cache-Control
	maxDocumentLife  = 24 * time.Hour
)

// documents fetches and caches client ID metadata documents. The zero value is ready for use.
type documents struct {
	mu       sync.Mutex
	cache    map[string]document // by client_id
	fetching map[string]int      // by person
}

type document struct {
	client
	rules   *trust.Clients // under which it was fetched
	fetched time.Time
	life    time.Duration
}

// parseDocumentURL checks a client_id that names a document.
func parseDocumentURL(id string) (*url.URL, error) {
	u, err := parseURL(id)
	if err != nil {
		return nil, err
	}
	segments := strings.Split(u.Path, "/")
	if u.Scheme != "https" || u.Hostname() == "" || len(u.Path) < 2 || slices.Contains(segments, ".") || slices.Contains(segments, "..") {
		return nil, errors.New("want an https URL with a path, and without dot segments")
	}
	return u, nil
}

// get returns the client of a checked client_id, for a person who has signed in. It caches no errors.
func (d *documents) get(ctx context.Context, id, person string, rules *trust.Clients, now time.Time) (*client, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cache == nil {
		d.cache, d.fetching = make(map[string]document), make(map[string]int)
	}
	if doc := d.cache[id]; doc.rules == rules && now.Sub(doc.fetched).Abs() < doc.life {
		return &doc.client, nil
	}
	if d.fetching[person] >= fetchesPerPerson {
		return nil, errors.New("other documents are still being fetched for you")
	}
	d.fetching[person]++
	d.mu.Unlock()
	c, life, err := fetch(ctx, id, rules)
	d.mu.Lock()
	if d.fetching[person]--; d.fetching[person] == 0 {
		delete(d.fetching, person)
	}
	if err != nil {
		return nil, err
	}
	if len(d.cache) >= maxDocuments {
		clear(d.cache) // this costs each client one more fetch
	}
	d.cache[id] = document{*c, rules, now, life}
	return c, nil
}

// errUnreachable is the same for every cause, so that a person cannot explore internal names.
var errUnreachable = errors.New("its host does not answer at a public address with a valid certificate")

// fetch reads a document. It uses no proxy, follows no redirect and unpacks nothing.
func fetch(ctx context.Context, id string, rules *trust.Clients) (*client, time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	// Control sees each address after DNS and before the first packet.
	dialer := net.Dialer{Timeout: fetchTimeout, Control: func(_, resolved string, _ syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(resolved); err != nil || !address.Public(to.Addr(), rules.Private...) {
			return errUnreachable
		}
		return nil
	}}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	roots.AppendCertsFromPEM([]byte(rules.CA))
	transport := &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: &tls.Config{RootCAs: roots}, TLSHandshakeTimeout: fetchTimeout,
		DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 16 << 10,
	}
	defer transport.CloseIdleConnections() // also ends a dial that is under way
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, id, nil)
	if err != nil {
		return nil, 0, errUnreachable
	}
	req.Header.Set("Accept", "application/json")
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return nil, 0, errUnreachable
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, 0, fmt.Errorf("its host answers with the status %d", resp.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxDocument+1))
	if err != nil {
		return nil, 0, errUnreachable
	}
	c, err := parseDocument(id, body)
	return c, lifeOf(resp.Header.Get("Cache-Control")), err
}

func parseDocument(id string, body []byte) (*client, error) {
	var doc struct {
		client
		ID     string  `json:"client_id"`
		Auth   string  `json:"token_endpoint_auth_method"`
		Secret *string `json:"client_secret"`
	}
	switch {
	case len(body) > maxDocument:
		return nil, errors.New("it is larger than 5 KB")
	case json.Unmarshal(body, &doc) != nil:
		return nil, errors.New("it is not a client's metadata in JSON")
	case doc.ID != id:
		return nil, errors.New("its client_id is not its URL")
	case doc.Secret != nil || doc.Auth != "" && doc.Auth != "none":
		return nil, errors.New("only public clients are supported: token_endpoint_auth_method must be none")
	case len(doc.Name) > maxClientName:
		return nil, errors.New("its client_name has more than 100 bytes")
	}
	return &doc.client, nil
}

// lifeOf returns how long a document with this Cache-Control is kept.
func lifeOf(cacheControl string) time.Duration {
	life := documentLife
	for directive := range strings.SplitSeq(strings.ToLower(cacheControl), ",") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(directive), "="); name {
		case "no-store", "no-cache":
			return 0
		case "max-age":
			seconds, _ := strconv.ParseUint(value, 10, 31) // 0 if malformed, the largest if too large
			life = time.Duration(seconds) * time.Second
		}
	}
	return min(life, maxDocumentLife)
}
