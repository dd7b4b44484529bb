package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/capability"
)

// pastDecision is a decision that a node has kept.
type pastDecision struct {
	policy.Entry
	in policy.Input
}

// request describes the request in a few words.
func (d *pastDecision) request() string {
	r := &d.in.Request
	return fmt.Sprintf("%s for %s at %s (%s)", d.in.Kind, r.Subject, cmp.Or(strings.Join(r.Audiences, " "), r.Audience), strings.Join(r.Actions, " "))
}

// outcome describes the effect of an answer on the request. Equal effects have equal texts.
func (d *pastDecision) outcome(answer *policy.Decision, failure string) string {
	if failure != "" {
		return "fail: " + failure
	}
	if refusal := answer.Refusal(&d.in); refusal != nil {
		return "deny: " + refusal.Detail
	}
	text, asked := "allow", time.Duration(d.in.Request.TTLSeconds)*time.Second
	if ttl := answer.Shorten(asked); ttl < asked {
		text += " for " + ttl.String()
	}
	for _, c := range slices.Sorted(slices.Values(slices.Concat(answer.Conditions, answer.Require))) {
		if c != policy.RequireHolder || !slices.Contains(d.in.Request.Conditions, "holder "+d.in.Evidence.Holder) {
			text += ", " + c
		}
	}
	return text
}

// pastDecisions returns the decisions of all nodes, oldest first. Each node has only those that
// it made itself.
func (a *app) pastDecisions(cmd *cobra.Command, conn *connection) ([]pastDecision, error) {
	cfg, err := conn.config(a)
	if err != nil {
		return nil, err
	}
	c, err := conn.open(a)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	var all []pastDecision
	read := make(map[string]bool) // by node
	from := func(addr string) error {
		one := cfg
		one.Addrs, one.Attempts = []string{addr}, 1
		node, past, err := decisionsOf(cmd.Context(), one)
		if err == nil && !read[node] {
			read[node], all = true, append(all, past...)
		}
		return err
	}
	for _, addr := range cfg.Addrs {
		err = cmp.Or(from(addr), err)
	}
	if len(read) == 0 {
		return nil, err
	}
	if cluster, err := c.Cluster(cmd.Context()); errors.Is(err, capability.CodeResourceDenied) {
		a.say(cmd, "the credential cannot list the nodes, so only the given addresses were asked")
	} else if err == nil {
		for _, n := range cluster.Nodes {
			if n.State != "removed" && !read[n.Node] && from(n.API) != nil {
				a.say(cmd, "node %s does not answer, so its decisions are missing", n.Node)
			}
		}
	}
	slices.SortStableFunc(all, func(x, y pastDecision) int { return cmp.Compare(x.in.Now, y.in.Now) })
	return all, nil
}

func decisionsOf(ctx context.Context, cfg client.Config) (node string, all []pastDecision, err error) {
	c, err := client.New(cfg)
	if err != nil {
		return "", nil, err
	}
	defer c.Close()
	for cursor := uint64(0); ; {
		page, err := operator.New(c).Decisions(ctx, cursor)
		if err != nil {
			return "", nil, err
		}
		for _, line := range page.Decisions {
			var d pastDecision
			if json.Unmarshal([]byte(line), &d.Entry) == nil && json.Unmarshal(d.Input, &d.in) == nil {
				all = append(all, d)
			}
		}
		// A busy node may add decisions as fast as they are read.
		if page.Next <= cursor || len(all) > 3*policy.Kept {
			return page.Node, all, nil
		}
		cursor = page.Next
	}
}

// regoChange counts the requests whose outcome would change in the same way.
type regoChange struct {
	Was       string   `json:"was"`
	Now       string   `json:"now"`
	Example   string   `json:"example"` // the request of the first decision
	Decisions []string `json:"decisions"`
}

// maxTryFailures ends a try early, since each failure may cost a new process.
const maxTryFailures = 20

