// Package caveats is Writ's vocabulary of first-party caveats on package
// capability.
//
// A service builds one Checker with Standard and gives it to its verify.Verifier. To mint or
// narrow a token, write conditions by hand and check them with Validate, or use the builders
// (Action, Resource, Holder and so on). Describe explains a condition in plain English.
//
// All caveats of a token must hold, so each one only narrows it. If a verifier does not know a
// condition, or cannot parse it to the last byte, it denies with unknown_caveat: there is no
// best effort. Whether a condition can be parsed never depends on the request. Names, actions,
// services and resources are compared byte for byte, without folding case and without Unicode
// normalization, so a name in NFC and the same name in NFD are two names.
//
// # Grammar
//
// In the EBNF of the Go specification, over UTF-8. Words are separated by one
// space; there is none before the first and after the last. A condition has at
// most 4096 bytes.
//
//	condition = "time-before" sp time
//	          | "time-after" sp time
//	          | "action" { sp plain }-
//	          | "resource" { sp pattern }-
//	          | "argument" sp name sp test
//	          | "context" sp name sp test
//	          | "service" { sp plain }-
//	          | "client-ip" { sp ( address | cidr ) }-
//	          | "max-calls" sp count [ sp owner ]
//	          | "max-units" sp count sp unit [ sp owner ]
//	          | "max-rate" sp count "/" count ( "s" | "m" | "h" ) [ sp owner ]
//	          | "holder" { sp key }-
//	          | "request" sp digest [ sp time ]
//	          | "branch" sp nonce [ sp label ]
//	          | "bound" sp branch
//	          | "declare" sp name sp text
//	          | "unapproved" { sp "when" sp ( ( "action" sp plain ) | ( "resource" sp pattern ) ) } sp plain
//	          | "device" sp device
//	          | "log" sp level
//	          | "when" sp ( ( "action" sp plain ) | ( "resource" sp pattern ) ) sp condition
//	          | "for" sp plain sp condition
//	          | "agent" sp plain
//	          | "ext:" extension { sp word } .
//
//	test      = ( "is" sp value ) | ( "in" { sp value }- ) | ( "prefix" sp text )
//	          | ( "under" { sp path }- ) | ( ( "=" | "<" | "<=" | ">" | ">=" ) sp number ) .
//	value     = number | "true" | "false" | text .
//	text      = word .      (* as a value: bare only if it is no number, true, false or null *)
//	name      = word .      (* 1 to 128 bytes, without escapes *)
//	plain     = word .      (* 1 to 100 visible ASCII characters without '"', '\' and "," *)
//	path      = word .      (* see below *)
//	word      = bare | quoted .
//	bare      = character { character } .
//	quoted    = '"' { character | " " | '\"' | '\\' } '"' .
//	character = (* any Unicode character but space, '"', '\' and the control
//	               characters U+0000 to U+001F and U+007F to U+009F *) .
//	sp        = " " .
//
//	time      = (* date-time of RFC 3339 section 5.6, with upper-case T and Z,
//	               seconds 00 to 59 and at most 9 digits of fraction *) .
//	number    = (* number of RFC 8259 section 6, its exponent within ±100000 *) .
//	count     = (* decimal, 1 to 10^12, no leading zero; max-calls and max-units may be 0 *) .
//	unit      = (* 1 to 32 of a-z, 0-9 and "-" *) .
//	owner     = (* a token id: a UUID in lower case *) "/" branch .
//	pattern   = segment { "/" segment } [ "/**" ] | "**" .
//	segment   = "*" | (* as of a word, see below *) .
//	address   = (* IPv4 or IPv6 address, no zone, IPv4 not mapped into IPv6 *) .
//	cidr      = (* address "/" prefix length, no bit set beyond the prefix *) .
//	key       = ( "jkt:" | "x5t:" ) digest .
//	digest    = (* SHA-256 in unpadded base64url: 43 characters *) .
//	nonce     = (* 24 lower-case hexadecimal digits *) .
//	label     = (* 1 to 64 visible ASCII characters without '"' and '\' *) .
//	branch    = (* 32 lower-case hexadecimal digits *) .
//	device    = (* 64 lower-case hexadecimal digits *) .
//	level     = "minimal" | "metadata" | "full" .
//	extension = (* 1 to 64 of a-z, 0-9, ".", "_" and "-", the first a letter or digit *) .
//
// A pattern, like any word, may be quoted, for segments with spaces.
//
// # Resources
//
// A resource is a list of decoded segments, and a pattern matches it segment by segment.
// "files/q3" matches exactly these two segments. "*" stands for exactly one segment with any
// text. A closing "**" stands for one or more segments, so files/reports/** matches everything
// below files/reports but not files/reports itself: permission to delete the contents of a
// folder is not permission to delete the folder. To allow both, name both patterns. A star that
// is only part of a segment is unreadable, and there are no regular expressions.
//
// Some segments match nothing, not even "*": the empty segment, "." and "..", invalid UTF-8, a
// segment with one of / \ % ; ? # * or a control character, dots with only spaces or invisible
// characters beside them, and a segment that a compatibility normalization (NFKC) would turn
// into one of these. So a resource is denied if it is still encoded (%2e%2e), if the next reader
// would decode it again, cut it at "?" or take parameters from it ("..;"), or if its path is
// empty or has a doubled or trailing slash. SplitResource and SplitURLPath make segments from
// text under the same rules.
//
// # Arguments and context
//
// A bare number, true or false has that type; every other word, and every quoted one, is a
// string. "is" and "in" compare value and type. "prefix" takes strings. The comparisons take
// numbers and compare the decimals exactly (1e2 is 100, and 0.1 is one tenth). A missing
// argument is denied, and so is one of another type. A handler may read numbers into a float64,
// which makes 4.99999999999999999999 equal to 5. Such a number is neither less nor more than
// the limit.
//
// "under" is for paths: under /data/sub holds for /data/sub and everything below it. (An
// argument has one condition, while a resource can have several patterns, so "under" always
// includes the folder.) The path and the limit must both be absolute, or both relative. Each
// segment must be valid in a resource, so /data/sub/../x is under nothing. A URL is a path
// below its scheme and authority, which must match byte for byte; its query is ignored.
// "prefix" compares text, and takes no text with a slash.
//
// # Limits for some calls
//
// "argument amount <= 100" denies every call without an amount, such as a call that lists
// items. "when action pay argument amount <= 100" and "when resource tools/pay argument amount
// <= 100" limit the calls with this action or resource, and let others pass. Use action and
// resource caveats to restrict the others. The condition after when must be one that compares:
// time, action, resource, argument, context, service, client-ip, or another when.
//
// # Grants
//
// "for github action read" stands in a grant (package authority/grant): the grant's tokens for
// the audience github carry "action read". It holds when the authority exchanges the grant, and
// denies every other call. The audience is not quoted and not "writ". The inner condition is not
// for, holder, request, branch, bound or declare. A for cannot stand in a discharge.
//
// # Agents
//
// "agent builder" demands nothing. It names the agent that acts for the token's subject, and a
// service reads it with Declared("agent"). It holds only in the issued prefix: added by a holder,
// in a discharge or after for, it denies.
//
// # Approvals
//
// "unapproved when action push release" stands in a discharge of the authority. It refuses pushes
// with approval_required, after all other caveats have held. The holder replaces the discharge
// when the group release has agreed (package authority/approve).
//
// # Time
//
// time-before T holds while now < T, time-after T while now ≥ T.
//
// # What is counted, and where
//
// max-calls is counted by the verifier's verify.Budgets: exactly across verifiers with an
// authority's leases, or in one process with NewLocalBudgets. max-rate is a token bucket at the
// verifier that receives the call: N calls at once, refilled evenly over D. So k verifiers
// admit k times as many calls. A call that is refused for its budget, or by another bucket,
// takes no token from a bucket.
//
// max-units is counted like max-calls, but a call takes its cost, which the request's
// verify.Meter states. A chain has at most four of the two together, and a discharge has none.
//
// The authority adds an owner when it copies one of these three conditions into a new token. The
// owner names the original condition, and all copies count together. An owner that a holder or a
// discharger wrote denies.
package caveats
