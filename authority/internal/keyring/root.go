package keyring

import (
	"io"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
)

// Bootstrapped is the result of forming a cluster. It is shown only once.
type Bootstrapped struct {
	// RootToken is the root admin token in text form: a credential for the audience "writ"
	// that allows everything for 30 days. The authority does not store it.
	RootToken string
	// CAFingerprint is the SHA-256 of the cluster CA's certificate (DER).
	CAFingerprint [32]byte
	// Kept describes the settings that have outlived all credentials, in lines for a person.
	Kept []string `json:",omitempty"`
}

// RootToken returns the common fields in the record of every root token.
func RootToken() state.TokenRecord {
	return state.TokenRecord{Audience: api.AdminAudience, Subject: state.RootSubject, Owner: "operator", Purpose: "root admin token"}
}

// MintRoot mints the root token for a new or restored cluster. key is the admin key of the
// epoch. stamp is the time of issue, and ahead is how far stamp is ahead of the clock, both
// in milliseconds.
func MintRoot(rand io.Reader, key *capability.RootKey, epoch uint32, stamp, ahead int64) (*state.TokenRecord, error) {
	var random [10]byte
	if _, err := io.ReadFull(rand, random[:]); err != nil {
		return nil, err
	}
	r := RootToken()
	r.ID, r.Epoch, r.NotAfter = capability.NewTokenID(stamp, random), epoch, stamp-ahead+state.MaxAdminTTL.Milliseconds()
	t, err := capability.Mint(key, capability.Identifier{
		Epoch: r.Epoch, ID: r.ID, NotAfter: time.UnixMilli(r.NotAfter), Audience: r.Audience, Subject: r.Subject,
	})
	if err != nil {
		return nil, err
	}
	r.Unsigned, r.Tail = minter.Unsigned(t), t.Branch()
	return &r, nil
}