func newRegoTry(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:   "try DIR",
		Short: "show how a new policy would have decided the last requests",
		Long: `Fetch the last 10,000 requests from the nodes, evaluate the policy in a directory for each
of them on this machine, and list the outcomes that differ. It changes nothing. It needs
the program writ-policy.`,
		Example: "  writ policy show --strict --dir policy\n  writ policy try policy",
		Args:    exactArguments("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := a.loadRego(args[0])
			if err != nil {
				return err
			}
			past, err := a.pastDecisions(cmd, &conn)
			if err != nil {
				return err
			}
			changes, index := []*regoChange{}, make(map[[2]string]*regoChange)
			tried, changed, failures := 0, 0, 0
			for _, d := range slices.Backward(past[max(0, len(past)-policy.Kept):]) {
				if failures == maxTryFailures || cmd.Context().Err() != nil {
					break
				}
				tried++
				answer, _, err := p.Decide(d.Input, false)
				cause := ""
				if err != nil {
					cause = err.Error()
					failures++
				}
				key := [2]string{d.outcome(&d.Decision, d.Failure), d.outcome(answer, cause)}
				if key[0] == key[1] && err == nil {
					continue
				}
				if changed++; index[key] == nil {
					index[key] = &regoChange{Was: key[0], Now: key[1], Example: d.request()}
					changes = append(changes, index[key])
				}
				index[key].Decisions = append(index[key].Decisions, d.ID())
			}
			slices.SortStableFunc(changes, func(x, y *regoChange) int { return len(y.Decisions) - len(x.Decisions) })
			err = a.emit(cmd, map[string]any{"requests": tried, "changed": changed, "changes": changes}, func(p *printer) {
				for _, c := range changes {
					p.line("%d, for example %s: %s", len(c.Decisions), c.Decisions[0], c.Example)
					p.line("  was  %s", c.Was)
					p.line("  now  %s", c.Now)
				}
				p.line("%d of %d requests would be decided differently, or fail", changed, tried)
			})
			if err == nil && failures > 0 {
				return &failure{Code: "policy_failed", Message: "the policy gives no valid answer for some requests", Hint: "writ policy explain ID --with " + args[0]}
			}
			return cmp.Or(err, cmd.Context().Err())
		},
	}
	conn.add(cmd)
	return cmd
}

func newRegoExplain(a *app) *cobra.Command {
	var conn connection
	var with string
	cmd := &cobra.Command{
		Use:   "explain [ID]",
		Short: "show the input, the answer and the rules of a decision",
		Long: `Show one of the last decisions. ID is in the hint of each refusal; the id of a token works
too. Without an ID, list the last 20 decisions. With the program writ-policy, it also lists
the rules that applied and the expressions that were false.`,
		Example: "  writ policy explain",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && with == "" {
				return nil
			}
			return exactArguments("ID")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			past, err := a.pastDecisions(cmd, &conn)
			if err != nil {
				return err
			}
			if len(args) == 0 {
				return a.listDecisions(cmd, past[max(0, len(past)-20):])
			}
			id, err := a.decisionID(cmd.Context(), &conn, args[0])
			if err != nil {
				return err
			}
			for _, d := range slices.Backward(past) {
				if d.ID() == id {
					return a.explainDecision(cmd, &conn, &d, with)
				}
			}
			return &failure{
				Code: "not_found", Message: "no node has this decision",
				Hint: "each node keeps its last 10,000, and the policy does not judge the root token; the audit log has the answer for each token",
			}
		},
	}
	conn.add(cmd)
	cmd.Flags().StringVar(&with, "with", "", "decide the request again with the policy in this `directory`")
	return cmd
}

// decisionID returns the id of a token's decision. It returns any other id as it is.
func (a *app) decisionID(ctx context.Context, conn *connection, id string) (string, error) {
	token, err := capability.ParseTokenID(id)
	if err != nil {
		return id, nil
	}
	c, err := conn.open(a)
	if err != nil {
		return "", err
	}
	defer c.Close()
	info, err := c.Token(ctx, token)
	if err != nil {
		return "", err
	}
	return info.Decision, nil
}

func (a *app) listDecisions(cmd *cobra.Command, past []pastDecision) error {
	return a.emit(cmd, map[string]any{"decisions": append([]pastDecision{}, past...)}, func(p *printer) {
		var rows [][]string
		for _, d := range past {
			at := time.Unix(d.in.Now, 0).UTC().Format(time.RFC3339)
			rows = append(rows, []string{d.ID(), at, d.request(), d.outcome(&d.Decision, d.Failure)})
		}
		p.table([]string{"ID", "TIME", "REQUEST", "OUTCOME"}, rows)
	})
}

func (a *app) explainDecision(cmd *cobra.Command, conn *connection, d *pastDecision, dir string) error {
	out := struct {
		policy.Entry
		With  string   `json:"with,omitempty"` // the outcome under the policy of --with
		Trace []string `json:"trace,omitempty"`
	}{Entry: d.Entry}
	if dir != "" {
		p, err := a.loadRego(dir)
		if err != nil {
			return err
		}
		answer, trace, err := p.Decide(d.Input, true)
		if out.Trace = trace; err != nil {
			out.With = d.outcome(nil, err.Error())
		} else {
			out.With = d.outcome(answer, "")
		}
	} else {
		v, err := a.fetchRego(cmd.Context(), conn, int64(d.Version))
		if err == nil {
			p := policy.Process{Files: v.Files}
			defer p.Close()
			_, out.Trace, err = p.Decide(d.Input, true)
		}
		if err != nil && len(out.Trace) == 0 {
			a.say(cmd, "the rules cannot be listed: %s", err.Error())
		}
	}
	return a.emit(cmd, out, func(p *printer) {
		p.field("request", d.request())
		p.field("time", a.when(time.Unix(d.in.Now, 0)))
		p.field("version", strconv.FormatUint(d.Version, 10))
		p.field("outcome", d.outcome(&d.Decision, d.Failure))
		p.field("would be", out.With)
		p.field("input", string(d.Input))
		for _, line := range out.Trace {
			p.line("  %s", line)
		}
	})
}
