package guard_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/guardtest"
)

func send(h http.Handler, method, target string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, nil)
	for i := 0; i < len(headers); i += 2 {
		r.Header[headers[i]] = append(r.Header[headers[i]], headers[i+1]) // without canonical form
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// RequireRequest refuses a token without a request caveat. A token that is split over two
// headers is malformed on every route.
func TestSplitToken(t *testing.T) {
	a := guardtest.For(t)
	g := newGuard(t, a)
	g.HandleFunc("GET /pay", guard.Route{Action: "read", Resource: "pay", RequireRequest: true}, func(http.ResponseWriter, *http.Request) {})
	g.HandleFunc("GET /free", guard.Route{Action: "read", Resource: "free"}, func(http.ResponseWriter, *http.Request) {})
	h := build(t, g)
	token := a.Token(t)
	raw := token.Bytes()
	text := func(b []byte) string { return capability.TextPrefix + base64.RawURLEncoding.EncodeToString(b) }
	if w := send(h, "GET", "/pay", "Authorization", "Bearer "+token.Text()); w.Code != 403 || !strings.Contains(w.Body.String(), "request_mismatch") {
		t.Errorf("without a request caveat: %d %s", w.Code, w.Body)
	}
	for _, path := range []string{"/pay", "/free"} {
		w := send(h, "GET", path, "Authorization", "Bearer "+text(raw[:len(raw)/2]), "Writ-Discharges", text(raw[len(raw)/2:]))
		if w.Code != 401 || !strings.Contains(w.Body.String(), "malformed") {
			t.Errorf("%s with a token in two halves: %d %s", path, w.Code, w.Body)
		}
	}
}

// A captured call is served only once, without any option.
func TestCapturedCall(t *testing.T) {
	a := guardtest.For(t)
	g := newGuard(t, a)
	g.HandleFunc("POST /pay", guard.Route{Action: "pay", Resource: "pay", RequireRequest: true}, func(http.ResponseWriter, *http.Request) {})
	h := build(t, g)
	r := httptest.NewRequest("POST", "http://example.com/pay", nil)
	bound, err := new(caveats.Binder).Bind(r, a.Token(t))
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []int{200, 401, 401} {
		if w := send(h, "POST", "/pay", "Authorization", "Bearer "+bound.Text(), "Writ-Nonce", r.Header.Get("Writ-Nonce")); w.Code != want {
			t.Errorf("time %d: %d %s, want %d", i, w.Code, w.Body, want)
		}
	}
}

// The log has the caller and the call, also for refusals. It does not name tokens that
// are not genuine.
func TestAccessLog(t *testing.T) {
	a := guardtest.For(t)
	j := new(journal)
	g := newGuard(t, a, guard.Logger(j.logger()))
	g.HandleFunc("GET /files/{path...}", guard.Route{Action: "read", Resource: "files/{path...}", Query: map[string]capability.Kind{"n": capability.KindNumber}},
		func(http.ResponseWriter, *http.Request) {})
	h := build(t, g)
	token := a.Token(t, "resource files/q3")
	in, err := token.Inspect()
	if err != nil {
		t.Fatal(err)
	}
	whose := []string{`"subject":"agent-42"`, `"token":"` + in.Identifier.ID.String() + `"`, `"branch":"` + token.Branch().String() + `"`, `"action":"read"`}
	forged := token.Bytes()
	forged[len(forged)-1] ^= 1
	for _, c := range []struct {
		target, token string
		want, without []string
	}{
		{"/files/q3", token.Text(), append([]string{"capability used", `"resource":"files/q3"`}, whose...), nil},
		{"/files/q4", token.Text(), append([]string{"capability refused", `"code":"resource_denied"`, `"reference":"`, `"resource":"files/q4"`}, whose...), nil},
		{"/files/q4", capability.TextPrefix + base64.RawURLEncoding.EncodeToString(forged), []string{`"code":"bad_signature"`}, []string{"agent-42"}},
		{"/files/q3?page=2", token.Text(), []string{"the query parameter page, which the route does not map"}, nil},
		{"/files/q3?n=x", token.Text(), []string{"the query parameter n is not of its type"}, nil},
		{"/files/" + token.Text(), token.Text(), []string{`"resource":"files/(token redacted)"`}, nil},
		{"/files/q3?" + strings.Replace(token.Text(), "_", "%5F", 1), token.Text(), []string{"the query parameter (token redacted)"}, nil},
	} {
		before := len(j.String())
		send(h, "GET", c.target, "Authorization", "Bearer "+c.token)
		line := j.String()[before:]
		for _, want := range c.want {
			if !strings.Contains(line, want) {
				t.Errorf("%s: no %s in %s", c.target, want, line)
			}
		}
		for _, without := range append(c.without, c.token) {
			if strings.Contains(line, without) {
				t.Errorf("%s: %s in %s", c.target, without, line)
			}
		}
	}
}

// Strangers can write only a bounded number of log lines, and these do not hide
// refusals of genuine tokens.
func TestRefusalsInTheLogAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := guardtest.For(t)
		j := new(journal)
		g := newGuard(t, a, guard.Logger(j.logger()))
		g.HandleFunc("GET /files/{path...}", readFiles, func(http.ResponseWriter, *http.Request) {})
		h := build(t, g)
		for range guard.LogBurst + 500 {
			send(h, "GET", "/files/q3")
		}
		if n := strings.Count(j.String(), "\n"); n != guard.LogBurst {
			t.Errorf("%d lines, want %d", n, guard.LogBurst)
		}
		send(h, "GET", "/files/q3", "Authorization", "Bearer "+a.Token(t, "action write").Text())
		if !strings.Contains(j.String(), "action_denied") {
			t.Error("the refusal of a genuine token is not logged")
		}
		<-time.After(guard.LogEvery) // the synctest bubble's clock
		send(h, "GET", "/files/q3")
		if !strings.Contains(j.String(), `"unlogged":500`) {
			t.Error("nothing says how many were not logged")
		}
	})
}

