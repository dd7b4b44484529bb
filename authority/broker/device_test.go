package broker_test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/broker/brokertest"
	"github.com/writ-dev/writ/caveats/pop"
)

const devRole = "[role.dev]\nsubjects = ['corp:alice', 'corp:mallory']\naudiences = ['files']"

// machine is in the device flow, at another address than the browsers.
type machine struct {
	t                    *testing.T
	url                  string
	key                  *pop.Key
	deviceCode, userCode string
}

func newMachine(t *testing.T, e *brokertest.Env, role string) *machine {
	key, err := pop.GenerateKey(pop.Ed25519)
	check(t, err)
	m := &machine{t: t, url: e.URL, key: key}
	answer := m.post("/oauth/device", url.Values{"dpop_jkt": {key.HolderKey().String()[len("jkt:"):]}, "host": {"<b>laptop"}, "role": {role}})
	if answer["user_code"] == nil || answer["verification_uri_complete"] != nil {
		t.Fatal(answer)
	}
	m.deviceCode, m.userCode = answer["device_code"].(string), answer["user_code"].(string)
	return m
}

func (m *machine) post(path string, form url.Values) (out map[string]any) {
	r, err := http.NewRequestWithContext(m.t.Context(), http.MethodPost, m.url+path, strings.NewReader("client_id=writ-cli&"+form.Encode()))
	check(m.t, err)
	proof, err := m.key.Prove(m.t.Context(), pop.Call{Method: r.Method, URI: m.url + path})
	check(m.t, err)
	r.Close, r.Header = true, http.Header{"Dpop": {proof}, "Content-Type": {"application/x-www-form-urlencoded"}}
	answer, err := (&http.Transport{DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).DialContext}).RoundTrip(r)
	check(m.t, err)
	defer answer.Body.Close()
	check(m.t, json.NewDecoder(answer.Body).Decode(&out))
	return out
}

func (m *machine) polls(want string) {
	m.t.Helper()
	got := m.post("/oauth/token", url.Values{"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {m.deviceCode}})
	if !strings.Contains(fmt.Sprint(got), want) {
		m.t.Fatalf("%v, want %s", got, want)
	}
}

func (m *machine) typedBy(b *brokertest.Browser) *brokertest.Page {
	return b.Submit(b.Get("/device"), url.Values{"user_code": {m.userCode}})
}

var allow, deny = url.Values{"decision": {"allow"}}, url.Values{"decision": {"deny"}}

func TestPhishedDeviceCode(t *testing.T) {
	e := brokertest.Start(t, devRole)
	alice, mallory, his := e.Browser(claims{"sub": "alice"}), e.Browser(claims{"sub": "mallory"}), newMachine(t, e, "")
	if p := alice.Get("/device?user_code=" + his.userCode); strings.Contains(p.Body, his.userCode) {
		t.Error("a link filled in the code")
	}
	consent := his.typedBy(mallory)
	expect(t, alice.Get(consent.URL.String()), 403, "another sign-in")
	expect(t, alice.Submit(consent, allow), 403, "another sign-in")
	expect(t, his.typedBy(alice), 403, "No machine waits")
	his.polls("authorization_pending")

	his = newMachine(t, e, "")
	consent = his.typedBy(alice)
	for _, text := range []string{"<b>laptop not checked", "127.0.0.2", "not your browser's address", his.userCode} {
		expect(t, consent, 200, text)
	}
	expect(t, alice.Submit(consent, deny), 200, "no access")
	expect(t, alice.Submit(consent, allow), 404, "already has an answer")
	his.polls("access_denied")

	// Signing out takes back a consent that the machine has not fetched yet.
	his = newMachine(t, e, "")
	expect(t, alice.Submit(his.typedBy(alice), allow), 200, "is signed in")
	alice.Post("/signout", nil)
	his.polls("invalid_grant")
}

func TestDeviceFlowOnAFollower(t *testing.T) {
	e := brokertest.StartCluster(t, devRole)
	alice, hers, other := e.Browser(claims{"sub": "alice"}), newMachine(t, e, ""), newMachine(t, e, "admin")
	expect(t, other.typedBy(alice), 403, "role")
	other.polls("access_denied")

	consent := hers.typedBy(alice)
	expect(t, consent, 200, "127.0.0.2")
	expect(t, alice.Submit(consent, allow), 200, "is signed in")
	other.deviceCode = hers.deviceCode
	other.polls("proof of the key")
	hers.polls("access_token:writ_")
	hers.polls("invalid_grant")
}
