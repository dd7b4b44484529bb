// Package webhook sends signed messages in the format of Standard Webhooks 1.0
// (standardwebhooks.com). It keeps no queue: the caller repeats a message under the same id.
package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/writ-dev/writ/internal/address"
)

const timeout = 10 * time.Second // of one delivery

// Sender sends to one URL. It prints redacted, and its errors do not contain the URL: for most
// chats, the URL is a secret. It is safe for concurrent use.
type Sender struct {
	url    string
	keys   [][]byte
	client *http.Client
}

// New returns a Sender. target is an https URL, or an http URL of a loopback address. secrets has
// one or more secrets, separated by white space: "whsec_" and 24 to 64 bytes in base64. Each signs
// every message, so that a receiver can change its secret without a gap. The Sender connects to an
// internal address, also that of a proxy, only if private contains it.
func New(target, secrets string, private ...netip.Prefix) (*Sender, error) {
	u, err := url.Parse(target)
	if err != nil || u.Host == "" {
		return nil, errors.New("webhook: the URL is malformed")
	}
	if a, _ := netip.ParseAddr(u.Hostname()); u.Scheme != "https" && (u.Scheme != "http" || !a.IsLoopback()) {
		return nil, errors.New("webhook: the URL must begin with https://, unless it has a loopback address")
	}
	s := &Sender{url: target, client: &http.Client{
		Timeout:       timeout,
		Transport:     &http.Transport{DialContext: Dialer(private).DialContext, Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, MaxResponseHeaderBytes: 64 << 10},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	for secret := range strings.FieldsSeq(secrets) {
		text, ok := strings.CutPrefix(secret, "whsec_")
		key, err := base64.StdEncoding.DecodeString(text)
		if !ok || err != nil || len(key) < 24 || len(key) > 64 {
			return nil, errSecret
		}
		s.keys = append(s.keys, key)
	}
	if len(s.keys) == 0 {
		return nil, errSecret
	}
	return s, nil
}

// ErrInternal refuses a connection.
var ErrInternal = errors.New("the address is internal; name its network in the export's private, or in the file of approval_webhook")

// Dialer connects only to public addresses and to those in private. It judges the address after DNS.
func Dialer(private []netip.Prefix) *net.Dialer {
	return &net.Dialer{Timeout: timeout, Control: func(_, to string, _ syscall.RawConn) error {
		if a, _ := netip.ParseAddrPort(to); !address.Public(a.Addr(), private...) {
			return ErrInternal
		}
		return nil
	}}
}

var errSecret = errors.New("webhook: a secret is whsec_ and then 24 to 64 random bytes in base64")

// ErrGone says that the receiver wants no more messages.
var ErrGone = errors.New("webhook: the receiver answered with status 410")

// SetTransport replaces the way in which the Sender connects. Call it before Send.
func (s *Sender) SetTransport(t http.RoundTripper) { s.client.Transport = t }

// Format prints a fixed text.
func (Sender) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, "(webhook redacted)") }

// Message is the body of a delivery.
type Message struct {
	Type      string    `json:"type"`
	Timestamp time.Time `json:"timestamp"` // of the event
	// Text is the line that chats such as Slack show. They interpret markup in it, so it must
	// contain nothing that an agent can choose.
	Text string `json:"text"`
	Data any    `json:"data"`
}

// Send delivers a message once. It returns nil if the receiver answered with a status of 2xx.
func (s *Sender) Send(ctx context.Context, id string, m *Message) error {
	body, err := json.Marshal(m)
	if err != nil {
		return err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url, bytes.NewReader(body))
	if err != nil {
		return errors.New("webhook: the request cannot be made")
	}
	now := strconv.FormatInt(time.Now().Unix(), 10)
	r.Header = http.Header{
		"Content-Type": {"application/json"}, "Webhook-Id": {id}, "Webhook-Timestamp": {now}, "Webhook-Signature": {s.sign(id, now, body)},
	}
	resp, err := s.client.Do(r)
	if err != nil {
		return fmt.Errorf("webhook: %w", errors.Unwrap(err)) // err is a *url.Error
	}
	_ = resp.Body.Close()
	if resp.StatusCode == http.StatusGone {
		return ErrGone
	}
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("webhook: the receiver answered with status %d", resp.StatusCode)
	}
	return nil
}

func (s *Sender) sign(id, timestamp string, body []byte) string {
	var all []string
	for _, key := range s.keys {
		mac := hmac.New(sha256.New, key)
		fmt.Fprintf(mac, "%s.%s.%s", id, timestamp, body)
		all = append(all, "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return strings.Join(all, " ")
}
