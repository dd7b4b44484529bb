package main

import (
	"context"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/trust"
)

func newTrust(a *app) *cobra.Command {
	return group("trust", "name the trusted issuers, roles and approvers", newTrustPush(a), newTrustShow(a))
}

func newTrustPush(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:   "push FILE",
		Short: "replace the trust file",
		Long: `Replace the trust file, which names issuers, roles and approvers in TOML:

  [issuer.corp]   # people sign in here
  url = "https://login.corp.example"
  client_id = "writ"
  [issuer.ci]     # workloads exchange its tokens
  url = "https://token.actions.githubusercontent.com"
  audience = "writ"
  when = { repository = "acme/app" }
  agents = ["builder"]
  [role.dev]
  groups = ["corp:dev"]
  conditions = ["for github resource repos/acme/**"]
  [role.admin]    # ready roles: viewer, revoker, issuer, admin
  groups = ["corp:ops"]

Removing an issuer, or changing its when, revokes all that came from it. Operators
lose their credentials with their role. Other changes hold from the next token on.
docs/workloads.md lists all keys.`,
		Example: `  printf '[issuer.corp]\nurl = "https://id.example"\nclient_id = "writ"\n' > trust.toml
  writ trust push trust.toml`,
		Args: exactArguments("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := readTrust(args[0])
			if err != nil {
				return err
			}
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.TrustChange, error) {
				return c.PushTrust(ctx, text)
			}, func(p *printer, r *api.TrustChange) {
				p.line("version %d is in force; tokens revoked: %d", r.Version, r.Revoked)
			})
		},
	}
	conn.add(cmd)
	return cmd
}

// readTrust checks the file first, so that a wrong file with a secret is not sent.
func readTrust(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, trust.MaxSize+1))
	if err != nil {
		return "", err
	}
	_, err = trust.Parse(text)
	return string(text), err
}

func newTrustShow(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:     "show",
		Short:   "print the trust file",
		Long:    "Print the trust file. Its version and author go to standard error.",
		Example: "  writ trust show",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.TrustInfo, error) {
				return c.Trust(ctx)
			}, func(p *printer, t *api.TrustInfo) {
				if t.Version == 0 {
					a.say(cmd, "no issuer is trusted yet: writ trust push --help")
					return
				}
				a.say(cmd, "version %d, pushed by %s, %s", t.Version, t.By, a.when(t.At))
				if t.Suspended {
					a.say(cmd, "suspended since the cluster's keys were replaced: check this file and the agents, then push it again")
				}
				for line := range strings.Lines(t.Text) {
					p.line("%s", strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "  "))
				}
			})
		},
	}
	conn.add(cmd)
	return cmd
}
