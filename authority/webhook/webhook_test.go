package webhook

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
)

// secret and the values in TestSignature are the test vector of the Standard Webhooks libraries.
const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"

func TestSignature(t *testing.T) {
	const want = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
	s, err := New("https://chat.example", secret+"\n"+secret+"\n")
	if err != nil {
		t.Fatal(err)
	}
	if got := s.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", []byte(`{"test": 2432232314}`)); got != want+" "+want {
		t.Error(got)
	}
}

func TestFailuresKeepTheURLSecret(t *testing.T) {
	failed := func(s *Sender, err error) {
		t.Helper()
		if text := fmt.Sprintf("%+v %v", s, err); err == nil || strings.Contains(text, "hush") {
			t.Error(text)
		}
	}
	for _, bad := range [][2]string{{"http://chat.example/hush", secret}, {"%hush", secret}, {"https://chat.example", ""}, {"https://chat.example", "whsec_hush"}} {
		failed(New(bad[0], bad[1]))
	}
	chat := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hush" {
			http.Redirect(w, r, "/elsewhere", http.StatusTemporaryRedirect)
		}
	}))
	s, err := New(chat.URL+"/hush", secret, netip.MustParsePrefix("127.0.0.1/32"))
	if err != nil {
		t.Fatal(err)
	}
	failed(s, s.Send(t.Context(), "1", &Message{}))
	chat.Close()
	failed(s, s.Send(t.Context(), "1", &Message{}))
}

func TestInternalAddressIsRefused(t *testing.T) {
	inner := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer inner.Close()
	for _, host := range []string{"http://127.0.0.1", "https://localhost"} {
		s, err := New(strings.Replace(inner.URL, "http://127.0.0.1", host, 1), secret)
		if err == nil {
			err = s.Send(t.Context(), "1", &Message{})
		}
		if !strings.Contains(fmt.Sprint(err), "is internal") {
			t.Errorf("%s: %v", host, err)
		}
	}
}
