package api

// TokenTree is one level of the live tokens, newest first. Similar tokens share a line.
type TokenTree struct {
	Tokens int         `json:"tokens"` // in the top level, on all its pages
	Lines  []TokenLine `json:"lines"`  // each is followed by the lines below it
	// Next is the cursor of the next page. A line returns there if it has older tokens too.
	Next string `json:"next,omitempty"`
	// LastHour has the calls of each line's agent. It is absent with a selection, and if the caller may
	// not read activity.
	LastHour *UseTotals `json:"last_hour,omitempty"`
}

// TokenLine stands for the tokens of one agent, or for tokens with the same parent, audience and
// caveats. Their keys, ends and branch labels may differ.
type TokenLine struct {
	Depth     int       `json:"depth"` // 0: the top level
	Count     int       `json:"count"`
	Newest    TokenInfo `json:"newest"`
	AllowedBy string    `json:"allowed_by"`     // the person, workload or operator that asked for the highest token above Newest
	More      bool      `json:"more,omitempty"` // some children are not listed: ask with parent
}

// Impact counts the live entries of the registry that a revocation would end, with those derived
// from them. The registry does not know the branches and devices that holders add offline.
type Impact struct {
	Tokens      int      `json:"tokens"` // with grants and credentials
	Grants      int      `json:"grants"`
	Credentials int      `json:"credentials"` // of operators and services, and browser sessions
	Audiences   []string `json:"audiences"`   // of the others; at most 50
	// WithKey counts further tokens that name only the key of the device. They end if they need
	// an attestation.
	WithKey int `json:"with_key,omitempty"`
	// Used counts the tokens with a call in the last minute. It is absent if the
	// caller may not read activity, or if a node did not answer.
	Used *int `json:"used,omitempty"`
	// UsedMore is set if that minute had too many reports to read. Used is then a lower bound.
	UsedMore bool `json:"used_more,omitempty"`
}

// AuditMatches has the audit records that contain a text, newest first.
type AuditMatches struct {
	Matches []AuditMatch `json:"matches"`
	Next    int64        `json:"next,omitempty"` // records with lower numbers were not searched yet
	// Archived is set if the search ended at records that the node no longer has.
	Archived bool `json:"archived,omitempty"`
}

// AuditMatch is one audit record.
type AuditMatch struct {
	Number int64  `json:"number"`
	Record []byte `json:"record"` // canonical JSON
}
