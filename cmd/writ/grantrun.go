package main

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/wallet"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/attest"
)

func init() {
	explainers = append([]func(error) *failure{explainGrant}, explainers...)
}

func explainGrant(err error) *failure {
	if errors.Is(err, grant.ErrConfig) {
		return &failure{Code: "no_grant", Message: lower(err.Error()), Hint: "sign in with writ login, or name the grant with --grant and its key with --key-file; writ grant new makes one"}
	}
	return nil
}

// grantOptions name a grant, its key and its authority.
type grantOptions struct {
	conn connection
	tpm  tpmFlags
	file string

	identity, agent string
}

func (o *grantOptions) flags(cmd *cobra.Command) {
	o.conn.add(cmd)
	cmd.Flags().StringVar(&o.file, "grant", "", "`file` with the grant (WRIT_GRANT_FILE)")
	cmd.Flags().StringVar(&o.identity, "identity-token", "", "`file` with a workload's JWT, to exchange for a grant at "+envLoginURL)
	cmd.Flags().StringVar(&o.agent, "agent", "", "act as this registered `agent`, within its ceiling")
	cmd.MarkFlagsMutuallyExclusive("grant", "identity-token")
}

// path returns the grant's file, or "" if none is named.
func (o *grantOptions) path(a *app) string { return cmp.Or(o.file, a.getenv(grant.EnvFile)) }

// grantConfig returns the configuration of a run. program may be nil. The TPM is opened only if
// the key or the grant needs it. Call release after the run.
func (a *app) grantConfig(ctx context.Context, o *grantOptions, program *api.Agent) (cfg grant.Config, release func(), err error) {
	o.conn.tpm = &o.tpm
	if _, err := o.conn.orLocal(ctx, a); err != nil {
		return cfg, nil, err
	}
	if err := o.orLogin(a); err != nil {
		return cfg, nil, err
	}
	conn, err := o.conn.config(a)
	if err != nil {
		return cfg, nil, err
	}
	conn.Token, conn.TokenFile = "", o.path(a)
	discharger, err := client.New(client.Config{Addrs: conn.Addrs, CAFingerprint: conn.CAFingerprint, Timeout: conn.Timeout})
	if err != nil {
		return cfg, nil, err
	}
	release = discharger.Close
	if o.identity != "" {
		if err := a.workloadGrant(ctx, o, &conn); err != nil {
			discharger.Close()
			return cfg, nil, err
		}
		release = func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), revokeWait)
			defer cancel()
			_, _ = discharger.RevokeSelf(ctx, api.SelfRevokeRequest{Token: conn.Token, Reason: "the run has ended"}) // its key is gone in any case
			discharger.Close()
		}
	}
	openWallet := sync.OnceValues(func() (*wallet.Wallet, error) {
		h, err := o.tpm.open(a)
		if err != nil {
			return nil, err
		}
		return wallet.Open(wallet.Config{
			Attester: h, Dischargers: map[string]wallet.Discharger{wallet.OwnLocation: discharger}, Posture: postureOf(program), Now: a.now,
		})
	})
	discharge := func(ctx context.Context, t *capability.Token) (*capability.Token, time.Time, error) {
		w, err := openWallet()
		if err != nil {
			return nil, time.Time{}, err
		}
		return w.Renew(ctx, t)
	}
	return grant.Config{Authority: conn, Agent: o.agent, Program: program, Discharge: discharge}, release, nil
}

// postureOf returns the posture of this machine with a program as its agent. nil is writ itself.
func postureOf(program *api.Agent) attest.Posture {
	p := (&tpmFlags{agent: "writ"}).posture()
	if program == nil {
		return p
	}
	p.Agent, p.Version, p.Signature, p.ProcessHash = program.Name, program.Version, program.Signature, new(attest.Digest)
	if p.ProcessHash.UnmarshalText([]byte(program.ProcessHash)) != nil {
		p.ProcessHash = nil
	}
	return p
}
