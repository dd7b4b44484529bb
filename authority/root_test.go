package authority

import (
	"crypto/rand"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/rootsocket"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/capability"
)

// TestRootOfRunningNode: only a caller with the key file of a running node gets a new root
// token from it. On request, everything that a thief may have made with the old root token ends
// too.
func TestRootOfRunningNode(t *testing.T) {
	cfg := testConfig(t)
	cfg.Dir = filepath.Join(cfg.Dir, strings.Repeat("far/", 30)+"down") // longer than a socket's path may be
	a, root := openNode(t, cfg)
	other := testConfig(t)
	b, _ := openNode(t, other)
	stranger := cfg
	stranger.KeyFile = other.KeyFile
	_, err := rootsocket.Ask(t.Context(), stranger.node(), true)
	wantCode(t, err, api.CodeUnauthorized)

	made, err := a.Issue(t.Context(), Call{Caller: root}, &api.IssueRequest{Audience: api.AdminAudience, Subject: "backup", Owner: "o", Purpose: "p"})
	if err != nil {
		t.Fatal(err)
	}
	service, err := a.AddService(t.Context(), Call{Caller: root}, &api.ServiceRequest{Name: "files", Audiences: []string{"corp"}})
	if err != nil {
		t.Fatal(err)
	}
	operator := callerOf(t, a, made.Token)
	// Other things that a thief does with a root token.
	stolen, err := a.Keys(t.Context(), root, []string{"corp"})
	if err != nil {
		t.Fatal(err)
	}
	thief, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if err := a.SetRecovery(t.Context(), Call{Caller: root}, thief.Recipient().String()); err != nil {
		t.Fatal(err)
	}
	ca := a.CAFingerprint()
	for _, endOthers := range []bool{false, true} {
		text, err := rootsocket.Ask(t.Context(), cfg.node(), endOthers)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.Issue(t.Context(), Call{Caller: callerOf(t, a, text.RootToken)}, issueRequest()); err != nil {
			t.Errorf("the new root token: %v", err)
		}
		_, err = a.Issue(t.Context(), Call{Caller: root}, issueRequest())
		wantCode(t, err, capability.CodeRevoked)
		if _, err = a.Issue(t.Context(), Call{Caller: operator}, issueRequest()); endOthers {
			wantCode(t, err, capability.CodeRevoked)
		} else if err != nil {
			t.Errorf("an operator's credential: %v", err)
		}
	}
	for _, k := range stolen.Keys {
		if key, _ := a.keys.Key(k.Audience, k.Epoch, k.Generation); key != nil {
			t.Errorf("the key of %s that was stolen still verifies", k.Audience)
		}
	}
	if list := a.Recipients(); len(list.Recipients) != 1 {
		t.Errorf("the cluster key is wrapped for %+v", list.Recipients)
	}
	if a.CAFingerprint() == ca {
		t.Error("the CA is the one of before")
	}
	_, err = a.Join(t.Context(), Call{}, &api.JoinRequest{Name: "files", JoinSecret: service.JoinSecret})
	wantCode(t, err, api.CodeUnauthorized)

	closeNode(t, b)
	if _, err := rootsocket.Ask(t.Context(), other.node(), false); !errors.Is(err, rootsocket.ErrNotRunning) {
		t.Errorf("of a node that is stopped: %v", err)
	}
}
