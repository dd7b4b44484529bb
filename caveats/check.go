package caveats

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// Checker checks the standard vocabulary. It implements verify.Checker and is safe for
// concurrent use.
type Checker struct {
	honored    uint8 // log levels, one bit each
	extensions map[string]Extension
	rates      *rateTable
	replays    *ReplayCache
	once       func(*verify.Message) bool
}

// Option configures a Checker.
type Option func(*Checker) error

// Extension checks a service's own condition. args is the text after the name and one space,
// unparsed: well-formed words, or nothing. It returns nil if the condition holds. Otherwise it
// returns an error with the code of the refusal, such as capability.CodeContextDenied; an error
// without a code is reported as unavailable, and so is a panic. It is called at verify.StageClear
// and must not use up anything, because a later caveat may still refuse the call.
//
// It is called for calls only. Where no call is known yet (verify.Request.AnyCall: before a body
// is read, and for a protocol's handshake), the condition counts as fulfilled.
type Extension func(cl *verify.Clearance, args string) error

// Honor declares that the service fulfills log caveats of these levels (see LogLevels): it logs
// at least the data that the level names. Without this option every log caveat denies.
func Honor(levels ...string) Option {
	return func(k *Checker) error {
		for _, l := range levels {
			i := slices.Index(logLevels[:], l)
			if i < 0 {
				return fmt.Errorf("unknown log level %s (know %s)", quoted(l), strings.Join(logLevels[:], ", "))
			}
			k.honored |= 1 << i
		}
		return nil
	}
}

// WithExtension registers the condition ext:NAME. Names are permanent: do not change the
// meaning of a name while tokens with it are valid.
func WithExtension(name string, f Extension) Option {
	return func(k *Checker) error {
		switch {
		case !isExtension([]byte(name)):
			return fmt.Errorf("extension name %s is not 1 to %d of a-z, 0-9, '.', '_' and '-'", quoted(name), maxExtension)
		case f == nil:
			return fmt.Errorf("extension %s has no function", name)
		case k.extensions[name] != nil:
			return fmt.Errorf("extension %s is registered twice", name)
		}
		k.extensions[name] = f
		return nil
	}
}

// WithReplays sets the cache that remembers requests which are accepted only once. Several
// Checkers may share c. once selects the calls with a request caveat that are accepted only
// once. If once is nil, or without this option, they are the calls with a method that is not
// idempotent (RFC 9110 section 9.2.2): all but GET, HEAD, OPTIONS, TRACE, PUT and DELETE.
//
// The request caveat of such a call must have a time within the next two minutes, or a
// time-before ahead of it; the request is remembered until then. Two calls that are equal to the
// last byte are one request: a caller who means both gives each its own Writ-Nonce, as a Binder
// does. Without this option a Checker has its own cache for 65536 requests, about 6 MiB.
func WithReplays(c *ReplayCache, once func(*verify.Message) bool) Option {
	return func(k *Checker) error {
		if c == nil {
			return errors.New("no replay cache")
		}
		if once == nil {
			once = notIdempotent
		}
		k.replays, k.once = c, once
		return nil
	}
}

func notIdempotent(m *verify.Message) bool {
	switch m.Method {
	case "GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE":
		return false
	}
	return true
}

// Standard returns a Checker for the whole vocabulary.
func Standard(opts ...Option) (*Checker, error) {
	k := &Checker{extensions: make(map[string]Extension)}
	for _, o := range opts {
		if err := o(k); err != nil {
			return nil, fmt.Errorf("caveats: %w", err)
		}
	}
	if k.replays == nil {
		t, err := NewReplayCache(defaultReplayEntries)
		if err != nil {
			return nil, err
		}
		k.replays, k.once = t, notIdempotent
	}
	if k.rates == nil {
		t, err := newRateTable(defaultRateEntries)
		if err != nil {
			return nil, err
		}
		k.rates = t
	}
	return k, nil
}

// kind identifies a condition of the vocabulary.
type kind uint8

const (
	kindUnknown kind = iota
	kindTimeBefore
	kindTimeAfter
	kindAction
	kindResource
	kindArgument
	kindContext
	kindService
	kindClientIP
	kindMaxCalls
	kindMaxUnits
	kindMaxRate
	kindHolder
	kindRequest
	kindBranch
	kindBound
	kindDeclare
	kindUnapproved
	kindDevice
	kindLog
	kindWhen
	kindFor
	kindAgent
	kindExt
)

