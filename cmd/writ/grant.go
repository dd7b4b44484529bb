package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

func newGrant(a *app) *cobra.Command {
	return group("grant", "give an agent a way to its next token", newGrantNew(a), newGrantList(a), newGrantShow(a), newGrantRevoke(a), newGrantServe(a))
}

// grantExample makes the grant for the examples of the other commands.
const grantExample = `  writ key new --out agent.key
  writ grant new --audience corp --subject agent-42 --owner owner@corp.example --purpose Q3 \
    --holder agent.key -c 'action read' -c 'max-calls 200' --out agent.grant`

type grantNewOptions struct {
	conn        connection
	request     api.GrantRequest
	ttl         time.Duration
	onExchange  []string
	attested    attestedFlags
	approvals   approvedFlag
	holder, out string
	newKey      string
}

func newGrantNew(a *app) *cobra.Command {
	var o grantNewOptions
	cmd := &cobra.Command{
		Use:   "new",
		Short: "have the authority issue a grant",
		Long: `Have the authority issue a grant. A grant lives up to 30 days, is bound to a key, and
opens nothing by itself. Its holder exchanges it for tokens of minutes.

Each --caveat limits the tokens of every audience. To limit one audience, write
'for AUDIENCE CONDITION'. Budgets count over all renewals, for each audience.
The grant ends with the credential that issues it, unless that is the root token.`,
		Example: grantExample,
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.grantNew(cmd, &o) },
	}
	o.conn.add(cmd)
	f := cmd.Flags()
	f.StringSliceVar(&o.request.Audiences, "audience", nil, "a `service` or upstream that its tokens are for; repeat it for more")
	f.StringVar(&o.request.Subject, "subject", "", "the `name` of the agent")
	f.StringVar(&o.request.Owner, "owner", "", "the `person` to ask about the grant")
	f.StringVar(&o.request.Purpose, "purpose", "", "the `purpose` of the grant, for the record")
	f.StringVar(&o.request.Auditor, "auditor", "", "the `person` who audits its use")
	f.StringVar(&o.holder, "holder", "", "`key` that every exchange must prove: a key file or jkt:…")
	f.StringVar(&o.newKey, "new-key", "", "make that key in the TPM, else in the keyring, else in this new key `file`")
	cmd.MarkFlagsMutuallyExclusive("holder", "new-key")
	f.DurationVar(&o.ttl, "ttl", 0, "`lifetime`, such as 8h (default 720h)")
	f.StringArrayVarP(&o.request.Caveats, "caveat", "c", nil, "a `condition` of its tokens; repeat it for more")
	f.StringArrayVar(&o.onExchange, "exchange-caveat", nil, "a `condition` of each exchange: client-ip, max-rate, time-after or device")
	f.BoolVar(&o.request.Single, "single", false, "a new run ends the run before it, so that a thief is noticed")
	o.attested.add(cmd)
	o.approvals.add(cmd)
	f.StringVar(&o.out, "out", "", "write the grant to this new `file`, mode 0600")
	completeCaveats(cmd)
	return cmd
}

// complete turns the flags into the request.
func (o *grantNewOptions) complete(a *app, cmd *cobra.Command) (err error) {
	r := &o.request
	for _, need := range [][2]string{
		{"audience", strings.Join(r.Audiences, "")}, {"subject", r.Subject}, {"owner", r.Owner}, {"purpose", r.Purpose}, {"new-key or --holder", o.newKey + o.holder},
	} {
		if need[1] == "" {
			return usage(cmd, "--%s is required", need[0])
		}
	}
	if r.TTLSeconds, err = secondsOf(o.ttl); err != nil {
		return err
	}
	if r.Caveats, err = a.conditions(r.Caveats); err != nil {
		return err
	}
	r.Caveats = append(grant.For(r.Audiences, r.Caveats...), o.onExchange...)
	if o.newKey != "" {
		o.conn.tpm = new(tpmFlags) // the credential's key may be in the same TPM
		if _, err := a.newStoredKey(o.newKey, o.conn.tpm); err != nil {
			return err
		}
	}
	if r.Holder, err = oneHolder(cmp.Or(o.newKey, o.holder)); err != nil {
		return err
	}
	tp, err := o.attested.request(cmd, []string{r.Holder})
	if tp != nil {
		r.ThirdParty = []api.ThirdPartyRequest{*tp}
	}
	r.ThirdParty = append(r.ThirdParty, o.approvals.requests()...)
	return err
}

