package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
)

func newWatch(a *app) *cobra.Command {
	return group("watch", "see the detectors' findings, and set their actions",
		newWatchList(a), newWatchResume(a), newWatchSettings(a), newWatchPush(a), newWatchTry(a))
}

// watchCommand gives a command a connection to the authority, which may be the background process.
func (a *app) watchCommand(cmd *cobra.Command, run func(cmd *cobra.Command, c *operator.Client, args []string) error) *cobra.Command {
	conn := connection{keepLocal: true}
	conn.add(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if _, err := conn.orLocal(cmd.Context(), a); err != nil {
			return err
		}
		c, err := conn.open(a)
		if err != nil {
			return err
		}
		defer c.Close()
		return run(cmd, c, args)
	}
	return cmd
}

func newWatchList(a *app) *cobra.Command {
	var q api.FindingQuery
	var open bool
	cmd := a.watchCommand(&cobra.Command{
		Use:   "list",
		Short: "list findings with their evidence",
		Long: `List the detectors' findings, oldest first. A finding closes after 30 quiet
minutes. A stop stays open until a person answers it.`,
		Example: "  writ watch list --open",
		Args:    noArguments,
	}, func(cmd *cobra.Command, c *operator.Client, _ []string) error {
		list := api.FindingList{Findings: []api.Finding{}}
		q.All = !open
		for more := true; more; more = q.Before != 0 {
			page, err := c.Findings(cmd.Context(), q)
			if err != nil {
				return err
			}
			list.Findings, q.Before = append(list.Findings, page.Findings...), page.Next
		}
		slices.Reverse(list.Findings)
		return a.emit(cmd, list, func(p *printer) { a.printFindings(p, list.Findings) })
	})
	cmd.Flags().StringVar(&q.Subject, "subject", "", "only the findings about this `subject`")
	cmd.Flags().BoolVar(&open, "open", false, "only open findings")
	return cmd
}

func (a *app) printFindings(p *printer, findings []api.Finding) {
	if len(findings) == 0 {
		p.line("no findings")
	}
	for i, f := range findings {
		if i > 0 {
			p.line("")
		}
		title, agent, action := "finding", f.Subject, string(f.Action)
		if f.ID != 0 {
			title = fmt.Sprint("finding ", f.ID)
		}
		if f.Agent != "" {
			agent = f.Agent + " of " + f.Subject
		}
		if f.Wanted != "" {
			action += " instead of " + string(f.Wanted) + ": " + f.Because
		}
		p.field(title, f.Detector+": "+agent+" at "+f.Audience)
		p.field("issued by", f.Issuer)
		p.field("concerns", f.Part())
		p.field("action", action)
		p.field("evidence", f.Evidence.Summary)
		if e := f.Evidence; e.Call != "" {
			p.field("call", e.Call)
			p.field("token", e.Token.String()+", reported by "+e.Service)
		}
		p.field("opened", a.when(f.Opened))
		p.field("closed", a.when(f.Closed))
		p.field("answered by", f.AnsweredBy)
	}
}

func newWatchResume(a *app) *cobra.Command {
	var r api.ResumeRequest
	cmd := a.watchCommand(&cobra.Command{
		Use:   "resume FINDING",
		Short: "let a slowed or stopped agent go on",
		Long: `Close a finding and undo its action. The agent's other findings at the audience
close too, unless their action is stronger. Revoked tokens stay revoked; the
agent's next exchange works. For a day the detector only alerts about this
agent, and learns its behavior. To end the agent instead, revoke its grant.`,
		Example: `  for n in $(writ watch list --open --subject agent-42 | awk '/^finding/ {print $2}'); do
    writ watch resume "$n" --reason 'a planned migration'
  done`,
		Args: exactArguments("FINDING"),
	}, func(cmd *cobra.Command, c *operator.Client, args []string) (err error) {
		if r.Finding, err = strconv.ParseUint(args[0], 10, 64); err != nil || r.Reason == "" {
			return usage(cmd, "give a finding's number from writ watch list, and a --reason")
		}
		if err := c.Resume(cmd.Context(), r); err != nil {
			return err
		}
		return a.emit(cmd, r, func(p *printer) { p.line("finding %d is closed", r.Finding) })
	})
	cmd.Flags().StringVar(&r.Reason, "reason", "", "the `text` for the audit log")
	return cmd
}

