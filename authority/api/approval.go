package api

import (
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

// Codes of requests for approval.
const (
	CodeNotRequestable Code = "not_requestable" // nobody can decide the request
	CodeInvalidBinding Code = "invalid_binding" // the binding is forged, expired, or about another token
	CodeNotApprover    Code = "not_approver"    // the caller may not decide this request
)

// The statuses of a request for approval.
const (
	ApprovalPending   = "pending"
	ApprovalApproved  = "approved"
	ApprovalDenied    = "denied"
	ApprovalExpired   = "expired"   // nobody decided in time
	ApprovalCancelled = "cancelled" // it was revoked, or its task was
	ApprovalFailed    = "failed"    // its approvers changed, or one of them was revoked
)

// ApprovalRequest asks for the approvals that a call or a task needs, or collects them.
type ApprovalRequest struct {
	Token   string `json:"token"`             // the token as the service saw it, or a grant
	Binding string `json:"binding,omitempty"` // the Writ-Approval field of the refusal; empty: ask for the whole task
	Reason  string `json:"reason,omitempty"`  // the agent's own words; at most 500 bytes
}

// ApprovalResponse has one entry for each group that must agree.
type ApprovalResponse struct {
	Approvals []ApprovalStatus `json:"approvals"`
	Token     string           `json:"token,omitempty"` // with its discharges, once all groups have agreed
}

// ApprovalStatus is the part of a request that its holder sees.
type ApprovalStatus struct {
	ID      capability.TokenID `json:"id"`
	Status  string             `json:"status"`
	Group   string             `json:"group"`
	Have    int                `json:"have"` // approvers that have agreed
	Need    int                `json:"need"`
	Task    bool               `json:"task,omitempty"`  // approved for the whole task
	Calls   int                `json:"calls,omitempty"` // approved for this number of calls
	Expires time.Time          `json:"expires"`         // of the request, and then of the decision
	URL     string             `json:"url,omitempty"`   // of the page for approvers
}

// ApprovalDetails describes a request for its approvers.
type ApprovalDetails struct {
	Token       capability.TokenID `json:"token"`
	Subject     string             `json:"subject"`
	Owner       string             `json:"owner"`
	Agents      []string           `json:"agents,omitempty"`
	Audiences   []string           `json:"audiences"`
	Purpose     string             `json:"purpose"`
	Condition   string             `json:"condition"`            // the caveat that demands the approval
	Conditions  []string           `json:"conditions,omitempty"` // the limits of an approved task
	TaskEnds    time.Time          `json:"task_ends"`
	Call        *approval.Call     `json:"call,omitempty"` // in the service's words; none for a task
	AgentReason string             `json:"agent_reason,omitempty"`
}

// ApprovalInfo is a request as approvers and auditors see it.
type ApprovalInfo struct {
	ApprovalStatus
	ApprovalDetails
	Used      int          `json:"used,omitempty"` // calls
	DecidedBy []string     `json:"decided_by,omitempty"`
	Budgets   []BudgetInfo `json:"budgets,omitempty"`
}

// ApprovalList is one page of requests, oldest first.
type ApprovalList struct {
	Approvals []ApprovalInfo `json:"approvals"`
	Next      string         `json:"next,omitempty"`
}

// ApprovalDecision is one approver's answer.
type ApprovalDecision struct {
	Approve bool `json:"approve"`
	// Calls above 1 also approves further calls with the same actions and resources, whatever
	// their arguments. At most 100.
	Calls      int    `json:"calls,omitempty"`
	Task       bool   `json:"task,omitempty"`       // approve all calls until the task ends
	Incomplete bool   `json:"incomplete,omitempty"` // the approver knows that a part of the call is not shown
	Note       string `json:"note,omitempty"`       // only for the audit log
}

// ApprovalRevocation ends a request or an approval.
type ApprovalRevocation struct {
	Note string `json:"note,omitempty"` // only for the audit log
}

// ApprovalClaim says that a process of a service is about to serve an approved call.
type ApprovalClaim struct {
	Audience string `json:"audience"`
	Call     int    `json:"call"`  // the number in the discharge, from 1
	Nonce    string `json:"nonce"` // random; a retry has the same
}

// BindingRequest asks the authority to sign a binding for a service without keys.
type BindingRequest struct {
	Audience   string `json:"audience"`
	Epoch      uint32 `json:"epoch"`
	Generation uint32 `json:"generation"`
	Binding    []byte `json:"binding"`
}

// BindingResponse has the binding's MAC.
type BindingResponse struct {
	MAC []byte `json:"mac"`
}