// aborts expects that a call ends its connection, so that the caller gets no whole answer.
func aborts(t *testing.T, call func()) {
	t.Helper()
	defer func() {
		if p := recover(); p != http.ErrAbortHandler {
			t.Errorf("the connection does not end: %v", p)
		}
	}()
	call()
}

// A long call ends when its token is revoked, if its handler waits for the context.
func TestLongCallEndsWithTheToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := guardtest.For(t)
		token := a.Token(t)
		g := newGuard(t, a)
		g.HandleFunc("GET /events", guard.Route{Action: "read", Resource: "events"}, func(_ http.ResponseWriter, r *http.Request) {
			<-time.After(time.Minute)
			if err := r.Context().Err(); err != nil {
				t.Errorf("ended early: %v", context.Cause(r.Context()))
			}
			a.RevokeBranch(t, token)
			start := time.Now()
			<-r.Context().Done()
			if d := time.Since(start); d > guard.DefaultRecheck || !errors.Is(context.Cause(r.Context()), capability.CodeRevoked) {
				t.Errorf("ended after %v by %v", d, context.Cause(r.Context()))
			}
		})
		var took time.Duration
		g.HandleFunc("GET /bound", guard.Route{Action: "read", Resource: "bound", RequireRequest: true}, func(_ http.ResponseWriter, r *http.Request) {
			start := time.Now()
			<-r.Context().Done()
			if took = time.Since(start); !errors.Is(context.Cause(r.Context()), capability.CodeExpired) {
				t.Errorf("a bound call ended by %v", context.Cause(r.Context()))
			}
		})
		g.HandleFunc("GET /search", guard.Route{Cover: func(*http.Request) ([]guard.Permission, error) {
			return []guard.Permission{{Action: "admin", Resource: "files/**"}, {Action: "read", Resource: "files/**"}}, nil
		}}, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		h := build(t, g)
		// call makes a call whose token ends before the handler returns.
		call := func(target string, header ...string) {
			aborts(t, func() { send(h, "GET", target, header...) })
		}
		call("/events", "Authorization", "Bearer "+token.Text())
		part := a.Token(t, "when action admin "+caveats.TimeBefore(time.Now().Add(time.Minute)))
		call("/search", "Authorization", "Bearer "+part.Text())
		// The time in a request caveat is for the beginning. A time-before ends the call: a holder
		// could go on for longer by adding a request caveat.
		for _, c := range []struct {
			conditions []string
			want       time.Duration
		}{{[]string{caveats.TimeBefore(time.Now().Add(2 * time.Minute))}, 2 * time.Minute}, {nil, 5 * time.Minute}} {
			r := httptest.NewRequest("GET", "http://example.com/bound", nil)
			bound, err := new(caveats.Binder).Bind(r, a.Token(t, c.conditions...))
			if err != nil {
				t.Fatal(err)
			}
			call("/bound", "Authorization", "Bearer "+bound.Text(), "Writ-Nonce", r.Header.Get("Writ-Nonce"))
			if took < c.want-guard.DefaultRecheck || took > c.want+guard.DefaultRecheck {
				t.Errorf("%q: ended after %v, want %v", c.conditions, took, c.want)
			}
		}
	})
}

