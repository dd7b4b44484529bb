package minter

import (
	"crypto/subtle"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/internal/wire"
)

// Caveat is a caveat for Mint: a third-party caveat if ThirdParty is not nil, otherwise
// a first-party condition.
type Caveat struct {
	Condition string // first-party

	ThirdParty *ThirdParty
	To         DischargerPublicKey
	Location   string // a hint that is not authenticated; may be empty
}

// Mint is capability.Mint for caveats that may be third-party ones. Only the discharges
// of these third-party caveats can declare facts in a grant. Errors: those of
// capability.Mint and AddThirdParty.
func Mint(key *capability.RootKey, id capability.Identifier, caveats ...Caveat) (*capability.Token, error) {
	id.Issued = len(caveats)
	first, rest := conditions(caveats)
	t, err := capability.Mint(key, id, first...)
	for len(rest) > 0 && err == nil {
		c := &rest[0]
		if t, err = AddThirdParty(t, c.To, c.Location, *c.ThirdParty); err != nil {
			break
		}
		if first, rest = conditions(rest[1:]); len(first) > 0 {
			t, err = t.AttenuateExact(first...)
		}
	}
	if err != nil {
		return nil, err
	}
	return t, nil
}

// conditions returns the first-party conditions before the first third-party caveat,
// and the caveats from that one on.
func conditions(caveats []Caveat) (first []string, rest []Caveat) {
	for i := range caveats {
		if caveats[i].ThirdParty != nil {
			return first, caveats[i:]
		}
		first = append(first, caveats[i].Condition)
	}
	return first, nil
}

// signatureSize is the size of a macaroon's signature field: type, length, signature.
const signatureSize = 2 + 32

// Unsigned returns the root macaroon without its signature. It is not a credential. The
// holder of the root key can restore the signature with Remint.
func Unsigned(t *capability.Token) []byte {
	set := t.Bytes()
	var l wire.Layout
	if l.Parse(set) != "" {
		return nil // a Token never holds such a set
	}
	return set[:l.Root().End-signatureSize]
}

// Remint signs the result of Unsigned. With the same key, it returns the same token,
// byte for byte. Errors: CodeMalformed, CodeTooLarge.
func Remint(key *capability.RootKey, unsigned []byte) (*capability.Token, error) {
	if len(unsigned) > capability.MaxTokenSize-signatureSize {
		return nil, capability.CodeTooLarge
	}
	set := make([]byte, 0, len(unsigned)+signatureSize)
	set = append(set, unsigned...)
	set = append(set, wire.Signature, 32)
	set = append(set, make([]byte, 32)...)
	var l wire.Layout
	if fault := l.Parse(set); fault != "" {
		return nil, capability.Code(fault)
	}
	if l.Count != 1 {
		return nil, capability.CodeMalformed
	}
	sig, _ := chain(&l, key, set, nil)
	copy(set[l.Root().Sig:], sig[:])
	return capability.Decode(set)
}

// chain computes the root's chain over set. It appends the branch id of every point to
// branches: first that of the identifier, then that of each caveat.
func chain(l *wire.Layout, key *capability.RootKey, set []byte, branches []capability.BranchID) ([32]byte, []capability.BranchID) {
	var h wire.Hasher
	h.Init()
	root, sig := l.Root(), *wire.Chain(key)
	h.Sum(&sig, &sig, root.ID.Of(set))
	branches = append(branches, wire.BranchOf(&sig))
	for _, c := range l.Caveats[root.First:root.Last] {
		h.Caveat(&sig, &sig, set, &c)
		branches = append(branches, wire.BranchOf(&sig))
	}
	return sig, branches
}

// VerifyChain verifies only the MAC chain of the root macaroon. It returns the branch
// id of every point: first that of the identifier, then that of each caveat. It does
// not check discharges, caveats or expiry. Success means that the chain was minted with
// this key, not that the token allows anything. Errors: CodeBadSignature.
func VerifyChain(t *capability.Token, key *capability.RootKey) ([]capability.BranchID, error) {
	set := t.Bytes()
	var l wire.Layout
	if fault := l.Parse(set); fault != "" {
		return nil, capability.Code(fault)
	}
	sig, branches := chain(&l, key, set, nil)
	if subtle.ConstantTimeCompare(sig[:], set[l.Root().Sig:][:32]) != 1 {
		return nil, capability.CodeBadSignature
	}
	return branches, nil
}
