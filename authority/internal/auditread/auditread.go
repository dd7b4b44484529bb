// Package auditread answers the API's questions about a node's audit log, in bounded pages.
package auditread

import (
	"context"
	"fmt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/state"
)

// Reader reads the audit log, and signs its checkpoints. It is safe for concurrent use.
type Reader struct {
	Trail   *audit.Trail
	Signer  func() (*audit.Signer, error)
	Explain func(error) error // adds an API code
}

// Sign signs a checkpoint of the log at its present size.
func (r *Reader) Sign() (signed []byte, size int64, err error) {
	log, err := r.Trail.Log()
	if err != nil {
		return nil, 0, err
	}
	s, err := r.Signer()
	if err != nil {
		return nil, 0, err
	}
	if signed, err = log.Checkpoint(s); err != nil {
		return nil, 0, err
	}
	c, err := audit.ReadUnverified(signed)
	return signed, c.Size, err
}

// Checkpoint returns a signed checkpoint, and the key that verifies it.
func (r *Reader) Checkpoint() (*api.CheckpointResponse, error) {
	signed, _, err := r.Sign()
	if err != nil {
		return nil, r.Explain(err)
	}
	s, err := r.Signer()
	if err != nil {
		return nil, r.Explain(err)
	}
	return &api.CheckpointResponse{Checkpoint: string(signed), VerifierKey: s.VerifierKey()}, nil
}

const (
	defaultRecords = 100
	maxRecords     = 1000
	maxRecordBytes = 4 << 20 // of one answer
)

// Records returns up to limit records (1 to 1000; 0 means 100), beginning with number
// from.
func (r *Reader) Records(from int64, limit int) (*api.AuditRecords, error) {
	if limit == 0 {
		limit = defaultRecords
	}
	if limit < 0 || limit > maxRecords {
		return nil, &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("limit: 1 to %d", maxRecords)}
	}
	log, err := r.Trail.Log()
	if err != nil {
		return nil, r.Explain(err)
	}
	answer := &api.AuditRecords{From: from, Records: [][]byte{}, Size: log.Size()}
	if from < 0 || from > answer.Size {
		return nil, r.Explain(audit.ErrRange)
	}
	bytes := 0
	for e, err := range log.Records(from, min(answer.Size, from+int64(limit))) {
		if err != nil {
			return nil, r.Explain(err)
		}
		if bytes += len(e.Record); bytes > maxRecordBytes {
			break
		}
		answer.Records = append(answer.Records, e.Record)
	}
	return answer, nil
}

// Inclusion proves that the log of this size contains record n.
func (r *Reader) Inclusion(size, n int64) (*api.Proof, error) {
	log, err := r.Trail.Log()
	if err != nil {
		return nil, r.Explain(err)
	}
	return r.proof(log.ProveInclusion(size, n))
}

// Consistency proves that the log of size newer begins with the log of size older.
func (r *Reader) Consistency(older, newer int64) (*api.Proof, error) {
	log, err := r.Trail.Log()
	if err != nil {
		return nil, r.Explain(err)
	}
	return r.proof(log.ProveConsistency(older, newer))
}

func (r *Reader) proof(hashes []audit.Hash, err error) (*api.Proof, error) {
	if err != nil {
		return nil, r.Explain(err)
	}
	p := &api.Proof{Hashes: make([][]byte, len(hashes))}
	for i := range hashes {
		p.Hashes[i] = hashes[i][:]
	}
	return p, nil
}

// Search returns up to limit audit records that contain a text. It reads at most within
// records, with numbers below before (0: any).
func (r *Reader) Search(ctx context.Context, text string, before, within int64, limit int) (*api.AuditMatches, error) {
	limit, err := state.PageSize(limit)
	if err != nil {
		return nil, err
	}
	log, err := r.Trail.Log()
	if err != nil {
		return nil, r.Explain(err)
	}
	if before == 0 || before > log.Size() {
		before = log.Size()
	}
	found, bytes, first := &api.AuditMatches{Matches: []api.AuditMatch{}}, 0, log.First()
	found.Next = max(first, before-within)
	for e, err := range log.Search(ctx, []byte(text), found.Next, before) {
		if err != nil {
			return nil, r.Explain(err)
		}
		found.Matches = append(found.Matches, api.AuditMatch{Number: e.N, Record: e.Record})
		if bytes += len(e.Record); len(found.Matches) == limit || bytes > maxRecordBytes/2 {
			found.Next = e.N
			break
		}
	}
	if found.Next == first {
		found.Next, found.Archived = 0, first > 0
	}
	return found, nil
}

// SaveCheckpoint writes a signed checkpoint beside the files of the audit log. It shows an
// offline check how much of the log is signed.
func (r *Reader) SaveCheckpoint() error {
	log, err := r.Trail.Log()
	if err != nil {
		return err
	}
	signed, _, err := r.Sign()
	if err != nil {
		return err
	}
	return log.SaveCheckpoint(signed)
}
