package grpcguard_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/grpcguard"
	"github.com/writ-dev/writ/guard/guardtest"
)

// A message with a field that the service does not know is refused, and is not
// forwarded.
func TestUnknownField(t *testing.T) {
	a := guardtest.For(t)
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	top, inner, listed := &testpb.SimpleRequest{}, &testpb.Payload{}, &testpb.ResponseParameters{}
	top.ProtoReflect().SetUnknown(unknown)
	inner.ProtoReflect().SetUnknown(unknown)
	listed.ProtoReflect().SetUnknown(unknown)
	for _, arguments := range []bool{true, false} {
		c, method := config(), grpcguard.Method{Action: "call", Resource: "r", Arguments: arguments}
		c.Methods[unary], c.Methods[duplex] = method, method
		calls := testpb.NewTestServiceClient(dial(t, newGuard(t, a.Verifier, c), &health{}, &echo{}))
		for _, m := range []*testpb.SimpleRequest{top, {Payload: inner}} {
			if _, err := calls.UnaryCall(t.Context(), m, carrying(a.Token(t))); status.Code(err) != codes.InvalidArgument {
				t.Errorf("arguments %t, %v: %v", arguments, m, err)
			}
		}
		s, err := calls.FullDuplexCall(t.Context(), carrying(a.Token(t)))
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []codes.Code{codes.OK, codes.InvalidArgument} {
			if err := s.Send(&testpb.StreamingOutputCallRequest{ResponseParameters: []*testpb.ResponseParameters{{}, listed}[:i+1]}); err != nil {
				t.Fatal(err)
			}
			if _, err := s.Recv(); status.Code(err) != want {
				t.Errorf("arguments %t, message %d of a stream: %v", arguments, i, err)
			}
		}
	}
}

