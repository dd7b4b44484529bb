package replica

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/internal/upstream"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// TestAskingTakesTurns: forged tokens that use every place for authority calls delay
// the next caller but do not shut it out. The number of waiting callers is limited.
func TestAskingTakesTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, q := new(Replica), &queue{asking: make(chan struct{}, maxAsking)}
		ask := func() (func(), error) {
			ctx := context.Background()
			return r.ask(&ctx, q)
		}
		for range maxAsking {
			done, err := ask()
			if err != nil {
				t.Fatal(err)
			}
			time.AfterFunc(askTimeout/2, done)
		}
		done, err := ask()
		if err != nil {
			t.Fatalf("the next caller: %v", err)
		}
		done()
		q.waiting.Store(maxWaiting)
		if _, err := ask(); !errors.Is(err, capability.CodeUnavailable) {
			t.Errorf("one more than may wait: %v", err)
		}
		if n := q.waiting.Load(); n != maxWaiting {
			t.Errorf("%d wait", n)
		}
	})
}

// TestAnswersAreBounded: a holder who narrows a token in endless ways cannot fill more
// than maxAnswers entries.
func TestAnswersAreBounded(t *testing.T) {
	var a answers
	for i := range 2 * maxAnswers {
		sum := sha256.Sum256(binary.BigEndian.AppendUint32(nil, uint32(i)))
		a.put(sum, []capability.BranchID{{1}})
		if a.get(sum) == nil {
			t.Fatalf("answer %d is not kept", i)
		}
	}
	if len(a.of) != maxAnswers {
		t.Errorf("%d answers", len(a.of))
	}
}

// TestForgedTokensDelayNoVerifiedCaller: forged tokens take all their places, running and waiting.
// Each question about a genuine token still goes to the authority, which never answers here.
func TestForgedTokensDelayNoVerifiedCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		c, err := client.New(client.Config{
			Addrs: []string{"192.0.2.1:7480"}, CAFingerprint: strings.Repeat("ab", 32), Token: "writ_x",
			DialContext: func(context.Context, string, string) (net.Conn, error) {
				sent.Add(1)
				<-t.Context().Done()
				return nil, net.ErrClosed
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		r, ctx := newOffline(t), t.Context()
		r.client = upstream.New(c)
		r.answers.Store(new(answers))
		r.unverified.asking, r.verified.asking = make(chan struct{}, maxAsking), make(chan struct{}, maxAsking)
		for range 2000 {
			go func() { _, _ = r.Authenticate(ctx, []byte("forged"), nil) }()
			synctest.Wait()
		}
		if running, waiting := sent.Swap(0), r.unverified.waiting.Load(); running != 64 || waiting != 1024 {
			t.Errorf("of the forged tokens, %d run and %d wait", running, waiting)
		}
		go func() { _, _ = r.Registered(ctx, new(verify.Identity), capability.BranchID{}) }()
		go func() { _, _ = r.SignBinding(ctx, new(capability.Identifier), nil) }()
		go func() { _ = r.ClaimApproval(ctx, "corp", capability.TokenID{}, 1) }()
		synctest.Wait()
		if n := sent.Load(); n != 3 {
			t.Errorf("%d of 3 questions about genuine tokens were sent", n)
		}
	})
}

func TestChangedKeysEmptyTheAnswers(t *testing.T) {
	r := newOffline(t)
	r.answers.Store(new(answers))
	r.answers.Load().put([32]byte{1}, []capability.BranchID{{1}})
	r.must(r.stream(0, 0), api.FeedEvent{Keys: true})
	if r.answers.Load().get([32]byte{1}) != nil {
		t.Error("an answer outlives a change of keys")
	}
}
