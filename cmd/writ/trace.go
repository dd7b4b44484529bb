package main

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
)

func newTrace(a *app) *cobra.Command {
	var conn connection
	var undo bool
	cmd := &cobra.Command{
		Use:   "trace ID",
		Short: "follow a token from the person who allowed it to its last call",
		Long: `Follow a token or a grant from the person who allowed it to its last call: the sign-in, the
policy's decisions, grants, approvals, discharges, calls and revocations. Times are in UTC.
This also works after the token's end. writ activity and writ inspect show ids.

With --undo, print how to restore the resources that were changed through a gateway, last change
first. Writes without a version are listed too. Nothing is run: read the commands first.`,
		Example: `  writ mint --audience corp --subject agent-42 --owner owner@corp.example --purpose Q3 \
    --output json > t.json
  writ trace "$(sed -n 's/.*"id": "\(.*\)".*/\1/p' t.json)"`,
		Args: exactArguments("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := capability.ParseTokenID(args[0])
			if err != nil {
				return usage(cmd, "the argument is no token id: writ inspect shows the id of a token") // it may be a token
			}
			text := printTrace
			if undo {
				text = func(p *printer, t *api.Trace) {
					printUndoScope(p, t, id)
					printUndo(p, t)
				}
			}
			return askOrLocal(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.Trace, error) { return c.Trace(ctx, id) }, text)
		},
	}
	conn.add(cmd)
	cmd.Flags().BoolVar(&undo, "undo", false, "print how to undo the writes of the token and of those that came from it")
	return cmd
}

func printTrace(p *printer, t *api.Trace) {
	children := make(map[capability.TokenID][]*api.TraceStep)
	for i := 1; i < len(t.Steps); i++ {
		children[t.Steps[i].Parent] = append(children[t.Steps[i].Parent], &t.Steps[i])
	}
	var tree func(s *api.TraceStep, indent string)
	tree = func(s *api.TraceStep, indent string) {
		printStep(p, s, indent)
		for _, child := range children[s.ID] {
			tree(child, indent+"  ")
		}
	}
	if len(t.Steps) > 0 {
		p.line("%s", t.Steps[0].By)
		tree(&t.Steps[0], "")
	}
	for _, gap := range t.Gaps {
		p.line("incomplete: %s", gap)
	}
}

func printStep(p *printer, s *api.TraceStep, indent string) {
	p.line("%s└ %s %s  %s", indent, s.Kind, s.ID, actingFor(s.Agent, s.Subject))
	fact := func(name, value string) {
		if value != "" {
			p.line("%s    %-9s %s", indent, name, value)
		}
	}
	fact("issued", fmt.Sprintf("%s by %s, until %s", s.Issued.Format(time.DateTime), s.By, s.NotAfter.Format(time.DateTime)))
	fact("purpose", s.Purpose+" (owner "+s.Owner+")")
	fact("role", s.Role)
	fact("policy", s.Policy)
	fact("audience", strings.Join(s.Audiences, ", "))
	for _, c := range s.Caveats {
		fact("caveat", c)
	}
	if s.Calls > 0 {
		fact("used", fmt.Sprintf("%s, %d refused", numberOfCalls(s.Calls), s.Refused))
	}
	if u := s.Last; u != nil {
		fact("last", fmt.Sprintf("%s  %s %s  %s", u.Time.Format(time.DateTime), oneWord(u.Action), oneWord(u.Resource), resultOf(u)))
	}
	for _, e := range s.Events {
		fact(e.Action, strings.TrimSuffix(fmt.Sprintf("%s by %s: %s", e.Time.Format(time.DateTime), e.By, e.Detail), ": "))
	}
}

// printUndoScope names the highest grant or run above id, or else its parent. That trace has more writes.
func printUndoScope(p *printer, t *api.Trace, id capability.TokenID) {
	asked := slices.IndexFunc(t.Steps, func(s api.TraceStep) bool { return s.ID == id })
	for i := range asked {
		if s := &t.Steps[i]; s.Kind == "grant" || s.Kind == "run" || i == asked-1 && s.Kind != "session" {
			p.line("# subagents and other tokens of the same %s may have written too: writ trace %s --undo", quoteWord(s.Kind), s.ID)
			return
		}
	}
}

// printUndo quotes foreign text in comments too: not every interactive shell knows comments.
func printUndo(p *printer, t *api.Trace) {
	for _, gap := range t.Gaps {
		p.line("# incomplete: %s", quoteWord(gap))
	}
	if len(t.Writes) == 0 {
		p.line("# no gateway has recorded a write")
	}
	for _, u := range t.Writes {
		facts := "from " + quoteWord(cmp.Or(u.Before, report.Unknown)) + " to " + quoteWord(u.After)
		if !hasVersion(&u) {
			facts = "by " + quoteWord(u.Route) + ", " + numberOfCalls(max(1, u.Count))
		}
		p.line("# %s %s reports %s %s %s", u.Time.Format(time.DateTime), quoteWord(u.Service), quoteWord(u.Action), quoteWord(u.Resource), facts)
		p.line("%s", undoOf(&u))
	}
}

