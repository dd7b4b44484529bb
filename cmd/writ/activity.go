package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/internal/report"
)

// activity is the answer of writ activity.
type activity struct {
	api.UseList
	Dropped uint64 `json:"dropped"` // calls of any subject that services could not report
}

func newActivity(a *app) *cobra.Command {
	var conn connection
	var q operator.UseQuery
	var since, until string
	cmd := &cobra.Command{
		Use:   "activity",
		Short: "show the calls that services have accepted and refused",
		Long: `Show the calls that services and gateways have accepted and refused, with times in UTC.
A call appears after about two seconds. Equal calls are one line. The last line counts the calls
shown, and the calls of any subject that services dropped from their reports.`,
		Example: `  writ activity --subject agent-42 --since 1h
  writ activity --refused --since 2026-01-31T09:00:00Z --until 10m`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if q.Since, err = a.pastTime(since); err == nil && until != "" {
				q.Until, err = a.pastTime(until)
			}
			if err != nil {
				return usage(cmd, "--since and --until take an age such as 90m, or a time such as 2026-01-31T09:00:00Z")
			}
			if q.Limit < 1 {
				return usage(cmd, "--limit is at least 1")
			}
			return askOrLocal(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*activity, error) {
				list, err := listUses(ctx, c, q)
				if err != nil {
					return nil, err
				}
				a.sayMore(cmd, list.Next)
				dropped, err := listUses(ctx, c, operator.UseQuery{Code: api.UseDropped, Audience: q.Audience, Since: q.Since, Until: q.Until, Limit: 10000})
				answer := &activity{UseList: list}
				for _, u := range dropped.Uses {
					answer.Dropped += u.Count
				}
				return answer, err
			}, printActivity)
		},
	}
	conn.add(cmd)
	f := cmd.Flags()
	f.StringVar(&q.Subject, "subject", "", "only calls of this `subject`")
	f.StringVar(&q.Agent, "agent", "", "only calls of this registered `agent`")
	f.StringVar(&q.Audience, "audience", "", "only calls at this `audience`")
	f.StringVar(&q.Token, "id", "", "only calls with the token or grant of this `id`")
	f.StringVar(&q.Text, "find", "", "only calls with this `text` in a name or resource, or with this reference")
	f.BoolVar(&q.Refused, "refused", false, "only refused calls")
	f.StringVar(&since, "since", "24h", "the earliest `time`: an age, or RFC 3339")
	f.StringVar(&until, "until", "", "the latest `time`")
	f.StringVar(&q.Cursor, "after", "", "older calls, from the `cursor` of the page before")
	f.IntVar(&q.Limit, "limit", 1000, "print at most this `number` of lines, the newest")
	cmd.AddCommand(newActivityForget(a))
	return cmd
}

// listUses joins pages until it has q.Limit uses.
func listUses(ctx context.Context, c *operator.Client, q operator.UseQuery) (api.UseList, error) {
	all := api.UseList{Uses: []api.Use{}}
	for most := q.Limit; len(all.Uses) < most; q.Cursor = all.Next {
		q.Limit = min(most-len(all.Uses), state.MaxPage)
		page, err := c.Uses(ctx, q)
		if err != nil {
			return all, err
		}
		all.Silent = slices.Compact(slices.Sorted(slices.Values(append(all.Silent, page.Silent...))))
		if all.Uses, all.Next = append(all.Uses, page.Uses...), page.Next; all.Next == "" {
			break
		}
	}
	return all, nil
}

func printActivity(p *printer, list *activity) {
	var rows [][]string
	var calls, refused uint64
	for _, u := range slices.Backward(list.Uses) {
		if u.Code == api.UseDropped {
			continue
		}
		if calls += u.Calls(); u.Refused() {
			refused += u.Count
		}
		token := "-"
		if u.Token != [16]byte{} {
			token = u.Token.String()
		}
		rows = append(rows, []string{u.Time.Format(time.DateTime), token, cmp.Or(actingFor(u.Agent, u.Subject), "-"), u.Audience,
			oneWord(u.Action), oneWord(u.Resource), resultOf(&u)})
	}
	if len(rows) > 0 {
		p.table([]string{"TIME", "TOKEN", "SUBJECT", "AUDIENCE", "ACTION", "RESOURCE", "RESULT"}, rows)
	}
	silent := ""
	if len(list.Silent) > 0 {
		silent = "; " + strings.Join(list.Silent, ", ") + " did not answer"
	}
	p.line("%s, %d refused, %d dropped%s", numberOfCalls(calls), refused, list.Dropped, silent)
}

// oneWord keeps a caller's text from passing for further columns.
func oneWord(s string) string { return cmp.Or(strings.ReplaceAll(s, " ", "%20"), "-") }

func actingFor(agent, subject string) string {
	if agent == "" {
		return subject
	}
	return agent + " for " + subject
}

func numberOfCalls(n uint64) string {
	if n == 1 {
		return "1 call"
	}
	return fmt.Sprint(n, " calls")
}

// resultOf describes the outcome of a use.
func resultOf(u *api.Use) string {
	s := numberOfCalls(u.Count)
	if u.Count == 0 {
		s = "same call"
	}
	if u.Waits() {
		s = strings.TrimSpace("needed approval  " + u.Reference)
	} else if u.Code != "" {
		s = strings.TrimSpace(s + " refused: " + u.Code + "  " + u.Reference)
	}
	if u.Unit != "" {
		s += fmt.Sprintf("  %d %s", u.Cost, u.Unit)
	}
	if u.Before == "" && u.After == "" {
		return strings.TrimSpace(s + "  " + u.Arguments)
	}
	arguments := factsOf(u)
	if created := arguments.Get(report.ArgCreated); created != "" {
		s += "  → " + oneWord(created)
	} else if hasVersion(u) {
		s += fmt.Sprintf("  %s → %s  %s", shortVersion(u.Before), shortVersion(u.After), arguments.Get(report.ArgRef))
	}
	if arguments.Get(report.ArgKind) == report.KindUnconfirmed {
		s += " (unconfirmed)"
	}
	_, callers, _ := strings.Cut(u.Arguments, report.CallersArguments)
	return strings.TrimSpace(s + "  " + callers)
}

// shortVersion shortens a hash, and leaves a time whole.
func shortVersion(version string) string {
	if len(version) > len(time.RFC3339) {
		version = version[:12]
	}
	return oneWord(version)
}

func newActivityForget(a *app) *cobra.Command {
	var conn connection
	var r api.ForgetUsesRequest
	cmd := &cobra.Command{
		Use:   "forget",
		Short: "delete the stored calls of a subject on all nodes",
		Long: `Delete the stored calls of a subject on all nodes. This cannot be undone. The audit log records
the deletion, and keeps its own records about the subject. Later calls are stored again.`,
		Example: `  writ activity forget --subject alice@corp.example --reason 'request 1204'`,
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if r.Subject == "" || r.Reason == "" {
				return usage(cmd, "%s needs --subject and --reason", cmd.CommandPath())
			}
			return askOrLocal(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.ForgetUsesResponse, error) {
				return c.ForgetUses(ctx, r)
			}, func(p *printer, done *api.ForgetUsesResponse) {
				p.line("the calls of %s are forgotten", r.Subject)
				for _, node := range done.Pending {
					p.line("%s has not rewritten its files yet; it does so by itself when it runs", node)
				}
			})
		},
	}
	conn.add(cmd)
	cmd.Flags().StringVar(&r.Subject, "subject", "", "the `subject`")
	cmd.Flags().StringVar(&r.Reason, "reason", "", "the reason, as `text` for the audit log")
	return cmd
}
