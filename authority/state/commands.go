package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/capability"
)

// Kind is the number of a command type. Numbers are permanent: append, never reorder.
type Kind uint16

// The command types.
const (
	KindInit          Kind = 1
	KindIssue         Kind = 2
	KindRevoke        Kind = 3
	KindLease         Kind = 4
	KindReturn        Kind = 5
	KindExpire        Kind = 6
	KindAddEpoch      Kind = 7
	KindRekey         Kind = 8
	KindAddService    Kind = 9
	KindJoinService   Kind = 10
	KindRemoveService Kind = 11
	KindSetKey        Kind = 12
	KindCheckHash     Kind = 13
	KindReach         Kind = 14

	// The cluster: 20 to 39, and 125 to 129.
	KindSetMember         Kind = 20
	KindRemoveMember      Kind = 21
	KindAddJoinToken      Kind = 22
	KindJoinMember        Kind = 23
	KindRaiseVersion      Kind = 24
	KindRemoveCompromised Kind = 25
	KindRekeyMember       Kind = 26
	KindRevive            Kind = 30
	KindReseal            Kind = 31
	KindLead              Kind = 125

	// Attestation: 40 to 59.
	KindSetPolicy    Kind = 40
	KindSetRoots     Kind = 41
	KindAttest       Kind = 42
	KindAttestFailed Kind = 43
	KindForgetDevice Kind = 44

	// Grants: 60 to 69.
	KindExchange Kind = 60

	// Approvals: 115 to 124.
	KindAskApproval    Kind = 115
	KindDecideApproval Kind = 116
	KindUseApprovals   Kind = 117
	KindRevokeApproval Kind = 118
	KindAttachApproval Kind = 119
	KindClaimApproval  Kind = 120

	// Secrets: 80 to 89.
	KindPutSecret        Kind = 80
	KindRemoveSecret     Kind = 81
	KindTakeTurn         Kind = 82
	KindAddPoolMember    Kind = 83
	KindRemovePoolMember Kind = 84

	// Uses: 130 to 134.
	KindForgetUses Kind = 130

	// Exports and signals: 145 to 154.
	KindMoveCursor Kind = 145
	KindSignal     Kind = 146

	// The policy: 110 to 114.
	KindPushPolicy Kind = 110

	// Trust and agents: 90 to 99.
	KindSetTrust     Kind = 90
	KindPutAgent     Kind = 91
	KindDisableAgent Kind = 92

	// Detectors: 135 to 144.
	KindSetWatch Kind = 135
	KindFind     Kind = 136
	KindResume   Kind = 137
)

// kind is one row of the table of commands: the body of a command, and the function that
// applies it.
type kind struct {
	body  func() any // returns an empty body to decode into
	apply func(a *applier, h *Header, body any) (any, error)
	// result returns an empty result, for commands whose results are stored by request id. The
	// other commands give the same result when a request is repeated.
	result func() any
}

