package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
)

const (
	keptPolicyVersions = 16
	maxDecision        = 8 << 10 // bytes
)

// The policy's keys in bucketBroker: P → the newest version and its digest; p, version → policyVersion.
var keyPolicyHead = []byte{'P'}

func policyVersionKey(version uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{'p'}, version)
}

// PushPolicy stores the next version of the policy. The proposer has tested it. Without files,
// the built-in policy applies again. Result: *PolicyPushed.
type PushPolicy struct {
	Files []api.PolicyFile `cbor:"1,keyasint,omitempty"`
}

// PolicyPushed describes a version of the policy.
type PolicyPushed struct {
	Version uint64 `cbor:"1,keyasint"`
	Digest  string `cbor:"2,keyasint,omitempty"` // SHA-256 of the command's body; empty without files
	By      string `cbor:"3,keyasint"`
	At      int64  `cbor:"4,keyasint"` // Unix ms
}

// Info returns the version as the API shows it.
func (p *PolicyPushed) Info() *api.PolicyVersion {
	return &api.PolicyVersion{Version: p.Version, Digest: p.Digest, By: p.By, At: time.UnixMilli(p.At).UTC()}
}

type policyVersion struct {
	PolicyPushed
	Files []api.PolicyFile `cbor:"32,keyasint,omitempty"`
}

func policyHead(tx *bolt.Tx) (version uint64, digest [sha256.Size]byte) {
	if b := tx.Bucket(bucketBroker).Get(keyPolicyHead); b != nil {
		return binary.BigEndian.Uint64(b), [sha256.Size]byte(b[8:])
	}
	return 0, digest
}

func (a *applier) pushPolicy(h *Header, b *PushPolicy) (*PolicyPushed, error) {
	last, _ := policyHead(a.w.tx)
	p := PolicyPushed{Version: last + 1, By: h.Actor.Name, At: h.now()}
	var digest [sha256.Size]byte
	if len(b.Files) > 0 {
		digest = sha256.Sum256(encoded(b))
		p.Digest = hex.EncodeToString(digest[:])
	}
	a.w.put(bucketBroker, keyPolicyHead, append(binary.BigEndian.AppendUint64(nil, p.Version), digest[:]...))
	a.w.put(bucketBroker, policyVersionKey(p.Version), encoded(&policyVersion{p, b.Files}))
	if p.Version > keptPolicyVersions {
		a.w.delete(bucketBroker, policyVersionKey(p.Version-keptPolicyVersions))
	}
	a.audit(h, auditRecord{Action: "push-policy", PolicyVersion: p.Version, Document: p.Digest})
	return &p, nil
}

// checkDecision refuses a decision of another version than the newest. It never evaluates the
// policy, because nodes could differ. decision is the JSON of a policy.Verdict, and is empty for
// a change that the policy does not judge.
func (a *applier) checkDecision(decision []byte) error {
	if len(decision) == 0 {
		return nil
	}
	if !validDocument(decision, maxDecision) {
		return refuse(api.CodeInvalid, "the policy's decision is malformed or too large")
	}
	if version, _ := policyHead(a.w.tx); !bytes.HasPrefix(decision, fmt.Appendf(nil, `{"version":%d,`, version)) {
		return refuse(api.CodePolicyChanged, "the policy has changed; nothing was done")
	}
	return nil
}

// PolicyHead returns the newest version of the policy and its digest, which is zero for the
// built-in policy.
func (m *Machine) PolicyHead() (version uint64, digest [sha256.Size]byte, err error) {
	err = m.view(func(tx *bolt.Tx) error {
		version, digest = policyHead(tx)
		return nil
	})
	return version, digest, err
}

// PolicyVersion returns a version of the policy, or nil if it is not kept. Version 0 is empty.
func (m *Machine) PolicyVersion(version uint64) (v *api.PolicyVersion, err error) {
	if version == 0 {
		return new(api.PolicyVersion), nil
	}
	err = m.view(func(tx *bolt.Tx) error {
		if b := tx.Bucket(bucketBroker).Get(policyVersionKey(version)); b != nil {
			var r policyVersion
			mustDecode(b, &r)
			v = r.Info()
			v.Files = r.Files
		}
		return nil
	})
	return v, err
}
