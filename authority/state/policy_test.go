package state

import (
	"testing"

	"github.com/writ-dev/writ/authority/api"
)

func TestGoldenPolicyCommands(t *testing.T) {
	golden(t, "testdata/commands-policy.txt",
		[]Header{{Kind: KindPushPolicy, Stamp: epochStart, Actor: system}, {Kind: KindIssue, Stamp: epochStart, Actor: system}},
		[]any{
			&PushPolicy{Files: []api.PolicyFile{{Name: "writ.rego", Text: "package writ"}}},
			&Issue{Record: TokenRecord{Decision: []byte(`{"version":1,"input_sha256":"00","answer":{"allow":true}}`)}},
		})
}