// kinds is the table of commands. To add a command, add its number to the constants, its row
// here, and a golden command (go test -update). Raise Version, and propose the command only when
// Machine.Version has reached it: a node that does not know the command stops.
var kinds = [...]kind{
	KindInit:              changes((*applier).init),
	KindIssue:             returns((*applier).issue),
	KindExchange:          returns((*applier).exchange),
	KindRevoke:            remembers((*applier).revoke),
	KindLease:             remembers((*applier).lease),
	KindReturn:            remembers((*applier).giveBack),
	KindExpire:            returns((*applier).expire),
	KindAddEpoch:          remembers((*applier).addEpoch),
	KindRekey:             remembers((*applier).rekey),
	KindAddService:        remembers((*applier).addService),
	KindJoinService:       returns((*applier).joinService),
	KindRemoveService:     remembers((*applier).removeService),
	KindSetKey:            remembers((*applier).setKey),
	KindCheckHash:         changes((*applier).checkHash),
	KindReach:             returns((*applier).reachOn),
	KindSetPolicy:         remembers((*applier).setPolicy),
	KindPushPolicy:        remembers((*applier).pushPolicy),
	KindSetRoots:          remembers((*applier).setRoots),
	KindAttest:            returns((*applier).attest),
	KindAttestFailed:      returns((*applier).attestFailed),
	KindForgetUses:        remembers((*applier).forgetUses),
	KindForgetDevice:      remembers((*applier).forgetDevice),
	KindAskApproval:       returns((*applier).askApproval),
	KindDecideApproval:    remembers((*applier).decideApproval),
	KindUseApprovals:      returns((*applier).useApprovals),
	KindRevokeApproval:    returns((*applier).revokeApproval),
	KindAttachApproval:    changes((*applier).attachApproval),
	KindClaimApproval:     changes((*applier).claimApproval),
	KindPutSecret:         remembers((*applier).putSecret),
	KindRemoveSecret:      remembers((*applier).removeSecret),
	KindTakeTurn:          returns((*applier).takeTurn),
	KindAddPoolMember:     changes((*applier).addPoolMember),
	KindRemovePoolMember:  changes((*applier).removePoolMember),
	KindSetTrust:          remembers((*applier).setTrust),
	KindPutAgent:          remembers((*applier).putAgent),
	KindDisableAgent:      remembers((*applier).disableAgent),
	KindSetWatch:          remembers((*applier).setWatch),
	KindFind:              returns((*applier).find),
	KindResume:            remembers((*applier).resume),
	KindMoveCursor:        changes((*applier).moveCursor),
	KindSignal:            returns((*applier).signal),
	KindSetMember:         returns((*applier).setMember),
	KindRemoveMember:      returns((*applier).removeMember),
	KindAddJoinToken:      remembers((*applier).addJoinToken),
	KindJoinMember:        returns((*applier).joinMember),
	KindRaiseVersion:      changes((*applier).raiseVersion),
	KindLead:              changes((*applier).lead),
	KindRemoveCompromised: changes((*applier).removeCompromised),
	KindRekeyMember:       returns((*applier).rekeyMember),
	KindRevive:            changes((*applier).revive),
	KindReseal:            remembers((*applier).reseal),
}

// kindOf returns the row of k. It is empty for an unknown number.
func kindOf(k Kind) kind {
	if int(k) >= len(kinds) {
		return kind{}
	}
	return kinds[k]
}

// returns makes a row for a command whose result is not stored.
func returns[B, R any](apply func(*applier, *Header, *B) (*R, error)) kind {
	return kind{
		body: func() any { return new(B) },
		apply: func(a *applier, h *Header, body any) (any, error) {
			r, err := apply(a, h, body.(*B))
			if err != nil {
				return nil, err
			}
			return r, nil
		},
	}
}

// remembers makes a row for a command whose result is stored by request id.
func remembers[B, R any](apply func(*applier, *Header, *B) (*R, error)) kind {
	k := returns(apply)
	k.result = func() any { return new(R) }
	return k
}

// changes makes a row for a command without a result.
func changes[B any](apply func(*applier, *Header, *B) error) kind {
	return kind{
		body:  func() any { return new(B) },
		apply: func(a *applier, h *Header, body any) (any, error) { return nil, apply(a, h, body.(*B)) },
	}
}

// Header is part of every command.
type Header struct {
	Kind  Kind  `cbor:"1,keyasint"`
	Stamp int64 `cbor:"2,keyasint"` // the proposer's clock in Unix milliseconds; must not fall, else ErrStamp
	Actor Actor `cbor:"3,keyasint"`
	// Request is the caller's id for the change; zero for none. Together with Actor.Name and
	// Body, it makes a retry harmless.
	Request capability.TokenID `cbor:"4,keyasint,omitzero"`
	Body    Digest             `cbor:"5,keyasint,omitzero"` // SHA-256 of the request's body
	// Ahead is how far Stamp is ahead of the proposer's clock, in milliseconds. It is not 0 if
	// an earlier proposer's clock was ahead. Stamp sets the order of tokens and cut-offs.
	// Lifetimes use now.
	Ahead int64 `cbor:"6,keyasint,omitempty"`
}

// MaxAhead is how far a stamp may be ahead of the proposer's clock and still set lifetimes.
// Normal differences between nodes' clocks, and small steps back, are smaller.
const MaxAhead = time.Minute