// oneHolder returns the thumbprint for the value of --holder.
func oneHolder(flag string) (string, error) {
	condition, err := holderCaveat([]string{flag})
	return strings.TrimPrefix(condition, "holder "), err
}

func (a *app) grantNew(cmd *cobra.Command, o *grantNewOptions) error {
	if err := o.complete(a, cmd); err != nil {
		return err
	}
	if _, err := o.conn.orLocal(cmd.Context(), a); err != nil { // the grant may be for a new upstream
		return err
	}
	return ask(a, cmd, &o.conn, func(ctx context.Context, c *operator.Client) (*mintAnswer, error) {
		// Create the file first: do not issue a grant that cannot be stored.
		out, err := newSecretFile(o.out)
		if err != nil {
			return nil, err
		}
		issued, err := grant.New(ctx, c.Client, o.request)
		if err != nil {
			return nil, errors.Join(refusedLifetime("--ttl", err), out.discard())
		}
		if out != nil {
			err, issued.Token = out.write(issued.Token), ""
		}
		a.say(cmd, "grant %s for %s, not after %s", issued.ID.String(), o.request.Subject, a.when(issued.NotAfter))
		return &mintAnswer{TokenResponse: issued, File: o.out}, err
	}, func(p *printer, answer *mintAnswer) {
		if answer.Token != "" {
			p.line("%s", answer.Token)
		}
	})
}

// askOrLocal is ask. It starts the background process if no authority is configured, and leaves a
// running one alone.
func askOrLocal[T any](a *app, cmd *cobra.Command, conn *connection, call func(context.Context, *operator.Client) (T, error), text func(*printer, T)) error {
	conn.keepLocal = true
	if _, err := conn.orLocal(cmd.Context(), a); err != nil {
		return err
	}
	return ask(a, cmd, conn, call, text)
}

// grantEntry is a grant or a run, with the runs that came from it.
type grantEntry struct {
	api.TokenInfo
	Runs []*grantEntry `json:"runs,omitempty"`
}

// grantList is the --output json answer of list.
type grantList struct {
	Grants []*grantEntry `json:"grants"`

	byID map[capability.TokenID]*grantEntry
}

// listGrants reads all pages, and puts each run below its parent.
func (a *app) listGrants(ctx context.Context, c *operator.Client, q operator.TokenQuery, ended bool) (*grantList, error) {
	list := &grantList{Grants: []*grantEntry{}, byID: make(map[capability.TokenID]*grantEntry)}
	var all []*grantEntry
	q.Grants, q.Limit = true, 500
	for more := true; more; more = q.Cursor != "" {
		page, err := c.Tokens(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, t := range page.Tokens {
			if t.Grant != nil && (ended || a.tokenState(&t) == "live") {
				list.byID[t.ID] = &grantEntry{TokenInfo: t}
				all = append(all, list.byID[t.ID])
			}
		}
		q.Cursor = page.Next
	}
	for _, e := range all {
		if e.Parent != nil && list.byID[*e.Parent] != nil {
			list.byID[*e.Parent].Runs = append(list.byID[*e.Parent].Runs, e)
		} else {
			list.Grants = append(list.Grants, e)
		}
	}
	return list, nil
}

func (a *app) printGrants(p *printer, entries []*grantEntry) {
	var rows [][]string
	var add func([]*grantEntry, string)
	add = func(entries []*grantEntry, indent string) {
		for _, e := range entries {
			kind, detail := "grant", strings.Join(e.Grant.Audiences, ",")+": "+e.Purpose
			if e.Grant.Run {
				g := cmp.Or(e.Agent, new(api.Agent))
				kind, detail = "run", joinSet("from", e.Address, g.Host, g.Name, g.Version)
			}
			rows = append(rows, []string{indent + kind, e.ID.String(), a.tokenState(&e.TokenInfo), e.Subject, a.when(e.Issued), a.when(e.NotAfter), detail})
			add(e.Runs, indent+"  ")
		}
	}
	add(entries, "")
	p.table([]string{"KIND", "ID", "STATE", "SUBJECT", "BEGAN", "NOT AFTER", "DETAIL"}, rows)
}

// joinSet joins the words that are not empty.
func joinSet(words ...string) string {
	return strings.Join(slices.DeleteFunc(words, func(s string) bool { return s == "" }), " ")
}

func newGrantList(a *app) *cobra.Command {
	var conn connection
	var q operator.TokenQuery
	var all bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "list grants and their runs, newest first",
		Long: `List grants and their runs, newest first. Each run has its time, its address, and the
program that it reported. A run that you do not know means that the key was copied.`,
		Example: "  writ grant list --subject agent-42 --all",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return askOrLocal(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*grantList, error) {
				return a.listGrants(ctx, c, q, all)
			}, func(p *printer, list *grantList) { a.printGrants(p, list.Grants) })
		},
	}
	conn.add(cmd)
	f := cmd.Flags()
	f.StringVar(&q.Subject, "subject", "", "only grants of this `subject`")
	f.StringVar(&q.Owner, "owner", "", "only grants of this `owner`")
	f.BoolVar(&all, "all", false, "also revoked grants and finished runs")
	return cmd
}