func kindOf(name []byte) kind {
	switch string(name) {
	case "time-before":
		return kindTimeBefore
	case "time-after":
		return kindTimeAfter
	case "action":
		return kindAction
	case "resource":
		return kindResource
	case "argument":
		return kindArgument
	case "context":
		return kindContext
	case "service":
		return kindService
	case "client-ip":
		return kindClientIP
	case "max-calls":
		return kindMaxCalls
	case "max-units":
		return kindMaxUnits
	case "max-rate":
		return kindMaxRate
	case "holder":
		return kindHolder
	case "request":
		return kindRequest
	case "branch":
		return kindBranch
	case "bound":
		return kindBound
	case "declare":
		return kindDeclare
	case "unapproved":
		return kindUnapproved
	case "device":
		return kindDevice
	case "log":
		return kindLog
	case "when":
		return kindWhen
	case "for":
		return kindFor
	case "agent":
		return kindAgent
	}
	if len(name) > 4 && string(name[:4]) == "ext:" && isExtension(name[4:]) {
		return kindExt
	}
	return kindUnknown
}

// FactProof is the fact that tells how a call proved a holder's key (package caveats/pop). If
// the fact is missing, so is the proof, and a caveat about it is refused as holder_proof.
const FactProof = "pop"

// Check returns nil if c holds for the request, or a *capability.Refusal. It
// implements verify.Checker.
func (k *Checker) Check(cl *verify.Clearance, c verify.Caveat) error {
	name, w := split(c.Condition)
	switch kind := kindOf(name); kind {
	case kindTimeBefore:
		end, v := judgeTime(&w, cl.Request(), true)
		if v != held {
			return refusal(c, kind, v, cl.Request())
		}
		cl.EndsBy(c, end.millis())
		return nil
	case kindMaxCalls, kindMaxUnits:
		return checkBudget(cl, c, kind, &w)
	case kindMaxRate:
		return k.checkMaxRate(cl, c, &w)
	case kindHolder:
		return k.checkHolder(cl, c, &w)
	case kindRequest:
		return k.checkRequest(cl, c, &w)
	case kindBranch:
		if _, ok := parseBranch(&w); !ok {
			return unknown(c)
		}
		return nil
	case kindDeclare:
		key, value, ok := parseDeclare(&w)
		if !ok || !c.Discharge {
			return unknown(c)
		}
		cl.Declare(c, key.text, value.value())
		return nil
	case kindUnapproved:
		return checkUnapproved(cl, c, &w)
	case kindDevice:
		d, ok := parseDevice(&w)
		if !ok {
			return unknown(c)
		}
		if cl.DeviceRevoked(d) {
			return refuse(c, capability.CodeRevoked, "the device is revoked")
		}
		return nil
	case kindLog:
		return k.checkLog(cl, c, &w)
	case kindFor:
		return checkFor(cl, c, &w)
	case kindAgent:
		agent, ok := parseAgent(&w)
		if !ok || c.Discharge || !c.Issued {
			return refuse(c, capability.CodeUnknownCaveat, "only the authority names an agent")
		}
		cl.Declare(c, name, agent)
		return nil
	case kindExt:
		return k.checkExt(cl, c, name, &w)
	default:
		v := judge(kind, &w, cl.Request())
		if v == held || v != unreadable && cl.Request().AnyCall && isOfCall(kind) {
			return nil
		}
		return refusal(c, kind, v, cl.Request())
	}
}

// isOfCall reports whether conditions of this kind are about the call and not the caller. A
// when condition counts, although it may not apply to a given call.
func isOfCall(kind kind) bool {
	return kind == kindAction || kind == kindResource || kind == kindArgument || kind == kindWhen
}

