package authority

import (
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability/revocation"
)

// TestRevokedKeysAndDevicesAreBounded: an operator can revoke only a limited number of made-up
// keys and devices, which every node and service must remember. Others can still revoke.
func TestRevokedKeysAndDevicesAreBounded(t *testing.T) {
	var u unseen
	now := time.Now()
	n := 0
	for ; n <= unseenAtOnce && u.may([]string{"oncall", "oncall:laptop"}[n%2], now); n++ {
	}
	if n != unseenAtOnce {
		t.Errorf("one operator revokes %d at once", n)
	}
	if !u.may("other", now) {
		t.Error("another operator revokes none")
	}
	if !u.may("oncall", now.Add(unseenEvery)) {
		t.Error("an operator never revokes another")
	}
}

func TestRootAndMissesUseNoAllowance(t *testing.T) {
	a, root := openNode(t, testConfig(t))
	ci := Call{Caller: Caller{Name: "root:ci"}}
	_, err := a.CheckRevocation(ci, &revocation.Revocation{Kind: revocation.Subject, Subject: "nobody"})
	wantCode(t, err, api.CodeNotFound)
	if len(a.unseen.of) != 0 {
		t.Error("a revocation that matches nothing was counted")
	}
	clear(a.unseen.of)
	if _, err := a.CheckRevocation(Call{Caller: root}, &revocation.Revocation{Kind: revocation.Holder, Holder: "jkt:x"}); err != nil || len(a.unseen.of) != 0 {
		t.Errorf("root used %d allowances: %v", len(a.unseen.of), err)
	}
}
