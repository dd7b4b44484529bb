package wire

import "encoding/hex"

// BoundWord begins a bound caveat: "bound BRANCH" ties a discharge to a point of the
// root.
const BoundWord = "bound"

// IsBound reports whether a condition is a bound caveat, well-formed or not.
func IsBound(condition []byte) bool {
	n := len(BoundWord)
	return len(condition) >= n && string(condition[:n]) == BoundWord && (len(condition) == n || condition[n] == ' ')
}

// SealPrefix begins the condition that ends a discharger's declarations. The holder of a discharge
// can append any other condition, bound too. It cannot make a seal, which needs the caveat key.
const SealPrefix = "declare writ.seal "

// Seal returns the text that follows SealPrefix: the first 16 bytes of Sum2(key, "writ/v1/seal", sig),
// in hexadecimal. key begins the discharge's chain, and sig is its signature before the seal.
func (h *Hasher) Seal(key, sig *[32]byte) (text [32]byte) {
	var sum [32]byte
	h.Sum2(&sum, key, []byte("writ/v1/seal"), sig[:])
	hex.Encode(text[:], sum[:16])
	return text
}
