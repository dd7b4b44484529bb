package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

type auditLogOptions struct {
	conn                   connection
	dir                    string
	from                   int64
	limit                  int
	subject, token, action string
	since, until           string
}

func newAuditLog(a *app) *cobra.Command {
	var o auditLogOptions
	cmd := &cobra.Command{
		Use:   "log",
		Short: "list the changes, with author and time",
		Long: `Print audit records, oldest first, one a line. With --output json a line is the record
exactly as the tree has it hashed; writ audit verify decides whether all are whole.
A log that was begun by a restore, or after a theft, first names the log before it.
That one is in the data directory of the nodes: --dir DATA_DIR/audit prints the logs of
all incarnations, offline, and --dir DATA_DIR/audit/INCARNATION prints one.

--subject prints a subject's actions, and the changes to it and to its tokens. --token
does the same for one token and the tokens derived from it. This command fetches the
records and filters them itself: on a long log, add --since.`,
		Example: `  writ audit log --subject agent-42 --since 24h
  writ audit log --action revoke --since 2026-01-02T15:04:05Z --output json`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.auditLog(cmd, &o) },
	}
	o.conn.add(cmd)
	f := cmd.Flags()
	f.StringVar(&o.dir, "dir", "", "print the logs in this `directory`, offline")
	f.Int64Var(&o.from, "from", 0, "`number` of the first record")
	f.IntVar(&o.limit, "limit", 0, "print at most this `number` of records (default: all)")
	f.StringVar(&o.subject, "subject", "", "only about this `subject`")
	f.StringVar(&o.token, "token", "", "only about the token with this `id`")
	f.StringVar(&o.action, "action", "", "only this `action`, such as issue, derive, revoke or lease")
	f.StringVar(&o.since, "since", "", "only from this `time` on: RFC 3339, or so long ago, such as 2h")
	f.StringVar(&o.until, "until", "", "only until this `time`")
	cmd.MarkFlagsMutuallyExclusive("subject", "token")
	cmd.MarkFlagsMutuallyExclusive("from", "since")
	cmd.MarkFlagsMutuallyExclusive("from", "dir")
	return cmd
}

// auditEntry holds the members of a record that the filters use.
type auditEntry struct {
	At         int64    `json:"at"` // Unix ms
	Action     string   `json:"action"`
	Actor      string   `json:"actor"`
	ActorToken string   `json:"actor_token"`
	Subject    string   `json:"subject"`
	Token      string   `json:"token"`
	Parent     string   `json:"parent"`
	Reached    []string `json:"reached"`
	Log        string   `json:"log"` // only of a record that continues another log
	Records    int64    `json:"records"`
}

// parseEntry returns a record as JSON, and its members.
func parseEntry(n int64, r []byte) (text json.RawMessage, e auditEntry, err error) {
	if text, err = readRecord(n, r); err == nil && json.Unmarshal(text, &e) != nil {
		err = fmt.Errorf("%w: record %d", audit.ErrMalformed, n)
	}
	return text, e, err
}

// auditFilter selects records. It must see them in log order.
type auditFilter struct {
	subject, action string
	since, until    int64           // Unix ms
	tokens          map[string]bool // ids asked for, and those of the subject, added as they are found
}

func (f *auditFilter) keeps(e *auditEntry) bool {
	all := f.subject == "" && len(f.tokens) == 0
	own := f.subject != "" && e.Subject == f.subject || f.tokens[e.Parent]
	if own && e.Token != "" {
		f.tokens[e.Token] = true
	}
	about := own || f.subject != "" && e.Actor == f.subject || f.tokens[e.Token] || f.tokens[e.ActorToken] ||
		slices.ContainsFunc(e.Reached, func(id string) bool { return f.tokens[id] })
	return (all || about) && (f.action == "" || e.Action == f.action) && e.At >= f.since
}

