// Package keyring manages a node's keys and certificates: its key file, the cluster key that
// the file's key unwraps, the sealed keys in the state, and the cluster's CA.
//
// [Open] a [Keyring] with the key of a [File]. A [Renewal] is for a cluster that has no
// keys yet.
package keyring

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// Config configures a Keyring.
type Config struct {
	State *state.Machine // contains the sealed keys
	File  File           // read again after the cluster key has changed
	Clock func() time.Time
	Rand  io.Reader
}

// Keyring opens sealed keys and derives audience keys. For each call, it checks in the state
// which keys verify and which mint. It is safe for concurrent use.
type Keyring struct {
	cfg Config

	mu      sync.Mutex
	cluster *seal.ClusterKey            // guarded by mu, except its own methods
	number  uint32                      // of cluster; guarded by mu
	opened  map[openedName]openedSecret // guarded by mu
	derived map[derivedName]*capability.RootKey
	ca      *Issuer // the last opened CA; guarded by mu
}

type openedName struct {
	purpose string
	epoch   uint32
}

// openedSecret caches a secret. It is valid while the state has the same sealed value.
type openedSecret struct {
	sealed []byte
	secret *seal.Secret
}

type derivedName struct {
	audience          string
	epoch, generation uint32
}

// maxDerived is the largest number of derived audience keys in the cache.
const maxDerived = 4096

// Open unwraps the cluster key with the identity of this node or for recovery. Errors:
// ErrKeyFile.
func Open(cfg Config, identity *seal.Identity) (*Keyring, error) {
	r := &Keyring{cfg: cfg, opened: make(map[openedName]openedSecret), derived: make(map[derivedName]*capability.RootKey)}
	var err error
	if r.cluster, r.number, err = r.unwrap(identity); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *Keyring) unwrap(identity *seal.Identity) (*seal.ClusterKey, uint32, error) {
	keys, _ := r.cfg.State.SealedState()
	return Unwrap(r.cfg.State.Cluster().ID, keys, identity)
}

// Close erases the cluster key.
func (r *Keyring) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cluster.Destroy()
}

// Secret opens the sealed secret for a purpose and epoch.
func (r *Keyring) Secret(purpose string, epoch uint32) (*seal.Secret, error) {
	name := openedName{purpose, epoch}
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.cfg.State.SealedKey(purpose, epoch)
	if k == nil {
		delete(r.opened, name)
		return nil, &api.Error{Code: capability.CodeUnknownKey, Detail: "no such key"}
	}
	if o, ok := r.opened[name]; ok && bytes.Equal(o.sealed, k.Sealed) {
		return o.secret, nil
	}
	k, plain, err := r.open(purpose, epoch)
	if err != nil {
		return nil, err
	}
	defer clear(plain)
	s, err := seal.SecretFromBytes(plain)
	if err != nil {
		return nil, err
	}
	r.opened[name] = openedSecret{k.Sealed, s}
	return s, nil
}

// open opens a key with its current value in the state. It needs mu.
func (r *Keyring) open(purpose string, epoch uint32) (k *state.SealedKey, plain []byte, err error) {
	for range followTries {
		if k = r.cfg.State.SealedKey(purpose, epoch); k == nil {
			return nil, nil, &api.Error{Code: capability.CodeUnknownKey, Detail: "no such key"}
		}
		if err = r.follow(k.Under); err == nil {
			if plain, err = r.cluster.Open(label(r.cfg.State.Cluster().ID, k), k.Sealed); err != nil {
				err = fmt.Errorf("opening the %s key of epoch %d: %w", purpose, epoch, err)
			}
			return k, plain, err
		}
		if !errors.Is(err, errKeyMoved) {
			break
		}
	}
	return nil, nil, err
}

// Issuer opens the cluster's CA.
func (r *Keyring) Issuer() (*Issuer, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.cfg.State.SealedKey(state.PurposeCA, 1)
	if k == nil {
		return nil, errors.New("authority: the cluster has no CA")
	}
	if r.ca != nil && bytes.Equal(r.ca.public, k.Public) {
		return r.ca, nil
	}
	k, private, err := r.open(state.PurposeCA, 1)
	if err != nil {
		return nil, err
	}
	defer clear(private)
	ca, err := newIssuer(k.Public, private)
	if err == nil {
		r.ca = ca
	}
	return ca, err
}