// StampAt returns the Stamp and Ahead of a change. least is the lowest allowed stamp, and now
// is the proposer's clock. All are Unix milliseconds.
func StampAt(least, now int64) (stamp, ahead int64) {
	stamp = max(least, now, 1)
	if ahead = stamp - now; ahead <= MaxAhead.Milliseconds() {
		ahead = 0
	}
	return stamp, ahead
}

// now returns the proposer's clock, in Unix milliseconds.
func (h *Header) now() int64 { return h.Stamp - h.Ahead }

// Actor is the author of a command. The state checks its credential again when it applies the
// command.
type Actor struct {
	Name     string                `cbor:"1,keyasint"`           // subject of the credential, or "system"
	Token    capability.TokenID    `cbor:"2,keyasint,omitzero"`  // zero for the node itself
	Branches []capability.BranchID `cbor:"3,keyasint,omitempty"` // points of the credential's chain
	Audience string                `cbor:"4,keyasint,omitempty"` // of the credential
	// Needs has an element for each holder and device condition of the presented credential and its
	// discharges: the device, or the keys with spaces between them.
	Needs []string `cbor:"5,keyasint,omitempty"`
}

// credential returns the actor's credential as a parent for other records, or nil for the node
// itself.
func (a *Actor) credential() *Parent {
	if a.Token == (capability.TokenID{}) {
		return nil
	}
	return &Parent{Token: a.Token, Branches: a.Branches}
}

// ErrUnknownCommand stops a node that finds a command which it cannot read in full. A later
// version wrote it. A node that skipped it would diverge from the others.
var ErrUnknownCommand = errors.New("state: unknown command")

// The encoding of a log entry is permanent. An entry is a version byte, followed by commands.
// Each command is its length, followed by
//
//	kind (2 bytes, big-endian) ‖ length of the header ‖ header ‖ body
//
// Lengths are minimal uvarints. Headers, bodies and all records of the state are types of this
// package in deterministic CBOR (RFC 8949 section 4.2.1). CBOR takes a third of the space of
// JSON and a fraction of the time, which every node spends on every command. A struct is a map
// whose keys are the fields' numbers. These are permanent: append, never reorder. A struct that
// embeds another numbers its own fields from 32.
const entryVersion = 2

var (
	encoding = must(cbor.CoreDetEncOptions().EncMode())
	decoding = must(cbor.DecOptions{
		DupMapKey: cbor.DupMapKeyEnforcedAPF, IndefLength: cbor.IndefLengthForbidden, TagsMd: cbor.TagsForbidden,
		FieldNameMatching: cbor.FieldNameMatchingCaseSensitive, ExtraReturnErrors: cbor.ExtraDecErrorUnknownField,
	}.DecMode())
)

// must returns v, or panics. It is for constant options and values that cannot fail.
func must[T any](v T, err error) T {
	if err != nil {
		panic("state: " + err.Error())
	}
	return v
}

// MaxCommands bounds the commands of one entry.
const MaxCommands = 512

// EncodeCommand encodes one command. body is a pointer to the struct of h.Kind. DecodeCommand
// can read every result. Errors: ErrUnknownCommand.
func EncodeCommand(h Header, body any) ([]byte, error) {
	if want := kindOf(h.Kind); want.body == nil || reflect.TypeOf(want.body()) != reflect.TypeOf(body) {
		return nil, fmt.Errorf("%w: kind %d with a body of %T", ErrUnknownCommand, h.Kind, body)
	}
	head, err := marshal(&h)
	if err != nil {
		return nil, err
	}
	tail, err := marshal(body)
	if err != nil {
		return nil, err
	}
	b := make([]byte, 0, 2+binary.MaxVarintLen32+len(head)+len(tail))
	b = binary.BigEndian.AppendUint16(b, uint16(h.Kind))
	b = binary.AppendUvarint(b, uint64(len(head)))
	b = append(append(b, head...), tail...)
	// Check that the command can be read. An unreadable one would stop every node, again at
	// each start. For example, text that is not UTF-8 does not survive the encoding.
	if _, _, err := DecodeCommand(b); err != nil {
		return nil, err
	}
	return b, nil
}