func (a *app) auditLog(cmd *cobra.Command, o *auditLogOptions) error {
	if o.from < 0 || o.limit < 0 {
		return usage(cmd, "--from and --limit are not negative")
	}
	f := auditFilter{subject: o.subject, action: o.action, tokens: make(map[string]bool)}
	if o.token != "" {
		if _, err := capability.ParseTokenID(o.token); err != nil {
			return usage(cmd, "--token %q is no token id", o.token)
		}
		f.tokens[o.token] = true
	}
	for _, t := range []struct {
		flag, text string
		ms         *int64
	}{{"since", o.since, &f.since}, {"until", o.until, &f.until}} {
		if t.text == "" {
			continue
		}
		at, err := a.pastTime(t.text)
		if err != nil {
			return usage(cmd, "--%s %q is neither a time in RFC 3339 nor how long ago, such as 36h", t.flag, t.text)
		}
		*t.ms = at.UnixMilli()
	}
	records := filedEntries(o.dir)
	if o.dir == "" {
		c, err := o.conn.open(a)
		if err != nil {
			return err
		}
		defer c.Close()
		from := o.from
		if from == 0 {
			// Tokens that were alive at that time were issued earlier.
			if from, err = firstSince(cmd.Context(), c, f.since-state.MaxTTL.Milliseconds()); err != nil {
				return err
			}
		}
		records = remoteEntries(cmd.Context(), c, from)
	}
	printed := 0
	for r, err := range records {
		if err != nil {
			return err
		}
		text, e, err := parseEntry(r.N, r.Record)
		if err != nil {
			return err
		}
		if f.until != 0 && e.At > f.until {
			break
		}
		if !f.keeps(&e) {
			continue
		}
		line := recordLine(text)
		if a.output == outputText {
			line = []byte(auditText(r.N, &e, text))
		}
		if err := writeAll(cmd.OutOrStdout(), append(line, '\n')); err != nil {
			return err
		}
		if printed++; printed == o.limit {
			break
		}
	}
	if printed == 0 {
		a.say(cmd, "no record is about that")
	}
	return nil
}

// remoteEntries yields the authority's records from number n on.
func remoteEntries(ctx context.Context, c *operator.Client, n int64) iter.Seq2[audit.Entry, error] {
	return func(yield func(audit.Entry, error) bool) {
		for {
			page, err := c.AuditRecords(ctx, n, auditPage)
			if err != nil {
				yield(audit.Entry{}, err)
				return
			}
			if len(page.Records) == 0 {
				return
			}
			for _, r := range page.Records {
				if !yield(audit.Entry{N: n, Record: r}, nil) {
					return
				}
				n++
			}
		}
	}
}

// filedEntries yields the records of all logs in a directory, the oldest first.
func filedEntries(dir string) iter.Seq2[audit.Entry, error] {
	return func(yield func(audit.Entry, error) bool) {
		dirs, err := logDirs(dir)
		if err != nil {
			yield(audit.Entry{}, err)
			return
		}
		for _, d := range dirs {
			for e, err := range audit.ReadDir(d) {
				if !yield(e, err) || err != nil {
					return
				}
			}
		}
	}
}

// pastTime parses a time, or a duration before now.
func (a *app) pastTime(text string) (time.Time, error) {
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return a.now().Add(-d), nil
	}
	return time.Parse(time.RFC3339, text)
}

// firstSince finds the first record stamped ms or later. Stamps never decrease, and archived
// records are older than the others.
func firstSince(ctx context.Context, c *operator.Client, ms int64) (int64, error) {
	_, newest, err := fetchCheckpoint(ctx, c, nil)
	if err != nil {
		return 0, err
	}
	low, high := int64(0), newest.Size
	for low < high {
		middle := low + (high-low)/2
		page, err := c.AuditRecords(ctx, middle, 1)
		archived := errors.Is(err, api.CodeNotFound)
		if err != nil && !archived {
			return 0, err
		}
		var e auditEntry
		if !archived {
			if len(page.Records) != 1 {
				return 0, fmt.Errorf("%w: record %d", audit.ErrMalformed, middle)
			}
			if _, e, err = parseEntry(middle, page.Records[0]); err != nil {
				return 0, err
			}
		}
		if archived || e.At < ms {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low, nil
}

// auditText formats a record for people: time, number, action, actor, and then the other
// members in their order.
func auditText(n int64, e *auditEntry, record []byte) string {
	if e.Log != "" {
		return safe(fmt.Sprintf("%d  continues %s, %d records", n, e.Log, e.Records))
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s  %d  %s by %s", time.UnixMilli(e.At).UTC().Format(time.RFC3339), n, e.Action, e.Actor)
	d := json.NewDecoder(bytes.NewReader(record))
	_, _ = d.Token()
	for d.More() {
		name, _ := d.Token()
		var raw json.RawMessage
		if d.Decode(&raw) != nil {
			break
		}
		value := string(raw)
		switch name {
		case "v", "index", "at", "action", "actor", "actor_branch", "request":
			continue
		case "not_after", "mints_from":
			if ms, err := strconv.ParseInt(value, 10, 64); err == nil {
				value = time.UnixMilli(ms).UTC().Format(time.RFC3339)
			}
		default:
			var text string
			if json.Unmarshal(raw, &text) == nil && !strings.ContainsAny(text, " \"") {
				value = text
			}
		}
		fmt.Fprintf(&b, "  %s=%s", name, value)
	}
	return safe(b.String())
}
