package authority

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/raftstore"
)

// A new root token needs no credential: the key file of a node is the authorization. A running
// node answers on a socket in its data directory, which only the node's user and root can
// reach. For a stopped node, another member answers (see MemberRoot).

// ErrNotRunning: no node runs in the data directory.
var ErrNotRunning = errors.New("authority: no node runs here")

const (
	socketName  = "node.sock"
	socketWait  = 30 * time.Second // for one call, from the first byte to the last
	maxRootCall = 4 << 10          // bytes
	maxSocket   = 100              // bytes of a socket path that every system accepts
)

// rootCall asks a running node for a new root token.
type rootCall struct {
	Proof     []byte `json:"proof"` // signature of rootStatement with the node's peer key
	EndOthers bool   `json:"end_others"`
}

type rootReply struct {
	*Bootstrapped
	Code   api.Code `json:"code,omitempty"`
	Detail string   `json:"detail,omitempty"`
	Hint   string   `json:"hint,omitempty"`
}

// rootStatement returns the statement that a caller signs: the tag, then the node's challenge.
func rootStatement(challenge []byte) []byte {
	return append([]byte("writ/v1/root-token"), challenge...)
}

// ResetRoot issues a new root token and revokes the earlier ones. Use endOthers after a root
// token was stolen. It ends every token, credential and join secret, and replaces every key,
// the CA's too, because a root token gives access to all of them. The nodes stay: check whether
// the thief added one.
func (a *Authority) ResetRoot(ctx context.Context, endOthers bool) (*Bootstrapped, error) {
	return a.resetRoot(ctx, "root reset", endOthers)
}

func (a *Authority) resetRoot(ctx context.Context, reason string, endOthers bool) (*Bootstrapped, error) {
	a.steady.Believe()
	var err error
	if endOthers {
		err = a.replaceKeys(ctx, system(), "", reason)
	} else {
		_, err = a.revoke(ctx, system(), revocation.Revocation{Kind: revocation.Subject, Subject: state.RootSubject, Reason: reason})
	}
	if err != nil {
		return nil, err
	}
	t, err := a.register(ctx, propose.LaneRevoke, system(), rootMinting())
	if err != nil {
		return nil, err
	}
	if err := a.mayDoAll(ctx, t.Token); err != nil {
		return nil, err
	}
	return &Bootstrapped{RootToken: t.Token, CAFingerprint: a.CAFingerprint()}, nil
}

// mayDoAll checks that a root token works before it is handed out.
func (a *Authority) mayDoAll(ctx context.Context, token string) error {
	if err := a.Barrier(ctx); err != nil {
		return err
	}
	t, err := capability.Parse(token)
	if err != nil {
		return err
	}
	err = a.admin.DryRun(ctx, new(verify.Grant), t.Bytes(), &verify.Request{
		Now: a.cfg.Clock(), Service: api.AdminAudience, Action: "read", Resource: []string{"status"},
	})
	if err != nil {
		return &api.Error{Code: api.CodeInternal, Detail: "the new root token is refused", Err: err}
	}
	return nil
}

func rootMinting() *minting {
	return &minting{ttl: state.MaxAdminTTL, record: keyring.RootToken(), unjudged: true}
}

// atSocket calls f with a path to the socket in a data directory. The path is short enough even
// if the directory's own path is long.
func atSocket[T any](dir string, f func(path string) (T, error)) (T, error) {
	path := filepath.Join(dir, socketName)
	if len(path) <= maxSocket {
		return f(path)
	}
	d, err := os.Open(dir)
	if err != nil {
		return *new(T), err
	}
	defer d.Close()
	return f(fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), socketName))
}

// listenHere answers callers on the same machine until ctx ends.
func (a *Authority) listenHere(ctx context.Context) error {
	path := filepath.Join(a.cfg.Dir, socketName)
	// An existing socket is from a killed node: this node holds the directory's lock.
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	ln, err := atSocket(a.cfg.Dir, func(path string) (*net.UnixListener, error) {
		return net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	})
	if err != nil {
		return err
	}
	ln.SetUnlinkOnClose(false)
	context.AfterFunc(ctx, func() { ln.Close() })
	a.work.Go(func() {
		defer os.Remove(path)
		for {
			conn, err := ln.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				err = a.answerHere(ctx, conn) // one at a time is enough
			} else {
				select { // the process has too many files open
				case <-time.After(time.Second):
				case <-ctx.Done():
				}
			}
			a.report("issuing a root token on this machine", err)
		}
	})
	return os.Chmod(path, 0o600)
}

