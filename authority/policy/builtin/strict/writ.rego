# Writ's built-in policy. docs/policy.md describes the input and the decision.
package writ

default decision := {
	"allow": false,
	"reason": "More than reading needs attestation, a workload identity or a person's approval. Ask for the action read only, or sign in.",
}

decision := {"allow": true} if {
	input.kind == "discharge"
} else := object.union({"allow": true, "require": require}, lifetime) if {
	allowed
}

allowed if {
	every action in input.request.actions { action in {"read", "list"} }
}

allowed if input.workload.subject != ""

allowed if consented

# A signed-in operator asks in person.
allowed if {
	input.origin.flow == "api"
	input.person.subject != ""
	input.agent.name == ""
}

# The result works only after an attestation or an approval.
allowed if strings.any_prefix_match(input.request.require, ["attested ", "approved "])

# The result is a part of a grant or a token that was allowed before.
allowed if input.origin.flow in {"exchange", "refresh", "derive"}

# A credential for the authority has at most the rights of its issuer.
allowed if {
	input.origin.flow == "api"
	input.kind == "issue"
	input.request.audience == "writ"
}

# The person agrees on the consent page.
consented if {
	input.person.subject != ""
	input.origin.flow in {"login", "device", "code"}
}

require contains "holder" if input.evidence.holder != ""

# Grants and the credentials of operators have the audience writ.
lifetime := {"ttl_seconds": 900} if {
	input.request.audience != "writ"
} else := {"ttl_seconds": 86400} if {
	consented
} else := {}
