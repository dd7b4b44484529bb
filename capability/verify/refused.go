package verify

import "github.com/writ-dev/writ/capability"

// RefusedToken is the refusal of a genuine token, with the token's identity. If the MAC
// of a token does not verify, the error is not a RefusedToken, because the token's
// content is then only a stranger's claim.
type RefusedToken struct {
	Identifier capability.Identifier
	Branch     capability.BranchID // of the token as presented
	Holder     bool                // the verifier met a holder caveat; it reads no caveat of a token that has ended
	Err        error               // the reason for the refusal
}

// Error returns the text of Err.
func (r *RefusedToken) Error() string { return r.Err.Error() }

// Unwrap returns Err.
func (r *RefusedToken) Unwrap() error { return r.Err }
