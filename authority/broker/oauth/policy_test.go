package oauth_test

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/policy"
)

// refused is a condition that the policy refuses. Such a request counts, and waits for no disk.
const refused = "action x"

// TestMain lets the test binary stand in for writ-policy. long.rego is the answer for more than an hour.
func TestMain(m *testing.M) {
	if len(os.Args) != 2 || os.Args[1] != "--protocol=1" {
		m.Run()
		return
	}
	var line struct {
		Files map[string]string
		Input policy.Input
	}
	for lines := json.NewDecoder(os.Stdin); lines.Decode(&line) == nil; {
		answer := `{"allow":true}`
		if line.Input.Request.TTLSeconds > 3600 {
			answer = line.Files["long.rego"]
		} else if slices.Contains(line.Input.Request.Conditions, refused) {
			answer = `{"allow":false}`
		}
		fmt.Printf(`{"result":%s}`+"\n", answer)
	}
}

func startWithPolicy(t *testing.T) (f *flow, forLong func(limits string)) {
	f = newFlow(t, brokertest.Start(t, filesTrust, authoritytest.Options{Authority: func(c *authority.Config) {
		c.PolicyProgram, c.Boot = os.Args[0], func() int64 { return 1e9 }
	}}))
	return f, func(limits string) {
		root := f.Root()
		defer root.Close()
		_, err := root.PushPolicy(t.Context(), api.PushPolicyRequest{Files: []api.PolicyFile{{Name: "long.rego", Text: `{"allow":true,` + limits + `}`}}})
		check(t, err)
	}
}

func TestShorterTimeGivesNoMoreRights(t *testing.T) {
	t.Parallel()
	f, forLong := startWithPolicy(t)
	keeps := func(limit string, request ...string) {
		t.Helper()
		for _, ttl := range []string{"600", "86400"} {
			if got := f.redeem(f.allow(f.open(request...), "ttl", ttl)).ok().conditions(); strings.Count(got, limit) != 1 {
				t.Errorf("for %s s: %s, want %s once", ttl, got, limit)
			}
		}
	}
	forLong(`"conditions":["for corp action read","for corp max-calls 7"]`)
	keeps("|max-calls 7 ")
	f.client = "writ-cli"
	login := []string{"resource", "", "redirect_uri", "http://127.0.0.1:1/callback", "dpop_jkt", f.newKey()}
	keeps("|for corp action read|", login...)
	forLong(`"conditions":["client-ip 127.0.0.1"]`)
	keeps("|client-ip 127.0.0.1|", append(login, "role", "viewer")...)

	forLong(`"require":["approved self"]`)
	again := f.press(f.open(login...), "ttl", "600")
	expect(t, again, 403, "fewer confirmations")
	f.allow(again)
}

func TestClientCannotLockOutItsPerson(t *testing.T) {
	t.Parallel()
	f, forLong := startWithPolicy(t)
	forLong(`"conditions":[]`)
	hostile, other := f.signIn(), f.signIn()
	large := []string{refused}
	for i := range 16 {
		large = append(large, fmt.Sprint("resource ", i, strings.Repeat("x", 230)))
	}
	for _, details := range []string{detailsOf(large...), detailsOf(refused)} {
		o := hostile
		for o == hostile || strings.Contains(o.body, "policy_denied") {
			o = f.refresh(hostile, "authorization_details", details)
		}
		o.is("temporarily_unavailable", "too many exchanges")
	}
	f.refresh(other).ok()
	expect(t, f.Browser(f.alice.Claims).Get("/"), 200, "Your account")
}