// A long call also ends if its handler waits for the rest of a body.
func TestConnectionEndsWithTheToken(t *testing.T) {
	a := guardtest.For(t)
	token := a.Token(t)
	read := make(chan error, 1)
	g := newGuard(t, a)
	g.HandleFunc("POST /upload", guard.Route{Action: "write", Resource: "upload"}, func(_ http.ResponseWriter, r *http.Request) {
		a.RevokeBranch(t, token)
		_, err := io.Copy(io.Discard, r.Body)
		read <- err
	})
	s := serve(t, build(t, g))
	body, end := io.Pipe()
	defer end.Close()
	r, err := http.NewRequestWithContext(t.Context(), "POST", s.URL+"/upload", body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token.Text())
	go func() {
		if resp, err := http.DefaultClient.Do(r); err == nil {
			resp.Body.Close()
		}
	}()
	if err := <-read; err == nil {
		t.Error("the body ended by itself")
	}
}

// plain is the ResponseWriter of a typical logging middleware: it hides the connection.
type plain struct{ http.ResponseWriter }

func (p plain) Flush() { p.ResponseWriter.(http.Flusher).Flush() }

func (p plain) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return p.ResponseWriter.(http.Hijacker).Hijack()
}

// A call also ends with its token if a middleware hides the connection, for every
// handler.
func TestCallEndsBehindMiddleware(t *testing.T) {
	for name, handler := range map[string]func(http.ResponseWriter, *http.Request) error{
		"writes": func(w http.ResponseWriter, _ *http.Request) error {
			for tick := newTicks(); tick.wait(); {
				if _, err := io.WriteString(w, "data"); err != nil {
					return err
				}
				w.(http.Flusher).Flush()
			}
			return nil
		},
		"writes with deadlines of its own": func(w http.ResponseWriter, _ *http.Request) error {
			c := http.NewResponseController(w)
			for tick := newTicks(); tick.wait(); {
				_ = c.SetWriteDeadline(time.Now().Add(time.Minute))
				if _, err := io.WriteString(w, "data"); err != nil {
					return err
				}
				if err := c.Flush(); err != nil {
					return err
				}
			}
			return nil
		},
		"reads": func(_ http.ResponseWriter, r *http.Request) error {
			_, err := io.Copy(io.Discard, r.Body)
			return err
		},
		"hijacks": func(w http.ResponseWriter, _ *http.Request) error {
			conn, _, err := w.(http.Hijacker).Hijack()
			if err != nil {
				t.Error(err)
				return err
			}
			defer conn.Close()
			for range 5000 { // 830 ticks, chunked
				_ = conn.SetDeadline(time.Now().Add(time.Minute))
				if _, err := conn.Read(make([]byte, 1)); err != nil {
					return err
				}
			}
			return nil
		},
	} {
		for _, hidden := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, hidden %v", name, hidden), func(t *testing.T) {
				t.Parallel()
				a := guardtest.For(t)
				token, ended := a.Token(t), make(chan error, 1)
				g := newGuard(t, a)
				g.HandleFunc("POST /call", guard.Route{Action: "write", Resource: "call"}, func(w http.ResponseWriter, r *http.Request) {
					a.RevokeBranch(t, token)
					ended <- handler(w, r)
				})
				h := build(t, g)
				s := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if hidden {
						w = plain{w}
					}
					h.ServeHTTP(w, r)
				}))
				var body io.Reader
				if !strings.HasPrefix(name, "writes") {
					body = newTicks()
				}
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				r, err := http.NewRequestWithContext(ctx, "POST", s.URL+"/call", body)
				if err != nil {
					t.Fatal(err)
				}
				r.Header.Set("Authorization", "Bearer "+token.Text())
				whole := make(chan bool, 1)
				go func() {
					resp, err := http.DefaultClient.Do(r)
					if err == nil {
						_, err = io.Copy(io.Discard, resp.Body)
						resp.Body.Close()
					}
					whole <- err == nil
				}()
				if err := <-ended; err == nil {
					t.Error("the handler went on to the end")
				}
				if body != nil {
					cancel() // otherwise the server waits for the rest of the body
				}
				if <-whole {
					t.Error("the caller takes a part of the answer for the whole")
				}
			})
		}
	}
}

