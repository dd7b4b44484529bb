package api

// GrantRequest issues a grant: a credential that its holder exchanges for tokens.
type GrantRequest struct {
	Audiences  []string            `json:"audiences"` // of its tokens; 1 to 16
	Subject    string              `json:"subject"`
	Owner      string              `json:"owner"`
	Purpose    string              `json:"purpose"`
	Auditor    string              `json:"auditor,omitempty"`
	Agent      *Agent              `json:"agent,omitempty"`
	Holder     string              `json:"holder"`                // "jkt:…": the key that each exchange proves
	TTLSeconds int64               `json:"ttl_seconds,omitempty"` // 0 and at most: 30 days
	Caveats    []string            `json:"caveats,omitempty"`     // "for AUDIENCE CONDITION" limits the tokens, others limit the exchange
	ThirdParty []ThirdPartyRequest `json:"third_party,omitempty"` // each exchange shows their discharges
	Single     bool                `json:"single,omitempty"`      // a new run revokes the run before it
}

// GrantExchangeRequest exchanges the caller's grant for a token. For the audience "writ", the
// result is a run grant: a copy of the grant for another key.
type GrantExchangeRequest struct {
	Audience   string   `json:"audience"`
	Holder     string   `json:"holder"`                // the key of the result: "jkt:…", or for a token also "x5t:…"
	TTLSeconds int64    `json:"ttl_seconds,omitempty"` // 0 and at most: 900 for a token, 30 days for a run grant
	Caveats    []string `json:"caveats,omitempty"`
	Agent      string   `json:"agent,omitempty"`   // a registered agent, for the grant of a person or a workload
	Program    *Agent   `json:"program,omitempty"` // the holder's own statement; default: the grant's agent
}

// GrantExchangeResponse is a token or a run grant.
type GrantExchangeResponse struct {
	TokenResponse
	// ExpiresIn is the number of seconds that were left when the request arrived.
	ExpiresIn int64 `json:"expires_in"`
}

// GrantInfo has the additional facts about a registry entry that is a grant.
type GrantInfo struct {
	Audiences []string `json:"audiences"`
	Run       bool     `json:"run,omitempty"` // a run grant: its parent is a grant
	Single    bool     `json:"single,omitempty"`
}
