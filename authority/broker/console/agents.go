package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

const fewRows = 10 // in a section that has a page of its own

func (v *visit) lastHour(pairs ...string) *part[api.UseList] {
	return get[api.UseList](v, "/v1/uses", append(pairs, "since", fmt.Sprint(v.now.Add(-time.Hour).UnixMilli()))...)
}

func (v *visit) tree(pairs ...string) *part[api.TokenTree] {
	p := get[api.TokenTree](v, "/v1/tokens/tree", append(pairs, v.fields("cursor")...)...)
	p.Got.Next = v.next("cursor", p.Got.Next)
	return p
}

func (v *visit) overview() error {
	tree := v.tree()
	approvals := get[api.ApprovalList](v, "/v1/approvals", "at_once", "true", "cursor", v.r.Form.Get("approvals"))
	d := data{
		"Tree": tree, "Approvals": approvals, "MoreApprovals": v.next("approvals", approvals.Got.Next),
		"Alerts": v.openAlerts("", ""), "Refusals": v.refusals(),
	}
	return v.render(view{Page: "overview", Title: "Overview", Live: true, Data: d})
}

// refusals returns the newest refused calls of the last hour.
func (v *visit) refusals(pairs ...string) *timeline {
	t := &timeline{Name: "Refused calls", Empty: "No call was refused in the last hour."}
	pairs = append(pairs, "refused", "true")
	if t.addCalls(v.lastHour(append(pairs, "limit", fmt.Sprint(fewRows))...)) != "" {
		t.MoreCalls = link("/search", append(pairs, "in", "calls")...)
	}
	return t
}

// agent shows one agent of a subject, all agents of a subject, or an agent for all subjects.
func (v *visit) agent() error {
	subject, agent, both := v.r.Form.Get("subject"), v.r.Form.Get("agent"), slices.Clip(v.fields("subject", "agent"))
	title := cmp.Or(subject, agent)
	if title == "" {
		return invalid("name a subject or an agent")
	}
	t := v.timeline(fmt.Sprintf("%q", title), both...) // a name is ASCII, so this is its JSON
	if subject != "" && agent != "" {
		title = agent + " for " + subject
		t.Events = slices.DeleteFunc(t.Events, func(e event) bool { return e.Record != nil && cmp.Or(append(e.Record.Act, agent)...) != agent })
	}
	d := data{"Subject": subject, "Tree": v.tree(both...), "Alerts": v.openAlerts(subject, agent), "Refusals": v.refusals(both...), "Timeline": t}
	d["Registered"] = v.registered(agent)
	return v.render(view{Page: "agent", Title: title, Live: true, Data: d})
}

// registered returns nil if there is no such agent, or if the operator may not read it.
func (v *visit) registered(name string) *api.RegisteredAgent {
	if !trust.ValidName(name) {
		return nil
	}
	return get[*api.RegisteredAgent](v, "/v1/agents/"+name).Got
}

// tokens lists the tokens of one line, or the children of a token.
func (v *visit) tokens() error {
	if v.r.Form.Get("like")+v.r.Form.Get("parent") == "" {
		return invalid("name a token")
	}
	return v.render(view{Page: "tree", Title: "Live tokens", Data: v.tree(v.fields("like", "parent")...)})
}

const (
	maxAncestors = 32
	maxSteps     = 200 // of a history
)

// token shows the path to a token. The registry answers at once. The history reads the audit log,
// which can take seconds.
func (v *visit) token() error {
	id, err := capability.ParseTokenID(v.r.PathValue("id"))
	if err != nil {
		return invalid("a token id is a UUID in lower case")
	}
	p := get[api.TokenInfo](v, "/v1/tokens/"+id.String())
	if p.Err != nil && p.Err.Code == api.CodeNotFound || v.r.Form.Has("history") {
		return v.history(id)
	} else if p.Err != nil {
		return p.Err
	}
	t, path := p.Got, []api.TokenInfo{p.Got}
	for path[0].Parent != nil && len(path) < maxAncestors {
		if p = get[api.TokenInfo](v, "/v1/tokens/"+path[0].Parent.String()); p.Err != nil {
			break
		}
		path = slices.Insert(path, 0, p.Got)
	}
	var words, devices []string
	for _, c := range t.Caveats {
		if words = append(words, describe(c)); strings.HasPrefix(c, "device ") {
			devices = append(devices, strings.Fields(c)[1:]...)
		}
	}
	line := v.timeline(id.String(), "token", id.String())
	var branches []capability.BranchID
	for _, e := range line.Events {
		if u := e.Use; u != nil && u.Token == id && u.Branch != t.Branch && u.Branch != (capability.BranchID{}) && !slices.Contains(branches, u.Branch) {
			branches = append(branches, u.Branch)
		}
	}
	kind := kindOf(t)
	return v.render(view{Page: "token", Title: strings.ToUpper(kind[:1]) + kind[1:] + " " + short(id), Live: true, Data: data{
		"Token": t, "Ended": !t.NotAfter.After(v.now), "Path": path, "Above": p.Err, "Words": words, "Devices": devices, "Branches": branches,
		"Tree": v.tree("parent", id.String()), "Timeline": line,
	}})
}

func (v *visit) history(id capability.TokenID) error {
	p := get[api.Trace](v, "/v1/tokens/"+id.String()+"/trace")
	if p.Err != nil {
		return p.Err
	}
	if more := len(p.Got.Steps) - maxSteps; more > 0 {
		p.Got.Steps, p.Got.Gaps = p.Got.Steps[:maxSteps], append(p.Got.Gaps, "writ trace shows "+count(more, "more token"))
	}
	return v.render(view{Page: "history", Title: "History of " + short(id), Data: data{"ID": id, "Trace": p.Got}})
}
