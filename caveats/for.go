package caveats

import (
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// The audience and the action of the one call that accepts a for condition.
const (
	exchangeAudience = "writ"
	exchangeAction   = "exchange"
)

// checkFor judges "AUDIENCE CONDITION". It holds only where the authority exchanges a grant.
// The authority then copies the condition into the tokens of that audience.
func checkFor(cl *verify.Clearance, c verify.Caveat, w *words) error {
	if c.Discharge || !parseFor(w) {
		return unknown(c)
	}
	if string(cl.Identity().Audience) != exchangeAudience || cl.Request().Action != exchangeAction {
		return refuse(c, capability.CodeActionDenied, "this condition belongs in a grant, and a grant only gets tokens")
	}
	return nil
}

// parseFor reads the audience, and checks the condition that is then left in w.rest.
func parseFor(w *words) bool {
	if !parseAudience(w) {
		return false
	}
	switch kind, inner := read(w.rest); kind {
	case kindFor, kindHolder, kindRequest, kindBranch, kindBound, kindDeclare, kindAgent, kindUnapproved:
		return false
	default:
		return readable(kind, &inner)
	}
}

// parseAudience reads the word after for. More words must follow.
func parseAudience(w *words) bool {
	x, ok := w.next()
	return ok && w.more && !x.quoted && ValidName(view(x.text)) && string(x.text) != exchangeAudience
}

// forFault describes the mistake in a for condition.
func forFault(w *words) string {
	if !parseAudience(w) {
		return "for names an audience other than writ, and then a condition"
	}
	if kind, _ := read(w.rest); kind != kindFor {
		if err := Validate(string(w.rest)); err != nil {
			return err.Error()
		}
	}
	return "agent, for, holder, request and branch cannot follow for"
}
