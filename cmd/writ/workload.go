package main

import (
	"context"
	"errors"
	"io"
	"net/url"
	"os"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/caveats/pop"
)

// workloadGrant exchanges the token in --identity-token for a grant, and puts it into cfg. The
// grant's key exists only in this process.
func (a *app) workloadGrant(ctx context.Context, o *grantOptions, cfg *client.Config) error {
	flow := &loginFlow{a: a, url: strings.TrimSuffix(a.getenv(envLoginURL), "/")}
	if err := broker.CheckURL(flow.url); err != nil || o.conn.local != nil {
		return &failure{Code: "config", Message: "--identity-token needs " + client.EnvAddr + ", and the authority's public URL in " + envLoginURL, Hint: "see docs/workloads.md"}
	}
	f, err := os.Open(o.identity)
	if err != nil {
		return err
	}
	defer f.Close()
	jwt, err := io.ReadAll(io.LimitReader(f, 64<<10))
	if err != nil {
		return err
	}
	if flow.key, err = pop.GenerateKey(pop.Ed25519); err != nil {
		return err
	}
	cfg.TokenFile, cfg.KeyFile, cfg.Prover = "", "", flow.key
	cfg.Token, err = flow.redeem(ctx, url.Values{
		"grant_type": {api.GrantTokenExchange}, "requested_token_type": {api.TokenTypeGrant},
		"subject_token": {string(jwt)}, "subject_token_type": {api.TokenTypeJWT}, "agent": {o.agent},
	})
	if refused, ok := errors.AsType[*failure](err); ok && refused.Code != "unreachable" {
		refused.Hint = "an operator can compare the token with writ trust show; --agent chooses among several agents"
	}
	return err
}
