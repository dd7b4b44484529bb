// Package policy defines the question that a node asks its policy, and the answer. It has the
// two built-in policies, and runs all others in the program writ-policy. It does not link OPA.
//
// Start with Input and Decision. docs/policy.md describes both for the authors of policies.
package policy

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/internal/terms"
)

// The values of Input.Kind.
const (
	KindIssue     = "issue"
	KindExchange  = "exchange" // also a derive
	KindGrant     = "grant"    // also a run grant
	KindDischarge = "discharge"
)

// The values of Origin.Flow.
const (
	FlowAPI           = "api"      // a caller with a credential asks for a token or a grant
	FlowExchange      = "exchange" // POST /v1/exchange
	FlowDerive        = "derive"
	FlowLogin         = "login"  // writ login, with a browser on the same machine
	FlowDevice        = "device" // RFC 8628
	FlowCode          = "code"   // an OAuth client, after the consent page
	FlowRefresh       = "refresh"
	FlowTokenExchange = "token-exchange" // RFC 8693
	FlowJWTBearer     = "jwt-bearer"     // an ID-JAG
	FlowAttest        = "attest"
	FlowApproval      = "approval"
)

// Input is the document that a policy reads as input. It must never hold a secret, because each
// node keeps its last inputs in a file.
type Input struct {
	Kind     string   `json:"kind"`
	Now      int64    `json:"now"`    // Unix seconds
	Caller   string   `json:"caller"` // the subject of the caller's credential, if there is one
	Person   Person   `json:"person"`
	Agent    Agent    `json:"agent"`
	Client   string   `json:"client"` // the OAuth client
	Workload Workload `json:"workload"`
	Request  Request  `json:"request"`
	Origin   Origin   `json:"origin"`
	Evidence Evidence `json:"evidence"`

	// Share names the caller in the queue for writ-policy. Empty: the person, workload or Caller.
	Share string `json:"-"`
}

// Person is the signed-in person behind a request.
type Person struct {
	Subject  string   `json:"subject"`
	Role     string   `json:"role"`
	Groups   []string `json:"groups"`
	ACR      string   `json:"acr"`
	AMR      []string `json:"amr"`
	AuthTime int64    `json:"auth_time"` // Unix seconds
}

// Agent is the agent that acts.
type Agent struct {
	Name  string   `json:"name"`
	Owner string   `json:"owner"`
	Chain []string `json:"chain"` // Name, and the agents that act behind it
}

// Workload is a program that a trusted issuer has identified.
type Workload struct {
	Subject string         `json:"subject"`
	Claims  map[string]any `json:"claims"`
}

// Request describes the token, grant or discharge before the policy has narrowed it.
type Request struct {
	Audience   string   `json:"audience"`  // "writ" for a grant
	Audiences  []string `json:"audiences"` // of a grant's tokens
	Subject    string   `json:"subject"`
	TTLSeconds int64    `json:"ttl_seconds"`
	Actions    []string `json:"actions"` // see Actions
	Conditions []string `json:"conditions"`
	Require    []string `json:"require"`   // its third-party conditions that the authority discharges
	Discharge  string   `json:"discharge"` // the condition that is being discharged
}

// Origin describes how a request arrived. Host and Executable are the caller's own statement.
type Origin struct {
	Flow       string `json:"flow"`
	Address    string `json:"address"`
	Host       string `json:"host"`
	Executable string `json:"executable"`
}

// Evidence has the facts that the authority has verified.
type Evidence struct {
	Holder   string   `json:"holder"`   // the client's key, "jkt:…" or "x5t:…"
	Attested []string `json:"attested"` // names of attestation policies
	Approved []string `json:"approved"` // names of groups of approvers
}

// narrows reports whether the result is a part of a grant or a token that exists.
func (in *Input) narrows() bool {
	return slices.Contains([]string{FlowExchange, FlowRefresh, FlowDerive}, in.Origin.Flow)
}

// JSON returns the input as the policy reads it. An unknown value is empty, never missing or null.
func (in Input) JSON() ([]byte, error) {
	for _, list := range []*[]string{
		&in.Person.Groups, &in.Person.AMR, &in.Request.Audiences, &in.Request.Actions, &in.Request.Conditions,
		&in.Agent.Chain, &in.Request.Require, &in.Evidence.Attested, &in.Evidence.Approved,
	} {
		if *list == nil {
			*list = []string{}
		}
	}
	in.Workload.Claims = withoutSecrets(in.Workload.Claims).(map[string]any)
	return json.Marshal(&in)
}

// withoutSecrets copies claims, and empties those that look like credentials. For example, the
// distributed claims of OIDC carry an access token.
func withoutSecrets(value any) any {
	switch v := value.(type) {
	case map[string]any:
		out := make(map[string]any, len(v))
		for name, member := range v {
			if n := strings.ToLower(name); strings.HasSuffix(n, "token") || strings.HasSuffix(n, "secret") || strings.HasSuffix(n, "password") {
				member = ""
			}
			out[name] = withoutSecrets(member)
		}
		return out
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = withoutSecrets(v[i])
		}
		return out
	}
	return value
}

// Actions returns the sorted intersection of all action conditions, or ["*"] without any. For a
// grant, audiences are its audiences, and the result has each action that one of them allows.
func Actions(conditions, audiences []string) []string {
	prefixes := []string{"action "}
	if len(audiences) > 0 {
		prefixes = nil
		for _, a := range audiences {
			prefixes = append(prefixes, "for "+a+" action ")
		}
	}
	var all []string
	for _, prefix := range prefixes {
		var allowed []string
		limited := false
		for _, c := range conditions {
			rest, ok := strings.CutPrefix(c, prefix)
			if !ok {
				continue
			}
			// A verifier reads "push" as push. No valid name has a quote, a blank or an escape.
			named := strings.Fields(strings.ReplaceAll(rest, `"`, ""))
			if limited {
				named = slices.DeleteFunc(named, func(a string) bool { return !slices.Contains(allowed, a) })
			}
			allowed, limited = named, true
		}
		if !limited {
			return []string{"*"}
		}
		all = append(all, allowed...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Fit puts a policy's conditions into the form for a request. In a grant, a plain
// condition limits the tokens of each audience. "for AUDIENCE" limits only that audience.
func (r *Request) Fit(conditions []string) (out []string) {
	for _, c := range conditions {
		audience, inner, one := terms.Cut(c)
		if !one {
			inner = c
		}
		for _, granted := range r.Audiences {
			if !one || granted == audience {
				out = append(out, "for "+granted+" "+inner)
			}
		}
		if len(r.Audiences) == 0 && (!one || r.Audience == audience) {
			out = append(out, inner)
		}
	}
	return terms.Distinct(out)
}
