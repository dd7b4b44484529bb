package authority

import (
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
)

// PublicURL returns the address of the public listener, or "" if the node has none.
func (a *Authority) PublicURL() string { return a.cfg.PublicURL }

// BrokerKey returns a key for one purpose, which all nodes and no service have. It is derived from
// the key of the audience writ, so it changes when all credentials end.
func (a *Authority) BrokerKey(purpose string) (key [32]byte, err error) {
	epoch := keyring.AdminEpoch(a.machine)
	admin, err := a.keys.Secret(state.PurposeAdmin, epoch)
	if err != nil {
		return key, serviceError(err)
	}
	derived := seal.PurposeKey(admin, epoch, "broker/"+purpose)
	defer derived.Destroy()
	b, err := derived.Expose()
	copy(key[:], b)
	clear(b)
	return key, err
}

// APIAddresses returns the addresses at which clients reach the active members of a cluster.
func (a *Authority) APIAddresses() (addrs []string) {
	for _, m := range a.machine.Members() {
		if m.State == state.MemberActive && m.API != "" {
			addrs = append(addrs, m.API)
		}
	}
	return addrs
}