// quoteWord is shellQuote without backslashes, which fish reads as escapes even within quotes.
func quoteWord(s string) string { return shellQuote(strings.ReplaceAll(s, `\`, "%5C")) }

func hasVersion(u *api.Use) bool {
	return u.Before != "" || u.After != "" && u.After != report.Unknown && u.After != report.Lost
}

// factsOf returns the arguments that the gateway added to a write.
func factsOf(u *api.Use) url.Values {
	own, _, _ := strings.Cut(u.Arguments, report.CallersArguments)
	facts, _ := url.ParseQuery(own)
	return facts
}

// githubRef matches a ref in GitHub's API. A push restores it.
var githubRef = regexp.MustCompile(`^https://api\.github\.com/repos/([\w.-]+/[\w.-]+)/git/(refs/.+)$`)

// undoOf returns a command that undoes a write, or a comment. An agent chose the names, and the
// gateway may lie, so no value can become an option or another kind of URL.
func undoOf(u *api.Use) string {
	arguments := factsOf(u)
	kind, ref, target := arguments.Get(report.ArgKind), arguments.Get(report.ArgRef), arguments.Get(report.ArgURL)
	created := arguments.Get(report.ArgCreated)
	if m := githubRef.FindStringSubmatch(cmp.Or(target, created)); m != nil && (kind == report.KindETag || strings.HasSuffix(u.Route, "/git/refs")) {
		kind, target = report.KindPush, "https://github.com/"+m[1]
		ref, _ = url.PathUnescape(m[2])
	}
	to, err := url.Parse(target)
	if err != nil || to.Scheme != "https" && to.Scheme != "http" || len(u.Arguments) >= report.MaxArguments ||
		strings.ContainsAny(ref, `\:*`) || strings.Contains(to.Path, `\`) || strings.ContainsFunc(ref+to.Path, unprintable) {
		kind, to = "", new(url.URL)
	}
	commit := func(version string) (string, bool) {
		if version == report.Absent {
			return "", true
		}
		return version, len(version) >= 40 && strings.Trim(version, "0123456789abcdef") == ""
	}
	before, knowsBefore := commit(u.Before)
	after, knowsAfter := commit(u.After)
	bucket, key, _ := strings.Cut(strings.TrimPrefix(to.Path, "/"), "/")
	switch {
	case kind == report.KindPush && knowsBefore && knowsAfter && strings.HasPrefix(ref, "refs/"):
		return "git push " + quoteWord("--force-with-lease="+ref+":"+after) + " " + quoteWord(strings.TrimSuffix(target, "/git-receive-pack")) + " " + quoteWord(before+":"+ref)
	case kind == report.KindUnconfirmed && u.After == report.Absent:
		return "# git does not confirm the old commit of a deleted ref, so the caller may have made it up: restore " + quoteWord(ref) + " from a clone that you trust"
	case kind == report.KindUnconfirmed:
		return "# the upstream did not confirm this push to " + quoteWord(ref) + ", so the caller may have made up both commits"
	case kind == report.KindCommit && knowsAfter && after != "":
		return "git revert -m 1 " + after
	case created != "" && u.Before == report.Absent:
		return "# it created " + quoteWord(created) + ": delete or close that"
	case created != "":
		return "# it created or changed " + quoteWord(created) + ", but the caller can influence that name: check it, and undo the write by hand"
	case u.After == report.Lost:
		return "# the gateway had too many writes to keep these versions: check the resource, and undo the writes by hand"
	case !hasVersion(u):
		return "# the upstream gave no version for this write: check the resource, and undo the write by hand"
	case u.Before == report.Absent:
		return "# it did not exist before: delete it"
	case kind == report.KindObject && strings.HasPrefix(u.Resource, "buckets/"+bucket+"/") && !strings.Contains(key, "://"): // aws reads file://
		return "aws s3api copy-object " + quoteWord("--endpoint-url="+to.Scheme+"://"+to.Host) + " " + quoteWord("--bucket="+bucket) + " " +
			quoteWord("--key="+key) + " " + quoteWord("--copy-source="+bucket+"/"+key+"?versionId="+u.Before)
	case u.Before == "":
		return "# the version before is not known: restore it from the history at the upstream, or from a backup"
	}
	return "# restore the version " + quoteWord(u.Before) + " from the history at the upstream, or from a backup"
}
