package api

// Codes of refusals by the policy.
const (
	CodePolicyDenied  Code = "policy_denied"                    // 403: Detail is the policy's reason
	CodePolicyFailed  Code = "policy_failed"                    // 503: the policy gave no valid answer; the node's log says why
	CodePolicyChanged Code = "policy_changed"                   // 503: new versions overtook the request; nothing was changed
	CodeSignIn        Code = "insufficient_user_authentication" // 403: the policy demands another sign-in (RFC 9470)
)
