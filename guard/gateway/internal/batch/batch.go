// Package batch joins the small writes to a connection into few system calls.
//
// net/http sends each frame of HTTP/2 by itself: the header of an answer, its body, its end. Those
// system calls took a quarter of a proxy's processor time.
package batch

import (
	"net"
	"os"
	"runtime"
	"sync"
	"time"
)

const (
	// size is the most bytes that wait. As many again can be on their way.
	size = 32 << 10
	// linger is how long a closed connection tries to send the bytes that wait.
	linger = 5 * time.Second
)

var buffers = sync.Pool{New: func() any { return new([size]byte) }}

// Conn passes all calls on until Start. From then on Write returns when it has copied the bytes,
// as with a socket's own buffer, and a later Write reports a failure to send them. No timer holds
// bytes back: they leave as soon as the goroutines that are ready have had a turn.
type Conn struct {
	net.Conn

	writing sync.Mutex // keeps the bytes of one Write together

	mu       sync.Mutex
	changed  sync.Cond // wakes a Write that waits for room
	started  bool
	waiting  []byte // nil, or from buffers
	sending  bool   // a goroutine runs send
	deadline time.Time
	closed   bool
	err      error
}

// Start turns batching on. Further calls do nothing.
func (c *Conn) Start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.started = true
}

func (c *Conn) Write(b []byte) (n int, err error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.mu.Lock()
	if !c.started {
		c.mu.Unlock()
		return c.Conn.Write(b)
	}
	defer c.mu.Unlock()
	if !c.batching() { // no direct write is under way now
		c.changed.L, c.err = &c.mu, c.Conn.SetWriteDeadline(time.Time{})
	}
	for n < len(b) {
		switch {
		case c.closed:
			return n, net.ErrClosed
		case c.err != nil:
			return n, c.err
		case !c.deadline.IsZero() && time.Until(c.deadline) <= 0:
			return n, os.ErrDeadlineExceeded
		case len(c.waiting) == size:
			c.wait()
			continue
		case c.waiting == nil:
			c.waiting = buffers.Get().(*[size]byte)[:0]
		}
		fits := min(len(b)-n, size-len(c.waiting))
		c.waiting, n = append(c.waiting, b[n:n+fits]...), n+fits
		if !c.sending {
			c.sending = true
			go c.send()
		}
	}
	return n, nil
}

// batching reports whether a Write has come since Start. It needs mu.
func (c *Conn) batching() bool { return c.changed.L != nil }

// wait returns after a change, or at the deadline. It needs mu.
func (c *Conn) wait() {
	if !c.deadline.IsZero() {
		defer time.AfterFunc(time.Until(c.deadline), func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.changed.Signal()
		}).Stop()
	}
	c.changed.Wait()
}

func (c *Conn) send() {
	runtime.Gosched() // lets the writer add its next frames
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.waiting != nil && c.err == nil {
		b := c.waiting
		c.waiting = nil
		c.changed.Signal()
		c.mu.Unlock()
		_, err := c.Conn.Write(b)
		buffers.Put((*[size]byte)(b[:size]))
		c.mu.Lock()
		c.err = err
	}
	c.sending = false
	c.changed.Signal()
	if c.closed {
		_ = c.Conn.Close()
	}
}

// SetWriteDeadline limits the wait of Write. It does not drop bytes that Write has accepted.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.deadline = t; !c.batching() {
		return c.Conn.SetWriteDeadline(t)
	}
	c.changed.Signal()
	return nil
}

// SetDeadline sets both deadlines.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// Close returns at once. Bytes that wait get 5 s to leave.
func (c *Conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	if c.closed = true; !c.sending {
		return c.Conn.Close()
	}
	c.changed.Signal()
	_ = c.SetReadDeadline(time.Unix(1, 0)) // wakes a Read
	return c.Conn.SetWriteDeadline(time.Now().Add(linger))
}

// Listener accepts connections of the type *Conn.
type Listener struct{ net.Listener }

// Accept returns a connection that has not been started.
func (l Listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &Conn{Conn: c}, nil
}
