package export

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/writ-dev/writ/authority/webhook"
)

// hook sends each batch as one message.
type hook struct {
	sender    *webhook.Sender
	transport *http.Transport
}

func newHook(s Settings, cfg *tls.Config) (*hook, error) {
	sender, err := webhook.New(s.Webhook, s.Secret)
	if err != nil {
		return nil, err
	}
	dialer := webhook.Dialer(s.Private) // a proxy would hide the address
	t := &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: cfg, TLSHandshakeTimeout: timeout, IdleConnTimeout: time.Minute, MaxResponseHeaderBytes: 64 << 10,
	}
	sender.SetTransport(t)
	return &hook{sender, t}, nil
}

func (h *hook) send(ctx context.Context, lines []line) error {
	if len(lines) == 0 {
		return nil
	}
	id, events := sha256.New(), make([]json.RawMessage, len(lines))
	for i, l := range lines {
		events[i] = l.json
		id.Write(l.json)
	}
	return h.sender.Send(ctx, fmt.Sprintf("msg_%.16x", id.Sum(nil)), &webhook.Message{
		Type: "ocsf.events", Timestamp: time.UnixMilli(lines[0].time).UTC(), Text: fmt.Sprintf("Events from Writ: %d", len(lines)), Data: events,
	})
}

func (h *hook) close() { h.transport.CloseIdleConnections() }
