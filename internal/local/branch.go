package local

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/internal/host"
)

const (
	// branchesPath takes a POST with a Narrowing. The answer is a line of JSON with the branch's
	// password, and then, with Learn, a line for each Call. The branch lives as long as this
	// answer, so it also ends if its process is killed. DELETE ends the caller's branch.
	branchesPath = "/.well-known/writ/branches"

	maxBranches = 256              // that live at a time
	closeWait   = 2 * time.Second  // for the end of a branch
	tellWait    = 5 * time.Second  // for the report of a refusal
	checkEvery  = time.Second      // while a connection to an open host lasts
	checkWait   = 10 * time.Second // for the answer to one check
)

// branch is the run or one subagent.
type branch struct {
	parent    *branch // nil for the run
	run       *grant.Run
	upstreams []*description.Summary
	learn     func(Call)
	ctx       context.Context // ends with the branch or with one above it
	cancel    context.CancelFunc
	below     int // number of live branches below this one; guarded by Side.mu

	last atomic.Pointer[sentToken]

	checking  sync.Mutex
	goodUntil int64 // by host.BootTime; see checkAccess; guarded by checking
}

// sentToken is the token of a branch's last call.
type sentToken struct{ upstream, text string }

// deny refuses a call to a host, and has the gateway report that.
func (s *Side) deny(w http.ResponseWriter, r *http.Request, b *branch, host string, status int, code, detail string) {
	b.tellRefusal(s.cfg.Gateway, b.upstreams, code, r.Method, host)
	refuse(w, r, status, code, detail)
}

// tellRefusal reports a refusal at the first of the upstreams for which the run gets a token. The
// caller waits for it, so a flood of refusals needs no queue.
func (b *branch) tellRefusal(g *Gateway, upstreams []*description.Summary, code, method, host string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(b.ctx), tellWait)
	defer cancel()
	query := url.Values{"code": {code}, "method": {fmt.Sprintf("%.16s", method)}, "host": {fmt.Sprintf("%.260s", host)}}.Encode()
	told := func(via http.RoundTripper, upstream string, header http.Header) bool {
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, g.origin+description.RefusalsPath+upstream+"?"+query, nil)
		if err != nil {
			return false
		}
		r.Header = header
		resp, err := via.RoundTrip(r)
		if err == nil {
			_ = resp.Body.Close()
		}
		return err == nil
	}
	for _, u := range upstreams {
		if told(b.run.Transport(u.Audience, g.transport), u.Name, http.Header{}) {
			return
		}
	}
	if last := b.last.Load(); last != nil { // an ended token still names the run
		told(g.transport, last.upstream, http.Header{"Authorization": {pop.Header + " " + last.text}})
	}
}

// checkAccess returns an error unless the gateway has accepted a token of b within checkEvery.
// Connections to open hosts pass no gateway, so nothing else would end them with the run's grant.
func (b *branch) checkAccess(g *Gateway) (err error) {
	ctx, cancel := context.WithTimeout(b.ctx, checkWait)
	defer cancel()
	b.checking.Lock()
	defer b.checking.Unlock()
	if host.BootTime() < b.goodUntil {
		return nil
	}
	for _, u := range b.upstreams {
		if _, err = g.Summary(ctx, b.run, u.Name, u.Audience); err == nil {
			b.goodUntil = host.BootTime() + int64(checkEvery)
			break
		}
	}
	return err
}

func (b *branch) learns() bool { return b != nil && (b.learn != nil || b.parent.learns()) }

func (b *branch) report(c Call) {
	for ; b != nil; b = b.parent {
		if b.learn != nil {
			b.learn(c)
		}
	}
}

func (s *Side) find(password string) *branch {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.branches[sha256.Sum256([]byte(password))]
}

// add gives b a password. It returns false if there is no room. A subagent takes no more places
// than it leaves to the others.
func (s *Side) add(b *branch) (password string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := maxBranches - len(s.branches)
	for p := b.parent; p != nil; p = p.parent {
		if free == 0 || p.parent != nil && p.below >= free {
			return "", false
		}
	}
	for p := b.parent; p != nil; p = p.parent {
		p.below++
	}
	password = newPassword()
	s.branches[sha256.Sum256([]byte(password))] = b
	return password, true
}

func (s *Side) remove(b *branch, password string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.branches, sha256.Sum256([]byte(password)))
	for p := b.parent; p != nil; p = p.parent {
		p.below--
	}
}

// Narrowing describes a subagent's branch.
type Narrowing struct {
	With    []string `json:"with,omitempty"`    // upstreams; empty: those of the caller
	Caveats []string `json:"caveats,omitempty"` // as for grant.For
	Learn   bool     `json:"learn,omitempty"`
}

type joined struct {
	Password string `json:"password"`
	Dir      string `json:"dir"`
}

// narrow returns a branch below b. It calls no other process.
func (b *branch) narrow(n Narrowing) (*branch, error) {
	child := &branch{parent: b}
	var audiences []string
	for _, u := range b.upstreams {
		if len(n.With) == 0 || slices.Contains(n.With, u.Name) {
			child.upstreams, audiences = append(child.upstreams, u), append(audiences, u.Audience)
		}
	}
	for _, name := range n.With {
		if !slices.ContainsFunc(b.upstreams, func(u *description.Summary) bool { return u.Name == name }) {
			return nil, fmt.Errorf("the outer run has no upstream %q", name)
		}
	}
	audiences = slices.Compact(slices.Sorted(slices.Values(audiences)))
	var err error
	child.run, err = b.run.Narrow("subagent", audiences, grant.For(audiences, n.Caveats...)...)
	return child, err
}