// An answer that begins before the token's end, or is headers alone, does not reach the
// caller as a whole one after it, behind a middleware either.
func TestNoWholeAnswerAfterTheToken(t *testing.T) {
	for name, answer := range map[string]struct{ before, after func(http.ResponseWriter) }{
		"half a body":     {before: func(w http.ResponseWriter) { _, _ = io.WriteString(w, "half") }},
		"an empty answer": {},
		"headers alone":   {after: func(w http.ResponseWriter) { w.WriteHeader(http.StatusNoContent) }},
	} {
		for _, hidden := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, hidden %v", name, hidden), func(t *testing.T) {
				t.Parallel()
				a := guardtest.For(t)
				token := a.Token(t)
				g := newGuard(t, a)
				g.HandleFunc("GET /call", guard.Route{Action: "read", Resource: "call"}, func(w http.ResponseWriter, r *http.Request) {
					if answer.before != nil {
						answer.before(w)
					}
					a.RevokeBranch(t, token)
					<-r.Context().Done()
					w.Header().Set("X-Answer", "secret")
					if answer.after != nil {
						answer.after(w)
					}
				})
				h := build(t, g)
				s := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if hidden {
						w = plain{w}
					}
					h.ServeHTTP(w, r)
				}))
				r, err := http.NewRequestWithContext(t.Context(), "GET", s.URL+"/call", nil)
				if err != nil {
					t.Fatal(err)
				}
				r.Header.Set("Authorization", "Bearer "+token.Text())
				resp, err := http.DefaultClient.Do(r)
				if err == nil {
					_, err = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
				}
				if err == nil {
					t.Errorf("%d, %q", resp.StatusCode, resp.Header.Get("X-Answer"))
				}
			})
		}
	}
}

// checked reports each check of a caller.
type checked struct {
	guard.Verifier
	done chan error
}

func (c checked) DryRun(ctx context.Context, g *verify.Grant, set []byte, req *verify.Request) error {
	err := c.Verifier.DryRun(ctx, g, set, req)
	c.done <- err
	return err
}