// An idle stream also ends when its token does.
func TestIdleStream(t *testing.T) {
	a := guardtest.For(t)
	calls := testpb.NewTestServiceClient(dial(t, newGuard(t, a.Verifier, config()), &health{}, &echo{}))
	token := a.Token(t)
	s, err := calls.FullDuplexCall(t.Context(), carrying(token))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Send(&testpb.StreamingOutputCallRequest{Payload: &testpb.Payload{Body: []byte("a")}}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Recv(); err != nil {
		t.Fatal(err)
	}
	a.RevokeBranch(t, token)
	if _, err := s.Recv(); grpcguard.CodeOf(err) != capability.CodeRevoked {
		t.Errorf("%v", err)
	}
}

// A caller whose token ends gets no answer, whatever the handler makes of it.
func TestNoAnswerAfterTheToken(t *testing.T) {
	a := guardtest.For(t)
	token := a.Token(t)
	e := &echo{open: func(ctx context.Context) {
		a.RevokeBranch(t, token)
		<-ctx.Done()
	}}
	calls := testpb.NewTestServiceClient(dial(t, newGuard(t, a.Verifier, config()), &health{}, e))
	if _, err := calls.UnaryCall(t.Context(), &testpb.SimpleRequest{}, carrying(token)); grpcguard.CodeOf(err) != capability.CodeRevoked {
		t.Errorf("%v", err)
	}
}

// An open method sees no credential.
func TestOpenMethod(t *testing.T) {
	a := guardtest.For(t)
	var seen metadata.MD
	e := &echo{open: func(ctx context.Context) { seen, _ = metadata.FromIncomingContext(ctx) }}
	calls := testpb.NewTestServiceClient(dial(t, newGuard(t, a.Verifier, config()), &health{}, e))
	if _, err := calls.EmptyCall(t.Context(), &testpb.Empty{}, carrying(a.Token(t))); err != nil {
		t.Fatal(err)
	}
	if seen.Len() == 0 || len(seen.Get("authorization")) != 0 {
		t.Errorf("it sees %v", seen)
	}
}

// unfinished returns a function that makes a call whose message, {service: "a"}, lacks the
// last byte.
func unfinished(t *testing.T, l *bufconn.Listener) func(method, token string) (end func(), status <-chan string) {
	client := &http.Transport{
		Protocols:   new(http.Protocols),
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return l.DialContext(ctx) },
	}
	client.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(client.CloseIdleConnections)
	return func(method, token string) (end func(), status <-chan string) {
		body, w := io.Pipe()
		r, err := http.NewRequestWithContext(t.Context(), "POST", "http://memory"+method, body)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/grpc")
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		got := make(chan string, 1)
		go func() {
			resp, err := client.RoundTrip(r)
			if err != nil {
				got <- err.Error()
				return
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
			got <- resp.Header.Get("Grpc-Status") + resp.Trailer.Get("Grpc-Status")
		}()
		if _, err := w.Write([]byte{0, 0, 0, 0, 3, 0x0a, 1}); err != nil {
			t.Error(err)
		}
		return func() { _, _ = w.Write([]byte{'a'}); w.Close() }, got
	}
}

// A slow message is received only from a known caller. Otherwise strangers could fill
// the memory with messages that never end.
func TestSlowMessages(t *testing.T) {
	a := guardtest.For(t)
	const share = 4 // of one caller
	c := config()
	c.MaxWaiting = 16 * share
	l := serve(t, newGuard(t, a.Verifier, c), &health{}, &echo{})
	begin := unfinished(t, l)
	good := a.Token(t).Text()
	end, known := begin(check, good)
	strangers := make(map[string]<-chan string)
	_, strangers["no token"] = begin(check, "")
	_, strangers["a forged token"] = begin(check, good[:len(good)-4]+"AAAA")
	_, strangers["an open method"] = begin(empty, "")
	_, strangers["a method without a mapping"] = begin(stranger, good)
	for name, status := range strangers {
		if got := <-status; got != "1" { // canceled
			t.Errorf("%s: %s", name, got)
		}
	}
	end()
	if got := <-known; got != "0" {
		t.Errorf("a known caller: %s", got)
	}

	// One caller cannot fill the memory either.
	var ends []func()
	got := make(chan string)
	for range share + 5 {
		end, status := begin(check, good)
		ends = append(ends, end)
		go func() { got <- <-status }()
	}
	for range 5 {
		if got := <-got; got != "1" {
			t.Errorf("beyond the caller's share: %s", got)
		}
	}
	for _, end := range ends {
		go end()
	}
	for range share {
		if got := <-got; got != "0" {
			t.Errorf("within the caller's share: %s", got)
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

// A slow message is received no longer than the token lives.
func TestSlowMessageEndsWithTheToken(t *testing.T) {
	a := guardtest.For(t)
	v := checked{a.Verifier, make(chan error, 100)}
	begin := unfinished(t, serve(t, newGuard(t, v, config()), &health{}, &echo{}))
	token := a.Token(t)
	_, status := begin(check, token.Text())
	if err := <-v.done; err != nil {
		t.Fatal(err)
	}
	a.RevokeBranch(t, token)
	if got := <-status; got != "1" { // canceled
		t.Errorf("status %s", got)
	}
}

// A stream whose first message has not come ends with its token, too.
func TestSilentStreamEndsWithTheToken(t *testing.T) {
	a := guardtest.For(t)
	v := checked{a.Verifier, make(chan error, 100)}
	calls := testpb.NewTestServiceClient(dial(t, newGuard(t, v, config()), &health{}, &echo{}))
	token := a.Token(t)
	s, err := calls.FullDuplexCall(t.Context(), carrying(token))
	if err != nil {
		t.Fatal(err)
	}
	if err := <-v.done; err != nil {
		t.Fatal(err)
	}
	a.RevokeBranch(t, token)
	if _, err := s.Recv(); grpcguard.CodeOf(err) != capability.CodeRevoked {
		t.Errorf("%v", err)
	}
}

// flood is a service that sends more than the connection holds, to a caller that does not read.
type flood struct {
	testpb.UnimplementedTestServiceServer
	done chan error
}

func (f *flood) StreamingOutputCall(_ *testpb.StreamingOutputCallRequest, s grpc.ServerStreamingServer[testpb.StreamingOutputCallResponse]) error {
	for {
		if err := s.Send(&testpb.StreamingOutputCallResponse{Payload: &testpb.Payload{Body: make([]byte, 1<<20)}}); err != nil {
			f.done <- err
			return err
		}
	}
}

// A caller that does not read cannot hold a handler after its token has ended.
func TestBlockedSendEndsWithTheToken(t *testing.T) {
	a := guardtest.For(t)
	server := newGuard(t, a.Verifier, grpcguard.Config{Methods: map[string]grpcguard.Method{
		"/grpc.testing.TestService/StreamingOutputCall": {Action: "read", Resource: "flood"},
	}}).NewServer()
	f := &flood{done: make(chan error, 1)}
	testpb.RegisterTestServiceServer(server, f)
	token := a.Token(t)
	s, err := testpb.NewTestServiceClient(connect(t, listen(t, server))).StreamingOutputCall(t.Context(), &testpb.StreamingOutputCallRequest{}, carrying(token))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Header(); err != nil { // the handler sends
		t.Fatal(err)
	}
	a.RevokeBranch(t, token)
	if err := <-f.done; err == nil {
		t.Error("the handler sends on")
	}
}

// leaver is a service whose handler returns while another goroutine receives. It stops the
// server between the handler's return and the end of the stream's context.
type leaver struct {
	testpb.UnimplementedTestServiceServer
	encoding.CodecV2
	arrived, left chan struct{}
	received      chan error
}

func (l *leaver) FullDuplexCall(s testpb.TestService_FullDuplexCallServer) error {
	go func() {
		_, err := s.Recv()
		l.received <- err
	}()
	<-l.arrived
	return s.SetHeader(metadata.Pairs("a", "b"))
}

func (l *leaver) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (l *leaver) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (l *leaver) HandleConn(context.Context, stats.ConnStats)                       {}

// HandleRPC is called before the header is sent, which is when the handler has returned.
func (l *leaver) HandleRPC(_ context.Context, event stats.RPCStats) {
	if _, ok := event.(*stats.OutHeader); ok {
		close(l.left)
		l.received <- <-l.received
	}
}

// Unmarshal is the last that gRPC does with a message.
func (l *leaver) Unmarshal(data mem.BufferSlice, v any) error {
	close(l.arrived)
	<-l.left
	return l.CodecV2.Unmarshal(data, v)
}

// The first message of a stream opens it. After the handler has returned, nothing would end
// the checks that begin then.
func TestFirstMessageAfterTheHandler(t *testing.T) {
	a := guardtest.For(t)
	l := &leaver{CodecV2: encoding.GetCodecV2("proto"), arrived: make(chan struct{}), left: make(chan struct{}), received: make(chan error, 1)}
	server := newGuard(t, a.Verifier, config()).NewServer(grpc.ForceServerCodecV2(l), grpc.StatsHandler(l))
	testpb.RegisterTestServiceServer(server, l)
	s, err := testpb.NewTestServiceClient(connect(t, listen(t, server))).FullDuplexCall(t.Context(), carrying(a.Token(t)))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Send(&testpb.StreamingOutputCallRequest{Payload: &testpb.Payload{Body: []byte("a")}}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Recv(); !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	if err := <-l.received; err == nil {
		t.Error("a stream opens after its handler")
	}
}

// A caller can have a bounded number of streams whose next message has not arrived: with its
// token, and without one at an open method.
func TestWaitingStreams(t *testing.T) {
	a := guardtest.For(t)
	const share = 4
	for _, open := range []bool{false, true} {
		c := config()
		c.MaxWaiting = 16 * share
		if open {
			delete(c.Methods, duplex)
			c.Open = append(c.Open, duplex)
		}
		calls := testpb.NewTestServiceClient(dial(t, newGuard(t, a.Verifier, c), &health{}, &echo{}))
		begin := func() error {
			s, err := calls.FullDuplexCall(t.Context(), carrying(a.Token(t)))
			if err != nil {
				return err
			}
			_ = s.Send(&testpb.StreamingOutputCallRequest{Payload: &testpb.Payload{Body: []byte("a")}}) // Recv has the error
			_, err = s.Recv()
			return err
		}
		begun, err := 0, error(nil)
		for ; err == nil && begun < 1000; begun++ { // more than the share: a handler that has answered may not wait yet
			err = begin()
		}
		if status.Code(err) != codes.Unavailable || begun <= share {
			t.Errorf("open %v: %d streams, and then %v", open, begun, err)
		}
	}
}
