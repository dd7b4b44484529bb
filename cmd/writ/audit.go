package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/mod/sumdb/note"

	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/operator"
)

func explainAudit(err error) *failure {
	msg := lower(err.Error())
	switch {
	case errors.Is(err, audit.ErrCorrupt):
		return &failure{Code: "audit_corrupt", Message: msg, Hint: "the files hold data that writ never wrote: keep a copy, and compare with a checkpoint kept elsewhere"}
	case errors.Is(err, audit.ErrProof):
		return &failure{Code: "audit_proof", Message: msg, Hint: "history was changed, or this is another log: keep the checkpoint that you had"}
	case errors.Is(err, audit.ErrSignature):
		return &failure{Code: "audit_signature", Message: msg, Hint: "is the verifier key that of this cluster and incarnation?"}
	case errors.Is(err, audit.ErrOrigin):
		return &failure{Code: "audit_origin", Message: msg, Hint: "each incarnation has its own log and key: the files of an older one are in DATA_DIR/audit/INCARNATION, and --key takes its key"}
	case errors.Is(err, audit.ErrMalformed):
		return &failure{Code: "audit_malformed", Message: msg}
	}
	return nil
}

func newAudit(a *app) *cobra.Command {
	return group("audit", "read the audit log and check that nobody rewrote it",
		newAuditVerify(a), newAuditLog(a), newAuditCheckpoint(a), newAuditProve(a), newAuditArchive(a))
}

type auditVerifyOptions struct {
	conn connection
	dir  string
	key  string
	kept string

	archives []string
}

func newAuditVerify(a *app) *cobra.Command {
	var o auditVerifyOptions
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "recompute the whole audit log and hold it against its checkpoint",
		Long: `Fetch every record, recompute the tree, and compare it with the checkpoint that the
authority signed. --kept FILE also compares that checkpoint with the one from the last
run. This finds a log that was rewritten, cut or replaced, even by the holder of the
signing key. Keep that file where the operator of the authority cannot write.

With --dir the files of a stopped node are checked instead, offline: DATA_DIR/audit, or
a copy of it, with the verifier key that --key gives (writ audit checkpoint prints it).
Each incarnation of the cluster has its own log, in DATA_DIR/audit/INCARNATION, and its
own key: the key says which log is checked.`,
		Example: `  writ audit verify
  writ audit verify --kept checkpoint`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.auditVerify(cmd, &o) },
	}
	o.conn.add(cmd)
	f := cmd.Flags()
	f.StringVar(&o.dir, "dir", "", "check the log in this `directory`, offline")
	f.StringVar(&o.key, "key", "", "verifier `key` of the log; without it, the one that the authority names is used")
	f.StringArrayVar(&o.archives, "archive", nil, "`file` with archived records (writ audit archive), the oldest first")
	f.StringVar(&o.kept, "kept", "", "`file` with the checkpoint of the run before; made, and moved on after success")
	return cmd
}

// auditReport is the --output json answer.
type auditReport struct {
	Origin      string `json:"origin"`
	Size        int64  `json:"size"`
	Root        string `json:"root"`
	Signed      int64  `json:"signed"`         // records that a checked signature covers
	First       int64  `json:"first"`          // first record whose content was read
	Kept        *int64 `json:"kept,omitempty"` // size of the checkpoint that was kept
	Checkpoints int    `json:"checkpoints"`
}

func (a *app) auditVerify(cmd *cobra.Command, o *auditVerifyOptions) error {
	var key note.Verifier
	if o.key != "" {
		var err error
		if key, err = audit.ParseVerifier(o.key); err != nil {
			return fail("--key", err)
		}
	}
	if o.dir != "" && key == nil {
		return &failure{Code: "usage", Message: "--dir needs --key", Hint: "writ audit checkpoint prints the verifier key: keep it apart from the node"}
	}
	kept, err := readKept(o.kept, key)
	if err != nil {
		return err
	}
	var report *auditReport
	var checkpoint []byte
	if o.dir != "" {
		report, err = verifyFiles(o.dir, key, kept)
	} else {
		report, checkpoint, err = a.verifyRemote(cmd, o, key, kept)
	}
	if err != nil {
		return err
	}
	if kept != nil {
		report.Kept = &kept.Size
	}
	if o.kept != "" && checkpoint != nil {
		if err := atomicfile.Replace(o.kept, checkpoint); err != nil {
			return err
		}
	}
	return a.emit(cmd, report, func(p *printer) {
		p.line("ok: %d records, root %s", report.Size, report.Root)
		p.field("log", report.Origin)
		p.field("signed", fmt.Sprintf("%d records", report.Signed))
		if report.First > 0 {
			p.field("archived", fmt.Sprintf("%d records, hashes only", report.First))
		}
		if report.Kept != nil {
			p.field("kept", fmt.Sprintf("the first %d records are those of the checkpoint that was kept", *report.Kept))
		}
	})
}

