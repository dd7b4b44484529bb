package grpcguard

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/internal/room"
)

func (g *Guard) stream() grpc.StreamServerInterceptor {
	return func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		ctx := ss.Context()
		arrived(ctx)
		s := &stream{ServerStream: ss, guard: g, ended: make(chan struct{})}
		if g.open[info.FullMethod] {
			s.mapping, s.unjudged = &mapping{name: info.FullMethod, judge: g.judge}, true
			s.room, s.caller = &g.strangers, room.Stranger(s.mapping.clientAddr(ctx))
		} else if err := s.begin(ctx, info.FullMethod); err != nil {
			return err
		}
		defer s.close()
		if err := next(srv, s); err != nil {
			return err
		}
		return s.refused()
	}
}

// stream checks the messages of a stream. A refusal is final: the handler cannot return
// success after it.
type stream struct {
	grpc.ServerStream
	guard    *Guard
	mapping  *mapping
	unjudged bool // the method is open
	room     *room.Room
	caller   string        // in room
	ended    chan struct{} // closed when the token ends

	mu      sync.Mutex      // guards the fields below: a handler may send and receive at once
	ctx     context.Context // ends when the token does
	stop    context.CancelFunc
	grant   *guard.Grant
	judged  time.Time // on the monotonic clock
	failure error
	look    *time.Timer // until the first message; may be nil
	closed  bool        // the handler has returned
}

// Context has the Grant once the stream has been checked.
func (s *stream) Context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx != nil {
		return s.ctx
	}
	return withoutCredential(s.ServerStream.Context())
}

func (s *stream) refused() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

func (s *stream) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.look != nil {
		s.look.Stop()
	}
	if s.stop != nil {
		s.stop()
	}
}

// end ends the stream with a refusal, because its token has ended. A handler that waits for a
// message learns of it at once. One that waits for a caller that does not read is woken later,
// by the end of the call, and the caller then does not learn the reason.
func (s *stream) end(refusal error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.ended:
		return
	default:
		close(s.ended)
	}
	if s.failure == nil {
		s.failure = refusal
	}
	if a, ok := s.ServerStream.Context().Value(arrivalKey{}).(*arrival); ok {
		time.AfterFunc(s.guard.every(), a.cancel)
	}
}

// begin makes the checks that need no message.
func (s *stream) begin(ctx context.Context, method string) (err error) {
	if s.mapping, err = s.guard.mapped(ctx, method); err != nil {
		return err
	}
	s.room = &s.guard.callers
	if s.mapping.static() {
		if err := s.open(nil); err != nil {
			return err
		}
		s.caller = s.grant.Subject()
		return nil
	}
	if s.caller, err = s.known(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.look = time.AfterFunc(s.guard.every(), s.lookAgain)
	return nil
}

// known refuses a caller that may make no call, before any message is read.
func (s *stream) known() (caller string, err error) {
	ctx, m := s.ServerStream.Context(), s.mapping
	cred, err := credential(ctx)
	if err != nil {
		return "", s.guard.refuse(ctx, m, err)
	}
	holder := s.guard.evidence(ctx, m, cred)
	if caller, err = m.judge.Knows(ctx, cred, verify.Request{Client: m.clientAddr(ctx), Holder: holder}); err != nil {
		return "", s.guard.refuseProof(ctx, m, err, holder)
	}
	return caller, nil
}

// lookAgain checks the caller at intervals until the first message opens the stream.
func (s *stream) lookAgain() {
	s.mu.Lock()
	waits := s.grant == nil && s.failure == nil && !s.closed
	s.mu.Unlock()
	if !waits || s.ServerStream.Context().Err() != nil {
		return
	}
	if _, err := s.known(); err != nil {
		s.end(err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.look.Reset(s.guard.every())
	}
}

// open checks the stream by its first message. message is nil if the mapping does not
// need one.
func (s *stream) open(message any) error {
	if s.closed {
		return status.FromContextError(context.Canceled).Err()
	}
	ctx := s.guard.callersTrace(s.ServerStream.Context())
	grant, err := s.guard.allow(ctx, s.mapping, message)
	if err != nil {
		s.failure = err
		return err
	}
	s.grant, s.judged = grant, time.Now()
	watched, stop := grant.Watch(s.mapping.judge.NewContext(withoutCredential(ctx), grant), s.guard.every())
	s.ctx, s.stop = watched, stop
	context.AfterFunc(watched, func() {
		if ctx.Err() == nil && !errors.Is(context.Cause(watched), context.Canceled) { // the token has ended, not the call
			s.end(s.guard.refuse(ctx, s.mapping, context.Cause(watched)))
		}
	})
	return nil
}

// RecvMsg checks each message before the handler sees it.
func (s *stream) RecvMsg(message any) error {
	if s.unjudged {
		return s.next(message)
	}
	if err := s.refused(); err != nil {
		return err
	}
	err := s.receive(message)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.failure != nil:
		return s.failure
	case err != nil:
		return err
	case s.grant == nil:
		return s.open(message)
	case s.mapping.static() && !hasUnknown(message):
		return s.recheck()
	}
	ctx := s.ServerStream.Context()
	req, err := s.mapping.request(ctx, message)
	if err != nil {
		s.failure = s.guard.refuse(ctx, s.mapping, err)
		return s.failure
	}
	req.Holder = s.grant.Request().Holder
	s.judged = time.Now()
	if err := s.mapping.judge.AllowNext(ctx, s.grant, req, s.mapping.name); err != nil {
		s.failure = s.guard.refuse(ctx, s.mapping, err)
	}
	return s.failure
}

// next waits for a message. It counts for the caller until it has arrived.
func (s *stream) next(message any) error {
	if !s.room.Take(s.caller, 1) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.failure = s.guard.refuse(s.ServerStream.Context(), s.mapping, errMessages)
		return s.failure
	}
	defer s.room.Leave(s.caller, 1)
	return s.ServerStream.RecvMsg(message)
}

// receive waits for a message until the token ends.
func (s *stream) receive(message any) error {
	received := make(chan error, 1)
	go func() { received <- s.next(message) }()
	select {
	case err := <-received:
		return err
	case <-s.ended:
		return s.refused()
	}
}

// SendMsg sends nothing before the stream has been checked.
func (s *stream) SendMsg(message any) error {
	if s.unjudged {
		return s.ServerStream.SendMsg(message)
	}
	s.mu.Lock()
	err := s.failure
	switch {
	case err != nil:
	case s.grant == nil:
		refusal := &capability.Refusal{Code: capability.CodeUnavailable, Detail: "the handler sends before it has received the message that the stream is judged by"}
		s.failure = s.guard.refuse(s.ServerStream.Context(), s.mapping, refusal)
		err = s.failure
	default:
		err = s.recheck()
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(message)
}

// recheck checks the token, unless the last check is younger than Config.Recheck.
func (s *stream) recheck() error {
	if time.Since(s.judged) < s.guard.recheck {
		return nil
	}
	ctx := s.ServerStream.Context()
	start := time.Now()
	if err := s.grant.Recheck(ctx); err != nil {
		s.failure = s.guard.refuse(ctx, s.mapping, err)
		return s.failure
	}
	s.judged = start
	return nil
}
