package policy

import (
	"embed"
	"io/fs"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
)

// builtIn has the built-in policies in Rego, as a start for an operator's own. Nodes run BuiltIn
// instead, which needs no second program. A test in clients compares the two.
//
//go:embed builtin
var builtIn embed.FS

// BuiltInFiles returns the name of a built-in policy, and the policy in Rego.
func BuiltInFiles(lax bool) (name string, files []api.PolicyFile, err error) {
	if name = "strict"; lax {
		name = "lax"
	}
	dir, err := fs.Sub(builtIn, "builtin/"+name)
	if err == nil {
		files, err = Read(dir)
	}
	return name, files, err
}

// BuiltIn decides like builtin/strict/writ.rego, or allows everything if lax is set.
func BuiltIn(in *Input, lax bool) Decision {
	d := Decision{Allow: true}
	if lax || in.Kind == KindDischarge {
		return d
	}
	r, flow := &in.Request, in.Origin.Flow
	consented := in.Person.Subject != "" && slices.Contains([]string{FlowLogin, FlowDevice, FlowCode}, flow)
	switch {
	case !slices.ContainsFunc(r.Actions, func(a string) bool { return a != "read" && a != "list" }):
	case in.Workload.Subject != "":
	case consented:
	case flow == FlowAPI && in.Person.Subject != "" && in.Agent.Name == "":
	case slices.ContainsFunc(r.Require, func(c string) bool { return strings.HasPrefix(c, "attested ") || strings.HasPrefix(c, "approved ") }):
	case in.narrows():
	case flow == FlowAPI && in.Kind == KindIssue && r.Audience == api.AdminAudience:
	default:
		return Decision{Reason: "More than reading needs attestation, a workload identity or a person's approval. Ask for the action read only, or sign in."}
	}
	if r.Audience != api.AdminAudience {
		d.TTLSeconds = 900
	} else if consented {
		d.TTLSeconds = 86400
	}
	if in.Evidence.Holder != "" {
		d.Require = []string{RequireHolder}
	}
	return d
}
