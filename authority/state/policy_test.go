package state

import (
	"bytes"
	"testing"

	"github.com/writ-dev/writ/authority/api"
)

func TestSnapshotHasThePolicy(t *testing.T) {
	r := formed(t)
	r.must(KindPushPolicy, &PushPolicy{Files: []api.PolicyFile{{Name: "writ.rego", Text: "package writ"}}})
	m := openMachine(t, nil)
	if err := m.Restore(bytes.NewReader(persist(t, r.m))); err != nil {
		t.Fatal(err)
	}
	version, digest, _ := m.PolicyHead()
	if v, err := m.PolicyVersion(version); err != nil || digest == [32]byte{} || v.Files[0].Text != "package writ" {
		t.Errorf("%+v, %v", v, err)
	}
}

func TestGoldenPolicyCommands(t *testing.T) {
	golden(t, "testdata/commands-policy.txt",
		[]Header{{Kind: KindPushPolicy, Stamp: epochStart, Actor: system}, {Kind: KindIssue, Stamp: epochStart, Actor: system}},
		[]any{
			&PushPolicy{Files: []api.PolicyFile{{Name: "writ.rego", Text: "package writ"}}},
			&Issue{Record: TokenRecord{Decision: []byte(`{"version":1,"input_sha256":"00","answer":{"allow":true}}`)}},
		})
}