func readKept(file string, key note.Verifier) (*audit.Checkpoint, error) {
	if file == "" {
		return nil, nil
	}
	msg, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	// The file belongs to the user: without a key it is trusted as it is.
	read := audit.ReadUnverified
	if key != nil {
		read = func(msg []byte) (audit.Checkpoint, error) { return audit.VerifyCheckpoint(msg, key) }
	}
	c, err := read(msg)
	if err != nil {
		return nil, fail(file, err)
	}
	return &c, nil
}

// logDirs returns the log directories of all incarnations below a node's audit directory, the
// oldest first, or dir alone if it is a log.
func logDirs(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var incarnations []uint64
	for _, e := range entries {
		if n, err := strconv.ParseUint(e.Name(), 10, 64); err == nil && e.IsDir() {
			incarnations = append(incarnations, n)
		}
	}
	if len(incarnations) == 0 {
		return []string{dir}, nil
	}
	slices.Sort(incarnations)
	var dirs []string
	for _, n := range incarnations {
		dirs = append(dirs, filepath.Join(dir, strconv.FormatUint(n, 10)))
	}
	return dirs, nil
}

// verifyFiles checks the log that the key belongs to, or the newest if none has its name.
func verifyFiles(dir string, key note.Verifier, kept *audit.Checkpoint) (*auditReport, error) {
	dirs, err := logDirs(dir)
	if err != nil {
		return nil, err
	}
	dir = dirs[len(dirs)-1]
	for _, d := range dirs {
		if filepath.Base(d) == path.Base(key.Name()) {
			dir = d
		}
	}
	var known []audit.Checkpoint
	if kept != nil {
		known = append(known, *kept)
	}
	r, err := audit.VerifyDir(dir, key, known...)
	if err != nil {
		return nil, err
	}
	return &auditReport{
		Origin: r.Origin, Size: r.Size, Root: base64.StdEncoding.EncodeToString(r.Root[:]), Signed: r.Signed,
		First: r.First, Checkpoints: r.Checkpoints,
	}, nil
}

func (a *app) verifyRemote(cmd *cobra.Command, o *auditVerifyOptions, key note.Verifier, kept *audit.Checkpoint) (*auditReport, []byte, error) {
	c, err := o.conn.open(a)
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()
	ctx := cmd.Context()
	signed, checkpoint, err := fetchCheckpoint(ctx, c, key)
	if err != nil {
		return nil, nil, err
	}
	checks := []audit.Checkpoint{checkpoint}
	if kept != nil {
		if kept.Origin != checkpoint.Origin {
			return nil, nil, fmt.Errorf("%w: %q was kept, this is %q", audit.ErrOrigin, kept.Origin, checkpoint.Origin)
		}
		if kept.Size > checkpoint.Size {
			return nil, nil, fmt.Errorf("%w: the log shrank from %d records to %d", audit.ErrProof, kept.Size, checkpoint.Size)
		}
		checks = []audit.Checkpoint{*kept, checkpoint}
	}
	edge, err := audit.VerifyRecords(archivedRecords(o.archives, func(from int64) iter.Seq2[[]byte, error] {
		return remoteRecords(ctx, c, from, checkpoint.Size)
	}), checks...)
	if err != nil {
		return nil, nil, err
	}
	root := edge.Root()
	return &auditReport{
		Origin: checkpoint.Origin, Size: edge.Size(), Root: base64.StdEncoding.EncodeToString(root[:]),
		Signed: checkpoint.Size, Checkpoints: len(checks),
	}, signed, nil
}

// fetchCheckpoint fetches the signed checkpoint and checks its signature with key. If key is
// nil, it uses the key that the authority names.
func fetchCheckpoint(ctx context.Context, c *operator.Client, key note.Verifier) ([]byte, audit.Checkpoint, error) {
	answer, err := c.Checkpoint(ctx)
	if err != nil {
		return nil, audit.Checkpoint{}, err
	}
	if key == nil {
		if key, err = audit.ParseVerifier(answer.VerifierKey); err != nil {
			return nil, audit.Checkpoint{}, err
		}
	}
	checkpoint, err := audit.VerifyCheckpoint([]byte(answer.Checkpoint), key)
	return []byte(answer.Checkpoint), checkpoint, err
}

const auditPage = 1000

// remoteRecords yields the records from number n up to size, page by page.
func remoteRecords(ctx context.Context, c *operator.Client, n, size int64) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		for n < size {
			page, err := c.AuditRecords(ctx, n, int(min(auditPage, size-n)))
			if err == nil && (page.From != n || len(page.Records) == 0) {
				err = fmt.Errorf("%w: the authority left out record %d", audit.ErrProof, n)
			}
			if err != nil {
				yield(nil, err)
				return
			}
			for _, r := range page.Records {
				if n++; n > size {
					return
				}
				if !yield(r, nil) {
					return
				}
			}
		}
	}
}

// readRecord returns record n as JSON. Record 0 of a later incarnation is no JSON, but the last
// known checkpoint of the log before.
func readRecord(n int64, r []byte) (json.RawMessage, error) {
	if json.Valid(r) {
		return r, nil
	}
	before, err := audit.ReadPrevious(r)
	if err != nil {
		return nil, fmt.Errorf("%w: record %d", audit.ErrMalformed, n)
	}
	return json.Marshal(&continues{Action: "continues", Log: before.Origin, Records: before.Size, Checkpoint: string(r)})
}

