package server

import (
	"context"
	"crypto/tls"
	"runtime"
	"sync"
	"time"

	"github.com/writ-dev/writ/internal/share"
)

// handshakes limits concurrent TLS handshakes. Each takes half a millisecond of CPU
// time. When another node fails, thousands of feeds reconnect at once. Without a limit,
// pongs for connected replicas would wait behind all of these handshakes, and the
// replicas would go stale. One address can use at most half of the limit.
type handshakes struct {
	cfg  *tls.Config
	room *room
}

// handshakesAtATime returns a limit that keeps every CPU busy while clients read.
func handshakesAtATime() int { return 2 * runtime.GOMAXPROCS(0) }

// limitHandshakes limits the concurrent handshakes of a TLS configuration to n.
func limitHandshakes(cfg *tls.Config, n int) *tls.Config {
	if len(cfg.NextProtos) == 0 { // net/http adds these to its own configuration only
		cfg.NextProtos = []string{"h2", "http/1.1"}
	}
	h := &handshakes{cfg: cfg.Clone(), room: newRoom(n, max(1, n/2), false)}
	cfg.GetConfigForClient = h.enter
	return cfg
}

// handshakeMost is how long one handshake can hold its place. A client that receives a
// HelloRetryRequest (RFC 8446 section 4.1.4) can block the server in the middle of the
// handshake. A few such clients would otherwise keep everyone else out.
const handshakeMost = 20 * time.Millisecond

// enter waits for a place after the ClientHello, so that a silent client takes none.
// The place is released when the server has sent its part, the handshake has ended, or
// handshakeMost has passed. The rest of the handshake costs little.
func (h *handshakes) enter(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	ctx := hello.Context()
	end, ok := h.room.enter(ctx, stranger(share.IP(hello.Conn.RemoteAddr())), 1)
	if !ok {
		return nil, ctx.Err()
	}
	leave := sync.OnceFunc(end)
	context.AfterFunc(ctx, leave)
	time.AfterFunc(handshakeMost, leave)
	cfg := h.cfg
	if cfg.GetConfigForClient != nil {
		own, err := cfg.GetConfigForClient(hello)
		if err != nil {
			leave()
			return nil, err
		}
		if own != nil {
			cfg = own
		}
	}
	verify := cfg.VerifyConnection
	cfg = cfg.Clone()
	cfg.VerifyConnection = func(state tls.ConnectionState) error {
		leave()
		if verify != nil {
			return verify(state)
		}
		return nil
	}
	return cfg, nil
}
