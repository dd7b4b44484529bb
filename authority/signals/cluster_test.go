package signals_test

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/oidc/oidctest"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

type object = map[string]any

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A follower receives the events.
func TestSignalEndsTokens(t *testing.T) {
	env := brokertest.StartCluster(t, "algorithms = ['ES256']\nsubject = 'oid'\nsignals.audience = 'https://writ'")
	a, then := must(env.Cluster.Leader(t.Context())).Authority, time.Now().Unix()-100
	person := func(name string, at int64) object {
		return object{"sub": name, "oid": "o-" + name, "sid": "s-" + name, "email": name + "@corp", "email_verified": name != "mallory", "auth_time": at}
	}
	signIn := func(name string, at int64) (alive func() bool) {
		s := must(a.Admit(t.Context(), &trust.Request{Kind: trust.Session, Identity: must(a.Trust().Issuers["corp"].Identify(person(name, at)))}))
		return func() bool {
			_, err := a.Identity(s.ID)
			return !errors.Is(err, capability.CodeRevoked)
		}
	}
	event := func(changes object) object {
		claims := object{
			"aud": "https://writ", "jti": "1", "exp": nil, "sub_id": object{"format": "iss_sub", "iss": env.Provider.URL, "sub": "alice"},
			"events": object{"https://schemas.openid.net/secevent/caep/event-type/session-revoked": object{"event_timestamp": then}},
		}
		maps.Copy(claims, changes)
		return claims
	}
	sign := func(changes object) string { return env.Provider.Sign(oidc.SecurityEvent, event(changes)) }
	push := func(token, want string) {
		t.Helper()
		resp, err := http.Post(env.URL+"/signals/corp", "application/secevent+jwt", strings.NewReader(token))
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if got := fmt.Sprintf("%d %s", resp.StatusCode, must(io.ReadAll(resp.Body))); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}

	alice, good := signIn("alice", then), sign(nil)
	push(base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none","typ":"secevent+jwt"}`))+"."+strings.Split(good, ".")[1]+".", "invalid_request")
	push(oidctest.New(t).Sign(oidc.SecurityEvent, event(object{"iss": env.Provider.URL})), "invalid_key")
	push(env.Provider.Sign("JWT", event(nil)), "typ")
	push(sign(object{"aud": "https://another"}), "invalid_audience")
	push(sign(object{"iss": "https://another"}), "invalid_issuer")
	push(sign(object{"iat": nil}), "iat")
	push(sign(object{"iat": then + 86400}), "503")
	push(sign(object{"events": object{"a": object{}, "b": object{}}}), "one event")
	if !alice() {
		t.Fatal("a refused event ended a sign-in")
	}
	if push(good, "202"); alice() {
		t.Fatal("the sign-in lives")
	}
	alice = signIn("alice", then+1)
	if push(good, "202"); !alice() {
		t.Error("a replay ended a later sign-in")
	}

	// The provider still has the old sign-in, so the broker demands a new one, once.
	page := env.Browser(person("alice", then)).Get(env.URL + "/approvals")
	if !strings.Contains(page.Text(), "a new sign-in") {
		t.Errorf("%d %s", page.Status, page.Text())
	}

	for name, subject := range map[string]object{
		"bob": {"format": "email", "email": "Bob@corp"}, "mallory": {"format": "email", "email": "mallory@corp"},
		"carol": {"format": "opaque", "id": "s-carol"}, "dave": {"format": "iss_sub", "iss": env.Provider.URL, "sub": "o-dave"},
	} {
		alive := signIn(name, then)
		if push(sign(object{"sub_id": subject}), "202"); alive() != (name == "mallory") {
			t.Errorf("%s: alive is %v", name, alive())
		}
	}

	// An operator issues tokens in people's names. The provider's clock is behind.
	signIn("frank", then)
	signIn("grace", then)
	for name, subject := range map[string]object{
		"erin":  {"format": "iss_sub", "iss": env.Provider.URL, "sub": "o-erin"}, // has never signed in
		"frank": {"format": "email", "email": "frank@corp"}, "grace": {"format": "opaque", "id": "s-grace"},
	} {
		token := must(a.Issue(t.Context(), authority.Call{Caller: authority.Caller{Name: state.SystemActor}},
			&api.IssueRequest{Audience: "files", Subject: "corp:o-" + name, Owner: "o", Purpose: "test", Caveats: []string{"action read"}}))
		then = token.ID.Time().Add(-oidc.Skew).Unix()
		push(sign(object{"sub_id": subject}), "202")
		if _, err := a.Identity(token.ID); errors.Is(err, capability.CodeRevoked) == (name == "grace") {
			t.Errorf("the token of %s: %v", name, err)
		}
	}
	if all := a.Watch().Findings(api.FindingQuery{}).Findings; len(all) != 1 || !strings.Contains(all[0].Evidence.Summary, "mallory@corp") {
		t.Errorf("findings: %+v", all)
	}
}