// continues is how a record that is a checkpoint is printed as JSON.
type continues struct {
	Action     string `json:"action"`
	Log        string `json:"log"`        // origin of the log before
	Records    int64  `json:"records"`    // in that log
	Checkpoint string `json:"checkpoint"` // exactly the record
}

// recordLine returns a record's JSON as one line that is safe to print on a terminal.
func recordLine(r json.RawMessage) []byte {
	return bytes.ReplaceAll(asciiJSON(r), []byte("\n"), []byte(" "))
}

func newAuditCheckpoint(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:   "checkpoint",
		Short: "print the audit log's signed checkpoint",
		Long: `Print the audit log's signed checkpoint, in the format of C2SP tlog-checkpoint. Keep it
where the operator of the authority cannot write: a log that is rewritten later does not
agree with it. The verifier key goes to standard error.`,
		Example: "  writ audit checkpoint > checkpoint\n  writ audit verify --kept checkpoint",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := conn.open(a)
			if err != nil {
				return err
			}
			defer c.Close()
			answer, err := c.Checkpoint(cmd.Context())
			if err != nil {
				return err
			}
			key, err := audit.ParseVerifier(answer.VerifierKey)
			if err != nil {
				return err
			}
			if _, err := audit.VerifyCheckpoint([]byte(answer.Checkpoint), key); err != nil {
				return err
			}
			if text := strings.ReplaceAll(answer.Checkpoint, "\n", ""); safe(text) != text {
				return fmt.Errorf("%w: the checkpoint holds unprintable characters", audit.ErrMalformed)
			}
			a.say(cmd, "verifier key %s", answer.VerifierKey)
			// The signature covers these bytes, so print them unchanged.
			return a.emit(cmd, answer, func(p *printer) { p.err = writeAll(p.w, []byte(answer.Checkpoint)) })
		},
	}
	conn.add(cmd)
	return cmd
}

func newAuditProve(a *app) *cobra.Command {
	var conn connection
	var key string
	var record int64
	cmd := &cobra.Command{
		Use:   "prove",
		Short: "prove that one record is in the log",
		Long: `Fetch one record, the signed checkpoint and the proof that the record is in the log,
and check them: neither the other records nor the authority are trusted for it.`,
		Example: "  writ audit prove --record 0",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if record < 0 {
				return usage(cmd, "--record is not negative")
			}
			var verifier note.Verifier
			if key != "" {
				var err error
				if verifier, err = audit.ParseVerifier(key); err != nil {
					return fail("--key", err)
				}
			}
			c, err := conn.open(a)
			if err != nil {
				return err
			}
			defer c.Close()
			return a.auditProve(cmd, c, verifier, record)
		},
	}
	conn.add(cmd)
	cmd.Flags().Int64Var(&record, "record", 0, "`number` of the record, from 0")
	cmd.Flags().StringVar(&key, "key", "", "verifier `key` of the log; without it, the one that the authority names is used")
	return cmd
}

// inclusion is the --output json answer. It holds everything needed to check the proof
// elsewhere.
type inclusion struct {
	Record     json.RawMessage `json:"record"`       // for people to read
	Bytes      []byte          `json:"record_bytes"` // exactly the bytes that the tree hashed
	Number     int64           `json:"number"`
	Proof      []string        `json:"proof"`
	Checkpoint string          `json:"checkpoint"`
}

func (a *app) auditProve(cmd *cobra.Command, c *operator.Client, key note.Verifier, n int64) error {
	ctx := cmd.Context()
	signed, checkpoint, err := fetchCheckpoint(ctx, c, key)
	if err != nil {
		return err
	}
	if n >= checkpoint.Size {
		return &failure{Code: "not_found", Message: fmt.Sprintf("the log has %d records: there is no record %d yet", checkpoint.Size, n)}
	}
	page, err := c.AuditRecords(ctx, n, 1)
	if err != nil {
		return err
	}
	if page.From != n || len(page.Records) != 1 {
		return fmt.Errorf("%w: the authority left out record %d", audit.ErrProof, n)
	}
	answer, err := c.Inclusion(ctx, checkpoint.Size, n)
	if err != nil {
		return err
	}
	proof := make([]audit.Hash, len(answer.Hashes))
	out := inclusion{Bytes: page.Records[0], Number: n, Checkpoint: string(signed), Proof: []string{}}
	for i, h := range answer.Hashes {
		if len(h) != len(proof[i]) {
			return fmt.Errorf("%w: a hash of %d bytes", audit.ErrProof, len(h))
		}
		copy(proof[i][:], h)
		out.Proof = append(out.Proof, base64.StdEncoding.EncodeToString(h))
	}
	if err := audit.VerifyInclusion(checkpoint, n, page.Records[0], proof); err != nil {
		return err
	}
	if out.Record, err = readRecord(n, page.Records[0]); err != nil {
		return err
	}
	a.say(cmd, "record %d is in the log of %d records that was signed", n, checkpoint.Size)
	return a.emit(cmd, out, func(p *printer) { p.err = writeAll(p.w, append(recordLine(out.Record), '\n')) })
}
