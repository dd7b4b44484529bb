package batch

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func withPipe(t *testing.T, test func(t *testing.T, c *Conn, peer net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		ours, peer := net.Pipe()
		defer peer.Close()
		c := &Conn{Conn: ours}
		c.Start()
		test(t, c, peer)
	})
}

func TestAllBytesArriveInOrder(t *testing.T) {
	withPipe(t, func(t *testing.T, c *Conn, peer net.Conn) {
		want := make([]byte, 1<<20)
		rand.Read(want)
		go func() {
			for rest, n := want, 1; len(rest) > 0; rest, n = rest[n:], min(len(rest)-n, n*3%100003) {
				if _, err := c.Write(rest[:n]); err != nil {
					t.Error(err)
				}
			}
			_ = c.SetWriteDeadline(time.Now()) // as crypto/tls does before it closes
			c.Close()
		}()
		if got, err := io.ReadAll(peer); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%d of %d bytes, %v", len(got), len(want), err)
		}
	})
}

func TestWritesAreJoinedWithoutDelay(t *testing.T) {
	withPipe(t, func(t *testing.T, c *Conn, peer net.Conn) {
		began, buf := time.Now(), make([]byte, 8)
		for _, s := range []string{"a", "b", "c"} {
			_, _ = io.WriteString(c, s)
			synctest.Wait()
		}
		for _, want := range []string{"a", "bc"} {
			if n, _ := peer.Read(buf); string(buf[:n]) != want || time.Since(began) != 0 {
				t.Errorf("%q after %v, want %q at once", buf[:n], time.Since(began), want)
			}
		}
	})
}

func TestPeerThatDoesNotRead(t *testing.T) {
	for want, end := range map[error]func(c, peer net.Conn) error{
		os.ErrDeadlineExceeded: func(c, _ net.Conn) error { return c.SetDeadline(time.Now().Add(time.Minute)) },
		net.ErrClosed:          func(c, _ net.Conn) error { return c.Close() },
		io.ErrClosedPipe:       func(_, peer net.Conn) error { return peer.Close() },
	} {
		withPipe(t, func(t *testing.T, c *Conn, peer net.Conn) {
			time.AfterFunc(time.Second, func() { _ = end(c, peer) })
			if n, err := c.Write(make([]byte, 1<<20)); n > 2*size || !errors.Is(err, want) {
				t.Errorf("%d bytes taken, %v; want %v", n, err, want)
			}
			c.Close()
			if _, err := peer.Write([]byte{0}); !errors.Is(err, io.ErrClosedPipe) {
				t.Errorf("the connection is not closed: %v", err)
			}
		})
	}
}
