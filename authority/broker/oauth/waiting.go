package oauth

import (
	"net/http"
	"net/url"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approve"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/trust"
)

var waitingPage = page.New(`<p>The policy demands an approval. Keep this page open: it goes on by itself.</p>
<ul class="choices">{{range .}}<li>{{if eq .Group "self"}}<a href="{{.URL}}" target="_blank">Confirm with a new sign-in</a>
{{else}}{{.Have}} of {{.Need}} approvers in <code>{{visible .Group}}</code> have agreed. Their link: <code>{{.URL}}</code>{{end}}</li>{{end}}</ul>`)

// waiting is a request that the person has allowed, and that approvers have yet to decide.
type waiting struct {
	Request *request
	Subject string
}

// askApprovers grants a request, after the approvals that the policy demands. An OAuth client
// cannot ask for them later. writ run can, so writ login does not wait.
func (s *server) askApprovers(w http.ResponseWriter, r *http.Request, q *request, session *broker.Session, p *trust.Preview) (err error) {
	if q.Client != loginClient {
		purpose := q.admission(r, q.Client, session.ID).Purpose
		if q.Approvals, err = s.Authority.Approvals().AskAtConsent(r.Context(), session.Call.Approver(), p, purpose); err != nil {
			return s.finish(w, r, q, "", err)
		}
	}
	if len(q.Approvals) == 0 {
		return s.grant(w, r, q, session)
	}
	sealed, err := s.Seal("waiting", &waiting{q, session.Person.Subject}, 2*consentLife)
	if err == nil {
		http.Redirect(w, r, "/oauth/waiting?"+url.Values{"request": {sealed}}.Encode(), http.StatusSeeOther)
	}
	return err
}

// wait shows the state of the approvals, until all are decided.
func (s *server) wait(w http.ResponseWriter, r *http.Request) error {
	var of waiting
	if err := s.Open("waiting", r.Form.Get("request"), &of); err != nil {
		return err
	}
	session, err := s.Require(w, r, broker.Need{})
	if session == nil {
		return err
	}
	if session.Person.Subject != of.Subject { // a confirmation begins a new session
		return errOtherBrowser
	}
	var pending []*api.ApprovalStatus
	for _, id := range of.Request.Approvals {
		status, err := s.Authority.Approvals().Await(r.Context(), id, 0)
		if err != nil {
			return err
		}
		if status.Status == api.ApprovalPending {
			pending = append(pending, status)
		} else if err := approve.Outcome(status); err != nil {
			return s.finish(w, r, of.Request, "", err)
		}
	}
	if len(pending) == 0 {
		return s.grant(w, r, of.Request, session)
	}
	return waitingPage.Render(w, page.View{Title: "Waiting for approval", Person: session.Name(), Refresh: 4, Data: pending})
}