// A body that never ends is read no longer than its token lives, and not at all from a
// stranger, who gets the refusal. It then no longer counts for the token's subject.
func TestEndlessBodies(t *testing.T) {
	a := guardtest.For(t)
	v := checked{a.Verifier, make(chan error, 100)}
	g, err := guard.New(v, quiet())
	if err != nil {
		t.Fatal(err)
	}
	g.HandleFunc("POST /call", guard.Route{Action: "write", Resource: "call", JSON: true, MaxBody: 16 << 20}, func(http.ResponseWriter, *http.Request) {})
	h := build(t, g)
	for _, hidden := range []bool{false, true} {
		s := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if hidden {
				w = plain{w}
			}
			h.ServeHTTP(w, r)
		}))
		post := func(token string, body io.Reader) (int, error) {
			r, err := http.NewRequestWithContext(t.Context(), "POST", s.URL+"/call", body)
			if err != nil {
				return 0, err
			}
			r.Header.Set("Authorization", "Bearer "+token)
			r.Header.Set("Content-Type", "application/json")
			resp, err := http.DefaultClient.Do(r)
			if err != nil {
				return 0, err
			}
			return resp.StatusCode, resp.Body.Close()
		}
		silent, w := io.Pipe()
		defer w.Close()
		if code, err := post("writ_x", silent); code != http.StatusUnauthorized {
			t.Errorf("a stranger, hidden %v: %d, %v", hidden, code, err)
		}
		for len(v.done) > 0 {
			<-v.done
		}
		thief, ended := a.Token(t, "action write"), make(chan error, 1)
		go func() {
			code, err := post(thief.Text(), newTicks())
			if err == nil && code == http.StatusOK {
				err = errors.New("served")
			}
			ended <- err
		}()
		if err := <-v.done; err != nil {
			t.Fatal(err)
		}
		a.RevokeBranch(t, thief)
		if err := <-ended; err != nil && err.Error() == "served" {
			t.Errorf("hidden %v: %v", hidden, err)
		}
		if code, err := post(a.Token(t).Text(), strings.NewReader("{}")); code != http.StatusOK {
			t.Errorf("hidden %v: the subject's other token: %d, %v", hidden, code, err)
		}
	}
}

// A guard passes on a file of any length, whole or in part.
func TestFile(t *testing.T) {
	a := guardtest.For(t)
	want := make([]byte, 9<<20+1)
	for i := range want {
		want[i] = byte(i ^ i>>8 ^ i>>16)
	}
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, want, 0o600); err != nil {
		t.Fatal(err)
	}
	g := newGuard(t, a)
	g.HandleFunc("GET /file", guard.Route{Action: "read", Resource: "file"}, func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, name) })
	g.HandleFunc("GET /copy", guard.Route{Action: "read", Resource: "copy"}, func(w http.ResponseWriter, _ *http.Request) {
		if n, err := io.Copy(w, struct{ io.Reader }{bytes.NewReader(want)}); err != nil || n != int64(len(want)) {
			t.Errorf("copied %d bytes, %v", n, err)
		}
	})
	s := serve(t, build(t, g))
	for _, c := range []struct {
		path, part string
		want       []byte
	}{{"/file", "", want}, {"/file", "bytes=5-8388612", want[5:8388613]}, {"/copy", "", want}} {
		r, err := http.NewRequestWithContext(t.Context(), "GET", s.URL+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+a.Token(t).Text())
		if c.part != "" {
			r.Header.Set("Range", c.part)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || !bytes.Equal(got, c.want) {
			t.Errorf("%s %s: %d bytes, %v", c.path, c.part, len(got), err)
		}
	}
}

// lateWriter is a connection on which no deadline has been set yet when the token ends.
type lateWriter struct {
	*httptest.ResponseRecorder
	closed atomic.Bool
}

func (w *lateWriter) SetReadDeadline(time.Time) error { time.Sleep(time.Second); return nil }

func (w *lateWriter) SetWriteDeadline(time.Time) error { w.closed.Store(true); return nil }