func (a *Authority) answerHere(ctx context.Context, conn net.Conn) error {
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, socketWait)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	challenge := make([]byte, 32)
	if err := a.random(challenge); err != nil {
		return err
	}
	if _, err := conn.Write(challenge); err != nil {
		return err
	}
	var call rootCall
	if err := json.NewDecoder(io.LimitReader(conn, maxRootCall)).Decode(&call); err != nil {
		return err
	}
	var reply rootReply
	var err error
	if !ed25519.Verify(a.identity, rootStatement(challenge), call.Proof) {
		err = &api.Error{Code: api.CodeUnauthorized, Detail: "it is not the key of the node that runs here"}
	} else {
		reply.Bootstrapped, err = a.answerRoot(ctx, a.cfg.NodeID, &peers.RootRequest{Node: a.cfg.NodeID, EndOthers: call.EndOthers})
	}
	if err != nil {
		e, _ := errors.AsType[*api.Error](serviceError(err))
		reply = rootReply{Code: e.Code, Detail: e.Detail, Hint: e.Hint}
	}
	return errors.Join(err, json.NewEncoder(conn).Encode(reply))
}

// RunningRoot asks the node that runs on this machine to call ResetRoot. The caller must have
// the node's key file. n is an offline.Node. Errors: ErrNotRunning, ErrKeyFile, and those of
// the node.
func RunningRoot(ctx context.Context, n datadir.Node, endOthers bool) (*Bootstrapped, error) {
	conn, err := atSocket(n.Dir, func(path string) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "unix", path) })
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return nil, fmt.Errorf("%w: %s", ErrNotRunning, n.Dir)
	}
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	identity, err := n.Key.Read()
	if err != nil {
		return nil, err
	}
	defer identity.Destroy()
	key, err := identity.PeerKey()
	if err != nil {
		return nil, err
	}
	challenge := make([]byte, 32)
	if _, err := io.ReadFull(conn, challenge); err != nil {
		return nil, err
	}
	if err := json.NewEncoder(conn).Encode(rootCall{ed25519.Sign(key, rootStatement(challenge)), endOthers}); err != nil {
		return nil, err
	}
	var reply rootReply
	if err := json.NewDecoder(io.LimitReader(conn, maxRootCall)).Decode(&reply); err != nil {
		return nil, fmt.Errorf("the node did not answer: %w", err)
	}
	if reply.Code != "" {
		return nil, &api.Error{Code: reply.Code, Detail: reply.Detail, Hint: reply.Hint}
	}
	return reply.Bootstrapped, nil
}

// answerRoot issues a root token for a caller that has proved a member's key.
func (a *Authority) answerRoot(ctx context.Context, from string, r *peers.RootRequest) (*Bootstrapped, error) {
	if !a.store.IsLeader() {
		if r.Node != from {
			return nil, raftstore.ErrNotLeader // one hop
		}
		if from == a.cfg.NodeID && a.peers != nil {
			a.peers.Sign(r)
		}
		answer := new(Bootstrapped)
		return answer, a.callLeader(ctx, peers.MethodRoot, r, answer)
	}
	allowed := func() bool {
		sender, _ := a.machine.Member(from)
		asking, _ := a.machine.Member(r.Node)
		return from == a.cfg.NodeID || sender.State == state.MemberActive && asking.State == state.MemberActive && r.SignedBy(asking.Key)
	}
	if !allowed() {
		return nil, raftstore.ErrUnknownMember
	}
	reason := "root reset, asked for with the key of " + r.Node
	if from != r.Node {
		reason += ", says " + from
	}
	answer, err := a.resetRoot(ctx, reason, r.EndOthers)
	if !allowed() { // removed meanwhile: the token may be of the next incarnation
		return nil, raftstore.ErrUnknownMember
	}
	return answer, err
}
