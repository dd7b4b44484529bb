package allowance

import (
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

func TestNewRunsBringNoNewAllowance(t *testing.T) {
	var l table
	grant, taken := capability.TokenID{1}, 0
	for run := range byte(10) {
		for l.take(state.Origin{Payer: grant, Part: capability.TokenID{2, run}}, 1<<20, 0, 0) == 0 {
			taken += 1 << 20
		}
	}
	if taken != allowanceAtOnce {
		t.Errorf("the runs took %d bytes", taken)
	}
	for i := range 100 {
		l.take(state.Origin{Payer: capability.TokenID{3, byte(i)}}, 1, 0, int64(i)*int64(time.Hour))
	}
	if len(l.full) > 2 {
		t.Errorf("%d full allowances are kept", len(l.full))
	}
}
