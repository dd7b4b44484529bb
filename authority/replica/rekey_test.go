package replica_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/internal/upstream"
	"github.com/writ-dev/writ/authority/replica"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// TestStolenKeyEnds: a stolen key that was replaced and ended is no longer accepted,
// although the replica still has it. The replica can use its feeds but cannot open new
// connections. A keyless replica refuses the key too, although it has cached the answer.
func TestStolenKeyEnds(t *testing.T) {
	t.Parallel()
	n := authoritytest.Start(t, authoritytest.Options{Bound: time.Second})
	token, err := n.Join(t.Context(), api.ServiceRequest{Name: "files", Audiences: []string{"corp"}})
	if err != nil {
		t.Fatal(err)
	}
	var shut atomic.Bool
	cfg := n.Config(token)
	cfg.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if shut.Load() {
			return nil, errors.New("no route to host")
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	keys, err := upstream.New(c).Keys(t.Context(), "corp")
	if err != nil {
		t.Fatal(err)
	}
	stolen := keys.Keys[0]
	// The forger chooses the id and so the issue time: a cut-off by time does not stop
	// this token.
	forged, err := capability.Mint(capability.NewRootKey([32]byte(stolen.Secret)), capability.Identifier{
		Epoch: stolen.Epoch, Generation: stolen.Generation, Audience: "corp", Subject: "mallory",
		ID: capability.NewTokenID(time.Now().Add(time.Hour).UnixMilli(), [10]byte{7}), NotAfter: time.Now().Add(2 * time.Hour),
	})
	if err != nil {
		t.Fatal(err)
	}
	r := authoritytest.Open(t, replica.Config{Client: c, Audience: "corp"})
	v := r.Verifier()
	if err := allow(t.Context(), v, forged.Text(), "read"); err != nil {
		t.Fatal(err)
	}

	root := n.Root()
	defer root.Close()
	if _, err := root.Rekey(t.Context(), api.RekeyRequest{Audience: "corp", Reason: "files was broken into"}); err != nil {
		t.Fatal(err)
	}
	var fresh string
	until(t, "a token of the new key", func() bool {
		fresh = n.Mint(t, "corp", "agent-42").Token
		minted, err := capability.Parse(fresh)
		if err != nil {
			t.Fatal(err)
		}
		in, err := minted.Inspect()
		return err == nil && in.Identifier.Generation > stolen.Generation
	})
	until(t, "both keys, and both streams", func() bool { return r.Status().Keys == 2 && r.Status().Streams == 2 })
	keyless := authoritytest.Open(t, replica.Config{
		Client: n.Service(t, api.ServiceRequest{Name: "guest", Audiences: []string{"corp"}, Keyless: true}), Audience: "corp", Keyless: true,
	}).Verifier()
	until(t, "a cached answer", func() bool { return allow(t.Context(), keyless, forged.Text(), "read") == nil })
	shut.Store(true)
	c.Close() // closes the idle connection for calls; the feeds stay open
	if _, err := root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Audience, Audience: "corp", Reason: "files was broken into"}); err != nil {
		t.Fatal(err)
	}
	until(t, "the end of the stolen key", func() bool {
		return errors.Is(allow(t.Context(), v, forged.Text(), "read"), capability.CodeRevoked)
	})
	until(t, "its end without keys", func() bool {
		err := allow(t.Context(), keyless, forged.Text(), "read")
		return errors.Is(err, capability.CodeRevoked) || errors.Is(err, capability.CodeUnknownKey)
	})
	if s := r.Status(); s.Keys != 2 || s.Streams != 2 {
		t.Errorf("the replica was not cut off from new keys alone: %d keys, %d streams", s.Keys, s.Streams)
	}
	until(t, "a token of the new key", func() bool {
		fresh = n.Mint(t, "corp", "agent-42").Token
		return allow(t.Context(), v, fresh, "read") == nil && allow(t.Context(), keyless, fresh, "read") == nil
	})
}
