package server_test

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/server"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/internal/share/sharetest"
)

// TestBodiesThatNeverEnd: one connection can carry hundreds of calls. A stranger, or a
// caller with a revoked credential, uses no more than his share of memory for them, and
// other callers are still served.
func TestBodiesThatNeverEnd(t *testing.T) {
	const memory = 4 << 20
	r := start(t, server.Limits{Memory: memory})
	self, err := json.Marshal(api.SelfRevokeRequest{Token: "writ_x", Reason: "r"})
	if err != nil {
		t.Fatal(err)
	}
	revoked, err := r.Root().Issue(t.Context(), api.IssueRequest{Audience: api.AdminAudience, Subject: "thief", Owner: "o", Purpose: "p"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Root().Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: revoked.ID, Reason: "stolen"}); err != nil {
		t.Fatal(err)
	}
	for name, who := range map[string]struct {
		path, token string
		body        int // largest body that the node accepts
		ends        int // status of a call whose body ends
	}{
		"stranger": {"/v1/revocations/self", "", 64 << 10, 422},
		"revoked":  {"/v1/verify", revoked.Token, 128 << 10, 400},
	} {
		t.Run(name, func(t *testing.T) {
			const calls = 64
			fit := memory / 4 / (who.body + 17<<10) // each call uses 16 KiB of its own, plus a header
			type ended struct{ status, call int }
			answered := make(chan ended, calls)
			bodies := make([]*io.PipeWriter, calls)
			for i := range bodies {
				var body *io.PipeReader
				body, bodies[i] = io.Pipe()
				req, err := http.NewRequestWithContext(t.Context(), "POST", "https://"+r.Addr+who.path, body)
				if err != nil {
					t.Fatal(err)
				}
				req.Header.Set("Content-Type", "application/json")
				if who.token != "" {
					req.Header.Set("Authorization", "Bearer "+who.token)
				}
				go func() {
					resp, err := r.hc.Do(req)
					if err != nil {
						t.Error(err)
						answered <- ended{0, i}
						return
					}
					resp.Body.Close()
					answered <- ended{resp.StatusCode, i}
				}()
			}
			for range calls - fit {
				if e := <-answered; e.status != 429 {
					t.Errorf("a call beyond the caller's share: %d", e.status)
				} else {
					bodies[e.call] = nil
				}
			}
			if a := r.do("GET", "/v1/status", r.RootToken, ""); a.status != 200 {
				t.Errorf("one caller keeps another out: %d %s", a.status, a.body)
			}
			for _, b := range bodies {
				if b == nil {
					continue
				}
				if _, err := b.Write(self); err != nil {
					t.Error(err)
				}
				b.Close()
				if e := <-answered; e.status != who.ends {
					t.Errorf("a slow call that was let in: %d", e.status)
				}
			}
			if a := r.do("POST", who.path, who.token, string(self)); a.status != who.ends {
				t.Errorf("after all have ended: %d %s", a.status, a.body)
			}
		})
	}
}

// TestIdleConnections: one address opens more connections than the node allows and
// leaves them idle. New connections are still accepted, also from that address.
func TestIdleConnections(t *testing.T) {
	const most = 32
	r := start(t, server.Limits{Connections: most})
	if a := r.do("GET", "/v1/status", r.RootToken, ""); a.status != 200 {
		t.Fatal(a.status)
	}
	for range 2 * most {
		c, err := tls.Dial("tcp", r.Addr, &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := fmt.Fprintf(c, "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	r.hc.CloseIdleConnections()
	if a := r.do("GET", "/livez", "", ""); a.status != 200 {
		t.Errorf("livez: %d", a.status)
	}
	root := r.Root()
	defer root.Close()
	r.Mint(t, "corp", "agent")
	if _, err := root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Subject, Subject: "agent", Reason: "stolen"}); err != nil {
		t.Errorf("revoking: %v", err)
	}
}

func TestMetricsListenerIsBounded(t *testing.T) {
	r, ln, done := start(t, server.Limits{}), sure(net.Listen("tcp", "127.0.0.1:0")), make(chan error, 1)
	go func() { done <- r.Server.ServeMetrics(t.Context(), ln) }()
	t.Cleanup(func() { sure(0, <-done) })
	sharetest.Flood(t, ln.Addr().String(), 64, 96<<10)
}