func (s *Side) serveBranch(w http.ResponseWriter, r *http.Request, parent *branch) {
	var n Narrowing
	dec := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxMessage))
	dec.DisallowUnknownFields()
	// More reads to the end of the body. Only then does net/http notice a client that is gone.
	if err := dec.Decode(&n); err != nil || dec.More() {
		refuse(w, r, http.StatusBadRequest, "bad_request", "the body must be one JSON object with the members with, caveats and learn")
		return
	}
	b, err := parent.narrow(n)
	if err != nil {
		refuse(w, r, http.StatusBadRequest, "bad_request", err.Error())
		return
	}
	b.ctx, b.cancel = context.WithCancel(parent.ctx)
	defer b.cancel()
	calls := make(chan Call)
	if n.Learn {
		b.learn = func(c Call) {
			select {
			case calls <- c:
			case <-b.ctx.Done():
			}
		}
	}
	password, ok := s.add(b)
	if !ok {
		refuse(w, r, http.StatusTooManyRequests, "overloaded", "too many subagents run at once")
		return
	}
	context.AfterFunc(b.ctx, func() {
		// The run's key never left this process, so the branch has ended even if this fails.
		ctx, cancel := context.WithTimeout(s.root.ctx, closeWait)
		defer cancel()
		_ = b.run.Close(ctx)
		s.remove(b, password)
	})
	defer context.AfterFunc(r.Context(), b.cancel)()
	var line any = joined{password, s.dir.path}
	for json.NewEncoder(w).Encode(line) == nil && http.NewResponseController(w).Flush() == nil {
		select {
		case line = <-calls:
		case <-b.ctx.Done():
			return
		}
	}
}

// Branch is a subagent's access to the local side of another process. It has the methods of a
// Side.
type Branch struct {
	addr   netip.AddrPort
	outer  string // the caller's password
	joined joined
	ctx    context.Context
	cancel context.CancelFunc
	ended  chan struct{}
}

// Join asks a local side for a branch. address and password are the values of EnvURL and
// EnvPassword. learn may be nil. ctx bounds only this call. A refusal is a *Problem.
func Join(ctx context.Context, address, password string, n Narrowing, learn func(Call)) (*Branch, error) {
	addr, err := netip.ParseAddrPort(strings.TrimPrefix(address, "http://"))
	if err != nil || !addr.Addr().IsLoopback() || len(password) != passwordSize {
		return nil, errors.New(EnvURL + " and " + EnvPassword + " are not those of a run")
	}
	b := &Branch{addr: addr, outer: password, ended: make(chan struct{})}
	b.ctx, b.cancel = context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, b.cancel)()
	n.Learn = learn != nil
	body, _ := json.Marshal(n)
	ready := make(chan error, 1)
	go func() {
		defer close(b.ended)
		resp, err := b.send(http.MethodPost, password, body)
		if err != nil {
			ready <- err
			return
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			ready <- readProblem(resp)
			return
		}
		lines := json.NewDecoder(resp.Body)
		ready <- lines.Decode(&b.joined)
		for c := new(Call); lines.Decode(c) == nil && learn != nil; c = new(Call) {
			learn(*c)
		}
	}()
	if err := <-ready; err != nil {
		b.cancel()
		return nil, err
	}
	return b, nil
}

func (b *Branch) send(method, password string, body []byte) (*http.Response, error) {
	r, err := http.NewRequestWithContext(b.ctx, method, "http://"+b.addr.String()+branchesPath, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+password)
	return (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
}

// Environ returns base with the branch's password in every place of the caller's.
func (b *Branch) Environ(base []string) ([]string, error) {
	env := make([]string, len(base))
	for i, entry := range base {
		env[i] = strings.ReplaceAll(entry, b.outer, b.joined.Password)
	}
	return env, nil
}

// Port returns the local side's port on 127.0.0.1.
func (b *Branch) Port() int { return int(b.addr.Port()) }

// Dir returns the directory of the outermost run.
func (b *Branch) Dir() string { return b.joined.Dir }

// Serve passes the connections of ln on to the local side, in the background, until ln is closed.
func (b *Branch) Serve(ln net.Listener) {
	go func() {
		for {
			near, err := ln.Accept()
			if err != nil {
				return
			}
			if far, err := net.Dial("tcp", b.addr.String()); err == nil {
				go splice(b.ctx, near, far)
			} else {
				_ = near.Close()
			}
		}
	}()
}

// Close ends the branch and all below it. It returns after the last call to learn.
func (b *Branch) Close() error {
	defer b.cancel()
	defer time.AfterFunc(closeWait, b.cancel).Stop()
	if resp, err := b.send(http.MethodDelete, b.joined.Password, nil); err == nil { // else the outer run has ended
		_ = resp.Body.Close()
	}
	<-b.ended
	return nil
}
