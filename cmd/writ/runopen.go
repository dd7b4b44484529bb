package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/caveats/pop"
	"github.com/writ-dev/writ/internal/local"
	"github.com/writ-dev/writ/internal/measure"
)

const (
	localSubject = "local-agent:" // and the program's name, for a run without a grant file
	localRunTTL  = 24 * time.Hour
	revokeWait   = 2 * time.Second // at the end of a run
)

// runFlags name the grant of a run, and its limits.
type runFlags struct {
	grantOptions
	caveats []string
	reason  string
	ttl     time.Duration
}

func (o *runFlags) add(cmd *cobra.Command) {
	o.flags(cmd)
	f := cmd.Flags()
	f.StringArrayVarP(&o.caveats, "caveat", "c", nil, "a `condition` on each call; repeat it for more (writ help caveats)")
	f.StringVar(&o.reason, "reason", "", "`text` that tells approvers why the program works")
	f.DurationVar(&o.ttl, "ttl", 0, "end the access after this `time` (default: with the grant; without one, 24h)")
	f.StringVar(&o.tpm.version, "agent-version", "", "`version` of the program, for the record (default writ's own)")
}

func (o *runFlags) check(cmd *cobra.Command) error {
	if cmd.Flags().Changed("ttl") && o.ttl < time.Second {
		return usage(cmd, "--ttl %s is less than a second", o.ttl)
	}
	for _, c := range o.caveats {
		if err := caveats.Validate(c); err != nil {
			return err
		}
	}
	return nil
}

// joinRun returns a branch of the run around this process. learn may be nil.
func (a *app) joinRun(cmd *cobra.Command, o *runFlags, with []string, learn func(local.Call)) (*local.Branch, error) {
	if o.agent+o.identity != "" {
		return nil, usage(cmd, "a subagent acts as its parent: give --agent and --identity-token to the outer writ run")
	}
	n := local.Narrowing{With: with, Caveats: o.caveats}
	if o.ttl > 0 {
		n.Caveats = append(n.Caveats, "time-before "+a.now().Add(o.ttl).UTC().Format(time.RFC3339Nano))
	}
	b, err := local.Join(cmd.Context(), a.getenv(local.EnvURL), a.getenv(local.EnvPassword), n, learn)
	if errors.Is(err, syscall.ECONNREFUSED) {
		err = &failure{Code: "unreachable", Message: "the run around this process has ended", Hint: "start a new run from a shell outside of it"}
	}
	return b, err
}

// openRun opens a run for the executable at path. The run is revoked when writ ends. Without a
// grant file, the background process issues a grant for this run alone.
func (a *app) openRun(ctx context.Context, o *runFlags, audiences []string, path string) (*grant.Run, error) {
	program, err := a.measureProgram(path, o.tpm.version)
	if err != nil {
		return nil, fail("measuring the command", err)
	}
	cfg, release, err := a.grantConfig(ctx, &o.grantOptions, program)
	if err != nil {
		return nil, err
	}
	a.atEnd = append(a.atEnd, release)
	cfg.Audiences = slices.Compact(slices.Sorted(slices.Values(audiences)))
	cfg.Caveats, cfg.Lifetime = grant.For(cfg.Audiences, o.caveats...), o.ttl
	cfg.Reason, cfg.Waiting = o.reason, a.sayWaiting()
	var ends []func(context.Context) error
	a.atEnd = append(a.atEnd, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), revokeWait)
		defer cancel()
		for _, end := range slices.Backward(ends) {
			if err := end(ctx); err != nil && !errors.Is(err, capability.CodeExpired) {
				if a.output == outputText {
					fmt.Fprintf(a.stderr, "writ: the run's key is gone, but the authority could not be told: %s\n", safe(err.Error()))
				}
				return
			}
		}
	})
	if o.conn.local != nil && o.path(a) == "" {
		revoke, err := a.grantLocally(ctx, o, &cfg)
		if err != nil {
			return nil, err
		}
		ends = append(ends, revoke)
	}
	run, err := grant.Open(ctx, cfg)
	if err != nil {
		return nil, refusedLifetime("--ttl", err)
	}
	ends = append(ends, run.Close)
	return run, nil
}

// grantLocally puts a new grant and its key into cfg.
func (a *app) grantLocally(ctx context.Context, o *runFlags, cfg *grant.Config) (revoke func(context.Context) error, err error) {
	key, err := pop.GenerateKey(pop.Ed25519)
	if err != nil {
		return nil, err
	}
	c, err := o.conn.open(a)
	if err != nil {
		return nil, err
	}
	a.atEnd = append(a.atEnd, c.Close)
	// Each program has its own subject, so that a detector's act on one does not reach the others.
	subject := fmt.Sprintf("%s%.100s", localSubject, url.QueryEscape(cfg.Program.Name))
	g, err := grant.New(ctx, c.Client, api.GrantRequest{
		Audiences: cfg.Audiences, Subject: subject, Owner: cmp.Or(a.getenv("USER"), "local"), Purpose: "run " + cfg.Program.Name,
		Holder: key.HolderKey().String(), TTLSeconds: int64(cmp.Or(o.ttl, localRunTTL) / time.Second),
	})
	if err != nil {
		return nil, refusedLifetime("--ttl", err)
	}
	cfg.Authority.Token, cfg.Authority.KeyFile, cfg.Authority.Prover = g.Token, "", key
	return func(ctx context.Context) error {
		_, err := c.RevokeSelf(ctx, api.SelfRevokeRequest{Token: g.Token, Reason: "the run has ended"})
		return err
	}, nil
}

func (a *app) measureProgram(path, agentVersion string) (*api.Agent, error) {
	cache := ""
	if home, err := a.home(); err == nil {
		cache = filepath.Join(home, "measured")
	}
	p, err := measure.Executable(path, cache)
	hostname, _ := os.Hostname()
	name := safe(filepath.Base(path))
	return &api.Agent{
		Name: strings.ToValidUTF8(name[:min(len(name), 100)], ""), Version: cmp.Or(agentVersion, version().Version),
		Host: hostname, ProcessHash: p.SHA256, Signature: p.Signature,
	}, err
}
