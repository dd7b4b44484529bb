package api

import (
	"net/netip"
	"time"

	"github.com/writ-dev/writ/capability"
)

// Use is one call, or several equal calls, as a service reported them. Its texts, except
// Owner, are printable ASCII. Callers chose some of them: escape them for HTML and for a shell.
type Use struct {
	// ID is the same on every node, and when a batch is repeated.
	ID         string    `json:"id"`
	Time       time.Time `json:"time"`              // of the first call
	SpanMillis uint32    `json:"span_ms,omitempty"` // from the first call to the last
	Service    string    `json:"service"`           // that reported it
	Audience   string    `json:"audience"`

	// These fields come from the registry. They are empty if the caller had no genuine token, or if
	// the registry does not have the token.
	Subject string             `json:"subject,omitempty"`
	Agent   string             `json:"agent,omitempty"`  // the first agent that acts for the subject
	Issuer  string             `json:"issuer,omitempty"` // the operator that chose the subject
	Owner   string             `json:"owner,omitempty"`
	Grant   capability.TokenID `json:"grant,omitzero"` // the highest grant above the token
	// Line names the login or the subagent that got the token. It has one step for each delegation.
	Line string `json:"line,omitempty"`
	// Lent is set for a derived token, and for a narrowed bearer token: the agent may have passed it on.
	// It is also set if the reporter is not a service with keys, and the audience has another service.
	Lent   bool   `json:"lent,omitempty"`
	Undead bool   `json:"undead,omitempty"` // the token was revoked over a minute before the call
	Spent  uint32 `json:"spent,omitempty"`  // millionths of the grant's budget

	// The other fields are only the service's word.
	Token    capability.TokenID  `json:"token,omitzero"`
	Branch   capability.BranchID `json:"branch,omitzero"`
	Holder   bool                `json:"holder,omitempty"` // the token, as issued or as presented, is bound to a key
	Proven   bool                `json:"proven,omitempty"` // the caller proved that key
	Action   string              `json:"action,omitempty"`
	Resource string              `json:"resource,omitempty"` // empty also if the guard's table was full
	Route    string              `json:"route,omitempty"`
	Code     string              `json:"code,omitempty"`  // of a refusal; empty: accepted
	Client   netip.Prefix        `json:"client,omitzero"` // the caller's /24 or /48
	Count    uint64              `json:"count"`
	Unit     string              `json:"unit,omitempty"`
	Cost     uint64              `json:"cost,omitempty"` // of all calls, in Unit

	Reference string `json:"reference,omitempty"` // of a refusal, as the caller got it
	Before    string `json:"before,omitempty"`    // the resource's version before a write
	After     string `json:"after,omitempty"`
	Arguments string `json:"arguments,omitempty"` // in the form of a query string
}

// UseDropped is the Code of a Use that counts calls which a service could not report.
const UseDropped = "dropped"

// Waits reports whether the service demanded an approval. The caller then repeats the call, so such
// a use counts neither as a call nor as a refusal.
func (u *Use) Waits() bool { return u.Code == string(capability.CodeApprovalRequired) }

// Refused reports whether the calls were refused.
func (u *Use) Refused() bool { return u.Code != "" && u.Code != UseDropped && !u.Waits() }

// Calls returns the number of calls that were accepted or refused.
func (u *Use) Calls() uint64 {
	if u.Code != "" && !u.Refused() {
		return 0
	}
	return u.Count
}

// UseTotals counts the calls of the last hour.
type UseTotals struct {
	Since  time.Time  `json:"since"` // a whole minute
	Lines  []UseTotal `json:"lines"`
	Silent []string   `json:"silent,omitempty"` // nodes that did not answer
	// Partial is set if counts may be too low: a node still reads its files, or has too many agents.
	Partial bool `json:"partial,omitempty"`
}

// UseTotal counts the calls of one agent of one subject.
type UseTotal struct {
	Calls   uint64 `json:"calls"` // accepted and refused
	Refused uint64 `json:"refused"`
	Last    string `json:"last,omitempty"` // action and resource
}

// UseList is a page of uses.
type UseList struct {
	Uses []Use  `json:"uses"`
	Next string `json:"next,omitempty"` // the cursor of the next page
	// Silent lists the nodes that did not answer. Uses may then be missing.
	Silent []string `json:"silent,omitempty"`
}

// ForgetUsesRequest deletes the stored uses of a subject.
type ForgetUsesRequest struct {
	Subject string `json:"subject"`
	Reason  string `json:"reason"`
}

// ForgetUsesResponse answers a ForgetUsesRequest.
type ForgetUsesResponse struct {
	// Pending lists the nodes that have not rewritten their files yet. Each does so by itself.
	Pending []string `json:"pending,omitempty"`
}

// Trace is the history of a token, of the tokens that it came from, and of those that came from it.
type Trace struct {
	Steps  []TraceStep `json:"steps"`            // a parent comes before its children
	Writes []Use       `json:"writes,omitempty"` // by the token and those below it; newest first
	// Gaps says in words why the trace may be incomplete.
	Gaps []string `json:"gaps,omitempty"`
}

// TraceStep is one token of a Trace.
type TraceStep struct {
	Kind      string             `json:"kind"` // session, credential, grant, run or token
	ID        capability.TokenID `json:"id"`
	Parent    capability.TokenID `json:"parent,omitzero"`
	By        string             `json:"by"`               // the person or operator that asked for it
	Role      string             `json:"role,omitempty"`   // of the trust file
	Policy    string             `json:"policy,omitempty"` // the decision, for writ policy explain
	Subject   string             `json:"subject"`
	Agent     string             `json:"agent,omitempty"`
	Owner     string             `json:"owner,omitempty"`
	Purpose   string             `json:"purpose,omitempty"`
	Audiences []string           `json:"audiences,omitempty"`
	Caveats   []string           `json:"caveats,omitempty"` // in words
	Issued    time.Time          `json:"issued"`
	NotAfter  time.Time          `json:"not_after"`
	Events    []TraceEvent       `json:"events,omitempty"`
	Calls     uint64             `json:"calls"` // accepted and refused, also below it; 0 above the token that was asked for
	Refused   uint64             `json:"refused"`
	Last      *Use               `json:"last,omitempty"`
}

// TraceEvent is an audit record about a token, such as an approval, a discharge or a revocation.
type TraceEvent struct {
	Time   time.Time `json:"time"`
	Record int64     `json:"record"` // its number in the audit log
	Action string    `json:"action"`
	By     string    `json:"by"`
	Detail string    `json:"detail,omitempty"`
}
