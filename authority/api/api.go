// Package api defines the JSON types that authority/server and authority/client
// exchange. Field names are snake_case, times are RFC 3339 in UTC, ids use their
// canonical text forms, and byte strings are standard base64. Both sides refuse unknown
// fields.
//
// The server's OpenAPI document (GET /v1/openapi.json) and writ help permissions list
// the endpoints, with the action and resource that a credential must allow for each.
// Both are generated from the table that the server enforces.
package api

import (
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// AdminAudience is the audience of the authority's own credentials. It has its own
// series of keys, which are never exported.
const AdminAudience = "writ"

// ServicePrefix is the prefix of the subject in a service's credential. The service's
// name follows.
const ServicePrefix = "service:"

// Headers of the API.
const (
	// HeaderRequestID contains the caller's id for a change, so that retries are
	// harmless. It is a UUIDv7. The authority refuses ids whose time is outside its
	// window.
	HeaderRequestID = "Writ-Request-Id"
)

// Problem is a refusal in the format of RFC 9457 (application/problem+json).
type Problem struct {
	Type      string `json:"type"`             // always "about:blank"
	Title     string `json:"title"`            // the HTTP status as text
	Status    int    `json:"status"`           // the HTTP status
	Code      Code   `json:"code"`             // stable; includes every capability.Code
	Detail    string `json:"detail,omitempty"` // the explanation for the caller
	Hint      string `json:"hint,omitempty"`   // a possible next step for the caller
	Reference string `json:"reference"`        // random; also in the log line
	Error     string `json:"error,omitempty"`  // the OAuth error code; only for /oauth/
}

// Code is a machine-readable error code: one from package capability, or one of those
// below.
type Code = capability.Code

// Additional codes to those of package capability.
const (
	CodeInvalid        Code = "invalid_request" // 400: the body or a parameter is wrong; Detail names it
	CodeNotFound       Code = "not_found"       // 404
	CodeConflict       Code = "conflict"        // 409: the request id was used for another body, or the name is taken
	CodeRequestExpired Code = "request_expired" // 410: the request id is too old; nothing was changed
	CodeOverloaded     Code = "overloaded"      // 429 with Retry-After: nothing was changed
	CodeNotLeader      Code = "not_leader"      // 503 with Retry-After: nothing was changed
	CodeIndeterminate  Code = "indeterminate"   // 503: the change may have been made; retry with the same request id
	CodeTooOld         Code = "cursor_too_old"  // 410: load a snapshot
	CodeInternal       Code = "internal"        // 500
	CodeAuditCorrupt   Code = "audit_corrupt"   // 500: the node's audit files contain data that it did not write
	CodeDiskFull       Code = "disk_full"       // 503: the authority cannot write; nothing was changed
	CodeUnauthorized   Code = "unauthorized"    // 401: no credential
	CodeBodyTooLarge   Code = "body_too_large"  // 413
	CodeBranches       Code = "branch_limit"    // 409: the token's holders have revoked as many branches as they may
)

// Agent describes the agent that uses a token, as recorded when it was issued.
type Agent struct {
	Name        string `json:"name,omitempty"`
	Version     string `json:"version,omitempty"`
	Host        string `json:"host,omitempty"`
	ProcessHash string `json:"process_hash,omitempty"`
	Signature   string `json:"signature,omitempty"` // the signer of the executable
}

// IssueRequest issues a token.
type IssueRequest struct {
	Audience   string              `json:"audience"`
	Subject    string              `json:"subject"`
	Owner      string              `json:"owner"`
	Purpose    string              `json:"purpose"`
	Auditor    string              `json:"auditor,omitempty"`
	Agent      *Agent              `json:"agent,omitempty"`
	TTLSeconds int64               `json:"ttl_seconds,omitempty"` // 0: 300; at most 900 (30 days for the audience "writ")
	Caveats    []string            `json:"caveats,omitempty"`
	ThirdParty []ThirdPartyRequest `json:"third_party,omitempty"`
}

// ThirdPartyRequest adds a third-party caveat, after the first-party ones.
type ThirdPartyRequest struct {
	Discharger string `json:"discharger"` // a name from /v1/dischargers
	Condition  string `json:"condition"`
	Holder     string `json:"holder,omitempty"`
	Device     string `json:"device,omitempty"`
	AnyMachine bool   `json:"any_machine,omitempty"`
}

// TokenResponse is an issued token.
type TokenResponse struct {
	Token    string              `json:"token"` // text form; a credential
	ID       capability.TokenID  `json:"id"`
	Branch   capability.BranchID `json:"branch"`
	NotAfter time.Time           `json:"not_after"`
	Index    uint64              `json:"index"` // index in the Raft log
}

// DeriveRequest derives a token for another audience. The new token ends with the
// original one. The caller is the service that received the original token.
type DeriveRequest struct {
	Token      string   `json:"token"` // the original token with its discharges
	Audience   string   `json:"audience"`
	TTLSeconds int64    `json:"ttl_seconds,omitempty"`
	Caveats    []string `json:"caveats,omitempty"`
}

// TokenInfo is the registry's entry for a token. It is not a credential.
type TokenInfo struct {
	ID         capability.TokenID  `json:"id"`
	Audience   string              `json:"audience"`
	Subject    string              `json:"subject"`
	Owner      string              `json:"owner"`
	Purpose    string              `json:"purpose"`
	Auditor    string              `json:"auditor,omitempty"`
	Agent      *Agent              `json:"agent,omitempty"`
	IssuedBy   string              `json:"issued_by"`
	Issued     time.Time           `json:"issued"`
	NotAfter   time.Time           `json:"not_after"`
	Epoch      uint32              `json:"epoch"`
	Generation uint32              `json:"generation"`
	Caveats    []string            `json:"caveats"` // third-party caveats appear as "third-party …"
	Branch     capability.BranchID `json:"branch"`
	Parent     *capability.TokenID `json:"parent,omitempty"`
	Act        []string            `json:"act,omitempty"`    // the agents that act for the subject, first to last
	Actors     []string            `json:"actors,omitempty"` // intermediate services, outermost first
	Revoked    bool                `json:"revoked"`
	Budgets    []BudgetInfo        `json:"budgets,omitempty"`
	Grant      *GrantInfo          `json:"grant,omitempty"`
	Address    string              `json:"address,omitempty"` // of the caller that got it in exchange for a grant

	Decision      string `json:"decision,omitempty"`       // for writ policy explain; empty if the policy was not asked
	PolicyVersion uint64 `json:"policy_version,omitempty"` // of the decision
}

// BudgetInfo is the state of one max-calls or max-units budget.
type BudgetInfo struct {
	Branch    capability.BranchID `json:"branch"`
	Unit      string              `json:"unit,omitempty"` // empty for calls
	Limit     uint64              `json:"limit"`
	Remaining uint64              `json:"remaining"` // not leased yet
	Leased    uint64              `json:"leased"`    // in open leases: unspent, spent, or lost with a verifier
}

// TokenList is one page of tokens.
type TokenList struct {
	Tokens []TokenInfo `json:"tokens"`
	Next   string      `json:"next,omitempty"` // cursor of the next page
	AsOf   uint64      `json:"as_of"`          // log index of the data
}

// SelfRevokeRequest revokes the branch of the given token. If the token is unchanged
// since it was issued, this revokes the whole token.
type SelfRevokeRequest struct {
	Token  string `json:"token"`
	Reason string `json:"reason"`
	Whole  bool   `json:"whole,omitempty"` // the whole token; needs a credential that may revoke it
}

// RevokeResponse confirms a revocation. From now on, every verifier refuses the revoked
// tokens after its staleness bound at the latest.
type RevokeResponse struct {
	Index   uint64              `json:"index"`
	Kind    revocation.Kind     `json:"kind"`
	Token   capability.TokenID  `json:"token,omitzero"`
	Branch  capability.BranchID `json:"branch,omitzero"`
	Reached int                 `json:"reached"` // revoked tokens that were derived from it
}

// RevocationInfo is a current revocation.
type RevocationInfo struct {
	revocation.Revocation
	By      string    `json:"by"`
	At      time.Time `json:"at"`
	Expires time.Time `json:"expires"`
	Index   uint64    `json:"index"`
}

// RevocationList is one page of revocations.
type RevocationList struct {
	Revocations []RevocationInfo `json:"revocations"`
	Next        string           `json:"next,omitempty"`
	AsOf        uint64           `json:"as_of"`
}

// Cursor is a position in the feed. Neither number ever decreases.
type Cursor struct {
	Incarnation uint64 `json:"incarnation"`
	Index       uint64 `json:"index"`
}

// FeedEvent is one line of the feed (application/x-ndjson). Exactly one field is set in
// addition to At.
type FeedEvent struct {
	At Cursor `json:"at"`
	// Hello is the first line.
	Hello *FeedHello `json:"hello,omitempty"`
	// Snapshot marks the beginning or the end of a complete data set, which replaces
	// the old one at its end.
	Snapshot string `json:"snapshot,omitempty"` // "begin" or "end"
	// Ended is set with "begin", in Unix ms. The snapshot may omit revocations of
	// tokens that expired at or before this time. By the authority's clock they have
	// expired, even if the reader's clock differs.
	Ended int64 `json:"ended_ms,omitempty"`
	// Revoke adds a revocation.
	Revoke *revocation.Revocation `json:"revoke,omitempty"`
	// Issued registers a token, if the stream requested registered tokens.
	Issued *FeedIssued `json:"issued,omitempty"`
	// Keys means that keys of the stream's audiences have changed and must be fetched.
	Keys bool `json:"keys,omitempty"`
	// Recall requests the unspent calls of a lease.
	Recall *FeedRecall `json:"recall,omitempty"`
	// Pong answers a ping. All events up to At were sent before it, and a quorum read
	// that started after the ping arrived has confirmed At.
	Pong *FeedPong `json:"pong,omitempty"`
	// Checkpoint is the audit log's signed checkpoint, sent periodically.
	Checkpoint string `json:"checkpoint,omitempty"`
}

// FeedHello is the start of a stream.
type FeedHello struct {
	Stream string `json:"stream"` // random id; also in the node's log
	Node   string `json:"node"`
	Bound  int64  `json:"bound_ms"` // the cluster's staleness bound, milliseconds
}

// FeedIssued registers a token. It omits the id, from which a service with the key could
// rebuild a token that it has never seen.
type FeedIssued struct {
	Branch  capability.BranchID `json:"branch"` // of the token as issued
	Expires int64               `json:"expires"`
}

// FeedRecall identifies a lease to return calls from.
type FeedRecall struct {
	Lease string `json:"lease"`
}

// FeedPong answers a ping.
type FeedPong struct {
	Nonce uint64 `json:"nonce"`
}

// FeedPing is one line in the request body of a feed (application/x-ndjson), at most
// MaxFeedPing bytes long. It requests a pong. The body stays open during the response,
// on the same connection: in chunks over HTTP/1.1, in frames over HTTP/2. The feed
// continues after the body ends.
type FeedPing struct {
	Nonce uint64 `json:"nonce"`
}

// MaxFeedPing is the maximum length of a ping in bytes, including the newline.
const MaxFeedPing = 64

// LeaseRequest requests calls or units from a budget. The macaroon must reach its deepest
// budget of that unit. The authority verifies it, so that it does not have to trust the
// caller for the limit or the branch.
type LeaseRequest struct {
	Macaroon []byte `json:"macaroon"`          // binary root macaroon
	Want     uint64 `json:"want"`              // number of calls requested, at least 1
	Lease    string `json:"lease,omitempty"`   // a lease of the same path to close first …
	Unspent  uint64 `json:"unspent,omitempty"` // … and its number of unspent calls
	Unit     string `json:"unit,omitempty"`    // of max-units caveats; empty: calls
	Least    uint64 `json:"least,omitempty"`   // the smallest lease that helps, at most want; 0: 1
}

// LeaseResponse contains the granted calls.
type LeaseResponse struct {
	Lease   string              `json:"lease"` // 128 random bits, hex
	Token   capability.TokenID  `json:"token"`
	Branch  capability.BranchID `json:"branch"`
	Granted uint64              `json:"granted"` // at least 1
	Expires time.Time           `json:"expires"`
	Index   uint64              `json:"index"`
}

// ReturnRequest closes a lease and returns its unspent calls.
type ReturnRequest struct {
	Unspent uint64 `json:"unspent"`
}

// ReturnResponse contains the number of credited calls: 0 if the lease is unknown or
// closed.
type ReturnResponse struct {
	Credited uint64 `json:"credited"`
}

// RegisteredRequest checks whether a token is registered.
type RegisteredRequest struct {
	Audience string             `json:"audience"`
	Token    capability.TokenID `json:"token"`
}

// RegisteredResponse is the result. Ignore Branch unless Registered is true.
type RegisteredResponse struct {
	Registered bool                `json:"registered"`
	Branch     capability.BranchID `json:"branch"`
	Expires    int64               `json:"expires"`
}

// KeySet contains the root keys of audiences. They are secret.
type KeySet struct {
	Keys []Key  `json:"keys"`
	AsOf Cursor `json:"as_of"`
}

// Key is one root key. It is secret.
type Key struct {
	Audience   string    `json:"audience"`
	Epoch      uint32    `json:"epoch"`
	Generation uint32    `json:"generation"`
	Secret     []byte    `json:"secret"` // 32 bytes
	Until      time.Time `json:"until"`  // last time at which it verifies tokens; zero while the epoch issues tokens
}

// EpochInfo describes an epoch of the master key. It contains no key.
type EpochInfo struct {
	Epoch     uint32    `json:"epoch"`
	Published time.Time `json:"published"`
	MintsFrom time.Time `json:"mints_from"`
	Until     time.Time `json:"until"` // zero: current or future
	State     string    `json:"state"` // published, minting, verifying, revoked
}

// EpochList lists the epochs.
type EpochList struct {
	Epochs      []EpochInfo       `json:"epochs"`
	Generations map[string]uint32 `json:"generations"` // for audiences with a replaced key
}

// RekeyRequest moves one audience to a new key generation.
type RekeyRequest struct {
	Audience string `json:"audience"`
	Reason   string `json:"reason"`
}

// RekeyResponse contains the audience's new key generation.
type RekeyResponse struct {
	Audience   string `json:"audience"`
	Generation uint32 `json:"generation"`
}

// VerifyRequest checks whether exactly this token set is genuine.
type VerifyRequest struct {
	Set []byte `json:"set"`
}

// VerifyResponse confirms that the token set is genuine. It contains the branch ids of
// the root macaroon, starting with the identifier's. A refusal is a Problem. The
// response never contains a signature or a caveat key.
type VerifyResponse struct {
	Branches []capability.BranchID `json:"branches"`
	NotAfter time.Time             `json:"not_after"`
	AsOf     Cursor                `json:"as_of"`
}

// ServiceRequest adds a service.
type ServiceRequest struct {
	Name      string   `json:"name"`
	Audiences []string `json:"audiences"`         // the service gets their keys, feed and leases
	Derive    []string `json:"derive,omitempty"`  // the service may derive tokens for these
	Keyless   bool     `json:"keyless,omitempty"` // verify through the authority, without keys
}

// ServiceResponse contains the single-use join secret, which is shown only once.
type ServiceResponse struct {
	Name       string    `json:"name"`
	JoinSecret string    `json:"join_secret"`
	Expires    time.Time `json:"expires"`
}

// JoinRequest exchanges a single-use join secret for a credential.
type JoinRequest struct {
	Name       string `json:"name"`
	JoinSecret string `json:"join_secret"`
	// Holder binds the credential and its renewals to the service's key ("jkt:…",
	// pop.Key.HolderKey). Empty: a bearer token.
	Holder string `json:"holder,omitempty"`
}

// CredentialResponse contains a service's credential: a token of the audience writ.
type CredentialResponse struct {
	Token    string    `json:"token"`
	NotAfter time.Time `json:"not_after"`
}

// ServiceInfo describes a service.
type ServiceInfo struct {
	Name      string    `json:"name"`
	Audiences []string  `json:"audiences"`
	Derive    []string  `json:"derive,omitempty"`
	Keyless   bool      `json:"keyless,omitempty"`
	Joined    bool      `json:"joined"`
	Added     time.Time `json:"added"`
	AddedBy   string    `json:"added_by"`
}

// ServiceList lists services.
type ServiceList struct {
	Services []ServiceInfo `json:"services"`
}

// DischargerInfo describes a discharger with its HPKE public key.
type DischargerInfo struct {
	Name      string `json:"name"`
	Location  string `json:"location"`
	PublicKey []byte `json:"public_key"` // 32 bytes
}

// DischargerList lists dischargers.
type DischargerList struct {
	Dischargers []DischargerInfo `json:"dischargers"`
}

// CheckpointResponse contains the audit log's signed checkpoint (C2SP tlog-checkpoint).
type CheckpointResponse struct {
	Checkpoint  string `json:"checkpoint"`
	VerifierKey string `json:"verifier_key"` // note verifier key; trust it only from another source
}

// AuditRecords is a range of audit records. Record 0 of a later incarnation is no JSON, but the
// last known checkpoint of the log before.
type AuditRecords struct {
	From    int64    `json:"from"`
	Records [][]byte `json:"records"` // canonical JSON
	Size    int64    `json:"size"`    // number of records in the log
}

// Proof is an inclusion proof or a consistency proof.
type Proof struct {
	Hashes [][]byte `json:"hashes"` // 32 bytes each
}

// Status describes a node.
type Status struct {
	Node        string    `json:"node"`
	Cluster     string    `json:"cluster"`
	Version     string    `json:"version"`
	Incarnation uint64    `json:"incarnation"`
	Leader      bool      `json:"leader"`
	Term        uint64    `json:"term"`
	Applied     uint64    `json:"applied"`
	Tokens      int       `json:"tokens"`
	Revocations int       `json:"revocations"`
	Services    int       `json:"services"`
	Epoch       uint32    `json:"epoch"`
	AuditSize   int64     `json:"audit_size"`
	Started     time.Time `json:"started"`

	PublicCertificateEnds time.Time `json:"public_certificate_ends,omitzero"` // of the public listener, if it has one
}
