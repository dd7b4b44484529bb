package meter

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// Call meters one call. It implements verify.Meter. It does nothing for a token without
// max-units. Set the exported fields, call Request, let the verifier use it, and then call Send
// and Answer. Always call End.
type Call struct {
	Units *Units
	Cost  *Cost        // of the route; nil if it states none
	Log   *slog.Logger // for calls that cost more than their bound

	request  *http.Request
	bound    *bound
	reserved []reservation
	sent     atomic.Bool
	once     sync.Once
}

type reservation struct {
	unit   string
	most   uint64
	used   uint64 // once it is settled
	price  Price
	settle func(used uint64)
}

// Request sets the call. If the cost depends on its body, the guard must read that body into
// memory before Most, which replaces it by the body to send.
func (c *Call) Request(r *http.Request) { c.request = r }

// Most returns the highest cost of the call in a unit. Its errors may be shown to the caller.
func (c *Call) Most(unit string) (uint64, error) {
	switch {
	case c.Units.None:
		return 0, nil
	case c.Units.Prices[unit] == nil:
		return 0, fmt.Errorf("the upstream's description does not list %s under units", unit)
	case c.Cost == nil:
		return 0, errors.New("the description states no cost for this route")
	case strings.Contains(strings.ToLower(strings.Join(c.request.Header["Upgrade"], ",")), "websocket"):
		return 0, errors.New("the gateway does not read the messages of a WebSocket")
	case c.Cost.Free:
		return 0, nil
	case c.Cost.Each != nil:
		if n, ok := c.Cost.Each[unit]; ok {
			return n, nil
		}
		return 0, fmt.Errorf("the description states no cost in %s for this route", unit)
	case c.bound == nil:
		if err := c.read(); err != nil {
			return 0, err
		}
	}
	p, err := c.Units.price(unit, c.bound.model)
	return p.dearest().of(c.bound.tokens), err
}

// read bounds the request, and replaces its body.
func (c *Call) read() error {
	r := c.request
	if r.ContentLength <= 0 {
		return errObject
	}
	body := make([]byte, r.ContentLength)
	if _, err := io.ReadFull(r.Body, body); err != nil {
		return errObject
	}
	b, err := c.Cost.bound(body)
	if err != nil {
		return err
	}
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(b.body)), int64(len(b.body))
	c.bound, b.body = b, nil
	return nil
}

// Reserved records a reservation, which the answer or End settles.
func (c *Call) Reserved(unit string, settle func(used uint64)) {
	r := reservation{unit: unit, settle: settle}
	r.most, _ = c.Most(unit) // it has succeeded before
	if c.bound != nil {
		r.price, _ = c.Units.price(unit, c.bound.model)
	}
	c.reserved = append(c.reserved, r)
}

// Send returns the request to give to an http.Transport. The call costs nothing until it has a
// connection to the upstream.
func (c *Call) Send(out *http.Request) *http.Request {
	if len(c.reserved) == 0 {
		return out
	}
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { c.sent.Store(true) }}
	return out.WithContext(httptrace.WithClientTrace(out.Context(), trace))
}

// Answer makes the body of the upstream's answer settle the call as it is read. The body must not
// be compressed. The call is settled before the reader gets the end of the answer, so that the
// caller's next call finds the unused units.
func (c *Call) Answer(res *http.Response) {
	c.sent.Store(true)
	switch {
	case len(c.reserved) == 0:
	case slices.Contains(c.Cost.Unbilled, res.StatusCode):
		c.settle(false, nil)
	case len(c.Cost.Usage.At) > 0:
		a := newAnswer(c.Cost, res.Body, func(t tokens) { c.settle(true, &t) })
		media, _, _ := mime.ParseMediaType(res.Header.Get("Content-Type"))
		a.events = media == "text/event-stream"
		if a.hiding = a.events && c.bound.asked && c.Cost.Stream.Content != ""; a.hiding {
			res.ContentLength = -1
			res.Header.Del("Content-Length")
		}
		res.Body = a
	}
}

// End settles a call whose answer stated no usage. If it was sent, it costs its reservation.
func (c *Call) End() { c.settle(c.sent.Load(), nil) }

// Counts reports whether the call spends from a budget of units.
func (c *Call) Counts() bool { return len(c.reserved) > 0 }

// Spent ends the call, and returns its cost in the token's first unit.
func (c *Call) Spent() (unit string, cost uint64) {
	if c.End(); !c.Counts() {
		return "", 0
	}
	return c.reserved[0].unit, c.reserved[0].used
}

// settle settles the reservations once. t is nil if the usage is unknown.
func (c *Call) settle(billed bool, t *tokens) {
	c.once.Do(func() {
		for i, r := range c.reserved {
			used := r.most
			if !billed {
				used = 0
			} else if t != nil {
				used = r.price.of(*t)
			}
			if used > r.most {
				c.Log.Warn("a call cost more than its bound: correct the cost in the upstream's description",
					"model", c.bound.model, "unit", r.unit, "bound", r.most, "cost", used)
			}
			c.reserved[i].used = used
			r.settle(used)
		}
	})
}
