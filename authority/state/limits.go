package state

import (
	"encoding/hex"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Time limits that the state checks for every command.
const (
	// RequestWindow is how long a request id can be retried. An id that is older than the
	// command's stamp by more than this is refused as expired. Results are remembered for at
	// least this long.
	RequestWindow = 10 * time.Minute
	// RequestAhead is how far the time of a request id may be ahead of the stamp.
	RequestAhead = time.Minute
	// MaxAdminTTL is the longest lifetime of any token. Only credentials for the audience
	// "writ" have it.
	MaxAdminTTL = 30 * 24 * time.Hour
	// MaxTTL is the longest lifetime of all other tokens.
	MaxTTL = 15 * time.Minute
)

// Size limits.
const (
	// MaxLiveBudgets bounds the budgets of one token.
	MaxLiveBudgets = 256
	// MaxGrantBudgets bounds the budgets of a grant, which lives longer and has more branches.
	MaxGrantBudgets = 4096
	// MaxRevokedBranches bounds the branches of one token that its holders revoke. They need no
	// other credential for that.
	MaxRevokedBranches = 256
	// MaxText bounds each owner, purpose, auditor and reason, in bytes.
	MaxText = 500
	// MaxUnsigned bounds a macaroon without its signature, in bytes.
	MaxUnsigned = capability.MaxTokenSize
)

// AdminEpoch is the first epoch of the admin keys. The numbers differ from those of the master
// keys, so that revoking a master key's epoch never affects the admin keys.
const AdminEpoch uint32 = 1 << 31

// RootSubject is the subject of root admin tokens.
const RootSubject = "root"

// ServicePrefix begins the subject of a service's credential.
const ServicePrefix = api.ServicePrefix

// SystemActor is the actor's name for the node itself.
const SystemActor = "system"

// Digest is a SHA-256.
type Digest [32]byte

// MarshalText returns 64 lower-case hexadecimal digits.
func (d Digest) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, d[:]), nil }

// UnmarshalText is the inverse of MarshalText.
func (d *Digest) UnmarshalText(b []byte) error { return decodeHex(d[:], b) }

// LeaseID names a lease: 128 random bits.
type LeaseID [16]byte

// String returns 32 lower-case hexadecimal digits.
func (l LeaseID) String() string { return hex.EncodeToString(l[:]) }

// MarshalText returns the text of String.
func (l LeaseID) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, l[:]), nil }

// UnmarshalText is the inverse of MarshalText.
func (l *LeaseID) UnmarshalText(b []byte) error { return decodeHex(l[:], b) }

func decodeHex(dst, b []byte) error {
	if len(b) != 2*len(dst) {
		return capability.ErrBadID
	}
	_, err := hex.Decode(dst, b)
	return err
}
