package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/authority/approve"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/webhook"
	"github.com/writ-dev/writ/capability"
)

func newApproval(a *app) *cobra.Command {
	return group("approval", "let people decide on an agent's risky calls",
		newApprovalList(a), newApprovalShow(a), newApprovalApprove(a), newApprovalDeny(a), newApprovalRevoke(a), newApprovalRequest(a))
}

// approvedFlag is the flag with which mint and grant new demand approvals.
type approvedFlag []string

func (f *approvedFlag) add(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar((*[]string)(f), "approval", nil, "make calls wait for people: a `condition` such as 'when action push approved GROUP REASON'; repeat it for more")
}

func (f approvedFlag) requests() (all []api.ThirdPartyRequest) {
	for _, condition := range f {
		if !strings.HasPrefix(condition, "when ") {
			condition = "approved " + strings.TrimPrefix(condition, "approved ")
		}
		all = append(all, api.ThirdPartyRequest{Discharger: authority.OwnDischarger, Condition: condition})
	}
	return all
}

// approvalWebhook reads the file with the webhook's URL, secrets and networks. It returns nil if none is set.
func (c *config) approvalWebhook() (*webhook.Sender, error) {
	if c.ApprovalWebhook == "" {
		return nil, nil
	}
	b, err := os.ReadFile(c.ApprovalWebhook)
	if err != nil {
		return nil, fail("approval_webhook", err)
	}
	address, rest, _ := strings.Cut(string(b), "\n")
	var secrets string
	var private []netip.Prefix
	for field := range strings.FieldsSeq(rest) {
		if network, err := netip.ParsePrefix(field); err == nil {
			private = append(private, network)
		} else {
			secrets += field + " "
		}
	}
	s, err := webhook.New(strings.TrimSpace(address), secrets, private...)
	if err != nil {
		return nil, &failure{Code: "config", Message: "approval_webhook: " + err.Error(), Hint: "the file has the URL in its first line, then a secret, then any internal networks such as 10.20.0.0/16"}
	}
	return s, nil
}

// sayWaiting returns a function that tells the user on standard error that a call waits.
func (a *app) sayWaiting() func(api.ApprovalStatus) {
	var mu sync.Mutex
	return func(s api.ApprovalStatus) {
		mu.Lock()
		defer mu.Unlock()
		if a.output == outputJSON {
			_ = writeJSON(a.stderr, s)
		} else {
			fmt.Fprintf(a.stderr, "writ: waiting for an approval by %s: %s\n", safe(s.Group), safe(s.URL))
		}
	}
}

func newApprovalRequest(a *app) *cobra.Command {
	var conn connection
	var token tokenFlags
	var r api.ApprovalRequest
	cmd := &cobra.Command{
		Use:   "request",
		Short: "ask for the approvals of a token, wait, and print the token with them",
		Long: `Ask for the approvals that a token or a grant needs, wait for the answer, and print the
token with its discharges. writ run and writ mcp connect do this by themselves.

With --binding, the request is for the one call that a service has refused. Repeat that
call within a minute. Without it, the request is for the whole task.
The errors approval_denied, approval_expired and not_requestable are the other answers.`,
		Example: `  writ mint --audience corp --subject agent-42 --owner owner@corp.example --purpose Q3 \
    --approval 'when action write approved release Q3 is public' > t
  writ approval request --reason 'fix a typo' < t > approved || echo not approved`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := token.read(cmd)
			if err != nil {
				return err
			}
			r.Token = t.Text()
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*dischargeAnswer, error) {
				text, err := approve.Get(ctx, c.Client, r, a.sayWaiting())
				return &dischargeAnswer{Token: text}, err
			}, func(p *printer, answer *dischargeAnswer) { p.line("%s", answer.Token) })
		},
	}
	conn.add(cmd)
	token.add(cmd)
	cmd.Flags().Func("binding", "`file` with the Writ-Approval field of the service's refusal", func(path string) error {
		text, err := readInput(cmd, path)
		if r.Binding = strings.TrimSpace(text); err == nil && r.Binding == "" {
			err = fmt.Errorf("%s is empty", path)
		}
		return err
	})
	cmd.Flags().StringVar(&r.Reason, "reason", "", "`text` that tells the approvers why")
	return cmd
}

func newApprovalList(a *app) *cobra.Command {
	var conn connection
	var all bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "list the requests that wait, oldest first",
		Long: `List the requests that wait, oldest first. Operators who may read see all of them. Other
people sign in with writ login --role approver, and see those that concern them.`,
		Example: `  writ approval list`,
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.ApprovalList, error) {
				list := &api.ApprovalList{Approvals: []api.ApprovalInfo{}}
				for more := true; more; more = list.Next != "" {
					next, err := c.Approvals(ctx, all, list.Next)
					if err != nil {
						return nil, err
					}
					list.Approvals, list.Next = append(list.Approvals, next.Approvals...), next.Next
				}
				return list, nil
			}, func(p *printer, list *api.ApprovalList) {
				var rows [][]string
				for _, r := range list.Approvals {
					rows = append(rows, []string{r.ID.String(), r.Group, r.Subject, approvals.Standing(r.ApprovalStatus), page.Visible(approvals.Wish(&r))})
				}
				p.table([]string{"ID", "APPROVERS", "SUBJECT", "STATUS", "FOR"}, rows)
			})
		},
	}
	conn.add(cmd)
	cmd.Flags().BoolVar(&all, "all", false, "also requests that were decided or have ended")
	return cmd
}

