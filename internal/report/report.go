// Package report collects the calls that a guard has judged. The guard adds them to a Table, and
// the replica sends the table's batches to the authority. docs/design/uses.md has the design.
package report

import (
	"net/netip"
	"strings"

	"github.com/writ-dev/writ/capability"
)

// Format is the version of Batch, and MediaType the type of its encoding.
const (
	Format    = 1
	MediaType = "application/cbor"
)

// Bounds of a batch.
const (
	MaxRows  = 4096
	MaxBytes = 1 << 20
)

// Bounds of a row's texts, in bytes. Longer texts are cut.
const (
	maxAction    = 64
	maxResource  = 256
	maxRoute     = 128
	maxWord      = 32
	maxReference = 16
	maxVersion   = 128
	MaxArguments = 1024
)

// Encoded is a Batch in CBOR. The client sends such a body on a connection of its own.
type Encoded []byte

// Batch is the body of POST /v1/uses. Its numbers are permanent.
type Batch struct {
	Format   uint8    `cbor:"1,keyasint"`
	Instance [16]byte `cbor:"2,keyasint"` // random, for each start of a service
	Sequence uint64   `cbor:"3,keyasint"`
	Start    int64    `cbor:"4,keyasint"`           // Unix ms
	Dropped  uint32   `cbor:"5,keyasint,omitempty"` // calls that are in no row
	Rows     []Row    `cbor:"6,keyasint,omitempty"`
}

// Row is one call, or several equal calls. api.Use describes the fields.
type Row struct {
	Token     capability.TokenID  `cbor:"1,keyasint,omitzero"`
	Branch    capability.BranchID `cbor:"2,keyasint,omitzero"`
	Action    string              `cbor:"3,keyasint,omitempty"`
	Resource  string              `cbor:"4,keyasint,omitempty"`
	Route     string              `cbor:"5,keyasint,omitempty"`
	Code      string              `cbor:"6,keyasint,omitempty"`
	Client    [16]byte            `cbor:"7,keyasint,omitzero"` // IPv6, or IPv4 mapped to it
	Unit      string              `cbor:"8,keyasint,omitempty"`
	Offset    uint32              `cbor:"9,keyasint,omitempty"`  // ms after the batch's start
	Span      uint32              `cbor:"10,keyasint,omitempty"` // ms
	Count     uint32              `cbor:"11,keyasint,omitempty"` // 0 for a further ref of one push
	Cost      uint64              `cbor:"12,keyasint,omitempty"`
	Reference string              `cbor:"13,keyasint,omitempty"`
	Before    string              `cbor:"14,keyasint,omitempty"`
	After     string              `cbor:"15,keyasint,omitempty"`
	Arguments string              `cbor:"16,keyasint,omitempty"`
	Holder    bool                `cbor:"17,keyasint,omitempty"`
	Proven    bool                `cbor:"18,keyasint,omitempty"`
}

// rowOverhead is the most bytes of an encoded row besides its texts.
const rowOverhead = 128

// Clean removes tokens from the row's texts, escapes all but printable ASCII as %XX, and cuts the
// texts to their bounds. It returns the most bytes that the row takes in a batch.
func (r *Row) Clean() (size int) {
	for _, f := range [...]struct {
		text *string
		most int
	}{
		{&r.Action, maxAction}, {&r.Resource, maxResource}, {&r.Route, maxRoute}, {&r.Code, maxWord}, {&r.Unit, maxWord},
		{&r.Reference, maxReference}, {&r.Before, maxVersion}, {&r.After, maxVersion}, {&r.Arguments, MaxArguments},
	} {
		*f.text = clean(cut(*f.text, f.most), f.most)
		size += len(*f.text)
	}
	return size + rowOverhead
}

func cut(s string, most int) string { return s[:min(len(s), most)] }

const (
	tokenStart   = capability.TextPrefix + "Ag"
	tokenLetters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
)

func unprintable(r rune) bool { return r < ' ' || r > '~' }

func clean(s string, most int) string {
	if !strings.ContainsFunc(s, unprintable) && !strings.Contains(s, tokenStart) {
		return s
	}
	const digits = "0123456789ABCDEF"
	var b []byte
	for s != "" {
		if rest, ok := strings.CutPrefix(s, tokenStart); ok {
			b, s = append(b, "(token redacted)"...), strings.TrimLeft(rest, tokenLetters)
		} else if c := s[0]; unprintable(rune(c)) {
			b, s = append(b, '%', digits[c>>4], digits[c&15]), s[1:]
		} else {
			b, s = append(b, c), s[1:]
		}
	}
	return cut(string(b), most)
}

// Network returns the /24 or /48 of an address, or the zero prefix.
func Network(a netip.Addr) netip.Prefix {
	bits := 48
	if a = a.Unmap(); a.Is4() {
		bits = 24
	}
	p, _ := a.Prefix(bits) // the lengths are valid
	return p
}

// The arguments of a row with versions. "writ trace --undo" reads them.
const (
	ArgKind    = "kind" // one of the kinds below
	ArgRef     = "ref"
	ArgURL     = "url"
	ArgCreated = "created" // an id or a URL, from the answer

	// CallersArguments precedes the arguments that the caller chose. They may have the names above.
	CallersArguments = "&&"

	KindPush        = "push"        // the versions are commits of a ref
	KindUnconfirmed = "unconfirmed" // a push that deletes, or whose result the upstream did not state
	KindCommit      = "commit"      // an API made the commit After
	KindObject      = "object"      // the versions are version ids of S3
	KindETag        = "etag"
	KindAnswer      = "answer"   // a POST or a tool: only its answer has facts
	KindMutation    = "mutation" // GraphQL: the caller chose the fields of the answer

	// Absent is the version of a resource that does not exist.
	Absent = "none"
	// Unknown is the version after a write whose answer did not come or had no version.
	Unknown = "unknown"
	// Lost is the version after writes whose versions did not fit into the table.
	Lost = "lost"
)
