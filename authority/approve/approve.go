// Package approve asks people for the approvals that a token needs, and waits for their answer.
//
// A grant.Run does this by itself. The holder of a single token calls [Get] after a refusal with
// the code approval_required, and repeats the call with the token that it returns. The client
// needs no credential: the token is the authorization.
package approve

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
)

// The codes of requests that ended without an approval. If nobody can decide a request, the
// code is api.CodeNotRequestable.
const (
	CodeDenied    api.Code = "approval_denied"
	CodeExpired   api.Code = "approval_expired"
	CodeCancelled api.Code = "approval_cancelled"
	CodeFailed    api.Code = "approval_failed"
)

// Get returns the token with the discharges for a call or a task. It calls waiting, which may be
// nil, for each request that people have yet to decide. Errors: those of Wait.
func Get(ctx context.Context, c *client.Client, r api.ApprovalRequest, waiting func(api.ApprovalStatus)) (string, error) {
	for {
		got, err := Ask(ctx, c, r)
		if err != nil {
			return "", err
		}
		if got.Token != "" {
			return got.Token, nil
		}
		if err := Wait(ctx, c, got.Approvals, waiting); err != nil {
			return "", err
		}
	}
}

// Ask makes the requests, or finds those that exist. If all are approved, it uses them, and the
// answer has the token. Errors: those of client.Do.
func Ask(ctx context.Context, c *client.Client, r api.ApprovalRequest) (*api.ApprovalResponse, error) {
	return client.Do[api.ApprovalResponse](ctx, c, client.Call{Method: http.MethodPost, Path: "/v1/approvals", Body: r, Anonymous: true})
}

// Wait returns nil when all requests are approved, and an error as soon as one has ended
// otherwise. It updates the list. Errors: *api.Error with a code of this package, and those of
// client.Do.
func Wait(ctx context.Context, c *client.Client, all []api.ApprovalStatus, waiting func(api.ApprovalStatus)) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error)
	for i, s := range all {
		if s.Status == api.ApprovalPending && waiting != nil {
			waiting(s)
		}
		go func() { results <- await(ctx, c, &all[i]) }()
	}
	for range all {
		if e := <-results; err == nil && e != nil {
			err = e
			cancel()
		}
	}
	return err
}

const (
	pollLimit = 40 * time.Second // for a call that the authority holds for 30 s
	pollPause = 2 * time.Second  // between the beginnings of two calls
	maxOutage = 5 * time.Minute  // of the authority
)

func await(ctx context.Context, c *client.Client, s *api.ApprovalStatus) error {
	heard := time.Now()
	for next := time.After(0); s.Status == api.ApprovalPending; {
		select {
		case <-next:
		case <-ctx.Done():
			return ctx.Err()
		}
		next = time.After(pollPause)
		switch got, err := poll(ctx, c, s.ID.String()); {
		case err == nil:
			*s, heard = *got, time.Now()
		case errors.Is(err, api.CodeNotFound): // it went with its task, or with a restore
			s.Status = api.ApprovalCancelled
		case time.Since(heard) > maxOutage:
			return err
		}
	}
	return Outcome(s)
}

// Outcome returns nil for an approved request, and the error for one that has ended otherwise.
func Outcome(s *api.ApprovalStatus) error {
	e := &api.Error{Status: http.StatusForbidden}
	switch s.Status {
	case api.ApprovalApproved:
		return nil
	case api.ApprovalDenied:
		e.Code, e.Detail = CodeDenied, "a person denied the request"
	case api.ApprovalExpired:
		e.Code, e.Detail, e.Hint = CodeExpired, "nobody decided in time on the request", "ask again when an approver is there"
	case api.ApprovalCancelled:
		e.Code, e.Detail = CodeCancelled, "a revocation ended the request"
	default:
		e.Code, e.Detail, e.Hint = CodeFailed, "a change of its approvers ended the request", "ask again"
	}
	e.Detail += " " + s.ID.String()
	return e
}

// poll waits at one node. If that fails, it asks any node without waiting.
func poll(ctx context.Context, c *client.Client, id string) (*api.ApprovalStatus, error) {
	call := client.Call{Method: http.MethodGet, Path: "/v1/approvals/" + id + "/status", Query: url.Values{"wait": {"30"}}, Anonymous: true}
	held, cancel := context.WithTimeout(ctx, pollLimit)
	defer cancel()
	var body bytes.Buffer
	if s := new(api.ApprovalStatus); c.Download(held, call, &body) == nil && api.Decode(body.Bytes(), s) == nil {
		return s, nil
	}
	call.Query = nil
	return client.Do[api.ApprovalStatus](ctx, c, call)
}
