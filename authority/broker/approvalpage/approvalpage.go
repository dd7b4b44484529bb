// Package approvalpage serves the pages on which people decide requests for approval. Package
// approvals makes every check; these pages only show its answers.
package approvalpage

import (
	_ "embed"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

var (
	//go:embed request.html
	requestSource string
	requestPage   = page.New(requestSource)
	listPage      = page.New(`{{with .Requests}}<ul class="choices">{{range .}}
<li><a href="/approvals/{{.ID}}"><bdi>{{visible .Wish}}</bdi></a><span class="note"><bdi>{{visible .Owner}}</bdi> · {{.Standing}} · ends in {{.Left}}</span></li>
{{end}}</ul>{{else}}<p>Nothing waits for you.</p>{{end}}
{{with .Next}}<p><a href="/approvals?after={{.}}">Newer requests</a></p>{{end}}`)
)

type pages struct {
	*broker.Broker
	desk *approvals.Desk
}

// Mount adds the pages to a broker.
func Mount(b *broker.Broker) {
	p := &pages{b, b.Authority.Approvals()}
	b.Page("GET /approvals", p.list)
	b.Page("GET /approvals/{id}", p.about(p.show))
	b.Page("POST /approvals/{id}", p.about(p.answer))
}

// view is a request in words.
type view struct {
	*api.ApprovalInfo
	Wish, Standing, Left string
	Rule                 approval.Condition
	Body, Limits, Spent  []string
	Refusal              string // why this person cannot approve
}

func (p *pages) view(info *api.ApprovalInfo) *view {
	v := &view{
		ApprovalInfo: info, Wish: approvals.Wish(info), Standing: approvals.Standing(info.ApprovalStatus),
		Left: info.Expires.Sub(p.Authority.Now()).Round(time.Second).String(),
	}
	v.Rule, _ = approval.Parse(info.Condition)
	if info.Call != nil && info.Call.Body != "" {
		// Empty lines stay visible as codes, or an agent could push the rest off the screen.
		v.Body = strings.Split(strings.ReplaceAll(info.Call.Body, "\n\n", page.Visible("\n\n")), "\n")
	}
	for _, c := range info.Conditions {
		v.Limits = append(v.Limits, approvals.Limit(c))
	}
	for _, b := range info.Budgets {
		v.Spent = append(v.Spent, approvals.Spent(b))
	}
	return v
}

func (p *pages) list(w http.ResponseWriter, r *http.Request) error {
	s, err := p.Require(w, r, broker.Need{})
	if s == nil {
		return err
	}
	list, err := p.desk.List(s.Call.Approver(), false, r.Form.Get("after"))
	if err != nil {
		return err
	}
	var all []*view
	for i := range list.Approvals {
		all = append(all, p.view(&list.Approvals[i]))
	}
	return listPage.Render(w, page.View{Title: "Requests for approval", Person: s.Name(), Data: map[string]any{"Requests": all, "Next": list.Next}})
}

// about returns the handler of a page about one request. It sends the person to sign in, and
// again if serve finds the sign-in too old.
func (p *pages) about(serve func(http.ResponseWriter, *http.Request, *broker.Session, capability.TokenID) error) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		id, err := capability.ParseTokenID(r.PathValue("id"))
		if err != nil {
			return &api.Error{Code: api.CodeNotFound, Detail: "this is not the link of a request for approval"}
		}
		need := broker.Need{Return: "/approvals/" + id.String()}
		s, err := p.Require(w, r, need)
		if s == nil {
			return err
		}
		err = serve(w, r, s, id)
		if stale, ok := errors.AsType[*approvals.StaleSignIn](err); ok {
			need.After = stale.After.Unix()
			_, err = p.Require(w, r, need)
		}
		return err
	}
}

func (p *pages) show(w http.ResponseWriter, _ *http.Request, s *broker.Session, id capability.TokenID) error {
	info, err := p.desk.Show(s.Call.Approver(), id)
	if err != nil {
		return err
	}
	v, title := p.view(info), "Approve this call?"
	if info.Call == nil {
		title = "Approve this task?"
	}
	if err := p.desk.MayDecide(s.Call.Approver(), id); err != nil {
		e, ok := errors.AsType[*api.Error](err)
		if !ok || e.Code == api.CodeSignIn {
			return err
		}
		v.Refusal, title = e.Detail, strings.ToUpper(v.Standing[:1])+v.Standing[1:]
	}
	return requestPage.Render(w, page.View{Title: title, Person: s.Name(), Data: v})
}

func (p *pages) answer(w http.ResponseWriter, r *http.Request, s *broker.Session, id capability.TokenID) (err error) {
	f := r.PostForm
	d := &api.ApprovalDecision{Approve: f.Get("answer") == "approve", Task: f.Get("scope") == "task", Incomplete: f.Has("incomplete"), Note: f.Get("note")}
	if d.Approve && f.Get("scope") == "calls" {
		if d.Calls, err = strconv.Atoi(f.Get("calls")); err != nil || d.Calls < 1 {
			return &api.Error{Code: api.CodeInvalid, Detail: "the number of calls is missing"}
		}
	}
	switch f.Get("answer") {
	case "approve", "deny":
		_, err = p.desk.Decide(r.Context(), s.Call.Approver(), id, d)
	case "revoke":
		_, err = p.desk.Revoke(r.Context(), s.Call.Approver(), id, d.Note)
	default:
		err = &api.Error{Code: api.CodeInvalid, Detail: "the form has no answer"}
	}
	if err == nil {
		http.Redirect(w, r, "/approvals/"+id.String(), http.StatusSeeOther)
	}
	return err
}
