package export

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

const (
	// Syslog has no acknowledgements. An event counts as delivered if its connection lives this much longer.
	syslogSettle = 30 * time.Second
	logAudit     = 13 // the facility
)

// syslog sends messages of RFC 5424 over TLS (RFC 5425).
type syslog struct {
	address, node string
	tls           *tls.Config

	conn   net.Conn
	broken chan error // gets the reason when conn ends
}

func (s *syslog) send(ctx context.Context, lines []line) (err error) {
	select {
	case err = <-s.broken:
	default:
		if len(lines) > 0 {
			err = s.write(ctx, lines)
		}
	}
	if err != nil {
		s.close()
	}
	return err
}

func (s *syslog) write(ctx context.Context, lines []line) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if s.conn == nil {
		if err := s.dial(ctx); err != nil {
			return err
		}
	}
	var b []byte
	for _, l := range lines {
		severity := 7 - l.severity // informational, notice, warning, error
		head := fmt.Sprintf("<%d>1 %s %s writ - %d - ", logAudit*8+severity, time.UnixMilli(l.time).UTC().Format("2006-01-02T15:04:05.000Z"), s.node, l.class)
		b = fmt.Appendf(b, "%d %s%s", len(head)+len(l.json), head, l.json)
	}
	conn := s.conn
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	_, err := conn.Write(b)
	return err
}

func (s *syslog) dial(ctx context.Context) error {
	dialer := tls.Dialer{Config: s.tls, NetDialer: &net.Dialer{KeepAlive: 5 * time.Second, Control: limitUnacknowledged}}
	conn, err := dialer.DialContext(ctx, "tcp", s.address)
	if err != nil {
		return err
	}
	broken := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, io.LimitReader(conn, 1)) // a syslog server sends nothing
		broken <- cmp.Or(err, errors.New("the syslog server has ended the connection"))
	}()
	s.conn, s.broken = conn, broken
	return nil
}

func (s *syslog) close() {
	if s.conn != nil {
		_ = s.conn.Close()
		s.conn, s.broken = nil, nil
	}
}
