package authority_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/seal"
)

// joinRequest returns the join request of a node with new keys.
func joinRequest(t *testing.T, node, token string) *api.ClusterJoinRequest {
	t.Helper()
	identity, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	defer identity.Destroy()
	key, err := identity.PeerKey()
	if err != nil {
		t.Fatal(err)
	}
	r := &api.ClusterJoinRequest{
		Token: token, Node: node, PublicKey: key.Public().(ed25519.PublicKey), Recipient: identity.Recipient().Bytes(), Raft: "127.0.0.1:1",
	}
	r.Proof = ed25519.Sign(key, r.JoinStatement())
	return r
}

// TestStrangersLeaveNothing: join requests with a made-up token write no log entry. Such an
// entry would contain the cluster key, wrapped for a stranger to open later. The requests do
// not prevent a node with a valid token from joining.
func TestStrangersLeaveNothing(t *testing.T) {
	c := authoritytest.StartCluster(t, 1)
	stranger, first := c.Client(""), c.Nodes[0].Authority
	defer stranger.Close()
	before := first.Status().Applied
	const guesses = 200
	thief := joinRequest(t, "thief", "writ_join_x")
	for range guesses {
		if _, err := first.Join(t.Context(), authority.Call{}, &api.JoinRequest{Name: "thief", JoinSecret: "writ_join_x"}); !errors.Is(err, api.CodeUnauthorized) {
			t.Fatalf("a made-up secret: %v", err)
		}
		if _, err := operator.New(stranger).ClusterJoin(t.Context(), *thief); !errors.Is(err, api.CodeUnauthorized) {
			t.Fatalf("a made-up token: %v", err)
		}
	}
	if made := first.Status().Applied - before; made > guesses/10 { // the node has entries of its own
		t.Errorf("%d joins with a made-up token made %d entries in the log", guesses, made)
	}
	for _, r := range first.Recipients().Recipients {
		if r.Name != "n1" {
			t.Errorf("the cluster key is wrapped for %s", r.Name)
		}
	}
	if _, err := c.Add(t.Context(), api.ClusterTokenRequest{}); err != nil {
		t.Errorf("a node with a token: %v", err)
	}
	// A wrap names its recipient. This reads every page of the log, the free ones too.
	log, err := os.ReadFile(filepath.Join(c.Dir, "n1", "data", "raft", "raft.db"))
	if err != nil || !bytes.Contains(log, []byte("wrap/n2")) {
		t.Fatalf("the log does not show the wrap of a real node: %v", err)
	}
	if bytes.Contains(log, thief.Recipient) || bytes.Contains(log, []byte("thief")) {
		t.Error("the log has the stranger's name or key")
	}
}