func newWatchSettings(a *app) *cobra.Command {
	return a.watchCommand(&cobra.Command{
		Use:   "settings",
		Short: "print the detectors' settings",
		Long: `Print the settings as TOML, for writ watch try and writ watch push.

  dry_run = true       all detectors only alert
  skip_trial = true    act also in the first 7 days of an audience's reports

Each [[rule]] selects by detector, audience, subject and agent. A name may end
in *. The rule sets a threshold, or an action: off, alert, slow, end-token or
stop. A later rule overrides an earlier one.`,
		Example: "  writ watch settings > watch.toml",
		Args:    noArguments,
	}, func(cmd *cobra.Command, c *operator.Client, _ []string) error {
		s, err := c.Detectors(cmd.Context())
		if err != nil {
			return err
		}
		text, err := toml.Marshal(s)
		if err != nil {
			return err
		}
		return a.emit(cmd, s, func(p *printer) {
			p.line("# Without a rule:")
			for _, r := range api.DefaultWatchRules() {
				p.line("#   %-7s %-10s threshold %d", r.Detector, r.Action, r.Threshold)
			}
			for line := range strings.Lines(string(text)) {
				p.line("%s", strings.TrimSuffix(line, "\n"))
			}
		})
	})
}

func readWatchSettings(cmd *cobra.Command, file string) (s api.WatchSettings, err error) {
	text, err := readInput(cmd, file)
	if err != nil {
		return s, err
	}
	if err = toml.NewDecoder(strings.NewReader(text)).DisallowUnknownFields().Decode(&s); err == nil {
		return s, s.Check()
	}
	if e, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ := e.Position()
		file, err = fmt.Sprintf("%s:%d", file, line), e
	}
	return s, &failure{Code: "usage", Message: file + ": " + err.Error(), Hint: "writ watch settings --help describes the file"}
}

func newWatchPush(a *app) *cobra.Command {
	return a.watchCommand(&cobra.Command{
		Use:     "push FILE",
		Short:   "replace the detectors' settings",
		Long:    "Replace the settings on all nodes. Slowed and stopped agents stay so.",
		Example: "  echo 'dry_run = true' > watch.toml\n  writ watch push watch.toml",
		Args:    exactArguments("FILE"),
	}, func(cmd *cobra.Command, c *operator.Client, args []string) error {
		s, err := readWatchSettings(cmd, args[0])
		if err != nil {
			return err
		}
		if err := c.SetDetectors(cmd.Context(), s); err != nil {
			return err
		}
		return a.emit(cmd, s, func(p *printer) { p.line("the settings are in force") })
	})
}

func newWatchTry(a *app) *cobra.Command {
	var r api.WatchTryRequest
	var since time.Duration
	cmd := a.watchCommand(&cobra.Command{
		Use:   "try FILE",
		Short: "show the findings that other settings would give",
		Long: `Replay the stored calls with the settings in a file. Nothing changes. The
detectors begin without profiles, so give them a week of calls or more.`,
		Example: "  writ watch settings > watch.toml\n  writ watch try watch.toml --subject agent-42",
		Args:    exactArguments("FILE"),
	}, func(cmd *cobra.Command, c *operator.Client, args []string) (err error) {
		if r.Settings, err = readWatchSettings(cmd, args[0]); err != nil {
			return err
		}
		if since > 0 {
			r.Since = a.now().Add(-since)
		}
		got, err := c.TryDetectors(cmd.Context(), r)
		if err != nil {
			return err
		}
		return a.emit(cmd, got, func(p *printer) {
			a.printFindings(p, got.Findings)
			p.line("\n%d calls replayed", got.Calls)
			if !got.CutAt.IsZero() {
				p.line("the replay reached its limit at %s; narrow it with --subject or --since", a.when(got.CutAt))
			}
			if len(got.Silent) > 0 {
				p.line("%s did not answer", strings.Join(got.Silent, ", "))
			}
		})
	})
	cmd.Flags().StringVar(&r.Subject, "subject", "", "replay only the calls of this `subject`")
	cmd.Flags().DurationVar(&since, "since", 0, "replay only this recent `time` (default: all stored calls)")
	return cmd
}
