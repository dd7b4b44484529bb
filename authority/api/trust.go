package api

import "time"

// TrustRequest replaces the trust file.
type TrustRequest struct {
	Text string `json:"text"` // TOML, at most 256 KiB
}

// TrustInfo is the trust file in the replicated state.
type TrustInfo struct {
	Version uint64    `json:"version"` // 0: none was pushed
	Text    string    `json:"text,omitempty"`
	By      string    `json:"by,omitempty"`
	At      time.Time `json:"at,omitzero"`
	// Suspended: the cluster was restored, or a thief was removed. The file is not in force
	// until it is pushed again.
	Suspended bool `json:"suspended,omitempty"`
}

// TrustChange is the result of a change to the trust file or to an agent.
type TrustChange struct {
	Version uint64 `json:"version,omitempty"` // of the trust file, after a push
	Revoked int    `json:"revoked"`           // sessions, credentials, grants and tokens
}

// AgentRequest registers an agent.
type AgentRequest struct {
	Name        string   `json:"name"`
	Owner       string   `json:"owner,omitempty"`        // a subject, ISSUER:SUB; default: the caller, if signed in
	OwnerPerson string   `json:"owner_person,omitempty"` // the owner's value of the issuer's person claim
	Purpose     string   `json:"purpose"`
	Audiences   []string `json:"audiences,omitempty"` // default: those that Ceiling names
	Ceiling     []string `json:"ceiling,omitempty"`   // each is "for AUDIENCE CONDITION"
	Replace     bool     `json:"replace,omitempty"`   // change an existing agent, and enable it
}

// RegisteredAgent is an agent that people and workloads can name. Its tokens never exceed its
// audiences and its ceiling.
type RegisteredAgent struct {
	Name        string    `json:"name"`
	Owner       string    `json:"owner"`
	OwnerPerson string    `json:"owner_person,omitempty"`
	Purpose     string    `json:"purpose"`
	Audiences   []string  `json:"audiences"`
	Ceiling     []string  `json:"ceiling,omitempty"`
	By          string    `json:"by"` // the author of the last change
	At          time.Time `json:"at"`
	Disabled    string    `json:"disabled,omitempty"` // the reason; empty: enabled
}

// AgentList is a page of agents, sorted by name.
type AgentList struct {
	Agents []RegisteredAgent `json:"agents"`
	Next   string            `json:"next,omitempty"`
}

// DisableAgentRequest disables an agent, and revokes its grants and tokens.
type DisableAgentRequest struct {
	Reason string `json:"reason"`
}

// Act names an agent that acts for a subject (RFC 8693 section 4.1). The outermost is the latest.
type Act struct {
	Subject string         `json:"sub"`
	Act     map[string]any `json:"act,omitempty"` // the agent before it, in the same form
}

// ActOf nests a token's agents, which are given first to last. It returns nil for none.
func ActOf(agents []string) (act *Act) {
	for _, name := range agents {
		next := &Act{Subject: name}
		if act != nil {
			if next.Act = map[string]any{"sub": act.Subject}; act.Act != nil {
				next.Act["act"] = act.Act
			}
		}
		act = next
	}
	return act
}

// Names for the exchange of other issuers' tokens.
const (
	GrantJWTBearer = "urn:ietf:params:oauth:grant-type:jwt-bearer"
	TokenTypeJWT   = "urn:ietf:params:oauth:token-type:jwt"
	TokenTypeGrant = "urn:writ:token-type:grant"
)
