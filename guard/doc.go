// Package guard puts capabilities in front of a service's handlers.
//
// A Guard is a router. Each pattern is registered with a Route, which gives the action,
// the resource and the arguments of a call. Build fails for a pattern without them, so
// no route is open by mistake:
//
//	r, err := replica.Open(ctx, replica.Config{Audience: "corp"})
//	g, err := guard.New(r.Verifier(), guard.Service("files"))
//	g.Handle("GET /files/{path...}", guard.Route{Action: "read", Resource: "files/{path...}"}, files)
//	h, err := g.Build()
//
// A handler behind the guard gets the Grant from FromContext. It names the caller, and
// forwards the credential:
//
//	grant := guard.FromContext(r.Context())
//	client, err := grant.Client(nil, "action read", "resource files/q3")
//
// # Ambiguous requests
//
// The handler must see the same call that the guard checked. The guard therefore
// refuses ambiguous requests with 400, before it looks at the token: targets that are
// not in origin form; encoded slashes, dot segments, empty segments and doubly encoded
// paths; a token in a query string; two Content-Type or Writ-Nonce headers. Where a
// route maps arguments, the guard also refuses unmapped and repeated parameters, and
// the handler gets a JSON body in the canonical form that was checked.
//
// The guard removes some headers from the request: those that override the method or
// the target, those with an underscore, which some frameworks take for a hyphen, and
// the credential itself. To forward a credential, use the Grant.
//
// # Credentials
//
// The token comes in one Authorization header (scheme Bearer, RFC 6750, or DPoP, RFC
// 9449: package pop). Its discharges come in the same text, or in Writ-Discharges
// headers. Each of these holds texts separated by single spaces, so that no line
// exceeds a proxy's limit. A token with a holder caveat is refused unless the guard has
// the option Possession.
//
// # Refusals
//
// The caller gets a problem document (RFC 9457) with the refusal's code and a random
// reference. The service's log has the explanation under the same reference:
//
//	401  no token (no code); malformed too_large unknown_key bad_signature
//	     revoked unregistered expired not_yet_valid holder_proof replayed
//	     discharge_required discharge_invalid
//	403  every other caveat, unknown_caveat, obligation, not_forwardable,
//	     budget_exhausted
//	429  rate_limited
//	503  stale_revocations unavailable
//	400  bad_request             the call is ambiguous or malformed
//	404  not_found               a Route's function returned ErrNotFound
//	413  request_too_large       the body is over its bound
//	415  unsupported_media_type  the route does not read this type of body
//
// With the option Explain, a caller whose token and proof are genuine also learns the
// action and the resource that the call needed, and the limits of its token.
//
// CodeOf reads the code from the answer of the next service, to which a token was
// forwarded. The code revoked is only a hint. Grant.ConfirmRevoked checks it against
// this service's own revocations:
//
//	resp, err := client.Do(r)
//	if guard.CodeOf(resp) == capability.CodeRevoked && grant.ConfirmRevoked(ctx, bound) {
//		// drop the token
//	}
//
// # The log
//
// Before the handler runs, the guard logs the call: subject, token, branch, action,
// resource, route and client ("capability used", level info). The record of a refusal
// ("capability refused") also has the code, the reference and the explanation. It names
// a token only if the token is genuine. The log never contains a credential. It
// contains arguments only for a caveat "log full". The guard writes up to 1000 refusals
// at once, then one each 100 ms. These records fulfil log caveats, so a checker behind
// the guard may be given caveats.Honor(caveats.LogLevels()...).
//
// # Use reports
//
// With the verifier of a replica, the guard reports accepted and refused calls to the
// authority. No call waits for that. See docs/activity.md.
//
// # Long calls
//
// The guard checks the token before the handler runs, and again each second while it
// runs. When the token is revoked or expires, the request's context ends, and the
// connection carries no more data. A hijacked connection is closed, also after the
// handler has returned. For other work that goes on after the handler, use Grant.Watch.
//
// # Proxies
//
// docs/proxies.md lists the headers that a proxy must pass on, and those that it must
// not.
package guard
