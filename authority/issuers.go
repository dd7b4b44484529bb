package authority

import (
	"sync"

	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// maxIssuerVerifiers bounds the memory for the rates and proofs of grants. More issuers share
// these verifiers in turn.
const maxIssuerVerifiers = 16

// issuerVerifiers has a verifier for the grants of each issuer but root.
type issuerVerifiers struct {
	mu    sync.Mutex
	place map[state.IssuerID]int               // in all; guarded by mu
	all   [maxIssuerVerifiers]*verify.Verifier // guarded by mu
}

// GrantVerifier is AdminVerifier for a grant. A verifier shares its table of rates out by subject,
// and an issuer can choose any subject. So the grants of each issuer have their own verifier.
func (a *Authority) GrantVerifier(grant capability.TokenID) (v *verify.Verifier, err error) {
	issuer, s := a.machine.Origin(grant).Issuer, &a.issuers
	if issuer == (state.IssuerID{}) {
		return a.grants, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i, ok := s.place[issuer]
	if !ok {
		if s.place == nil {
			s.place = make(map[state.IssuerID]int)
		}
		i = len(s.place) % len(s.all)
		s.place[issuer] = i
	}
	if s.all[i] == nil {
		s.all[i], err = a.credentialVerifier()
	}
	return s.all[i], err
}
