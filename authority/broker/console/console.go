// Package console has the pages on which operators watch and stop agents.
//
// The pages get all their data from the API, with the operator's own credential. So they show and
// do nothing that the API refuses. [Mount] serves them on a node, after a sign-in. [Relay] serves
// them on the operator's machine.
package console

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/capability"
)

// API calls the authority as one operator. Without a body, it sends a GET and returns the JSON of
// the answer. With a body, it sends a POST. A refusal is an *api.Error.
type API func(ctx context.Context, path string, query url.Values, body any) ([]byte, error)

const home = "/console"

var routes = map[string]func(*visit) error{
	"GET /console":             (*visit).overview,
	"GET /console/agent":       (*visit).agent,
	"GET /console/tokens":      (*visit).tokens,
	"GET /console/tokens/{id}": (*visit).token,
	"GET /console/alerts":      (*visit).alerts,
	"POST /console/alerts":     (*visit).goOn,
	"GET /console/revoke":      (*visit).preview,
	"POST /console/revoke":     (*visit).revoke,
	"GET /console/search":      (*visit).search,
	"GET /console/cluster":     (*visit).cluster,
}

// visit is one authenticated request, with a parsed form.
type visit struct {
	w            http.ResponseWriter
	r            *http.Request
	api          API
	now          time.Time
	person, role string // empty at a relay
}

// serve runs a page, and shows its refusal.
func (v *visit) serve(handle func(*visit) error) error {
	err := handle(v)
	if e, ok := errors.AsType[*api.Error](err); ok {
		return v.render(view{Page: "refusal", Title: "This did not work", Status: broker.Status(e), Data: e})
	}
	return err
}

// part is the answer to one call. A page shows its other parts if one is refused.
type part[T any] struct {
	Got T
	Err *api.Error
}

// get calls the API. pairs are the names and values of the query.
func get[T any](v *visit, path string, pairs ...string) *part[T] {
	p := new(part[T])
	answer, err := v.api(v.r.Context(), path, query(pairs...), nil)
	if err == nil {
		err = json.Unmarshal(answer, &p.Got)
	}
	if err != nil {
		p.Err = refusal(err)
	}
	return p
}

func (v *visit) post(path string, body any) error {
	if _, err := v.api(v.r.Context(), path, nil, body); err != nil {
		return refusal(err)
	}
	return nil
}

func refusal(err error) *api.Error {
	e, _ := errors.AsType[*api.Error](err)
	return cmp.Or(e, &api.Error{Code: capability.CodeUnavailable, Detail: err.Error(), Hint: "writ doctor looks for the cause"})
}

func invalid(detail string) error { return &api.Error{Code: api.CodeInvalid, Detail: detail} }

// query leaves out the names with an empty value.
func query(pairs ...string) url.Values {
	q := url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			q.Set(pairs[i], pairs[i+1])
		}
	}
	return q
}

// link returns the address of a page.
func link(page string, pairs ...string) string {
	return (&url.URL{Path: home + page, RawQuery: query(pairs...).Encode()}).String()
}

// fields returns these fields of the request, as pairs of name and value.
func (v *visit) fields(names ...string) (pairs []string) {
	for _, name := range names {
		pairs = append(pairs, name, v.r.Form.Get(name))
	}
	return pairs
}

// next returns the address of this page with one field changed, or "" if value is empty or 0.
func (v *visit) next(name, value string) string {
	if value == "" || value == "0" {
		return ""
	}
	q := v.r.URL.Query()
	q.Set(name, value)
	return v.r.URL.EscapedPath() + "?" + q.Encode()
}