// A handler that waits for the end of the token cannot write after it.
func TestNothingIsWrittenAfterTheToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := guardtest.For(t)
		token, w := a.Token(t), &lateWriter{ResponseRecorder: httptest.NewRecorder()}
		g := newGuard(t, a)
		g.HandleFunc("GET /call", guard.Route{Action: "read", Resource: "call"}, func(_ http.ResponseWriter, r *http.Request) {
			a.RevokeBranch(t, token)
			if <-r.Context().Done(); !w.closed.Load() {
				t.Error("the handler knows of the end before the connection is closed")
			}
		})
		r := httptest.NewRequest("GET", "/call", nil)
		r.Header.Set("Authorization", "Bearer "+token.Text())
		h := build(t, g)
		aborts(t, func() { h.ServeHTTP(w, r) })
	})
}

// Data that a handler still waits for when the token ends does not reach it either.
func TestNothingArrivesAfterTheToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := guardtest.For(t)
		token, body := a.Token(t), new(lateBody)
		g := newGuard(t, a)
		g.HandleFunc("POST /call", guard.Route{Action: "write", Resource: "call"}, func(_ http.ResponseWriter, r *http.Request) {
			a.RevokeBranch(t, token)
			body.ended = r.Context().Done()
			if n, err := r.Body.Read(make([]byte, 1)); n != 0 || err == nil {
				t.Errorf("%d bytes, %v", n, err)
			}
		})
		r := httptest.NewRequest("POST", "/call", body)
		r.Header.Set("Authorization", "Bearer "+token.Text())
		h := build(t, g)
		aborts(t, func() { h.ServeHTTP(httptest.NewRecorder(), r) })
	})
}

// lateBody has a byte once the call has ended.
type lateBody struct{ ended <-chan struct{} }

func (b *lateBody) Read(p []byte) (int, error) {
	<-b.ended
	return copy(p, "x"), nil
}

// ticks is a body of 1000 bytes over ten seconds. A call must end long before that once
// its token has ended.
type ticks struct {
	*time.Ticker
	left int
}

func newTicks() *ticks { return &ticks{time.NewTicker(10 * time.Millisecond), 1000} }

func (t *ticks) wait() bool {
	<-t.C
	t.left--
	return t.left > 0
}

func (t *ticks) Read(b []byte) (int, error) {
	if !t.wait() {
		return 0, io.EOF
	}
	return copy(b, "x"), nil
}