// judge decides the conditions that only compare values. For others it returns unreadable.
func judge(kind kind, w *words, req *verify.Request) verdict {
	switch kind {
	case kindTimeBefore, kindTimeAfter:
		_, v := judgeTime(w, req, kind == kindTimeBefore)
		return v
	case kindAction:
		return checkNames(w, req.Action)
	case kindResource:
		return checkPatterns(w, req.Resource, req.Whole)
	case kindArgument:
		if v := checkFields(w, req.Arguments); v == unreadable || !req.AnyArguments {
			return v
		}
		return held
	case kindContext:
		return checkFields(w, req.Context)
	case kindService:
		return checkNames(w, req.Service)
	case kindClientIP:
		return checkClient(w, req.Client)
	case kindWhen:
		return checkWhen(w, req)
	}
	return unreadable
}

// checkWhen judges "action NAME CONDITION" and "resource PATTERN CONDITION". The inner
// condition applies to calls with that action or resource; other calls pass.
func checkWhen(w *words, req *verify.Request) verdict {
	named, ok := isNamed(w, req)
	if !ok {
		return unreadable
	}
	kind, rest := read(w.rest)
	if v := judge(kind, &rest, req); v == unreadable || named {
		return v
	}
	return held
}

// isNamed reads the first two words after when, and reports whether they name the call. A call
// without an action, or with a segment that no pattern matches, could be any call, so it counts
// as named.
func isNamed(w *words, req *verify.Request) (named, ok bool) {
	by, _ := w.next()
	name, ok := w.next()
	if !ok || by.quoted || !w.more {
		return false, false
	}
	switch string(by.text) {
	case "action":
		return req.Action == "" || name.is(req.Action), ValidName(view(name.text))
	case "resource":
		v := matchPattern(name, req.Resource, false)
		return v == held || len(req.Resource) == 0 || !allValid(req.Resource), v != unreadable
	}
	return false, false
}

// within returns the innermost condition of nested whens, or condition itself.
func within(condition []byte) []byte {
	for {
		kind, w := read(condition)
		if kind != kindWhen {
			return condition
		}
		w.next()
		w.next()
		condition = w.rest
	}
}

// judgeTime judges "T". With before, the request's time must be before T; otherwise T or later.
func judgeTime(w *words, req *verify.Request, before bool) (instant, verdict) {
	x, ok := w.one()
	if !ok || x.quoted {
		return instant{}, unreadable
	}
	t, ok := parseInstant(x.text)
	if !ok {
		return instant{}, unreadable
	}
	if req.Now.IsZero() {
		return t, denied // the request has no time
	}
	return t, verdictOf(instantOf(req.Now).before(t) == before)
}

// parseAgent reads "NAME".
func parseAgent(w *words) ([]byte, bool) {
	x, ok := w.one()
	return x.text, ok && !x.quoted && ValidName(view(x.text))
}

// foreignOwner refuses an owner outside the issued prefix. With it, a holder could spend a
// sibling's budget.
func foreignOwner(c verify.Caveat) error {
	return refuse(c, capability.CodeUnknownCaveat, "only the authority names an owner")
}

func checkBudget(cl *verify.Clearance, c verify.Caveat, kind kind, w *words) error {
	b, ok := parseBudget(kind, w)
	switch {
	case !ok || c.Discharge:
		return unknown(c) // a discharge has no chain to count through
	case b.Owner != capability.BranchID{} && !c.Issued:
		return foreignOwner(c)
	case cl.Request().AnyCall:
		return nil
	}
	if err := cl.Spend(c, b); err != nil {
		return refuse(c, capability.CodeOf(err), "")
	}
	return nil
}

func (k *Checker) checkMaxRate(cl *verify.Clearance, c verify.Caveat, w *words) error {
	n, per, owned, ok := parseMaxRate(w)
	switch {
	case !ok:
		return unknown(c)
	case owned && (c.Discharge || !c.Issued):
		return foreignOwner(c)
	case cl.Request().AnyCall:
		return nil
	case cl.Stage() == verify.StageClear:
		cl.Later(c, verify.StageRate)
		return nil
	}
	bucket, ends := bucketOf(cl, c, owned)
	if cl.Stage() == verify.StageGiveBack {
		k.rates.giveBack(bucket, n, per)
	} else if !k.rates.take(cl.Party(), bucket, n, per, cl.Request().Now, ends) {
		return &capability.Refusal{Code: capability.CodeRateLimited, Caveat: string(c.Condition),
			RetryAfter: k.rates.wait(bucket, n, per, cl.Request().Now)}
	}
	return nil
}

