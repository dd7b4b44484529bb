package export

import (
	"cmp"
	"syscall"

	"golang.org/x/sys/unix"
)

// limitUnacknowledged makes a connection to a vanished server fail before its events count as
// delivered. By default, TCP tries for 15 minutes.
func limitUnacknowledged(_, _ string, c syscall.RawConn) (err error) {
	failed := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(syslogSettle.Milliseconds()*2/3))
	})
	return cmp.Or(failed, err)
}
