package api

import "time"

// Codes of refusals by the policy.
const (
	CodePolicyDenied  Code = "policy_denied"                    // 403: Detail is the policy's reason
	CodePolicyFailed  Code = "policy_failed"                    // 403: the policy gave no valid answer; the node's log says why
	CodePolicyChanged Code = "policy_changed"                   // 503: new versions overtook the request; nothing was changed
	CodeSignIn        Code = "insufficient_user_authentication" // 403: the policy demands another sign-in (RFC 9470)
)

// PolicyFile is a Rego module, or data.json.
type PolicyFile struct {
	Name string `json:"name" cbor:"1,keyasint"`
	Text string `json:"text" cbor:"2,keyasint"`
}

// PushPolicyRequest stores the next version of the policy. It has Files or BuiltIn.
type PushPolicyRequest struct {
	Files   []PolicyFile `json:"files,omitempty"`
	BuiltIn bool         `json:"built_in,omitempty"` // return to the built-in policy
}

// PolicyVersion is one version of the policy that decides about tokens, grants and discharges.
type PolicyVersion struct {
	Version uint64       `json:"version"`
	BuiltIn string       `json:"built_in,omitempty"` // strict or lax; empty for pushed files
	Digest  string       `json:"digest,omitempty"`   // SHA-256 of the pushed files, as in the audit log
	By      string       `json:"by,omitempty"`
	At      time.Time    `json:"at,omitzero"`
	Files   []PolicyFile `json:"files,omitempty"`
}

// PolicyDecisions is one page of the decisions that one node has made, oldest first.
type PolicyDecisions struct {
	Node      string   `json:"node"`
	Decisions []string `json:"decisions"`      // each is a policy.Entry in JSON
	Next      uint64   `json:"next,omitempty"` // cursor of the next page
}