// bucketOf returns the key of a max-rate's bucket, and the time after which the bucket is not
// needed (Unix ms). An owner's bucket is shared by the tokens of an audience, and outlives them.
func bucketOf(cl *verify.Clearance, c verify.Caveat, owned bool) (key capability.BranchID, ends int64) {
	if !owned {
		return cl.Branch(c), cl.Identity().NotAfter
	}
	var space [256]byte
	sum := sha256.Sum256(append(append(space[:0], c.Condition...), cl.Identity().Audience...))
	return capability.BranchID(sum[:16]), math.MaxInt64
}

func (k *Checker) checkHolder(cl *verify.Clearance, c verify.Caveat, w *words) error {
	var h holders
	if !parseHolders(w, &h) {
		return unknown(c)
	}
	proving := cl.Stage() == verify.StageHolder
	alive, code, detail := 0, capability.CodeHolderProof, "no proof of a key that it names"
	for i := range h.n {
		key := &h.keys[i]
		if cl.HolderRevoked(*key) {
			continue
		}
		alive++
		proof := cl.Request().Holder
		if !proving || proof == nil {
			continue
		}
		err := proof.Prove(cl.Context(), *key, cl.Party())
		if err == nil {
			return nil
		}
		if e := capability.CodeOf(err); e != capability.CodeHolderProof {
			code, detail = e, "" // more specific than the proof of another key
		}
		if r, ok := errors.AsType[*capability.Refusal](err); ok {
			detail = r.Detail // the reason why the proof of this key is invalid
		}
	}
	switch {
	case alive == 0:
		return refuse(c, capability.CodeRevoked, "every key that it names is revoked")
	case proving && cl.Request().Holder == nil:
		return refuse(c, code, "no proof came, or nothing here reads it: a service needs guard.Possession")
	case proving:
		return refuse(c, code, detail)
	}
	cl.Later(c, verify.StageHolder)
	return nil
}

func (k *Checker) checkRequest(cl *verify.Clearance, c verify.Caveat, w *words) error {
	want, ok := parseRequest(w)
	if !ok {
		return unknown(c)
	}
	// A request in a discharge is accepted once, whatever its method. The cache then remembers the
	// discharge until its own time: two approvals allow two equal calls.
	single := c.Discharge && want.timed
	key, ends := want.hash, cl.BeginsBy()
	if single {
		point := cl.Branch(c)
		key, ends = sha256.Sum256(point[:]), want.until.millis()
	}
	switch cl.Stage() {
	case verify.StageRate:
		return k.checkReplay(cl, c, key, time.UnixMilli(ends))
	case verify.StageGiveBack:
		k.replays.forget(key)
		return nil
	}
	until := int64(0)
	if want.timed {
		began := cl.Request().Began
		if began.IsZero() {
			began = cl.Request().Now
		}
		if !instantOf(began).before(want.until) {
			return refuse(c, capability.CodeExpired, "the call began at "+began.UTC().Format(timeLayout))
		}
		until = want.until.millis()
	}
	m := cl.Request().Message
	if m == nil && cl.Request().AnyCall {
		return nil
	}
	if m == nil || RequestHash(m) != want.hash {
		detail := "the service did not see the call" // the call came over gRPC, or the service does not read its body
		if m != nil {
			path, _, _ := strings.Cut(m.Target, "?") // a query may hold secrets
			detail = "the call arrived as " + quoted(m.Method+" "+m.Authority+path) + "; its query, body, content type and nonce count, too"
		}
		return refuse(c, capability.CodeRequestMismatch, detail)
	}
	cl.BindRequest(c, until)
	if single || k.once(m) {
		cl.Later(c, verify.StageRate)
	}
	return nil
}

// checkReplay accepts a request once. It runs late, so that a call which was refused for
// another reason can be repeated. How long it remembers the request does not depend on what a
// holder adds to the token: an earlier end would have the request forgotten.
func (k *Checker) checkReplay(cl *verify.Clearance, c verify.Caveat, hash [32]byte, ends time.Time) error {
	now := cl.Request().Now
	if ends.Sub(now) > maxReplayWindow {
		return refuse(c, capability.CodeRequestMismatch,
			"a call that is accepted once needs a time within "+maxReplayWindow.String()+" in its request caveat, or a time-before ahead of it")
	}
	err := k.replays.Use(cl.Party(), hash, now, ends)
	switch code := capability.CodeOf(err); code {
	case "":
		return nil
	case capability.CodeReplayed:
		return refuse(c, code, "this call was accepted before; if an equal one was meant, it needs its own "+nonceHeader)
	default:
		return refuse(c, code, "")
	}
}

