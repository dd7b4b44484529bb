// Package rootsocket has both ends of the socket on which a running node issues a new root token.
// The socket is in the data directory, which only the node's user and root can reach. The caller
// signs a challenge with the node's key file.
package rootsocket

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
	"sync"
	"syscall"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
)

// ErrNotRunning: no node runs in the data directory.
var ErrNotRunning = errors.New("authority: no node runs here")

const (
	socketName  = "node.sock"
	socketWait  = 30 * time.Second // for one call, from the first byte to the last
	maxRootCall = 64 << 10         // bytes
	maxSocket   = 100              // bytes of a socket path that every system accepts
)

// rootCall asks a running node for a new root token.
type rootCall struct {
	Proof     []byte `json:"proof"` // signature of rootStatement with the node's peer key
	EndOthers bool   `json:"end_others"`
}

type rootReply struct {
	*keyring.Bootstrapped
	Code   api.Code `json:"code,omitempty"`
	Detail string   `json:"detail,omitempty"`
	Hint   string   `json:"hint,omitempty"`
}

// rootStatement returns the statement that a caller signs: the tag, then the node's challenge.
func rootStatement(challenge []byte) []byte {
	return append([]byte("writ/v1/root-token"), challenge...)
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

// Server is the node's end of the socket.
type Server struct {
	Dir    string            // the node holds its lock
	Key    ed25519.PublicKey // of the node's key file
	Random func([]byte) error
	// Issue makes the root token. Its errors are of type *api.Error.
	Issue  func(ctx context.Context, endOthers bool) (*keyring.Bootstrapped, error)
	Report func(task string, err error) // err may be nil
}

// Listen opens the socket. A goroutine of work answers callers until ctx ends.
func (s *Server) Listen(ctx context.Context, work *sync.WaitGroup) error {
	path := filepath.Join(s.Dir, socketName)
	// An existing socket is from a killed node: this node holds the directory's lock.
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	ln, err := atSocket(s.Dir, func(path string) (*net.UnixListener, error) {
		return net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	})
	if err != nil {
		return err
	}
	ln.SetUnlinkOnClose(false)
	context.AfterFunc(ctx, func() { ln.Close() })
	work.Go(func() {
		defer os.Remove(path)
		for {
			conn, err := ln.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				err = s.answer(ctx, conn) // one at a time is enough
			} else {
				select { // the process has too many files open
				case <-time.After(time.Second):
				case <-ctx.Done():
				}
			}
			s.Report("issuing a root token on this machine", err)
		}
	})
	return os.Chmod(path, 0o600)
}

func (s *Server) answer(ctx context.Context, conn net.Conn) error {
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, socketWait)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	challenge := make([]byte, 32)
	if err := s.Random(challenge); err != nil {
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
	if !ed25519.Verify(s.Key, rootStatement(challenge), call.Proof) {
		err = &api.Error{Code: api.CodeUnauthorized, Detail: "it is not the key of the node that runs here"}
	} else {
		reply.Bootstrapped, err = s.Issue(ctx, call.EndOthers)
	}
	if e, ok := errors.AsType[*api.Error](err); ok {
		reply = rootReply{Code: e.Code, Detail: e.Detail, Hint: e.Hint}
	}
	return errors.Join(err, json.NewEncoder(conn).Encode(reply))
}

// Ask asks the node that runs on this machine for a new root token. The caller must have
// the node's key file. n is an offline.Node. Errors: ErrNotRunning, authority.ErrKeyFile, and those of
// the node.
func Ask(ctx context.Context, n datadir.Node, endOthers bool) (*keyring.Bootstrapped, error) {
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
