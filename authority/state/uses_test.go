package state

import "testing"

func TestGoldenForgetUses(t *testing.T) {
	golden(t, "testdata/commands-uses.txt", numbered(Header{Kind: KindForgetUses, Stamp: epochStart, Actor: system}, 1), []any{&ForgetUses{Subject: "s", Reason: "r"}})
}
