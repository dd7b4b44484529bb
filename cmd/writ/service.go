package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
)

func newService(a *app) *cobra.Command {
	return group("service", "manage the services that verify tokens",
		newServiceAdd(a), newServiceList(a), newServiceRemove(a), newServiceJoin(a), newServiceRenew(a))
}

func newServiceAdd(a *app) *cobra.Command {
	var conn connection
	var r api.ServiceRequest
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "add a service and print its single-use join secret",
		Long: `Add a service and print its single-use join secret, which writ service join
exchanges for the service's own credential.

A service with keys of an audience can mint for that audience, and for nothing
else. Where services of several owners share an audience, add them with --keyless:
they verify through the authority.`,
		Example: `  writ service add files --audience corp > secret
  writ service join files --out files.token < secret`,
		Args: exactArguments("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Name = args[0]
			if len(r.Audiences) == 0 {
				return usage(cmd, "--audience is required")
			}
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.ServiceResponse, error) {
				added, err := c.AddService(ctx, r)
				if err == nil {
					a.say(cmd, "join secret of %s, good once, until %s", added.Name, a.when(added.Expires))
				}
				return added, err
			}, func(p *printer, added *api.ServiceResponse) { p.line("%s", added.JoinSecret) })
		},
	}
	conn.add(cmd)
	f := cmd.Flags()
	f.StringSliceVar(&r.Audiences, "audience", nil, "an `audience` whose tokens it verifies; repeat it for more")
	f.StringArrayVar(&r.Derive, "derive", nil, "an `audience` that it may derive tokens for; repeat it for more")
	f.BoolVar(&r.Keyless, "keyless", false, "it verifies through the authority and gets no keys")
	return cmd
}

func newServiceList(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "list services",
		Long:    "List the services that verify tokens.",
		Example: "  writ service list",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.ServiceList, error) {
				return c.Services(ctx)
			}, a.printServices)
		},
	}
	conn.add(cmd)
	return cmd
}

func (a *app) printServices(p *printer, list *api.ServiceList) {
	var rows [][]string
	for _, s := range list.Services {
		verifies := "with keys"
		if s.Keyless {
			verifies = "keyless"
		}
		joined := "not yet joined"
		if s.Joined {
			joined = "joined"
		}
		rows = append(rows, []string{s.Name, joined, verifies, strings.Join(s.Audiences, ","), strings.Join(s.Derive, ","), s.AddedBy, a.when(s.Added)})
	}
	p.table([]string{"NAME", "STATE", "VERIFIES", "AUDIENCES", "DERIVES FOR", "ADDED BY", "ADDED"}, rows)
}

func newServiceRemove(a *app) *cobra.Command {
	var conn connection
	var compromised bool
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "remove a service and revoke its credentials",
		Long: `Remove a service and revoke its credentials. It keeps its keys: if it is not trusted any
more, rekey its audiences (writ keys rekey).

A service can make up the calls that detectors judge. --compromised lets every
slowed or stopped agent at its audiences go on, as writ watch resume does.`,
		Example: `  writ service add mail --audience corp > secret
  writ service remove mail`,
		Args: exactArguments("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*removedService, error) {
				r := &removedService{Removed: args[0]}
				if compromised {
					return r, r.removeCompromised(ctx, c)
				}
				return r, c.RemoveService(ctx, r.Removed)
			}, func(p *printer, r *removedService) {
				p.line("removed %s", r.Removed)
				for _, id := range r.Resumed {
					p.line("resumed finding %d", id)
				}
			})
		},
	}
	cmd.Flags().BoolVar(&compromised, "compromised", false, "also undo the detectors' acts at its audiences")
	conn.add(cmd)
	return cmd
}

type removedService struct {
	Removed string   `json:"removed"`
	Resumed []uint64 `json:"resumed,omitempty"`
}

// removeCompromised removes the service, even if the caller may not answer findings. It resumes the
// findings that name other services too: the liar may have reported all calls but the last.
func (r *removedService) removeCompromised(ctx context.Context, c *operator.Client) error {
	list, err := c.Services(ctx)
	if err := c.RemoveService(ctx, r.Removed); err != nil {
		return err
	}
	for i := 0; err == nil && i < len(list.Services); i++ {
		if s := list.Services[i]; s.Name == r.Removed {
			err = r.resumeAt(ctx, c, s.Audiences)
		}
	}
	if err != nil {
		return &failure{
			Code: string(capability.CodeOf(err)), Message: fmt.Sprintf("the service is removed, but findings may still be open: %v", err),
			Hint: "see writ watch list --open, and use writ watch resume",
		}
	}
	return nil
}

