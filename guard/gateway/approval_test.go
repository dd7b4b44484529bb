package gateway

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/guard/guardtest"
	"github.com/writ-dev/writ/internal/approval"
)

// discharged returns a token with a caveat for approvers. Its discharge has the condition.
func (x *rig) discharged(condition string) string {
	key, err := minter.NewDischargerKey([32]byte{1})
	x.must(err)
	in, err := x.Token(x.t).Inspect()
	x.must(err)
	token, err := minter.Mint(x.Key([]byte(guardtest.Audience), 1, 1), in.Identifier, minter.Caveat{
		To: key.Public(), Location: approval.Location, ThirdParty: &minter.ThirdParty{Condition: "approved release"},
	})
	x.must(err)
	in, err = token.Inspect()
	x.must(err)
	opened, err := key.OpenCaveat(in.Caveats[0].CaveatID)
	x.must(err)
	discharge, err := opened.Discharge(condition)
	x.must(err)
	token, err = token.WithDischarges(discharge)
	x.must(err)
	return token.Text()
}

func TestApprovalBindsForwardedHeaders(t *testing.T) {
	x := newRig(t, false, mirror)
	const call, seen = "PUT /files/a", "Stripe-Account alice X-Vault-Token secret"
	refusal := x.want(403, "approval_required", x.discharged("unapproved release"), call, strings.Fields(seen+" Cookie secret Dpop secret")...)
	raw, err := base64.RawURLEncoding.DecodeString(refusal.header.Get(approval.Header))
	x.must(err)
	var b approval.Binding
	x.must(json.Unmarshal(raw[sha256.Size:], &b))
	if shown := fmt.Sprint(b.Call); !strings.Contains(shown, "Stripe-Account alice") || strings.Contains(shown, "secret") {
		t.Errorf("approvers see %s", shown)
	}
	approved := x.discharged(fmt.Sprintf("declare %s %x", approval.FactMeaning, b.Meaning))
	for _, other := range []string{"", seen + "2", seen + " Stripe-Account eve", seen + " X-Force 1", seen + " Connection stripe-account"} {
		x.want(403, "request_mismatch", approved, call, strings.Fields(other)...)
	}
	x.want(200, "", approved, call, strings.Fields(seen+" X-Request-Id 2 X-Forwarded-Port 2 Dpop 2")...)
}