// follow makes sure that r.cluster is the cluster key with this number. It needs mu. The
// private key is not kept in memory, so after a change follow reads the key file again.
func (r *Keyring) follow(number uint32) error {
	if number == r.number {
		return nil
	}
	identity, err := r.cfg.File.Read()
	if err != nil {
		return fmt.Errorf("following the cluster key to number %d: %w", number, err)
	}
	defer identity.Destroy()
	key, got, err := r.unwrap(identity)
	if err != nil {
		return fmt.Errorf("following the cluster key to number %d: %w", number, err)
	}
	// Do not destroy the old key: another call may still use it. The state refuses values
	// that are sealed with it.
	r.cluster, r.number = key, got
	if got != number {
		return fmt.Errorf("%w: number %d, not %d", errKeyMoved, got, number)
	}
	return nil
}

// errKeyMoved: the cluster key has changed again since the sealed key was read.
var errKeyMoved = fmt.Errorf("%w: the cluster key is another one by now", ErrKeyFile)

// followTries is how often a sealed key is read again after errKeyMoved.
const followTries = 5

// Sealer returns the current cluster key and its number.
func (r *Keyring) Sealer() (*seal.ClusterKey, uint32, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var err error
	for range followTries {
		if err = r.follow(r.cfg.State.Cluster().Key); err == nil || !errors.Is(err, errKeyMoved) {
			break
		}
	}
	return r.cluster, r.number, err
}

// Wrap wraps the current cluster key for the recipient with this public key.
func (r *Keyring) Wrap(purpose string, public []byte) (state.SealedKey, error) {
	key, number, err := r.Sealer()
	if err != nil {
		return state.SealedKey{}, err
	}
	cluster := r.cfg.State.Cluster()
	return wrap(cluster.ID, cluster.Incarnation, number, purpose, public, key)
}

// Draw creates a new master key or CA and seals it with the current cluster key. A new CA
// replaces the one whose certificate is in k.Public.
func (r *Keyring) Draw(k state.SealedKey) (state.SealedKey, error) {
	key, number, err := r.Sealer()
	if err != nil {
		return k, err
	}
	cluster := r.cfg.State.Cluster()
	secret, err := draw(r.cfg.Rand, r.cfg.Clock(), cluster.ID, &k)
	if err != nil {
		return k, err
	}
	defer clear(secret)
	k.Incarnation, k.Under = cluster.Incarnation, number
	k.Sealed, err = key.Seal(r.cfg.Rand, label(cluster.ID, &k), secret)
	return k, err
}

// Renew seals keys with a new cluster key, which replaces the current one. incarnation is the
// current incarnation or the next. See [Renewal.Seal].
func (r *Keyring) Renew(incarnation uint64, origin string, keys []state.SealedKey) ([]state.SealedKey, *capability.RootKey, error) {
	old, number, err := r.Sealer()
	if err != nil {
		return nil, nil, err
	}
	n := Renewal{
		Cluster: r.cfg.State.Cluster().ID, Incarnation: incarnation, Origin: origin, Number: number + 1,
		Old: old, Rand: r.cfg.Rand, Now: r.cfg.Clock(),
	}
	return n.Seal(keys)
}

// Signer returns the signer for checkpoints of the audit log.
func (r *Keyring) Signer() (*audit.Signer, error) {
	secret, err := r.Secret(state.PurposeAudit, 1)
	if err != nil {
		return nil, err
	}
	seed, err := secret.Expose()
	if err != nil {
		return nil, err
	}
	defer clear(seed)
	return audit.NewSigner(r.cfg.State.Cluster().Origin, seed)
}

// AdminEpoch returns the newest epoch of the admin key, or 0 if there is none. That key mints
// tokens for the audience writ.
func AdminEpoch(m *state.Machine) (newest uint32) {
	for _, k := range m.SealedKeys(state.PurposeAdmin) {
		newest = max(newest, k.Epoch)
	}
	return newest
}

// Following describes the master key and the admin key that come after those in the state.
// Their secrets must still be created.
func Following(m *state.Machine) []state.SealedKey {
	epochs := m.Epochs()
	return []state.SealedKey{
		{Purpose: state.PurposeMaster, Epoch: epochs[len(epochs)-1].Epoch + 1},
		{Purpose: state.PurposeAdmin, Epoch: AdminEpoch(m) + 1},
	}
}

// Until returns the time at which a key of this epoch and generation stops verifying tokens
// (Unix ms; 0: unknown). ok is false if the key verifies nothing now.
func (r *Keyring) Until(audience string, epoch, generation uint32) (until int64, ok bool) {
	within := func(end int64) bool {
		if end != 0 && (until == 0 || end < until) {
			until = end
		}
		return end == 0 || r.cfg.Clock().UnixMilli() < end // the clock costs a system call
	}
	if audience == api.AdminAudience {
		if epoch < state.AdminEpoch || r.cfg.State.SealedKey(state.PurposeAdmin, epoch) == nil {
			return 0, false
		}
	} else if !r.epochVerifies(epoch, within) {
		return 0, false
	}
	gens := r.cfg.State.Generations(audience)
	if len(gens) == 0 {
		return until, generation == 0
	}
	for _, g := range gens {
		if g.Generation == generation {
			return until, within(g.Until)
		}
	}
	return 0, false
}

