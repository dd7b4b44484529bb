package caveats

import "github.com/writ-dev/writ/capability/verify"

// checkUnapproved judges the condition of a placeholder: the discharge that stands in a token
// set until people have approved a call.
func checkUnapproved(cl *verify.Clearance, c verify.Caveat, w *words) error {
	req := cl.Request()
	named, ok := parseUnapproved(w, req)
	if !ok || !c.Discharge {
		return unknown(c)
	}
	if named && !req.AnyCall && !req.AnyArguments {
		cl.NeedApproval(c)
	}
	return nil
}

// parseUnapproved reads "{ when action|resource NAME } GROUP", and reports whether every when
// names the call.
func parseUnapproved(w *words, req *verify.Request) (named, ok bool) {
	for named = true; ; {
		x, ok := w.next()
		if !ok || x.quoted {
			return false, false
		}
		if string(x.text) != "when" {
			return named, w.done() && ValidName(view(x.text))
		}
		applies, ok := isNamed(w, req)
		if !ok {
			return false, false
		}
		named = named && applies
	}
}

func describeUnapproved(w *words) string {
	x, _ := w.next()
	switch string(x.text) {
	case "self":
		return "only after the token's person has confirmed"
	case "when":
		by, _ := w.next()
		name, _ := w.next()
		return "for the " + string(by.text) + " " + printable(string(name.value())) + ": " + describeUnapproved(w)
	}
	return "only after the approvers " + printable(string(x.text)) + " have agreed"
}
