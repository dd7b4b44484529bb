package oauth

import (
	_ "embed"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/broker/page"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
)

const consentLife = 10 * time.Minute

//go:embed consent.html
var consentHTML string

var consentPage = page.New(consentHTML)

// question is the content of a consent page. It comes back sealed, with the person's answer.
type question struct {
	Request *request
	Shown   *trust.Preview
	Session capability.TokenID // only this browser can answer
	Again   string             // path and query that show the page again
}

// show asks the person about a request of a checked client.
func (s *server) show(w http.ResponseWriter, r *http.Request, q *request, session *broker.Session) (err error) {
	asked := &question{Request: q, Session: session.ID, Again: r.URL.RequestURI()}
	if asked.Shown, err = s.preview(r, q, session); err != nil {
		return s.refused(w, r, asked, session, nil, err)
	}
	return s.ask(w, asked, session, nil, "")
}

// preview is Authority.Preview. It also refuses a grant that the client could not use.
func (s *server) preview(r *http.Request, q *request, session *broker.Session) (*trust.Preview, error) {
	p, err := s.Authority.Preview(r.Context(), q.admission(r, q.Client, session.ID))
	switch {
	case err != nil || p.Operator:
	case len(policy.Actions(p.Conditions, p.Audiences)) == 0:
		err = refuse("invalid_scope", "your role and the policy allow none of the actions that the program asks for")
	case q.Client != loginClient && slices.ContainsFunc(p.Require, func(c string) bool { return strings.HasPrefix(c, "attested ") }):
		err = &api.Error{Code: api.CodePolicyDenied, Detail: "the policy demands an attested machine, which this program cannot show", Hint: "use writ login and writ mcp connect"}
	}
	return p, err
}

// refused continues after a refusal. A stronger sign-in may end it. So may fewer rights, since an
// MCP client asks for every action of its server. answer is the person's last form, or nil.
func (s *server) refused(w http.ResponseWriter, r *http.Request, q *question, session *broker.Session, answer url.Values, refusal error) error {
	if need, ok := broker.NeedOf(refusal); ok && !r.Form.Has("unmet") {
		if need.Return = q.Again; q.Request.Client == loginClient {
			need.Unmet = "&unmet" // a terminal waits, and must learn of the refusal
		}
		if met, err := s.Require(w, r, need); met == nil {
			return err
		}
	}
	if errors.Is(refusal, api.CodePolicyDenied) && q.Shown != nil && q.Request.Client != loginClient {
		return s.ask(w, q, session, answer, "The policy refuses this request. It may allow less. Its reason: "+reasonOf(refusal))
	}
	return s.finish(w, r, q.Request, "", refusal)
}

// consentView is the data of consent.html.
type consentView struct {
	*question
	choices
	Sealed, Problem, Receiver, Issuer string
	Login, Document, Local            bool
}

func (s *server) ask(w http.ResponseWriter, q *question, session *broker.Session, answer url.Values, problem string) (err error) {
	v := &consentView{
		question: q, choices: newChoices(q.Shown, answer), Problem: problem, Issuer: s.Issuer,
		Login: q.Request.Client == loginClient, Document: strings.HasPrefix(strings.ToLower(q.Request.Client), "https:"),
	}
	if v.Sealed, err = s.Seal("consent", q, consentLife); err != nil {
		return err
	}
	if u, err := parseURL(q.Request.Redirect); err == nil {
		v.Receiver, v.Local = receiver(u)
	}
	view := page.View{Title: "Let a program act for you?", Person: session.Name(), Data: v}
	if q.Shown.Operator {
		view.Title = "Sign in as an operator?"
	}
	if problem != "" {
		view.Status = http.StatusForbidden
	}
	return consentPage.Render(w, view)
}

var errOtherBrowser = &api.Error{Code: capability.CodeActionDenied, Detail: "the request belongs to another sign-in, and nothing was done", Hint: "begin again"}

// consent takes the person's answer.
func (s *server) consent(w http.ResponseWriter, r *http.Request) error {
	asked, answer := new(question), r.PostForm
	if err := s.Open("consent", answer.Get("request"), asked); err != nil {
		return err
	}
	session, err := s.Require(w, r, broker.Need{Return: asked.Again})
	switch {
	case session == nil:
		return err
	case session.ID != asked.Session:
		return errOtherBrowser
	case answer.Get("decision") != "allow":
		return s.finish(w, r, asked.Request, "", errDenied)
	}
	q, err := narrow(*asked.Request, asked.Shown, answer)
	if err != nil {
		return s.ask(w, asked, session, answer, "Nothing was done: "+err.Error()+".")
	}
	p, err := s.preview(r, q, session)
	if err != nil {
		return s.refused(w, r, asked, session, answer, err)
	}
	if slices.ContainsFunc(asked.Shown.Require, func(c string) bool { return !slices.Contains(p.Require, c) }) {
		asked.Shown.Require = p.Require
		return s.ask(w, asked, session, answer, "Nothing was done yet: with these limits, the policy demands fewer confirmations than the page showed. Read it again.")
	}
	return s.askApprovers(w, r, q, session, p)
}
