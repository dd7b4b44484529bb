package main

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/internal/host"
	"github.com/writ-dev/writ/raftstore"
)

type auditArchiveOptions struct {
	data, out string
	before    int64
}

func newAuditArchive(a *app) *cobra.Command {
	o := auditArchiveOptions{}
	cmd := &cobra.Command{
		Use:   "archive",
		Short: "move old audit records of a stopped node to a file",
		Long: `Move the audit records of a stopped node to a new file, so that its disk does not fill
up. The node keeps 48 bytes of each: enough to prove that the record was in the log,
and to hold the file against it. In a cluster, stop one node after the other; one file
is enough, since all have the same records.

  writ audit verify --archive FILE    checks the whole log, with the archived records

Keep the file: the archived records cannot be read without it.`,
		Example: `  writ serve --init --data-dir ./data --node-key ./node.key --root-token ./root.token \
    --listen 127.0.0.1:0 > env & node=$!
  until test -s env; do sleep 0.1; done; kill $node; wait $node
  writ audit archive --data-dir ./data --out ./audit-2026`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.auditArchive(cmd, &o) },
	}
	f := cmd.Flags()
	f.StringVar(&o.data, "data-dir", "", "the stopped node's data `directory`")
	f.StringVar(&o.out, "out", "", "write the records to this new `file`")
	f.Int64Var(&o.before, "before", math.MaxInt64, "leave records from this `number` on, and up to 64 MiB before it (default: move all)")
	return cmd
}

// archiveReport is the --output json answer.
type archiveReport struct {
	File  string `json:"file"`
	First int64  `json:"first"` // number of the first record that the node still has
}

func (a *app) auditArchive(cmd *cobra.Command, o *auditArchiveOptions) (err error) {
	if o.data == "" || o.out == "" || o.before < 0 {
		return usage(cmd, "--data-dir and --out are required, and --before is not negative")
	}
	info, err := os.Stat(o.data)
	if err != nil {
		return err
	}
	if uid, ok := host.Owner(info); ok && uid != os.Geteuid() {
		return &failure{Code: "permission", Message: "the data directory belongs to another user, and that user's node could not read the new files", Hint: fmt.Sprintf("run it as that user: sudo -u '#%d' writ audit archive …", uid)}
	}
	lock, err := raftstore.Lock(filepath.Join(o.data, "raft"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	dirs, err := logDirs(filepath.Join(o.data, "audit"))
	if err != nil {
		return err
	}
	log, err := audit.OpenExisting(dirs[len(dirs)-1])
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	next, err := archiveTo(log, o.before, o.out)
	if err != nil {
		return err
	}
	if err := log.Discard(next); err != nil {
		return err
	}
	return a.emit(cmd, archiveReport{o.out, next}, func(p *printer) { p.line("the records before %d are in %s", next, o.out) })
}

// archiveTo writes a new archive file. On success the file is durable; on failure no file is
// left.
func archiveTo(log *audit.Log, before int64, path string) (next int64, err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	next, err = log.Archive(before, f)
	if at, _ := f.Seek(0, io.SeekCurrent); err == nil && at == 0 {
		err = &failure{Code: "not_found", Message: "there are no such records to archive"}
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = host.SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return 0, errors.Join(err, os.Remove(path))
	}
	return next, nil
}

// archivedRecords yields the records of the archives, which start at the log's first record.
// Then it calls rest with the next record number and yields those records.
func archivedRecords(files []string, rest func(from int64) iter.Seq2[[]byte, error]) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		next := int64(0)
		for _, path := range files {
			f, err := os.Open(path)
			if err != nil {
				yield(nil, err)
				return
			}
			more := yieldArchive(f, path, &next, yield)
			f.Close()
			if !more {
				return
			}
		}
		for r, err := range rest(next) {
			if !yield(r, err) {
				return
			}
		}
	}
}

func yieldArchive(f io.Reader, path string, next *int64, yield func([]byte, error) bool) bool {
	for e, err := range audit.ReadArchive(f) {
		if err == nil && e.N != *next {
			err = fmt.Errorf("%w: %s goes on with record %d, not %d: give every archive, the oldest first", audit.ErrMalformed, path, e.N, *next)
		}
		if !yield(e.Record, err) || err != nil {
			return false
		}
		*next++
	}
	return true
}