// aboutApproval completes a command whose argument is the id of a request.
func aboutApproval[T any](a *app, cmd *cobra.Command, call func(context.Context, *operator.Client, capability.TokenID) (T, error), text func(*printer, T)) *cobra.Command {
	var conn connection
	cmd.Example = `  ID=$(writ approval list | awk 'NR == 2 { print $1 }')   # the oldest request
  [ -z "$ID" ] || writ approval ` + cmd.Name() + ` "$ID"`
	cmd.Args = exactArguments("ID")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := capability.ParseTokenID(args[0][strings.LastIndexByte(args[0], '/')+1:])
		if err != nil {
			return usage(cmd, "ID is the id or the link of a request: writ approval list")
		}
		return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (T, error) { return call(ctx, c, id) }, text)
	}
	conn.add(cmd)
	return cmd
}

func printStanding(p *printer, s *api.ApprovalStatus) { p.line("%s", approvals.Standing(*s)) }

func newApprovalShow(a *app) *cobra.Command {
	return aboutApproval(a, &cobra.Command{
		Use: "show ID", Short: "show the call, the agent and the budgets of a request",
		Long: `Show a request: first the call as the service saw it, then the agent, its limits and its
budgets. The purpose and the agent's words come last; nobody has checked them.`,
	},
		func(ctx context.Context, c *operator.Client, id capability.TokenID) (*api.ApprovalInfo, error) {
			return c.Approval(ctx, id)
		}, a.printApproval)
}

func (a *app) printApproval(p *printer, r *api.ApprovalInfo) {
	field := func(name, value string) {
		if value != "" {
			p.field(name, page.Visible(value))
		}
	}
	if c := r.Call; c == nil {
		field("for", approvals.Wish(r))
	} else {
		for _, o := range c.Operations {
			field("operation", o.Action+" "+o.Resource)
			for _, argument := range o.Arguments {
				field("argument", fmt.Sprintf("%q = %q", argument.Name, argument.Value))
			}
		}
		field("version", c.Version)
		field("service", c.Service)
		field("request", c.Request)
		for _, h := range c.Headers {
			field("header", fmt.Sprintf("%s: %q", h.Name, h.Value))
		}
		field("body", c.Body)
		if c.Incomplete {
			field("warning", fmt.Sprintf("a part of the call is not shown; it has %d more operations, and a body of %d bytes", c.Omitted, c.BodySize))
		}
	}
	field("agent", strings.Join(r.Agents, ", "))
	field("subject", r.Subject)
	field("owner", r.Owner)
	field("audience", strings.Join(r.Audiences, ", "))
	for _, c := range r.Conditions {
		field("limit", approvals.Limit(c))
	}
	for _, b := range r.Budgets {
		field("budget", approvals.Spent(b))
	}
	field("task ends", a.when(r.TaskEnds))
	field("caveat", r.Condition)
	field("status", approvals.Standing(r.ApprovalStatus))
	field("by", strings.Join(r.DecidedBy, ", "))
	field("until", a.when(r.Expires))
	field("purpose", r.Purpose)
	field("agent says", r.AgentReason)
}

const noteUsage = "`text` for the audit log; the agent does not see it"

func newDecision(a *app, d *api.ApprovalDecision, cmd *cobra.Command) *cobra.Command {
	cmd.Flags().StringVar(&d.Note, "note", "", noteUsage)
	return aboutApproval(a, cmd, func(ctx context.Context, c *operator.Client, id capability.TokenID) (*api.ApprovalStatus, error) {
		return c.DecideApproval(ctx, id, *d)
	}, printStanding)
}

func newApprovalApprove(a *app) *cobra.Command {
	d := &api.ApprovalDecision{Approve: true}
	cmd := newDecision(a, d, &cobra.Command{
		Use:   "approve ID",
		Short: "approve one call, a number of calls, or the task",
		Long: `Approve the call of a request, once. Read it first: writ approval show.

You must be one of its approvers, and have signed in within the hour:
writ login --role approver. The root token approves nothing.
If several people must agree, the narrowest of their answers counts.`,
	})
	f := cmd.Flags()
	f.IntVar(&d.Calls, "calls", 0, "approve this `number` of calls within an hour: the same action on the same resource, with any arguments")
	f.BoolVar(&d.Task, "task", false, "approve every call within the token's limits, until its run or grant ends")
	f.BoolVar(&d.Incomplete, "incomplete", false, "approve although a part of the call cannot be shown")
	cmd.MarkFlagsMutuallyExclusive("calls", "task")
	return cmd
}

func newApprovalDeny(a *app) *cobra.Command {
	return newDecision(a, new(api.ApprovalDecision), &cobra.Command{
		Use: "deny ID", Short: "deny a request",
		Long: `Deny a request. One denial ends it. The same call gets this answer for ten minutes.`,
	})
}

func newApprovalRevoke(a *app) *cobra.Command {
	var r api.ApprovalRevocation
	cmd := aboutApproval(a, &cobra.Command{
		Use: "revoke ID", Short: "cancel a request, or end an approval",
		Long: `Cancel a request, or end an approval and the tokens that carry it. The run goes on, and
must ask again. Approvers, the people behind the request and revokers may do this.`,
	},
		func(ctx context.Context, c *operator.Client, id capability.TokenID) (*api.ApprovalStatus, error) {
			return c.RevokeApproval(ctx, id, r)
		}, printStanding)
	cmd.Flags().StringVar(&r.Note, "note", "", noteUsage)
	return cmd
}