func (k *Checker) checkLog(cl *verify.Clearance, c verify.Caveat, w *words) error {
	level, ok := parseLog(w)
	if !ok {
		return unknown(c)
	}
	if k.honored&(1<<slices.Index(logLevels[:], level)) == 0 {
		return refuse(c, capability.CodeObligation, "the service does not honor this level")
	}
	cl.ObligeLog(level)
	return nil
}

func (k *Checker) checkExt(cl *verify.Clearance, c verify.Caveat, name []byte, w *words) (err error) {
	args := string(w.rest)
	f := k.extensions[string(name[len("ext:"):])]
	if f == nil || !w.skip() {
		return unknown(c)
	}
	if cl.Request().AnyCall {
		return nil
	}
	if cl.Request().Whole {
		return refuse(c, capability.CodeResourceDenied, "a service's own condition cannot be judged for all that the call may reach")
	}
	defer func() {
		if p := recover(); p != nil { // it may run outside a handler, where a panic ends the process
			err = refuse(c, capability.CodeUnavailable, "its function panicked: "+quoted(fmt.Sprint(p)))
		}
	}()
	if err = f(cl, args); err == nil {
		return nil
	}
	if _, ok := errors.AsType[*capability.Refusal](err); ok {
		return err
	}
	return refuse(c, capability.CodeOf(err), quoted(err.Error()))
}

func refuse(c verify.Caveat, code capability.Code, detail string) error {
	return &capability.Refusal{Code: code, Caveat: string(c.Condition), Detail: detail}
}

func unknown(c verify.Caveat) error {
	return refuse(c, capability.CodeUnknownCaveat, "")
}

// refusal explains a denial by judge. It names arguments and facts but never shows their
// values, which may be secret.
func refusal(c verify.Caveat, kind kind, v verdict, req *verify.Request) error {
	if v == unreadable {
		return unknown(c)
	}
	if kind == kindWhen {
		kind, _ = read(within(c.Condition))
	}
	switch kind {
	case kindTimeBefore:
		return refuse(c, capability.CodeExpired, "now is "+req.Now.UTC().Format(timeLayout))
	case kindTimeAfter:
		return refuse(c, capability.CodeNotYetValid, "now is "+req.Now.UTC().Format(timeLayout))
	case kindAction:
		return refuse(c, capability.CodeActionDenied, "the action is "+orNone(req.Action))
	case kindResource:
		detail := "the resource is " + orNone(strings.Join(req.Resource, "/"))
		if _, w := read(within(c.Condition)); checkResource(&w, append(slices.Clone(req.Resource), "x")) == held {
			detail += ", and a pattern with /** names the resources below it: name both"
		}
		return refuse(c, capability.CodeResourceDenied, detail)
	case kindArgument:
		return refuse(c, capability.CodeArgumentDenied, "the argument "+fieldDetail(v))
	case kindContext:
		if v == missing && strings.HasPrefix(string(c.Condition), "context "+FactProof+" ") {
			return refuse(c, capability.CodeHolderProof, "no proof of possession came with the call")
		}
		return refuse(c, capability.CodeContextDenied, "the fact "+fieldDetail(v))
	case kindService:
		return refuse(c, capability.CodeServiceDenied, "the service is "+orNone(req.Service))
	case kindClientIP:
		if !req.Client.IsValid() {
			return refuse(c, capability.CodeClientDenied, "the client's address is not known")
		}
		return refuse(c, capability.CodeClientDenied, "the client is "+quoted(req.Client.String()))
	}
	return unknown(c)
}

// timeLayout is RFC 3339 in UTC without trailing zeros in the fraction.
const timeLayout = "2006-01-02T15:04:05.999999999Z"

func fieldDetail(v verdict) string {
	switch v {
	case missing:
		return "is missing, or there more than once"
	case otherType:
		return "is of another type"
	}
	return "does not satisfy it"
}

func orNone(s string) string {
	if s == "" {
		return "not known"
	}
	return quoted(s)
}
