package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"testing"

	"github.com/writ-dev/writ/authority"
)

func TestScansAreBounded(t *testing.T) {
	a, formed, err := authority.Open(t.Context(), authority.Config{
		Dir: filepath.Join(t.TempDir(), "data"), KeyFile: filepath.Join(t.TempDir(), "key"), NodeID: "n1", Bootstrap: true,
		OnFatal: func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	s, err := New(Config{Authority: a})
	if err != nil {
		t.Fatal(err)
	}
	done, cancel := context.WithCancel(t.Context())
	cancel() // do not wait
	for i, subject := range []string{"first", "second"} {
		for _, want := range []bool{true, false} {
			if _, ok := s.surveys.enter(done, caller{subject: subject}, 1); ok != want {
				t.Errorf("the %s caller does not get exactly one scan", subject)
			}
		}
		for _, path := range []string{"/v1/tokens/tree", "/v1/revocations/preview?subject=s", "/v1/audit/search"} {
			w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(done, http.MethodGet, path, nil)
			r.Header.Set("Authorization", "Bearer "+formed.RootToken)
			if s.Handler().ServeHTTP(w, r); (w.Code == http.StatusTooManyRequests) != (i == 1) {
				t.Errorf("%s beside %d scans: %s", path, i+1, w.Body)
			}
		}
	}
	if n, err := (&exchange{query: url.Values{"within": {"250001"}}}).within(); n != 250_000 || err != nil {
		t.Errorf("a search reads %d records: %v", n, err)
	}
}
