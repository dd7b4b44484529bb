// Package backup reads and writes the authority's backups. A file consists of
//
//	"writ backup 1\n" ‖ length (4 bytes, big-endian) ‖ [Header] as JSON ‖ sealed stream ‖ SHA-256 of all of that
//
// The stream is sealed with the cluster key at the time of the backup
// (seal.ClusterKey.SealStream). All bytes before it are its context. It contains length (4
// bytes) ‖ [Summary] as JSON ‖ an export of raftstore. The header holds the cluster key,
// wrapped for each node and for recovery. Any one of these identities can open the file;
// nothing else can.
package backup

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/raftstore"
)

// ErrFormat: a file is not a complete backup, or not of a version that this program reads.
var ErrFormat = errors.New("backup: unreadable")

const (
	magic   = "writ backup 1\n"
	maxHead = 1 << 20 // largest header or summary, in bytes
	purpose = "backup"
)

// Header is the unencrypted part of a backup. It is authentic only if the rest of the file
// opens.
type Header struct {
	Cluster     string            `json:"cluster"`
	Incarnation uint64            `json:"incarnation"`
	Node        string            `json:"node"` // the node that wrote the backup
	Saved       time.Time         `json:"saved"`
	Program     string            `json:"program,omitempty"` // version of the program that wrote the backup
	Wraps       []state.SealedKey `json:"wraps"`             // the cluster key, wrapped for each recipient
}

// Recipients returns the names of the nodes that can open the backup with their keys, and
// "recovery".
func (h *Header) Recipients() []string { return keyring.Recipients(h.Wraps) }

// Summary describes the content of a backup. Changes that were made during the backup may be
// in it without being counted here.
type Summary struct {
	Index         uint64   `json:"index"` // the backup contains all changes up to this one, and maybe later ones
	Tokens        int      `json:"tokens"`
	Revocations   int      `json:"revocations"`
	Services      []string `json:"services"`
	Members       []string `json:"members,omitempty"`
	Epochs        []uint32 `json:"epochs"` // epochs with a key that verifies tokens
	AuditRecords  int64    `json:"audit_records"`
	CAFingerprint string   `json:"ca_fingerprint"` // SHA-256 of the CA certificate, in hex; clients pin it
}

// Summarize describes a state.
func Summarize(m *state.Machine) *Summary {
	var fingerprint [32]byte
	if ca := m.SealedKey(state.PurposeCA, 1); ca != nil {
		fingerprint = keyring.Fingerprint(ca.Public)
	}
	counts := m.Counts()
	s := &Summary{
		Index: m.AppliedIndex(), Tokens: counts.Tokens, Revocations: counts.Revocations, AuditRecords: counts.Audit,
		CAFingerprint: hex.EncodeToString(fingerprint[:]), Services: []string{},
	}
	for _, r := range m.Services() {
		s.Services = append(s.Services, r.Name)
	}
	for _, r := range m.Members() {
		if r.State == state.MemberActive {
			s.Members = append(s.Members, r.ID)
		}
	}
	for _, e := range m.Epochs() {
		if !e.Revoked {
			s.Epochs = append(s.Epochs, e.Epoch)
		}
	}
	return s
}

// Write writes a backup. key is the cluster key that h.Wraps contains, and export writes the
// state. Errors: those of export and of w.
func Write(w io.Writer, rand io.Reader, key *seal.ClusterKey, h *Header, s *Summary, export func(io.Writer) error) error {
	sum := sha256.New()
	out := io.MultiWriter(w, sum)
	head, err := json.Marshal(h)
	if err != nil {
		return err
	}
	context := appendField([]byte(magic), head)
	if _, err := out.Write(context); err != nil {
		return err
	}
	stream, err := key.SealStream(rand, out, h.label(), context)
	if err != nil {
		return err
	}
	summary, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if _, err := stream.Write(appendField(nil, summary)); err != nil {
		return err
	}
	if err := export(stream); err != nil {
		return err
	}
	if err := stream.Close(); err != nil {
		return err
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

func (h *Header) label() seal.Label {
	return seal.Label{Cluster: h.Cluster, Incarnation: h.Incarnation, Purpose: purpose}
}

func appendField(b, field []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(field))), field...)
}

func readField(r io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, fmt.Errorf("%w: cut off", ErrFormat)
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > maxHead {
		return nil, fmt.Errorf("%w: a field of %d bytes", ErrFormat, n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, fmt.Errorf("%w: cut off", ErrFormat)
	}
	return b, nil
}

// File is a backup on disk.
type File struct {
	Header Header

	file    io.ReaderAt
	size    int64  // without the checksum
	context []byte // magic and header
}

// Open reads a backup's header and checks the checksum of the whole file. The checksum shows
// that the file is complete, not that it is genuine. Errors: ErrFormat, and those of the
// file.
func Open(file io.ReaderAt, size int64) (*File, error) {
	f := &File{file: file, size: size - sha256.Size}
	if f.size < int64(len(magic)) {
		return nil, fmt.Errorf("%w: too short", ErrFormat)
	}
	begins := make([]byte, len(magic))
	r := io.NewSectionReader(file, 0, f.size)
	if _, err := io.ReadFull(r, begins); err != nil {
		return nil, err
	}
	if string(begins) != magic {
		if bytes.HasPrefix(begins, []byte("writ backup ")) {
			return nil, fmt.Errorf("%w: in another version's format (%q)", ErrFormat, bytes.TrimSpace(begins))
		}
		return nil, fmt.Errorf("%w: not a backup", ErrFormat)
	}
	head, err := readField(r)
	if err != nil {
		return nil, err
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(file, 0, f.size)); err != nil {
		return nil, err
	}
	want := make([]byte, sha256.Size)
	if _, err := file.ReadAt(want, f.size); err != nil && err != io.EOF {
		return nil, err
	}
	if !bytes.Equal(sum.Sum(nil), want) {
		return nil, fmt.Errorf("%w: damaged or cut off: its checksum is wrong", ErrFormat)
	}
	if err := json.Unmarshal(head, &f.Header); err != nil {
		return nil, fmt.Errorf("%w: header: %w", ErrFormat, err)
	}
	f.context = appendField([]byte(magic), head)
	return f, nil
}

// Read opens the backup with the identity of a node or for recovery. take gets the exported
// state. Read checks the whole file. Errors: ErrFormat, authority.ErrKeyFile, and those of
// take.
func (f *File) Read(identity *seal.Identity, take func(export io.Reader) error) (*Summary, error) {
	key, _, err := keyring.Unwrap(f.Header.Cluster, f.Header.Wraps, identity)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	start := int64(len(f.context))
	stream, err := key.OpenStream(io.NewSectionReader(f.file, start, f.size-start), f.Header.label(), f.context)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	b, err := readField(stream)
	if err != nil {
		return nil, err
	}
	summary := new(Summary)
	if err := json.Unmarshal(b, summary); err != nil {
		return nil, fmt.Errorf("%w: summary: %w", ErrFormat, err)
	}
	if err := take(stream); err != nil {
		return nil, err
	}
	if _, err := io.Copy(io.Discard, stream); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return summary, nil
}

// Inspect opens the backup with an identity and checks the whole file. Errors: ErrFormat,
// authority.ErrKeyFile, raftstore.ErrCorrupt.
func (f *File) Inspect(identity *seal.Identity) (summary *Summary, meta raftstore.SnapshotMeta, err error) {
	summary, err = f.Read(identity, func(export io.Reader) (err error) {
		meta, err = raftstore.InspectSnapshot(export)
		return err
	})
	return summary, meta, err
}
