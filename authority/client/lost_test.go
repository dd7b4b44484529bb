package client

import (
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
)

func TestLostAnswerIsIndeterminate(t *testing.T) {
	ca, next := newPKI(t), newPKI(t)
	loses := ca.server(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, ca.leaf(nil), 0)
	changed := next.server(answerStatus, next.leaf(nil), 0)
	c := testClient(t, Config{Addrs: []string{loses.URL, changed.URL}, CAFingerprint: ca.pin(), Attempts: 2})
	for _, k := range []Call{change("/v1/x", 1), ask("/v1/x", 1)} {
		if _, err := Do[struct{}](t.Context(), c, k); errors.Is(err, api.CodeIndeterminate) != k.changes() || !errors.Is(err, ErrUnreachable) {
			t.Errorf("%+v: %v", k, err)
		}
	}
}

// A second node's refusal must not end the only attempt that can bring the new fingerprint.
func TestChangeOfTheCAWaitsForItsNode(t *testing.T) {
	ca := newPKI(t)
	slow := ca.server(func(w http.ResponseWriter, r *http.Request) {
		<-time.After(2 * silence)
		answerStatus(w, r)
	}, ca.leaf(nil), 0)
	refuses := ca.server(func(w http.ResponseWriter, _ *http.Request) {
		writeProblem(w, http.StatusUnauthorized, api.CodeUnauthorized, "")
	}, ca.leaf(nil), 0)
	c := testClient(t, Config{Addrs: []string{slow.URL, refuses.URL}, CAFingerprint: ca.pin()})
	if _, err := Do[api.Status](t.Context(), c, change("/v1/cluster/nodes/n3/remove-compromised", 1)); err != nil {
		t.Error(err)
	}
}