func (r *Keyring) epochVerifies(epoch uint32, within func(int64) bool) bool {
	for _, e := range r.cfg.State.Epochs() {
		if e.Epoch == epoch {
			return !e.Revoked && within(e.Until)
		}
	}
	return false
}

// Key returns a root key if it verifies now, or nil. The second result is the time at which
// it stops (Unix ms; 0: unknown).
func (r *Keyring) Key(audience string, epoch, generation uint32) (*capability.RootKey, int64) {
	until, ok := r.Until(audience, epoch, generation)
	if !ok {
		return nil, 0
	}
	k, err := r.Derive(audience, epoch, generation)
	if err != nil {
		return nil, 0
	}
	return k, until
}

// Derive derives a root key, even one that no longer verifies.
func (r *Keyring) Derive(audience string, epoch, generation uint32) (*capability.RootKey, error) {
	name := derivedName{audience, epoch, generation}
	r.mu.Lock()
	k := r.derived[name]
	r.mu.Unlock()
	if k != nil {
		return k, nil
	}
	bytes, err := r.Bytes(audience, epoch, generation)
	if err != nil {
		return nil, err
	}
	k = capability.NewRootKey(bytes)
	r.mu.Lock()
	defer r.mu.Unlock()
	if again := r.derived[name]; again != nil {
		return again, nil // always return the same pointer for a key
	}
	if len(r.derived) >= maxDerived {
		clear(r.derived)
	}
	r.derived[name] = k
	return k, nil
}

// Bytes derives a root key and returns its 32 bytes.
func (r *Keyring) Bytes(audience string, epoch, generation uint32) ([32]byte, error) {
	purpose := state.PurposeMaster
	if audience == api.AdminAudience {
		purpose = state.PurposeAdmin
	}
	s, err := r.Secret(purpose, epoch)
	if err != nil {
		return [32]byte{}, err
	}
	return seal.AudienceKey(s, epoch, generation, audience), nil
}

// Mints returns the epoch and generation that mint tokens for an audience at a stamp.
func (r *Keyring) Mints(audience string, stamp int64) (epoch, generation uint32, err error) {
	for _, g := range r.cfg.State.Generations(audience) {
		if g.MintsFrom <= stamp {
			generation = g.Generation
		}
	}
	if audience == api.AdminAudience {
		epoch = AdminEpoch(r.cfg.State)
	} else {
		for _, e := range r.cfg.State.Epochs() {
			if e.MintsFrom <= stamp && !e.Revoked {
				epoch = e.Epoch
			}
		}
	}
	if epoch == 0 {
		return 0, 0, &api.Error{Code: capability.CodeUnavailable, Detail: "no key mints at this time", Hint: "writ keys rotate"}
	}
	return epoch, generation, nil
}

// For returns the keys for a verifier: those of the audience writ, or those of all others.
func (r *Keyring) For(admin bool) verify.Keys { return keysFor{r, admin} }

type keysFor struct {
	ring  *Keyring
	admin bool
}

// Key implements verify.Keys.
func (k keysFor) Key(audience []byte, epoch, generation uint32) *capability.RootKey {
	if k.admin != (string(audience) == api.AdminAudience) {
		return nil
	}
	key, _ := k.ring.Key(string(audience), epoch, generation)
	return key
}

// Export returns the root keys of an audience that verify now or later. They are secrets.
func (r *Keyring) Export(audience string) (keys []api.Key, _ error) {
	generations := []uint32{0}
	if gens := r.cfg.State.Generations(audience); len(gens) > 0 {
		generations = generations[:0]
		for _, g := range gens {
			generations = append(generations, g.Generation)
		}
	}
	for _, e := range r.cfg.State.Epochs() {
		for _, g := range generations {
			until, ok := r.Until(audience, e.Epoch, g)
			if !ok {
				continue
			}
			secret, err := r.Bytes(audience, e.Epoch, g)
			if err != nil {
				return nil, err
			}
			k := api.Key{Audience: audience, Epoch: e.Epoch, Generation: g, Secret: secret[:]}
			if until != 0 {
				k.Until = time.UnixMilli(until).UTC()
			}
			keys = append(keys, k)
		}
	}
	return keys, nil
}
