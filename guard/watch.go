package guard

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// watch checks a call's token at intervals while the call runs.
type watch struct {
	caller rechecker
	ctx    callContext
	every  time.Duration
	writer http.ResponseWriter // its connection ends with the token; may be nil
	ended  atomic.Bool         // the token is revoked or has expired

	mu    sync.Mutex // guards the fields below, and the use of writer
	timer *time.Timer
	conn  net.Conn // hijacked through a gate; may be nil
	done  bool
}

// rechecker returns an error once the caller's token does not allow the call any more.
type rechecker interface {
	Recheck(ctx context.Context) error
}

func (w *watch) start(ctx context.Context, caller rechecker, every time.Duration, writer http.ResponseWriter) context.Context {
	w.caller, w.every, w.writer = caller, every, writer
	w.ctx.Context = ctx
	if every <= 0 {
		w.ctx.end(ErrNoGrant)
		return &w.ctx
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(every, w.look)
	return &w.ctx
}

func (w *watch) look() {
	var end error
	if !w.ended.Load() {
		end = w.caller.Recheck(&w.ctx)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.done {
		return
	}
	if end != nil {
		w.ended.Store(true)
		defer w.ctx.end(end) // last: a handler that sees it reads and writes no more
	}
	if w.ended.Load() {
		if w.writer == nil {
			return
		}
		// Deadlines wake a handler that waits for the connection. The handler may have set a
		// later one in the meantime, so they are set again until it returns.
		c, past := http.NewResponseController(w.writer), time.Unix(1, 0)
		_ = c.SetReadDeadline(past)
		_ = c.SetWriteDeadline(past)
		if w.conn != nil {
			_ = w.conn.Close() // the handler can set deadlines on it without a gate
		}
	}
	w.timer.Reset(w.every)
}

func (w *watch) stop() {
	w.mu.Lock()
	w.done = true
	if w.timer != nil {
		w.timer.Stop()
	}
	w.mu.Unlock()
	w.ctx.end(context.Canceled)
}

// callContext is context.WithCancelCause and the value of the Grant, in the memory of the call.
// It allocates, and registers with its parent, only when the handler uses it for more than
// FromContext.
type callContext struct {
	context.Context
	grant *Grant // may be nil

	mu     sync.Mutex
	child  context.Context
	cancel context.CancelCauseFunc
	cause  error // of the first call of end
}

func (c *callContext) Done() <-chan struct{} { return c.use().Done() }
func (c *callContext) Err() error            { return c.use().Err() }

func (c *callContext) Value(key any) any {
	if key == (contextKey{}) && c.grant != nil {
		return c.grant
	}
	return c.use().Value(key) // package context finds the cause this way
}

// String keeps fmt from reading the fields.
func (c *callContext) String() string { return "guard.callContext" }

func (c *callContext) use() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.child != nil:
	case c.cause == nil:
		c.child, c.cancel = context.WithCancelCause(c.Context)
	default: // the parent may have ended since, for another cause
		c.child, c.cancel = context.WithCancelCause(context.WithoutCancel(c.Context))
		c.cancel(c.cause)
	}
	return c.child
}

func (c *callContext) end(cause error) {
	c.mu.Lock()
	if c.cause == nil {
		c.cause = cause
	}
	cancel := c.cancel
	c.mu.Unlock()
	if cancel != nil {
		cancel(cause)
	}
}

// gate passes on a handler's reads and writes until the call's token ends. A deadline alone
// would not stop a handler that sets later ones, and a middleware may hide the connection.
type gate struct {
	http.ResponseWriter
	body  io.ReadCloser
	watch *watch
}

var errEnded = errors.New("guard: the call's token has ended")

func (g *gate) Write(b []byte) (int, error) { return g.pass(b, g.ResponseWriter.Write) }

func (g *gate) Read(b []byte) (int, error) { return g.pass(b, g.body.Read) }

func (g *gate) pass(b []byte, do func([]byte) (int, error)) (n int, err error) {
	if !g.watch.ended.Load() {
		n, err = do(b)
	}
	if g.watch.ended.Load() { // perhaps while this waited
		return 0, errEnded
	}
	return n, err
}

// WriteHeader sends no header after the token has ended.
func (g *gate) WriteHeader(status int) {
	if !g.watch.ended.Load() {
		g.ResponseWriter.WriteHeader(status)
	}
}

func (g *gate) Close() error { return g.body.Close() }

// maxAtOnce is how much ReadFrom passes on before it looks at the token again, in bytes.
const maxAtOnce = 4 << 20

// ReadFrom implements io.ReaderFrom, with which net/http sends a file without copying it.
func (g *gate) ReadFrom(r io.Reader) (n int64, err error) {
	limit, ok := r.(*io.LimitedReader) // the system sends a file within one of these, not within two
	if !ok {
		limit = &io.LimitedReader{R: r, N: math.MaxInt64}
	}
	if !isRegular(limit.R) { // a slow source could take hours for one part
		return io.Copy(struct{ io.Writer }{g}, r)
	}
	for limit.N > 0 && err == nil {
		if g.watch.ended.Load() {
			return n, errEnded
		}
		part := io.LimitedReader{R: limit.R, N: min(limit.N, maxAtOnce)}
		var done int64
		done, err = io.Copy(g.ResponseWriter, &part)
		if n, limit.N = n+done, limit.N-done; part.N > 0 {
			break // the end of r
		}
	}
	return n, err
}

func isRegular(r io.Reader) bool {
	f, ok := r.(fs.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular()
}

// control is for the methods that http.ResponseController calls.
func (g *gate) control(do func(*http.ResponseController) error) error {
	if g.watch.ended.Load() {
		return errEnded
	}
	return do(http.NewResponseController(g.ResponseWriter))
}

// Flush implements http.Flusher.
func (g *gate) Flush() { _ = g.FlushError() }

// FlushError is Flush for http.ResponseController.
func (g *gate) FlushError() error { return g.control((*http.ResponseController).Flush) }

// SetReadDeadline is for http.ResponseController.
func (g *gate) SetReadDeadline(t time.Time) error {
	return g.control(func(c *http.ResponseController) error { return c.SetReadDeadline(t) })
}

// SetWriteDeadline is for http.ResponseController.
func (g *gate) SetWriteDeadline(t time.Time) error {
	return g.control(func(c *http.ResponseController) error { return c.SetWriteDeadline(t) })
}

// Hijack implements http.Hijacker.
func (g *gate) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, rw, err := http.NewResponseController(g.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	h := &hijacked{Conn: conn}
	ended := h.watch.start(context.WithoutCancel(&g.watch.ctx), g.watch.caller, g.watch.every, nil)
	context.AfterFunc(ended, func() { conn.Close() })
	g.watch.mu.Lock()
	defer g.watch.mu.Unlock()
	g.watch.conn = conn
	return h, rw, nil
}

// hijacked is a connection with a watch of its own, since it may outlive its handler.
type hijacked struct {
	net.Conn
	watch watch
}

func (h *hijacked) Close() error {
	defer h.watch.stop()
	return h.Conn.Close()
}

// CloseWrite is for proxies that pass on the end of one direction.
func (h *hijacked) CloseWrite() error {
	if c, ok := h.Conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Unwrap is for http.ResponseController.
func (g *gate) Unwrap() http.ResponseWriter { return g.ResponseWriter }
