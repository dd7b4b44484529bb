package guard

import (
	"crypto/sha256"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/guard/internal/adapter"
	"github.com/writ-dev/writ/internal/approval"
)

// precheck checks one of several operations of a call. It only notes a missing approval, because
// approvers must see all operations. endpoint.judge then refuses the call.
func (e *endpoint) precheck(c *call, r *http.Request, cred verify.Credential, req verify.Request) error {
	_, err := e.settings.dryRun(r.Context(), e.verifier, cred, req)
	u, ok := errors.AsType[*verify.Unapproved](err)
	if !ok {
		return err
	}
	if before, ok := errors.AsType[*verify.Unapproved](c.unapproved); ok {
		u.Conditions = slices.Compact(slices.Sorted(slices.Values(append(u.Conditions, before.Conditions...))))
	}
	c.unapproved = err
	return nil
}

// readInstead implements routed.Call.Prepares.
func (e *endpoint) readInstead(c *call, r *http.Request, cred verify.Credential) {
	req := c.request
	if _, err := e.settings.dryRun(r.Context(), e.verifier, cred, req); !errors.Is(err, capability.CodeApprovalRequired) {
		return
	}
	req.Action = "read"
	if _, err := e.settings.dryRun(r.Context(), e.verifier, cred, req); err == nil {
		c.request.Action = req.Action
	}
}

// forApprovers returns the parts of the call that its meaning covers.
func (c *call) forApprovers(r *http.Request) *approval.Call {
	if c.routed != nil && c.routed.Upstream != nil {
		h := c.routed.Upstream.Forwarded(r.Header)
		withoutCredential(h)
		return &approval.Call{Operations: c.operations(), Headers: approval.AllHeaders(h)}
	}
	return &approval.Call{Operations: c.operations(), Headers: approval.Headers(r.Header)}
}

// offerApproval adds a binding to the refusal of a call that lacks only an approval. Without a
// binding, the holder can still ask for the approval of its whole task.
func (e *endpoint) offerApproval(c *call, r *http.Request, cred verify.Credential, refusal error) {
	u, ok := errors.AsType[*verify.Unapproved](refusal)
	if !ok || c.routed != nil && c.routed.BodyUnseen {
		return
	}
	text, err := e.binding(c, r, cred, u)
	if err != nil {
		if _, ok := e.settings.refusals[1].take(e.settings.now()); ok {
			e.settings.logger.WarnContext(r.Context(), "a call cannot be described for its approvers",
				"token", u.Token.ID.String(), "error", adapter.Printable(err.Error()))
		}
		return
	}
	c.writer.Header().Set(approval.Header, text)
}

func (e *endpoint) binding(c *call, r *http.Request, cred verify.Credential, u *verify.Unapproved) (string, error) {
	m, err := e.message(c, r, cred)
	if err != nil {
		return "", err
	}
	digest := caveats.RequestHash(m)
	b := approval.Binding{
		Token: u.Token.ID, Branch: u.Branch, Expires: e.settings.now().Add(approval.Lifetime).Unix(), Unapproved: u.Conditions, Digest: digest[:],
		Call: *c.forApprovers(r),
	}
	b.Meaning, b.Call.Service, b.Call.Request = b.Call.Meaning(), e.settings.service, m.Method+" "+m.Authority+m.Target
	if b.Call.Version, err = targetVersion(c.request.Context); err != nil {
		return "", err
	}
	if hasBody(r) {
		showBody(&b.Call, r)
	}
	encoded, err := b.Encode()
	if err != nil {
		return "", err
	}
	mac, err := u.Sign(r.Context(), encoded)
	return approval.Text(encoded, mac), err
}

// message returns the call's message. It reads the body if that was not done before.
func (e *endpoint) message(c *call, r *http.Request, cred verify.Credential) (*verify.Message, error) {
	if m := c.request.Message; m != nil {
		return m, nil
	}
	body, err := e.readBody(c, r, cred)
	if err != nil {
		return nil, err
	}
	replaceBody(r, body)
	return caveats.IncomingMessage(e.sent(r), sha256.Sum256(body))
}

// showBody copies the beginning of a buffered body, if it is text.
func showBody(to *approval.Call, r *http.Request) {
	head, _ := io.ReadAll(io.LimitReader(r.Body, approval.MaxBinding))
	text := strings.ToValidUTF8(string(head), "")
	if len(head)-len(text) < utf8.UTFMax { // the limit may have cut a character
		to.Body = text
	}
	to.BodySize, to.Incomplete = r.ContentLength, int64(len(to.Body)) != r.ContentLength
}

// targetVersion returns the version of the call's target as a value of a condition, or "".
func targetVersion(facts capability.Fields) (string, error) {
	if !slices.ContainsFunc(facts, func(f capability.Field) bool { return f.Name == approval.FactVersion }) {
		return "", nil
	}
	switch v, _ := facts.Get([]byte(approval.FactVersion)); v.Kind() {
	case capability.KindString:
		return caveats.Quote(v.Text())
	case capability.KindNumber:
		return v.Text(), nil
	}
	return "", errors.New("the fact version must be one string or one number")
}

func (c *call) operations() (all []approval.Operation) {
	add := func(action string, resource []string, arguments capability.Fields) {
		o := approval.Operation{Action: action, Resource: strings.Join(resource, "/")}
		for _, f := range arguments {
			if f.Value.Kind() != capability.KindOther {
				o.Arguments = append(o.Arguments, approval.Argument{Name: f.Name, Value: f.Value.Text()})
			}
		}
		all = append(all, o)
	}
	for _, other := range c.grant.each {
		add(other.Action, other.Resource, other.Arguments)
	}
	for _, p := range c.grant.cover {
		req := p.of(c.request)
		add(req.Action, req.Resource, nil)
	}
	add(c.request.Action, c.request.Resource, c.request.Arguments)
	return all
}
