package propose

import (
	"fmt"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// payment is a set of ways to pay for a change.
type payment uint8

const (
	byAllowance payment = 1 << iota // Change.Payer has paid
	byNode                          // the code that proposes it has a bound of its own
	byOperator                      // under the name of a credential whose permission has cleared
	byService                       // the same, for a service's credential

	byAdmin = byNode | byOperator // a node is its own operator in "writ local"
)

// payments has a row for each kind of command. The proposer refuses all other ways to pay, and all
// other kinds. docs/design/limits.md has the bound of each row.
var payments = map[state.Kind]payment{
	state.KindIssue:    byAllowance | byAdmin | byService,
	state.KindExchange: byAllowance,
	state.KindRevoke:   byAllowance | byAdmin,
	state.KindLease:    byAllowance,

	state.KindAskApproval:    byAllowance,
	state.KindDecideApproval: byAllowance,
	state.KindUseApprovals:   byAllowance,
	state.KindRevokeApproval: byAllowance | byAdmin,

	state.KindJoinService:   byService,
	state.KindTakeTurn:      byService,
	state.KindAddPoolMember: byService,
	state.KindReturn:        byService | byAdmin,
	state.KindClaimApproval: byService | byAdmin,
	state.KindPutSecret:     byService | byAdmin,

	state.KindAddEpoch:          byAdmin,
	state.KindRekey:             byAdmin,
	state.KindAddService:        byAdmin,
	state.KindRemoveService:     byAdmin,
	state.KindSetKey:            byAdmin,
	state.KindSetMember:         byAdmin,
	state.KindRemoveMember:      byAdmin,
	state.KindAddJoinToken:      byAdmin,
	state.KindRemoveCompromised: byAdmin,
	state.KindReseal:            byAdmin,
	state.KindLead:              byAdmin,
	state.KindSetPolicy:         byAdmin,
	state.KindSetRoots:          byAdmin,
	state.KindForgetDevice:      byAdmin,
	state.KindRemoveSecret:      byAdmin,
	state.KindRemovePoolMember:  byAdmin,
	state.KindForgetUses:        byAdmin,
	state.KindPushPolicy:        byAdmin,
	state.KindSetTrust:          byAdmin,
	state.KindPutAgent:          byAdmin,
	state.KindDisableAgent:      byAdmin,
	state.KindSetWatch:          byAdmin,
	state.KindResume:            byAdmin,

	state.KindExpire:         byNode,
	state.KindCheckHash:      byNode,
	state.KindReach:          byNode,
	state.KindJoinMember:     byNode,
	state.KindRaiseVersion:   byNode,
	state.KindRekeyMember:    byNode,
	state.KindAttest:         byNode,
	state.KindAttestFailed:   byNode,
	state.KindAttachApproval: byNode,
	state.KindMoveCursor:     byNode,
	state.KindSignal:         byNode,
	state.KindFind:           byNode,

	state.KindInit:   0, // a node writes these two before it has a proposer
	state.KindRevive: 0,
}

// paymentOf returns the way in which a change is paid, or 0.
func (p *Proposer) paymentOf(c *Change) payment {
	switch actor := &c.Header.Actor; {
	case c.Payer != capability.TokenID{}:
		return byAllowance
	case actor.Name == state.SystemActor:
		return byNode
	case strings.HasPrefix(actor.Name, state.ServicePrefix):
		return byService
	case actor.Name == state.RootSubject, actor.Audience == api.AdminAudience && !p.cfg.State.OnlyHolds(actor.Token):
		return byOperator
	}
	return 0
}

// checkPaid refuses a change that nobody pays for. Only a mistake in the authority causes one.
func (p *Proposer) checkPaid(c *Change) error {
	if payments[c.Header.Kind]&p.paymentOf(c) == 0 {
		return &api.Error{Code: api.CodeUnauthorized, Detail: fmt.Sprintf("this caller has no allowance for changes of kind %d; nothing was done", c.Header.Kind)}
	}
	return nil
}