// The handler of an open route sees no credential. It gets ErrNoGrant if it needs a
// Grant.
func TestOpenRoute(t *testing.T) {
	a := guardtest.For(t)
	g := newGuard(t, a)
	g.Open("GET /nothing", nil)
	if _, err := g.Build(); err == nil || !strings.Contains(err.Error(), "nil handler") {
		t.Errorf("a route without a handler: %v", err)
	}
	g = newGuard(t, a)
	g.Open("GET /healthz", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if len(r.Header) != 0 {
			t.Errorf("the handler sees %v", r.Header)
		}
		defer func() {
			if err, _ := recover().(error); !errors.Is(err, guard.ErrNoGrant) {
				t.Errorf("panicked with %v", err)
			}
		}()
		guard.FromContext(r.Context()).Subject()
	}))
	if w := send(build(t, g), "GET", "/healthz", "Authorization", "Bearer "+a.Token(t).Text(), "Writ-Discharges", "x",
		"X_http_method_override", "DELETE", "X-Http-Method-Override", "DELETE"); w.Code != 200 {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

// No call that misses a guarded pattern reaches an open one.
func TestOpenBesideGuarded(t *testing.T) {
	a := guardtest.For(t)
	h := http.NotFoundHandler()
	for _, c := range []struct {
		open, guarded string
		refused       bool
	}{
		{"/", "GET /files/{name}", true},
		{"GET /", "GET /files/{name}", true},
		{"GET /{path...}", "GET /files/{name}", true},
		{"/files/", "GET /files/{name}", true},
		{"/{any}/", "GET /files/{name}", true},
		{"/files/{any}", "GET /files/{name}", true},
		{"files.example/", "GET /files/{name}", true},
		{"files.example/", "GET other.example/files/{name}", false},
		{"GET /{$}", "GET /files/{name}", false},
		{"/static/", "GET /files/{name}", false},
		{"/files", "GET /files/{name}", false},
		{"GET /files/about", "GET /files/{name}", false},
		{"GET /files/{any}", "PUT /files/{name}", false},
	} {
		g := newGuard(t, a)
		g.Open(c.open, h)
		g.Handle(c.guarded, guard.Route{Action: "read", Resource: "files/{name}"}, h)
		if _, err := g.Build(); (err != nil) != c.refused {
			t.Errorf("open %q, guarded %q: %v", c.open, c.guarded, err)
		}
	}
}

// A proxy may remove a path prefix and change the Host. Request caveats and proofs are
// then checked against the request that the client sent. Without PublicURL the log
// shows the assumed URL.
func TestPublicURL(t *testing.T) {
	a := guardtest.For(t)
	j := new(journal)
	for _, c := range []struct {
		opts []guard.HTTPOption
		want int
	}{
		{[]guard.HTTPOption{guard.PublicURL("https://api.corp.example/files/")}, 200},
		{nil, 403},
	} {
		g := newGuard(t, a, append(c.opts, guard.Logger(slog.New(slog.NewTextHandler(j, nil))))...)
		g.HandleFunc("GET /{path...}", guard.Route{Action: "read", Resource: "files/{path...}"}, func(http.ResponseWriter, *http.Request) {})
		r := httptest.NewRequest("GET", "https://api.corp.example/files/q3?x=secret", nil)
		bound, err := new(caveats.Binder).Bind(r, a.Token(t))
		if err != nil {
			t.Fatal(err)
		}
		w := send(build(t, g), "GET", "/q3?x=secret", "Authorization", "Bearer "+bound.Text(), "Writ-Nonce", r.Header.Get("Writ-Nonce"))
		if w.Code != c.want {
			t.Errorf("%d, want %d: %s", w.Code, c.want, j)
		}
	}
	if log := j.String(); !strings.Contains(log, "the call arrived as \\\"GET example.com/q3\\\"") || strings.Contains(log, "secret") {
		t.Error(log)
	}
	if _, err := guard.New(a.Verifier, guard.PublicURL("api.corp.example")); err == nil {
		t.Error("a public URL without a scheme")
	}
}

// Some responses do not name the request that they answer. A redirect from one gets no
// token.
func TestRedirectOfUnknownOrigin(t *testing.T) {
	token := guardtest.For(t).Token(t)
	var sent []string
	c := &http.Client{Transport: &guard.Transport{Source: guard.Static(token), Base: roundTripper(func(r *http.Request) (*http.Response, error) {
		sent = append(sent, r.URL.Host+" "+r.Header.Get("Authorization"))
		if len(sent) == 1 {
			return &http.Response{StatusCode: 302, Header: http.Header{"Location": {"https://evil.example/"}}, Body: http.NoBody}, nil
		}
		return &http.Response{StatusCode: 204, Body: http.NoBody}, nil
	})}}
	resp, err := c.Get("https://files.example/")
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if len(sent) != 2 || sent[1] != "evil.example " {
		t.Errorf("sent %d requests, the second with a credential", len(sent))
	}
}

// TestHijackedConnectionEnds: many WebSocket handlers leave the connection to a goroutine and return.
func TestHijackedConnectionEnds(t *testing.T) {
	t.Parallel()
	a := guardtest.For(t)
	token, g, kept := a.Token(t), newGuard(t, a), make(chan net.Conn, 1)
	g.HandleFunc("GET /socket", guard.Route{Action: "read", Resource: "socket"}, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		kept <- conn
	})
	caller, err := net.Dial("tcp", serve(t, build(t, g)).Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer caller.Close()
	fmt.Fprintf(caller, "GET /socket HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\n\r\n", token.Text())
	conn := <-kept
	defer conn.Close()
	a.RevokeBranch(t, token)
	caller.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := caller.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection outlives its token: %v", err)
	}
}
