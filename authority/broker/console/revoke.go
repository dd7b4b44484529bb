package console

import (
	"cmp"
	"net/url"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability/revocation"
)

// target is the object of a revocation. The preview and the change read it from the same fields.
type target struct {
	Kind   string // token, branch, subject, device or agent
	Name   string
	Token  string // of a branch
	revoke revocation.Revocation
}

func readTarget(form url.Values) (t target, err error) {
	t.Kind, t.Name = form.Get("kind"), strings.TrimSpace(form.Get("name"))
	r := &t.revoke
	switch r.Kind = revocation.Kind(t.Kind); r.Kind {
	case revocation.Token:
		err = r.Token.UnmarshalText([]byte(t.Name))
	case revocation.Branch:
		t.Token = strings.TrimSpace(form.Get("token"))
		err = cmp.Or(r.Token.UnmarshalText([]byte(t.Token)), r.Branch.UnmarshalText([]byte(t.Name)))
	case revocation.Subject:
		r.Subject = t.Name
	case revocation.Device:
		r.Device = t.Name
	case "agent":
		if trust.ValidName(t.Name) {
			return t, nil
		}
		return t, invalid("agent: " + trust.NameRule)
	default:
		return t, invalid("choose a token, a branch, a subject, a device or an agent")
	}
	if err != nil || r.Validate() != nil {
		return t, invalid("this does not name a " + t.Kind)
	}
	return t, nil
}

func (v *visit) preview() error {
	if !v.r.Form.Has("kind") {
		return v.render(view{Page: "choose", Title: "Revoke"})
	}
	t, err := readTarget(v.r.Form)
	if err != nil {
		return err
	}
	d := data{"Target": t, "Impact": get[api.Impact](v, "/v1/revocations/preview", "token", t.Token, t.Kind, t.Name)}
	noun := t.Kind
	if t.Kind == "token" || t.Kind == "branch" {
		info := get[*api.TokenInfo](v, "/v1/tokens/"+t.revoke.Token.String()).Got
		if d["Token"] = info; info != nil && t.Kind == "token" {
			noun = kindOf(*info)
		}
	}
	return v.render(view{Page: "preview", Title: "Stop this " + noun + "?", Data: d})
}

func (v *visit) revoke() error {
	t, err := readTarget(v.r.PostForm)
	if err != nil {
		return err
	}
	if t.revoke.Reason = v.r.PostForm.Get("reason"); t.Kind == "agent" {
		err = v.post("/v1/agents/"+t.Name+"/disable", api.DisableAgentRequest{Reason: t.revoke.Reason})
	} else {
		err = v.post("/v1/revocations", t.revoke)
	}
	if err != nil {
		return err
	}
	// No redirect: a link could then show this page although nothing was revoked.
	return v.render(view{Page: "revoked", Title: "The " + t.Kind + " is stopped", Data: t})
}