func (r *removedService) resumeAt(ctx context.Context, c *operator.Client, audiences []string) error {
	for q := (api.FindingQuery{}); ; {
		page, err := c.Findings(ctx, q)
		if err != nil {
			return err
		}
		for _, f := range page.Findings {
			if slices.Contains(audiences, f.Audience) && (f.Action == api.WatchSlow || f.Action == api.WatchStop) {
				if err := c.Resume(ctx, api.ResumeRequest{Finding: f.ID, Reason: "the service " + r.Removed + " was compromised"}); err != nil {
					return err
				}
				r.Resumed = append(r.Resumed, f.ID)
			}
		}
		if q.Before = page.Next; page.Next == 0 {
			return nil
		}
	}
}

func newServiceJoin(a *app) *cobra.Command {
	var conn connection
	var secretFile, out, holder string
	cmd := &cobra.Command{
		Use:   "join NAME",
		Short: "exchange a join secret for the service's credential",
		Long: `Exchange the join secret on standard input for the service's credential, once. The
service renews the credential by itself from then on.

With --holder, the credential and its renewals work only with that key. The service's
client names the key's file (WRIT_KEY_FILE).`,
		Example: `  writ service add web --audience corp > secret
  writ service join web --out web.token --holder "$(writ key new --out web.key)" < secret`,
		Args: exactArguments("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			secret, err := readInput(cmd, secretFile)
			if err != nil {
				return err
			}
			if secret = strings.TrimSpace(secret); secret == "" {
				return &failure{Code: "no_secret", Message: "no join secret given", Hint: "pass the output of writ service add on standard input"}
			}
			if _, err := os.Lstat(out); err == nil && out != "-" { // check this before the secret is used up
				return &fs.PathError{Op: "open", Path: out, Err: fs.ErrExist}
			}
			c, err := conn.open(a)
			if err != nil {
				return err
			}
			defer c.Close()
			joined, err := c.Join(cmd.Context(), api.JoinRequest{Name: args[0], JoinSecret: secret, Holder: holder})
			if errors.Is(err, api.CodeUnauthorized) {
				f := *explain(err)
				f.Hint = "a secret is good once, for a day, and for the service of this name: writ service add prints one"
				return &f
			}
			if err != nil {
				return err
			}
			if out != "" && out != "-" {
				// The secret is used up, so a token that cannot be stored must not be lost.
				if err := writeSecret(cmd, out, joined.Token); err != nil {
					_ = writeSecret(cmd, "-", joined.Token)
					return fail("the credential went to standard output instead", err)
				}
				joined.Token = ""
			}
			a.say(cmd, "credential of %s, not after %s", args[0], a.when(joined.NotAfter))
			return a.emit(cmd, joined, func(p *printer) {
				if joined.Token != "" {
					p.line("%s", joined.Token)
				}
			})
		},
	}
	conn.add(cmd)
	cmd.Flags().StringVar(&secretFile, "secret-file", "", "read the join secret from this `file` instead of standard input")
	cmd.Flags().StringVar(&holder, "holder", "", "bind the credential to this `key` of the service, jkt:…")
	cmd.Flags().StringVar(&out, "out", "", "write the credential to this new `file`, mode 0600")
	return cmd
}

func newServiceRenew(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:   "renew",
		Short: "exchange a service's credential for one that lasts longer",
		Long: `Exchange the service's credential, which the command acts with, for one that is good
for seven days from now, and write that to its file. Where the file cannot be written, the
new credential goes to standard output.

A running service renews its own. This is for one that is often started anew from a file
which it cannot write, such as a Secret of Kubernetes: run it every day, beside the service.`,
		Example: `  writ service add batch --audience corp > secret
  writ service join batch --out batch.token < secret
  writ service renew --credential-file batch.token`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := conn.open(a)
			if err != nil {
				return err
			}
			defer c.Close()
			renewed, err := c.Renew(cmd.Context())
			switch {
			case errors.Is(err, client.ErrNotKept):
			case err != nil:
				return err
			case conn.credential != "" || a.getenv(client.EnvTokenFile) != "":
				renewed.Token = ""
			}
			a.say(cmd, "renewed, not after %s", a.when(renewed.NotAfter))
			return a.emit(cmd, renewed, func(p *printer) {
				if renewed.Token != "" {
					p.line("%s", renewed.Token)
				}
			})
		},
	}
	conn.add(cmd)
	return cmd
}