// EncodeEntry builds a log entry from 1 to MaxCommands commands of EncodeCommand.
func EncodeEntry(commands ...[]byte) ([]byte, error) {
	if len(commands) == 0 || len(commands) > MaxCommands {
		return nil, fmt.Errorf("%w: an entry of %d commands", ErrUnknownCommand, len(commands))
	}
	n := 1
	for _, c := range commands {
		n += binary.MaxVarintLen32 + len(c)
	}
	b := append(make([]byte, 0, n), entryVersion)
	for _, c := range commands {
		b = binary.AppendUvarint(b, uint64(len(c)))
		b = append(b, c...)
	}
	return b, nil
}

// DecodeEntry splits a log entry into commands. It is strict. Errors: ErrUnknownCommand.
func DecodeEntry(entry []byte) ([][]byte, error) {
	if len(entry) < 2 || entry[0] != entryVersion {
		return nil, fmt.Errorf("%w: entry of another version", ErrUnknownCommand)
	}
	rest := entry[1:]
	var commands [][]byte
	for len(rest) > 0 {
		var c []byte
		var err error
		if c, rest, err = cutField(rest); err != nil {
			return nil, err
		}
		if commands = append(commands, c); len(commands) > MaxCommands {
			return nil, fmt.Errorf("%w: too many commands in an entry", ErrUnknownCommand)
		}
	}
	return commands, nil
}

// DecodeCommand decodes one command. It accepts only the exact bytes that EncodeCommand writes.
// Errors: ErrUnknownCommand.
func DecodeCommand(command []byte) (Header, any, error) {
	var h Header
	if len(command) < 2 {
		return h, nil, fmt.Errorf("%w: short", ErrUnknownCommand)
	}
	kind := Kind(binary.BigEndian.Uint16(command))
	row := kindOf(kind)
	if row.body == nil {
		return h, nil, fmt.Errorf("%w: kind %d", ErrUnknownCommand, kind)
	}
	head, tail, err := cutField(command[2:])
	if err != nil {
		return h, nil, err
	}
	body := row.body()
	if err := errors.Join(decodeStrict(head, &h), decodeStrict(tail, body)); err != nil {
		return Header{}, nil, fmt.Errorf("%w: kind %d: %w", ErrUnknownCommand, kind, err)
	}
	if h.Kind != kind {
		return Header{}, nil, fmt.Errorf("%w: kind %d says it is %d", ErrUnknownCommand, kind, h.Kind)
	}
	return h, body, nil
}

func cutField(b []byte) (field, rest []byte, err error) {
	n, size := binary.Uvarint(b)
	if size <= 0 || size > 1 && b[size-1] == 0 || n > uint64(len(b)-size) {
		return nil, nil, fmt.Errorf("%w: length", ErrUnknownCommand)
	}
	return b[size : size+int(n)], b[size+int(n):], nil
}

// marshal encodes v, which is a pointer.
func marshal(v any) ([]byte, error) {
	if h, ok := v.(byHand); ok {
		return h.appendTo(make([]byte, 0, 512)), nil
	}
	return encoding.Marshal(v)
}

// decode reads into v, which is a pointer.
func decode(b []byte, v any) error {
	h, ok := v.(byHand)
	if !ok {
		return decoding.Unmarshal(b, v)
	}
	r := reader{b: b}
	if h.readFrom(&r); r.err == nil && len(r.b) != 0 {
		r.fail()
	}
	return r.err
}

// decodeStrict accepts only the exact bytes that the encoder writes for v. It refuses unknown
// and duplicate fields, other encodings and trailing bytes.
func decodeStrict(b []byte, v any) error {
	if err := decode(b, v); err != nil {
		return err
	}
	if _, strict := v.(byHand); strict {
		return nil
	}
	again, err := encoding.Marshal(v)
	if err != nil {
		return err
	}
	if !bytes.Equal(again, b) {
		return errNotOurs
	}
	return nil
}

// encoded returns v as the state stores it. v is a type of this package, which always encodes.
func encoded(v any) []byte { return must(marshal(v)) }

// mustDecode decodes a record of the state. A failure means that the state is corrupt.
func mustDecode(b []byte, v any) {
	if err := decode(b, v); err != nil {
		panic("state: corrupt: " + err.Error())
	}
}
