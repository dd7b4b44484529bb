package authority

import (
	"bytes"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// TestRevokedDeviceGetsNothingInTheSameBatch: the calls were verified before the revocation, and
// share its log entry. Their tokens would be newer than the device's cut-off.
func TestRevokedDeviceGetsNothingInTheSameBatch(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	device := strings.Repeat("d1", 32)
	credential := issueRequest("device " + device)
	credential.Audience = api.AdminAudience
	issued, err := a.Issue(t.Context(), Call{Caller: root}, credential)
	if err != nil {
		t.Fatal(err)
	}
	thief := Call{Caller: callerOf(t, a, issued.Token)}

	composing, free := make(chan struct{}), make(chan struct{})
	pause := sync.OnceFunc(func() { close(composing); <-free })
	a.proposer.Close()
	proposing := a.proposing()
	proposing.May = func(now time.Time) (time.Time, error) { pause(); return now, nil }
	a.proposer = propose.Start(proposing)

	var calls sync.WaitGroup
	calls.Go(func() {
		if _, err := a.Revoke(t.Context(), Call{Caller: root}, &revocation.Revocation{Kind: revocation.Device, Device: device, Reason: "stolen"}); err != nil {
			t.Error(err)
		}
	})
	<-composing
	refused := func(answer any, err error) {
		if e, ok := errors.AsType[*api.Error](err); !ok || !strings.Contains(e.Detail, "revoked") {
			t.Errorf("%T after the revocation: %v", answer, err)
		}
	}
	calls.Go(func() { refused(a.Issue(t.Context(), thief, credential)) })
	calls.Go(func() { refused(a.Issue(t.Context(), thief, issueRequest("device "+device))) })
	calls.Go(func() {
		refused(a.AddService(t.Context(), thief, &api.ServiceRequest{Name: "back", Audiences: []string{"corp"}}))
	})
	for m := a.Metrics(); m.QueueIssue < 2 || m.QueueRevoke < 1; m = a.Metrics() {
		<-time.After(time.Millisecond)
	}
	close(free)
	calls.Wait()
}

// The server has verified a credential. Then a key or a device that its holder added is revoked.
func TestAddedBindingIsCheckedWhenApplied(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	issued, err := a.Issue(t.Context(), Call{Caller: root}, &api.IssueRequest{Audience: api.AdminAudience, Subject: "op", Owner: "o", Purpose: "p"})
	if err != nil {
		t.Fatal(err)
	}
	key := func(n byte) string {
		return capability.HolderKey{Method: capability.HolderDPoP, Thumbprint: [32]byte{n}}.String()
	}
	c, device := Call{Caller: callerOf(t, a, issued.Token)}, capability.DeviceID{1}.String()
	for _, r := range []revocation.Revocation{{Kind: revocation.Holder, Holder: key(1), Reason: "r"}, {Kind: revocation.Device, Device: device, Reason: "r"}} {
		if _, err := a.Revoke(t.Context(), system(), &r); err != nil {
			t.Fatal(err)
		}
	}
	for condition, want := range map[string]error{
		"holder " + key(1): capability.CodeRevoked, "device " + device: capability.CodeRevoked, "holder " + key(1) + " " + key(2): nil,
	} {
		if c.Credential, err = parse(t, issued.Token).Attenuate(condition); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Issue(t.Context(), c, issueRequest()); !errors.Is(err, want) {
			t.Errorf("%s: %v", condition, err)
		}
	}
}

// A thief's calls were verified before all keys were replaced, and are composed after that. The new
// cluster key must not reach the log wrapped for the thief, not even in a refused command.
func TestRefusedRecipientIsNotInTheLog(t *testing.T) {
	cfg := testConfig(t)
	a, stolen := openNode(t, cfg)
	thief, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.ResetRoot(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	to := thief.Recipient()
	expect := func(call string, accepted bool, answer error) {
		t.Helper()
		log, err := os.ReadFile(filepath.Join(cfg.Dir, "raft", "raft.db"))
		if logged := bytes.Contains(log, to.Bytes()); err != nil || logged != accepted || (answer == nil) != accepted {
			t.Errorf("%s: answer %v, in the log: %t, %v", call, answer, logged, err)
		}
	}
	expect("an ended root token", false, a.SetRecovery(t.Context(), Call{Caller: stolen}, to.String()))
	_, err = a.answerRekey(t.Context(), "gone", &state.RekeyMember{ID: "gone", New: make([]byte, 32), Recipient: to.Bytes()})
	expect("a node that is no member", false, err)
	expect("the node itself", true, a.SetRecovery(t.Context(), system(), to.String()))
}