// grantID reads the id of a grant or a run, or takes it from a grant's file.
func grantID(cmd *cobra.Command, arg string) (capability.TokenID, error) {
	id, err := capability.ParseTokenID(arg)
	if err == nil {
		return id, nil
	}
	t, err := (&tokenFlags{file: arg}).read(cmd)
	if err != nil {
		return id, usage(cmd, "%q is no id, and no file with a grant: %v", arg, err)
	}
	in, err := t.Inspect()
	if err != nil {
		return id, err
	}
	return in.Identifier.ID, nil
}

func newGrantShow(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:     "show ID|FILE",
		Short:   "show a grant or a run, with its limits, budgets and runs",
		Long:    "Show a grant or a run, with its limits, budgets and runs. The output is no credential.",
		Example: grantExample + "\n  writ grant show agent.grant",
		Args:    exactArguments("ID|FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return askOrLocal(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*grantEntry, error) {
				id, err := grantID(cmd, args[0])
				if err != nil {
					return nil, err
				}
				info, err := c.Token(ctx, id)
				if err != nil {
					return nil, err
				}
				list, err := a.listGrants(ctx, c, operator.TokenQuery{Subject: info.Subject}, true)
				if err != nil {
					return nil, err
				}
				return &grantEntry{TokenInfo: *info, Runs: cmp.Or(list.byID[info.ID], new(grantEntry)).Runs}, nil
			}, func(p *printer, e *grantEntry) {
				if a.printToken(p, &e.TokenInfo); len(e.Runs) > 0 {
					p.line("")
					a.printGrants(p, e.Runs)
				}
			})
		},
	}
	conn.add(cmd)
	return cmd
}

func newGrantRevoke(a *app) *cobra.Command {
	var conn connection
	var reason string
	cmd := &cobra.Command{
		Use:   "revoke ID|FILE",
		Short: "end a grant or a run, and every token that came from it",
		Long: `End a grant or a run, and every run and token that came from it. Each service refuses
the tokens within its bound. A holder without a credential uses: writ revoke < FILE`,
		Example: grantExample + "\n  writ grant revoke agent.grant --reason 'the job is done'",
		Args:    exactArguments("ID|FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return askOrLocal(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.RevokeResponse, error) {
				id, err := grantID(cmd, args[0])
				if err != nil {
					return nil, err
				}
				return c.Revoke(ctx, revocation.Revocation{Kind: revocation.Token, Token: id, Reason: reason})
			}, func(p *printer, r *api.RevokeResponse) {
				p.line("revoked %s; runs and tokens that ended with it: %d", r.Token.String(), r.Reached)
			})
		},
	}
	conn.add(cmd)
	cmd.Flags().StringVar(&reason, "reason", "writ grant revoke", "the `reason`, for the record")
	return cmd
}
