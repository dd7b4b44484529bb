package grant_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/authoritytest"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
)

// startStill starts a node whose clock since boot stands still, so that no allowance refills.
func startStill(t *testing.T) (*rig, *atomic.Int64) {
	boot := new(atomic.Int64)
	boot.Store(int64(time.Hour))
	return start(t, authoritytest.Options{Authority: func(cfg *authority.Config) { cfg.Boot = boot.Load }}), boot
}

// TestRunFillsNoDisk: a run and its subagents have one allowance, and other runs have theirs.
func TestRunFillsNoDisk(t *testing.T) {
	t.Parallel()
	r, boot := startStill(t)
	g := r.issue(r.request()).Token
	run := must(r.exchange(g, "writ")).Token
	subagent := r.client(must(r.exchange(run, "writ")).Token, r.key)
	large := slices.Repeat([]string{"resource " + strings.Repeat("files/", 20) + strings.Repeat("x", 50)}, 40)
	var err error
	for i := 0; i < 700 && err == nil; i++ {
		err = errOf(client.Do[struct{}](t.Context(), subagent, exchangeCall("corp", r.key.HolderKey().String(), large...)))
	}
	wantErr(t, err, capability.CodeRateLimited)
	wantErr(t, errOf(r.exchange(run, "corp", large...)), capability.CodeRateLimited)
	must(r.exchange(must(r.exchange(g, "writ")).Token, "corp", large...))
	boot.Add(int64(10 * time.Second))
	for err = capability.CodeStaleRevocations; errors.Is(err, capability.CodeStaleRevocations); {
		err = errOf(r.exchange(run, "corp", large...))
	}
	wantErr(t, err, nil)
}

// TestNewTokensBringNoNewRevocations: every service keeps each revoked branch in memory.
func TestNewTokensBringNoNewRevocations(t *testing.T) {
	t.Parallel()
	r, _ := startStill(t)
	g := r.issue(r.request()).Token
	run := must(r.exchange(g, "writ")).Token
	revoke := func(text string) error {
		return errOf(r.Authority.RevokeSelf(t.Context(), authority.Call{}, false, &api.SelfRevokeRequest{Token: text, Reason: "r"}))
	}
	tokens := []string{must(r.exchange(run, "corp")).Token, must(r.exchange(run, "corp")).Token}
	var err error
	for i := 0; i < 300 && err == nil; i++ {
		err = revoke(narrow(tokens[i%2], "action read", "branch"))
	}
	wantErr(t, err, api.CodeBranches)
	for _, wider := range []string{narrow(tokens[0], "branch"), tokens[1], narrow(g, "branch"), run} {
		wantErr(t, revoke(wider), nil)
	}
}

// TestGrantTakesNoOperatorsRates: an issuer can give a grant the name of an operator.
func TestGrantTakesNoOperatorsRates(t *testing.T) {
	t.Parallel()
	r := start(t)
	g := r.issue(r.request())
	for i, rates := 0, 32; rates > 0; i++ {
		conditions := slices.Repeat([]string{fmt.Sprintf("max-rate 1/%dm", 1000+i)}, rates)
		if _, err := r.exchange(narrow(g.Token, conditions...), "corp"); err != nil {
			wantErr(t, err, capability.CodeRateLimited)
			rates /= 2
		}
	}
	namesake := r.client(r.Mint(t, "writ", "agent", "max-rate 10/1h").Token, nil)
	wantErr(t, errOf(operator.New(namesake).Token(t.Context(), g.ID)), nil)
}

// An issuer gives its grant the subject of other issuers' grants, and uses up that subject's rates.
func TestIssuerTakesNoOtherIssuersRates(t *testing.T) {
	t.Parallel()
	r := start(t)
	by := func(issuer string) string {
		return must(grant.New(t.Context(), r.client(r.Mint(t, "writ", issuer, "action issue").Token, nil), r.request())).Token
	}
	g := by("mallory")
	for i, rates := 0, 32; rates > 0; i++ {
		conditions := slices.Repeat([]string{fmt.Sprintf("max-rate 1/%dm", 1000+i)}, rates)
		if _, err := r.exchange(narrow(g, conditions...), "corp"); err != nil {
			wantErr(t, err, capability.CodeRateLimited)
			rates /= 2
		}
	}
	for g, want := range map[string]error{by("mallory"): capability.CodeRateLimited, by("alice"): nil, r.issue(r.request()).Token: nil} {
		wantErr(t, errOf(r.exchange(narrow(g, "max-rate 10/1h"), "corp")), want)
	}
}
