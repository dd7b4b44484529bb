package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
)

func newAgent(a *app) *cobra.Command {
	return group("agent", "register agents, each with an owner and a ceiling", newAgentNew(a), newAgentList(a), newAgentShow(a), newAgentDisable(a))
}

func newAgentNew(a *app) *cobra.Command {
	var conn connection
	var r api.AgentRequest
	var ceiling []string
	cmd := &cobra.Command{
		Use:   "new NAME",
		Short: "register an agent",
		Long: `Register an agent. People and workloads then name it: writ run --agent NAME.
Its tokens never exceed the person's role, the agent's ceiling, and the request.

The ceiling is the audiences and the caveats. Each --caveat limits every --audience.
To limit one, write 'for AUDIENCE CONDITION'. Budgets count for each grant.`,
		Example: `  writ agent new builder --owner corp:00u1 --purpose 'builds pull requests' \
    --audience github -c 'resource repos/acme/**' -c 'max-calls 500'`,
		Args: exactArguments("NAME"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if r.Name = args[0]; len(r.Audiences) == 0 || r.Purpose == "" {
				return usage(cmd, "--audience and --purpose are required")
			}
			if ceiling, err = a.conditions(ceiling); err != nil {
				return err
			}
			for _, c := range ceiling {
				if strings.HasPrefix(c, "for ") {
					r.Ceiling = append(r.Ceiling, c)
					continue
				}
				for _, audience := range r.Audiences {
					r.Ceiling = append(r.Ceiling, "for "+audience+" "+c)
				}
			}
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.RegisteredAgent, error) {
				return c.RegisterAgent(ctx, &r)
			}, a.printAgent)
		},
	}
	conn.add(cmd)
	f := cmd.Flags()
	f.StringVar(&r.Owner, "owner", "", "`subject` of the responsible person, who cannot approve its requests (default: you)")
	f.StringVar(&r.OwnerPerson, "owner-person", "", "the owner's `value` of the issuer's person claim, to exclude all their accounts")
	f.StringVar(&r.Purpose, "purpose", "", "the `purpose` of the agent")
	f.StringSliceVar(&r.Audiences, "audience", nil, "a `service` or upstream that it may reach; repeat it for more")
	f.StringArrayVarP(&ceiling, "caveat", "c", nil, "a `condition` of all its tokens; repeat it for more")
	f.BoolVar(&r.Replace, "replace", false, "replace the agent of this name, and enable it")
	completeCaveats(cmd)
	return cmd
}

func agentState(r *api.RegisteredAgent) string {
	if r.Disabled != "" {
		return "disabled"
	}
	return "enabled"
}

func (a *app) printAgent(p *printer, r *api.RegisteredAgent) {
	p.field("agent", r.Name)
	p.field("state", agentState(r))
	p.field("reason", r.Disabled)
	p.field("owner", joinSet(r.Owner, r.OwnerPerson))
	p.field("purpose", r.Purpose)
	p.field("audiences", strings.Join(r.Audiences, " "))
	for _, c := range r.Ceiling {
		p.field("ceiling", c)
	}
	p.field("changed", a.when(r.At)+" by "+r.By)
}

func newAgentList(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "list the registered agents",
		Long:    "List the registered agents, by name.",
		Example: "  writ agent list",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, allAgents, func(p *printer, list *api.AgentList) {
				var rows [][]string
				for _, r := range list.Agents {
					rows = append(rows, []string{r.Name, agentState(&r), r.Owner, strings.Join(r.Audiences, ","), r.Purpose})
				}
				p.table([]string{"NAME", "STATE", "OWNER", "AUDIENCES", "PURPOSE"}, rows)
			})
		},
	}
	conn.add(cmd)
	return cmd
}

func allAgents(ctx context.Context, c *operator.Client) (*api.AgentList, error) {
	all := &api.AgentList{Agents: []api.RegisteredAgent{}}
	for more := true; more; more = all.Next != "" {
		page, err := c.Agents(ctx, all.Next)
		if err != nil {
			return nil, err
		}
		all.Agents, all.Next = append(all.Agents, page.Agents...), page.Next
	}
	return all, nil
}

func newAgentShow(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:   "show NAME",
		Short: "show an agent's owner, purpose and ceiling",
		Long:  "Show an agent's owner, purpose and ceiling.",
		Example: `  writ agent new reader --owner corp:00u1 --purpose reports --audience corp
  writ agent show reader`,
		Args: exactArguments("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.RegisteredAgent, error) {
				return c.Agent(ctx, args[0])
			}, a.printAgent)
		},
	}
	conn.add(cmd)
	return cmd
}

func newAgentDisable(a *app) *cobra.Command {
	var conn connection
	var reason string
	cmd := &cobra.Command{
		Use:   "disable NAME",
		Short: "revoke an agent's grants and tokens, and refuse new ones",
		Long: `Revoke all grants and tokens in which an agent acts, for every person and workload,
and refuse new ones. Their other agents go on. writ agent new --replace enables the
agent again; its old tokens stay revoked.`,
		Example: `  writ agent new mailer --owner corp:00u1 --purpose newsletters --audience corp
  writ agent disable mailer --reason 'sends spam'`,
		Args: exactArguments("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if reason == "" {
				return usage(cmd, "--reason is required")
			}
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.TrustChange, error) {
				return c.DisableAgent(ctx, args[0], reason)
			}, func(p *printer, r *api.TrustChange) {
				p.line("disabled %s; grants and tokens revoked: %d", args[0], r.Revoked)
			})
		},
	}
	conn.add(cmd)
	cmd.Flags().StringVar(&reason, "reason", "", "the `reason`, for the audit log")
	return cmd
}
