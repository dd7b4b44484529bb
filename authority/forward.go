package authority

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/raftstore"
)

const (
	// forwardPatience is how long a node looks for a leader that can take a call.
	forwardPatience = 3 * time.Second
	// forwardRetry is the pause between two attempts.
	forwardRetry = 10 * time.Millisecond
	// applyWait bounds how long an answer is held back until this node has applied the leader's
	// change.
	applyWait = 500 * time.Millisecond
)

// Forwarded is an API call that a node passes on to the leader, in one hop. It includes the
// caller's credential: the leader verifies everything again.
type Forwarded struct {
	Method string              `json:"method"`
	URI    string              `json:"uri"`
	Host   string              `json:"host"`
	Remote string              `json:"remote"` // the client, as the first node saw it
	Header map[string][]string `json:"header"`
	Body   []byte              `json:"body,omitempty"`
	Public bool                `json:"public,omitempty"` // it arrived at the public listener
}

// Answer is the leader's answer.
type Answer struct {
	Status  int                 `json:"status"`
	Header  map[string][]string `json:"header"`
	Body    []byte              `json:"body,omitempty"`
	Node    string              `json:"node"`
	Applied uint64              `json:"applied"` // the last index that the leader had applied
}

// HandleForwarded sets the function that answers calls from other nodes. Call it once, before
// the node serves.
func (a *Authority) HandleForwarded(serve func(ctx context.Context, f *Forwarded) *Answer) {
	if a.peers == nil {
		return
	}
	peers.Handle(a.peers, peers.MethodForward, func(ctx context.Context, _ string, f *Forwarded) (*Answer, error) {
		if !a.store.IsLeader() {
			return nil, raftstore.ErrNotLeader
		}
		answer := serve(ctx, f)
		answer.Node, answer.Applied = a.cfg.NodeID, a.machine.AppliedIndex()
		return answer, nil
	})
}

// Leads reports whether this node handles changes itself.
func (a *Authority) Leads() bool { return a.peers == nil || a.store.IsLeader() }

// Forward passes a call on to the leader. It waits for a leader if there is none. It returns
// nil and no error if this node has become the leader. If a leader may have begun the call,
// Forward repeats only a call with a request id, which is harmless to repeat. Other calls get
// CodeIndeterminate.
func (a *Authority) Forward(ctx context.Context, f *Forwarded) (*Answer, error) {
	patience, cancel := context.WithTimeout(ctx, forwardPatience)
	defer cancel()
	repeatable := len(f.Header[http.CanonicalHeaderKey(api.HeaderRequestID)]) == 1
	var begun error // the error of a leader that may have begun the call
	for {
		if a.Leads() {
			return nil, nil
		}
		answer := new(Answer)
		err := a.callLeader(ctx, peers.MethodForward, f, answer)
		if err == nil {
			a.catchUpTo(ctx, answer.Applied)
			return answer, nil
		}
		if !peers.NotExecuted(err) {
			if begun = err; !repeatable || ctx.Err() != nil {
				return nil, serviceError(err)
			}
		}
		retry := time.NewTimer(forwardRetry)
		select {
		case <-retry.C:
		case <-patience.Done():
			retry.Stop()
			if begun != nil {
				return nil, serviceError(begun)
			}
			return nil, &api.Error{Code: api.CodeNotLeader, Detail: "no leader answers; nothing was done", Hint: "try another node", Err: err}
		}
	}
}

// callLeader is like call, for the present leader.
func (a *Authority) callLeader(ctx context.Context, method byte, request, answer any) error {
	b, err := json.Marshal(request)
	if err != nil {
		return err
	}
	out, err := a.store.CallLeader(ctx, method, b)
	if err != nil || answer == nil {
		return err
	}
	return json.Unmarshal(out, answer)
}

// catchUpTo waits briefly until this node has applied an index, so that a caller sees its own
// change here.
func (a *Authority) catchUpTo(ctx context.Context, index uint64) {
	ctx, cancel := context.WithTimeout(ctx, applyWait)
	defer cancel()
	_ = a.store.WaitApplied(ctx, index) // if it takes longer, the answer is still correct
}

// CatchUp waits briefly until this node has applied all changes that were acknowledged before
// the call, on any node. On a leader, or a node without peers, it returns false at once: they
// already have them.
func (a *Authority) CatchUp(ctx context.Context) bool {
	if a.Leads() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, applyWait)
	defer cancel()
	return a.fresh.Wait(ctx) == nil
}

// Age is the time since the start of the last quorum read that confirmed this node's state.
func (a *Authority) Age() time.Duration { return a.fresh.Age() }

// NodeID is this node's name.
func (a *Authority) NodeID() string { return a.cfg.NodeID }

// call sends a request to a member and decodes the answer. answer may be nil.
func (a *Authority) call(ctx context.Context, node string, method byte, request, answer any) error {
	b, err := json.Marshal(request)
	if err != nil {
		return err
	}
	out, err := a.store.Call(ctx, node, method, b)
	if err != nil || answer == nil {
		return err
	}
	return json.Unmarshal(out, answer)
}
