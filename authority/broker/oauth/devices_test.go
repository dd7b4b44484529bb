package oauth

import (
	"errors"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestDeviceTable(t *testing.T) {
	var table devices
	now := time.Now()
	code := table.add(&device{id: "laptop", from: netip.MustParseAddr("192.0.2.1"), began: now})
	for i := range maxDevices + 10 {
		table.add(&device{id: strconv.Itoa(i), from: netip.MustParseAddr("2001:db8:0:" + strconv.Itoa(i) + "::1"), began: now})
	}
	if len(table.open) != maxDevices {
		t.Errorf("the table has %d requests", len(table.open))
	}
	polls := func(after time.Duration, want errorCode) {
		t.Helper()
		if _, err := table.poll("laptop", now.Add(after)); !errors.Is(err, want) {
			t.Errorf("after %s: %v, want %s", after, err, want)
		}
	}
	polls(0, "authorization_pending")
	polls(time.Millisecond, "slow_down")
	polls(deviceInterval, "authorization_pending")

	for range maxWrongCodes {
		table.claim("AAAA-AAAA", "mallory", now)
	}
	if _, problem := table.claim(code, "mallory", now); !strings.Contains(problem, "too many") {
		t.Errorf("a guesser got %q", problem)
	}
	if d, problem := table.claim(" "+strings.ToLower(code), "alice", now); d.id != "laptop" {
		t.Error(problem)
	}
	if polls(deviceLife, "expired_token"); len(table.open)+len(table.shares) > 0 || table.decide("laptop", "code", nil, now) {
		t.Error("ended requests stay")
	}
}
