package verify

import (
	"context"
	"crypto/sha256"
	"net/netip"
	"time"

	"github.com/writ-dev/writ/capability"
)

// Request describes a call, as seen by the service that is about to serve it. A
// verifier checks a token only against these fields. No caveat can match a field that
// the service leaves empty.
type Request struct {
	// Now is the time of the decision by the verifier's clock. Required.
	Now time.Time
	// Began is the time at which the call began, if it is checked again later; zero means
	// Now. The time in a request caveat limits when the call may begin, not how long it may
	// take.
	Began time.Time
	// AnyCall asks only whether the caller may make any call at all: whether the token
	// is valid for this service, from this address and with this key. Caveats on
	// action, resource and arguments, and a service's own, then always hold. So does a
	// request caveat if Message is nil. No call is counted. Use it for methods that every
	// caller may use, such as a protocol's handshake, and to refuse strangers before
	// reading a call.
	AnyCall bool
	// AnyArguments makes argument and unapproved caveats hold. Use it with DryRun, to decide
	// which calls to offer to a caller before their arguments are known.
	AnyArguments bool
	// Genuine, if set, is called once the token's MACs have been verified. The
	// remaining checks run under the context that it returns.
	Genuine func(context.Context) context.Context
	// OneRequest requires a token with a request caveat for this call.
	OneRequest bool
	// Service is the name of the service, for service caveats.
	Service string
	// Action is the action of the call: one word, such as "read".
	Action string
	// Resource is the resource of the call, as decoded path segments. No resource
	// caveat matches a segment that is empty, "." or "..", or that has a slash, a
	// backslash, a percent sign or a control character.
	Resource []string
	// Whole makes Resource a pattern, as in a resource caveat, such as files and **. The
	// token must then allow everything that the pattern matches. It is for calls that do
	// not name their resource, such as a search.
	Whole bool
	// Arguments are the call's arguments. If a name is missing, every argument caveat
	// on it denies. Names are compared exactly.
	Arguments capability.Fields
	// Client is the caller's address. The service must have evaluated forwarded
	// addresses already.
	Client netip.Addr
	// Context holds facts that the service asserts, such as its environment.
	Context capability.Fields
	// Holder is the proof of key possession that came with the call. nil means none.
	Holder HolderProof
	// Message is the call as received, for request caveats. No request caveat matches
	// nil.
	Message *Message
	// Meter prices the call for max-units caveats. With nil, they deny.
	Meter Meter
}

// Message is an HTTP call as received, for request caveats. Every field has the exact
// bytes that were received, before any decoding.
type Message struct {
	Method      string            // as in the request line
	Authority   string            // Host or :authority
	Target      string            // origin-form request target, with its query
	ContentType string            // the Content-Type field's value, or empty
	BodyDigest  [sha256.Size]byte // SHA-256 of the body; of no bytes if there is none
	Nonce       string            // the caller's nonce for this call, or empty
}

// HolderProof is the proof of key possession that came with a call. An implementation
// compares the thumbprint before it does anything expensive, and checks a signature at
// most once. Only one verification at a time uses it.
type HolderProof interface {
	// Prove returns nil if the call proves possession of key. Otherwise its error
	// carries CodeHolderProof or CodeReplayed. If it must remember the proof, the
	// memory counts for party.
	Prove(ctx context.Context, key capability.HolderKey, party Party) error
}
