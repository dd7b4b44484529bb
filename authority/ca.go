package authority

import (
	"context"
	"crypto/sha256"
	"crypto/tls"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
)

// CA returns the fingerprints by which clients know the cluster.
func (a *Authority) CA() (*api.CAInfo, error) {
	k := a.machine.SealedKey(state.PurposeCA, 1)
	if k == nil {
		return nil, serviceError(ErrNotFormed)
	}
	info, err := keyring.DescribeCA(k.Public)
	if err != nil {
		return nil, serviceError(err)
	}
	return info, nil
}

// RotateCA gives the cluster a new CA, and every node a new certificate from it at once. The
// previous CA vouches for the new one until RetireCA, unless the request says that the change
// is immediate.
func (a *Authority) RotateCA(ctx context.Context, c Call, req *api.CARequest) (*api.CAInfo, error) {
	return a.setCA(ctx, c, func(k state.SealedKey) (state.SealedKey, error) { return a.keys.NextCA(k, req.AtOnce) })
}

// RetireCA ends the previous CA: clients that still pin it are refused from now on. Without a
// previous CA, it changes nothing.
func (a *Authority) RetireCA(ctx context.Context, c Call) (*api.CAInfo, error) {
	return a.setCA(ctx, c, keyring.RetireCA)
}

func (a *Authority) setCA(ctx context.Context, c Call, alter func(state.SealedKey) (state.SealedKey, error)) (*api.CAInfo, error) {
	_, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindSetKey, c),
		Compose: func(propose.Time) (any, error) {
			// If the answer was lost, the retry gets the same answer. The change itself would
			// now prevent doing it again.
			if made, err := a.machine.Remembers(c.Name, c.Request, c.Body); made || err != nil {
				return &state.SetKey{}, err
			}
			k := a.machine.SealedKey(state.PurposeCA, 1)
			if k == nil {
				return nil, ErrNotFormed
			}
			next, err := alter(*k)
			return &state.SetKey{Key: next}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return a.CA()
}

// TLSConfig returns the server side of TLS 1.3, with a certificate from the cluster's CA.
func (a *Authority) TLSConfig() *tls.Config { return a.certs.TLSConfig(a.Pins) }

// Pins identifies the CAs that clients may pin. It changes when the cluster gets another CA, and
// when the previous one is retired.
func (a *Authority) Pins() [32]byte {
	k := a.machine.SealedKey(state.PurposeCA, 1)
	if k == nil {
		return [32]byte{}
	}
	return sha256.Sum256(k.Public)
}

// CAFingerprint returns the SHA-256 of the cluster CA's certificate (DER).
func (a *Authority) CAFingerprint() [32]byte {
	k := a.machine.SealedKey(state.PurposeCA, 1)
	if k == nil {
		return [32]byte{}
	}
	return keyring.Fingerprint(k.Public)
}
