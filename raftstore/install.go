package raftstore

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// A node that is far behind gets a snapshot in one message. Its answer comes after the
// restore. Raft applies its usual message timeout to it, and reads and restores in its main
// goroutine. How long that takes depends on the size of the state. So this file replaces the
// timeout by a check that the other node still answers.

// snapshotMark at the end of a target makes streams.Dial open a connection for one snapshot.
// Raft never reuses that connection.
const snapshotMark = "\x00snapshot"

// attended removes the deadlines of a connection. Instead, the connection is cut when the
// node at its other end stops answering calls.
func (t *Transport) attended(c *peerConn, address string) error {
	ctx, cancel := context.WithCancel(t.ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, open := t.conns[c]; !open {
		cancel()
		return net.ErrClosed
	}
	c.end = cancel
	go t.attend(ctx, c, address)
	return nil
}

// attend calls the node at intervals until ctx ends, which happens when the connection
// closes. A node answers calls even while it restores.
func (t *Transport) attend(ctx context.Context, c *peerConn, address string) {
	for {
		select {
		case <-time.After(t.cfg.IOTimeout):
		case <-ctx.Done():
			return
		}
		asking, cancel := context.WithTimeout(ctx, t.cfg.IOTimeout)
		_, err := t.Call(asking, c.id, address, methodTerm, nil)
		cancel()
		if err != nil && !errors.Is(err, ErrBusy) {
			c.abort()
			return
		}
	}
}

// InstallSnapshot implements raft.Transport. It returns when this node closes, even if the
// other is still restoring.
func (p *patient) InstallSnapshot(id raft.ServerID, address raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	var answer raft.InstallSnapshotResponse
	done := make(chan error, 1)
	go func() { done <- p.Transport.InstallSnapshot(id, address, args, &answer, data) }()
	select {
	case err := <-done:
		*resp = answer
		return err
	case <-p.closing:
		return errStopped
	case <-p.dead:
		return errFailed
	}
}

var (
	errSilent  = errors.New("raftstore: nothing more comes of the snapshot")
	errCovered = errors.New("raftstore: this node already has the snapshot's content")
)

// receive returns the message that Raft gets for an incoming snapshot.
//
// A snapshot without new entries is not installed. Raft would otherwise drop all later
// entries from the state and the log, although this node has acknowledged them. Such a
// snapshot can be a leader's second attempt, which waited here while the first was being
// restored. The leader gets a success, since this node does have all of its entries.
func (p *patient) receive(rpc raft.RPC, args *raft.InstallSnapshotRequest) raft.RPC {
	pr, pw := io.Pipe()
	answers := make(chan raft.RPCResponse, 1)
	go func() {
		_, err := io.Copy(pw, rpc.Reader)
		pw.CloseWithError(err)
		// The next message on the connection begins after this one.
		_, _ = io.Copy(io.Discard, rpc.Reader)
		select {
		case a := <-answers:
			if resp, ok := a.Response.(*raft.InstallSnapshotResponse); ok && errors.Is(a.Error, errCovered) {
				resp.Success = true
				a.Error = nil
			}
			rpc.RespChan <- a
		case <-p.ended:
		}
	}()
	return raft.RPC{
		Command: args, RespChan: answers,
		Reader: &incoming{PipeReader: pr, pw: pw, patience: p.patience, covered: func() bool { return p.covers(args.LastLogIndex) }},
	}
}

// covers reports whether this node has all entries up to index, committed. The answer is
// exact only in Raft's own goroutine.
func (p *patient) covers(index uint64) bool {
	r := p.raft.Load()
	return r != nil && max(r.CommitIndex(), r.AppliedIndex()) >= index
}

// incoming is an incoming snapshot, as Raft's goroutine reads it. That goroutine does nothing
// else meanwhile; it does not even vote. So reading gives up if the leader is silent for too
// long.
type incoming struct {
	*io.PipeReader
	pw       *io.PipeWriter
	patience time.Duration
	covered  func() bool // nil after the first call
}

func (r *incoming) Read(b []byte) (int, error) {
	if covered := r.covered; covered != nil {
		r.covered = nil
		if covered() {
			_ = r.Close() // unblocks the writer
			return 0, errCovered
		}
	}
	silent := time.AfterFunc(r.patience, func() { r.pw.CloseWithError(errSilent) })
	defer silent.Stop()
	return r.PipeReader.Read(b)
}
