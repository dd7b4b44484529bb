package state

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Keys in bucketBroker.
const (
	keyFinding = 'f' // id → finding
	keyWatch   = 'w' // api.WatchSettings
)

const (
	// FindingQuiet closes a finding that was not reported again. A stop stays open.
	FindingQuiet = 30 * time.Minute
	// excusedFor is how long a detector only alerts after a person's answer.
	excusedFor = 24 * time.Hour

	// A detector only alerts once crowdSubjects, and one in crowdPart of an audience's agents,
	// have tripped it within crowdWindow.
	crowdSubjects = 5
	crowdPart     = 20
	crowdWindow   = 10 * time.Minute
	// maxStopped is the number of an audience's subjects that may lose tokens in an hour.
	maxStopped = 20

	maxFindings  = 8192 // open and closed
	maxOfSubject = 32   // open alerts at one audience; acts have twice the room
)

// Find reports that a detector has tripped. The state chooses the action. Both keepers of a subject
// send the command, and repeat it while the behavior lasts. Result: *FindResult.
type Find struct {
	Detector string              `cbor:"1,keyasint"`
	Watched  api.Watched         `cbor:"2,keyasint"`
	Evidence api.FindingEvidence `cbor:"3,keyasint"`
	At       int64               `cbor:"4,keyasint"`           // of the call in the evidence, Unix ms
	Agents   uint32              `cbor:"5,keyasint,omitempty"` // an estimate of the audience's active agents
	Trial    bool                `cbor:"6,keyasint,omitempty"` // the audience is in its first days of reports
	Line     string              `cbor:"7,keyasint,omitempty"` // the part of the agent that made the evidence: see LineStep
}

// FindResult has the action in force.
type FindResult struct {
	Action api.WatchAction
	More   bool // Reach commands have to revoke more tokens
}

// Resume closes a finding, and those open findings within its line whose action is no stronger.
// Result: *ResumeResult.
type Resume struct {
	Finding uint64 `cbor:"1,keyasint"`
	Reason  string `cbor:"2,keyasint"`
}

// ResumeResult has the ids of the answered findings.
type ResumeResult struct {
	Findings []uint64 `cbor:"1,keyasint"`
}

// finding is the record of a finding. Times are Unix milliseconds.
type finding struct {
	Find                       // the report that caused the last act
	ID         uint64          `cbor:"32,keyasint"`
	Action     api.WatchAction `cbor:"33,keyasint"`
	Wanted     api.WatchAction `cbor:"34,keyasint,omitempty"`
	Because    string          `cbor:"35,keyasint,omitempty"`
	Opened     int64           `cbor:"36,keyasint"`
	Acted      int64           `cbor:"37,keyasint"`
	Seen       int64           `cbor:"38,keyasint"`
	Answered   int64           `cbor:"39,keyasint,omitempty"`
	AnsweredBy string          `cbor:"40,keyasint,omitempty"`

	// A stop of more than a subagent pauses the grant of the evidence's token, for runs from this stamp on.
	Grant capability.TokenID `cbor:"43,keyasint,omitzero"`
	Stamp int64              `cbor:"44,keyasint,omitempty"`
}

// recent reports whether t is less than d from now. A time far ahead came from a wrong clock, and
// must not hold an agent until then.
func recent(t, now int64, d time.Duration) bool { return max(now-t, t-now) < d.Milliseconds() }

func (f *finding) open(now int64) bool {
	return f.Answered == 0 && (f.Action == api.WatchStop || recent(f.Seen, now, FindingQuiet))
}

// repeats reports whether a report is about the same detector and the same kind of evidence.
func (f *finding) repeats(b *Find) bool {
	return f.Detector == b.Detector && f.Evidence.Unproven == b.Evidence.Unproven
}

func (f *finding) key() []byte { return binary.BigEndian.AppendUint64([]byte{keyFinding}, f.ID) }

// findings indexes the findings. Its lists are in the order of the ids.
type findings struct {
	settings *api.WatchSettings // replaced, never changed
	all      []*finding
	of       map[[2]name16][]*finding // by subject and audience, as in a tokenEntry
}

func newFindings() findings {
	return findings{settings: new(api.WatchSettings), of: make(map[[2]name16][]*finding)}
}

func placeOf(w api.Watched) [2]name16 { return [2]name16{nameHash(w.Subject), nameHash(w.Audience)} }

func (fs *findings) add(f *finding) {
	at := placeOf(f.Watched)
	fs.all, fs.of[at] = append(fs.all, f), append(fs.of[at], f)
}

// first returns an agent's oldest finding that matches, or nil.
func (fs *findings) first(w api.Watched, matches func(*finding) bool) *finding {
	if len(fs.all) == 0 {
		return nil
	}
	for _, f := range fs.of[placeOf(w)] {
		if f.Watched == w && matches(f) {
			return f
		}
	}
	return nil
}

func (fs *findings) excused(b *Find, now int64) bool {
	return fs.first(b.Watched, func(f *finding) bool { return f.repeats(b) && recent(f.Answered, now, excusedFor) }) != nil
}

// load reads a record of bucketBroker, if it is about findings.
func (fs *findings) load(k, v []byte) error {
	switch k[0] {
	case keyWatch:
		return decodeStrict(v, fs.settings)
	case keyFinding:
		f := new(finding)
		if err := decodeStrict(v, f); err != nil {
			return err
		}
		fs.add(f)
	}
	return nil
}

// setWatch replaces the detectors' settings. Open findings keep their actions.
func (a *applier) setWatch(h *Header, b *api.WatchSettings) (*struct{}, error) {
	if err := b.Check(); err != nil {
		return nil, refuse(api.CodeInvalid, err.Error())
	}
	a.findings.settings = b
	a.w.put(bucketBroker, []byte{keyWatch}, encoded(b))
	a.audit(h, auditRecord{Action: "watch", Watch: b})
	return new(struct{}), nil
}

func (b *Find) valid() bool {
	w, e := &b.Watched, &b.Evidence
	return capability.ValidName(b.Detector, 32) && capability.ValidName(w.Subject, capability.MaxSubject) &&
		capability.ValidName(w.Audience, capability.MaxAudience) && validText(e.Summary) && validLine(b.Line) &&
		max(len(w.Agent), len(w.Issuer), len(e.Service), len(e.Call)) <= MaxText
}

// find opens a finding or keeps it open, and acts on it.
func (a *applier) find(h *Header, b *Find) (*FindResult, error) {
	if h.Actor.Token != (capability.TokenID{}) || !b.valid() {
		return nil, refuse(api.CodeInvalid, "the finding is malformed, or does not come from a node")
	}
	if e := a.tokens.find(b.Evidence.Token); e != nil {
		if r := a.record(e.id); r.Watched() != b.Watched || !strings.HasPrefix(r.Line, b.Line) {
			return nil, refuse(api.CodeInvalid, "the evidence is about the token of another agent or audience")
		}
	}
	fs, now := &a.findings, h.now()
	wanted, _ := fs.settings.Rule(b.Detector, b.Watched)
	late := fs.first(b.Watched, func(f *finding) bool {
		return f.repeats(b) && b.At <= f.Answered && recent(f.Answered, now, excusedFor)
	})
	if wanted == api.WatchOff || late != nil {
		return &FindResult{Action: api.WatchOff}, nil
	}
	action, because := a.temper(b, wanted, now)
	b.Line = fs.answerable(b, now)
	f := fs.first(b.Watched, func(f *finding) bool { return f.repeats(b) && f.open(now) && f.Line == b.Line })
	if f == nil {
		f = &finding{Find: *b, ID: 1, Opened: now}
		if n := len(fs.all); n > 0 {
			f.ID = fs.all[n-1].ID + 1
		}
		if err := a.makeRoomForFinding(b, action, now); err != nil && len(b.Line) > LineStep {
			b.Line = b.Line[:LineStep] // a full table must not protect a subagent
			return a.find(h, b)
		} else if err != nil {
			return nil, err
		}
		fs.add(f)
	}
	f.Seen = now
	more := false
	if action.Strength() > f.Action.Strength() || action == f.Action && action == api.WatchEndToken {
		f.Find, f.Action, f.Acted, f.Wanted, f.Because = *b, action, now, "", ""
		if action != wanted {
			f.Wanted, f.Because = wanted, because
		}
		record := f.auditRecord("finding")
		record.Reached, more = a.act(h, f)
		record.Reason, record.Evidence = f.Evidence.Summary, must(json.Marshal(&f.Evidence))
		if f.Wanted != "" {
			record.Detail = fmt.Sprintf("instead of %s: %s", f.Wanted, f.Because)
		}
		a.audit(h, record)
	}
	a.w.put(bucketBroker, f.key(), encoded(f))
	return &FindResult{f.Action, more}, nil
}

func (f *finding) auditRecord(action string) auditRecord {
	return auditRecord{
		Action: action, Finding: f.ID, Detector: f.Detector, Kind: string(f.Action), Subject: f.Watched.Subject, AgentName: f.Watched.Agent,
		Audience: f.Watched.Audience, Token: textOf(f.Evidence.Token), Branch: textOfBranch(f.Evidence.Branch), Service: f.Evidence.Service,
		Line: f.Line,
	}
}

// Supports returns the strongest action up to wanted that the evidence justifies. Unproven evidence
// never reaches the agent. It may end a copied branch, which each holder of the branch can do too.
func (b *Find) Supports(wanted api.WatchAction) (action api.WatchAction, because string) {
	const unproven = "another caller may have made these calls"
	switch {
	case !b.Evidence.Unproven:
		return wanted, ""
	case b.Detector == "copied" && wanted.Strength() >= api.WatchEndToken.Strength():
		return api.WatchEndToken, unproven
	}
	return api.WatchAlert, unproven
}

// temper returns the action to take, and the reason if it is milder than wanted.
func (a *applier) temper(b *Find, wanted api.WatchAction, now int64) (action api.WatchAction, because string) {
	if action, because = b.Supports(wanted); action == api.WatchAlert {
		return action, because
	}
	fs, e := &a.findings, a.tokens.find(b.Evidence.Token)
	crowd := 1 + fs.others(b, func(f *finding) bool { return f.Detector == b.Detector && recent(f.Seen, now, crowdWindow) })
	revokes := func(a api.WatchAction) bool { return a == api.WatchEndToken || a == api.WatchStop }
	switch {
	case b.Watched.Audience == api.AdminAudience:
		because = "only people end grants and credentials"
	case fs.settings.DryRun:
		because = "dry run"
	case b.Trial && !fs.settings.SkipTrial:
		because = "the audience is in its first 7 days of reports"
	case fs.excused(b, now):
		because = "a person let the agent go on in the last 24 hours"
	case crowd >= crowdSubjects && crowd*crowdPart >= int(b.Agents):
		because = fmt.Sprintf("%d subjects of the audience trip this detector at once", crowd)
	case revokes(action) && fs.others(b, func(f *finding) bool { return revokes(f.Action) && recent(f.Acted, now, time.Hour) }) >= maxStopped:
		because = fmt.Sprintf("%d subjects of the audience lost tokens in the last hour", maxStopped)
	case a.wasRemoved(b.Evidence.Service):
		because = "the service that reported the call was removed"
	case action == api.WatchEndToken && !a.mayEnd(e, &b.Evidence):
		because = "the token has ended, or has too many revoked branches"
	default:
		return action, because
	}
	return api.WatchAlert, because
}

// others counts the other subjects of a report's audience that have a matching finding. Unproven
// findings are counted apart, so that a stranger cannot disarm the detectors. An operator can make up
// subjects, so they count as one for the agents of others.
func (fs *findings) others(b *Find, matches func(*finding) bool) int {
	subjects := make(map[api.Watched]bool)
	for _, f := range fs.all {
		if w := &f.Watched; w.Audience == b.Watched.Audience && w.Subject != b.Watched.Subject && f.Evidence.Unproven == b.Evidence.Unproven && matches(f) {
			if account := Account(w.Issuer); w.Issuer != "" && (b.Watched.Issuer == "" || account != Account(b.Watched.Issuer)) {
				subjects[api.Watched{Issuer: account}] = true
			} else {
				subjects[api.Watched{Subject: w.Subject}] = true
			}
		}
	}
	return len(subjects)
}

// share names the part of a subject's room that a finding takes. Lines of several steps have a part for
// each detector, which is larger than one agent can fill: see answerable.
func (b *Find) share() string {
	if len(b.Line) > LineStep {
		return b.Detector
	}
	return ""
}

// makeRoomForFinding gives each subject and each audience a share of the open findings. A full table
// loses its oldest closed finding: one of the same audience, if that has more than its share.
func (a *applier) makeRoomForFinding(b *Find, action api.WatchAction, now int64) error {
	fs, w := &a.findings, b.Watched
	var open, ofAudience, ofSubject, closedHere int
	for _, f := range fs.all {
		here := f.Watched.Audience == w.Audience
		switch {
		case f.open(now):
			open++
			if here {
				ofAudience++
			}
			if here && f.Watched.Subject == w.Subject && f.Watched.Issuer == w.Issuer && f.share() == b.share() {
				ofSubject++
			}
		case here:
			closedHere++
		}
	}
	if action != api.WatchAlert {
		ofAudience, ofSubject = ofAudience/2, ofSubject/2
	}
	if ofSubject >= maxOfSubject || 8*ofAudience >= maxFindings-open {
		return refuse(capability.CodeTooLarge, "the subject or the audience has too many open findings")
	}
	if len(fs.all) < maxFindings {
		return nil
	}
	i := slices.IndexFunc(fs.all, func(f *finding) bool {
		return !f.open(now) && (closedHere < maxFindings/8 || f.Watched.Audience == w.Audience)
	})
	old, at := fs.all[i], placeOf(fs.all[i].Watched)
	fs.all = slices.Delete(fs.all, i, i+1)
	if fs.of[at] = slices.DeleteFunc(fs.of[at], func(f *finding) bool { return f == old }); len(fs.of[at]) == 0 {
		delete(fs.of, at)
	}
	a.w.delete(bucketBroker, old.key())
	return nil
}

// resume lets an agent go on. A finding that has closed by itself can be answered too, so that the
// detector learns the behavior when it comes again.
func (a *applier) resume(h *Header, b *Resume) (*ResumeResult, error) {
	fs := &a.findings
	i := slices.IndexFunc(fs.all, func(f *finding) bool { return f.ID == b.Finding })
	switch {
	case !validText(b.Reason):
		return nil, refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	case i < 0:
		return nil, refuse(api.CodeNotFound, "there is no such finding")
	case fs.all[i].Answered != 0:
		return new(ResumeResult), nil
	}
	// Answering an alert must not lift a stop that the person has not seen.
	named, r := *fs.all[i], new(ResumeResult)
	for _, f := range fs.of[placeOf(named.Watched)] {
		if f.ID == named.ID || f.Watched == named.Watched && named.covers(f.Line) && named.open(h.now()) && f.open(h.now()) && f.Action.Strength() <= named.Action.Strength() {
			f.Answered, f.AnsweredBy = h.now(), h.Actor.Name
			a.w.put(bucketBroker, f.key(), encoded(f))
			record := f.auditRecord("resume")
			record.Reason, record.Reached = b.Reason, a.endSlowed(h, f)
			a.audit(h, record)
			r.Findings = append(r.Findings, f.ID)
		}
	}
	return r, nil
}

// WatchSettings returns the detectors' settings. The pointer is the same until they change. Do not
// modify them.
func (m *Machine) WatchSettings() (s *api.WatchSettings) {
	m.read(func(mem *memory) { s = mem.findings.settings })
	return s
}

// Excused reports whether a person answered such a finding in the day before now (Unix ms).
func (m *Machine) Excused(b *Find, now int64) (excused bool) {
	m.read(func(mem *memory) { excused = mem.findings.excused(b, now) })
	return excused
}

// OpenFindings counts the findings that are open at now (Unix ms), by action.
func (m *Machine) OpenFindings(now int64) map[api.WatchAction]int {
	n := map[api.WatchAction]int{api.WatchAlert: 0, api.WatchSlow: 0, api.WatchEndToken: 0, api.WatchStop: 0}
	m.read(func(mem *memory) {
		for _, f := range mem.findings.all {
			if f.open(now) {
				n[f.Action]++
			}
		}
	})
	return n
}

// Findings returns a page of findings as they are at now (Unix ms).
func (m *Machine) Findings(q api.FindingQuery, now int64) *api.FindingList {
	list := &api.FindingList{Findings: []api.Finding{}}
	m.read(func(mem *memory) {
		for _, f := range slices.Backward(mem.findings.all) {
			if q.Subject != "" && q.Subject != f.Watched.Subject || !q.All && !f.open(now) || q.Before != 0 && f.ID >= q.Before {
				continue
			}
			if len(list.Findings) == DefaultPage {
				list.Next = f.ID + 1
				return
			}
			list.Findings = append(list.Findings, f.info(now))
		}
	})
	return list
}

func (f *finding) info(now int64) api.Finding {
	info := api.Finding{
		ID: f.ID, Detector: f.Detector, Watched: f.Watched, Line: f.Line, Action: f.Action, Wanted: f.Wanted, Because: f.Because, Evidence: f.Evidence,
		Open: f.open(now), Opened: time.UnixMilli(f.Opened).UTC(), Seen: time.UnixMilli(f.Seen).UTC(), AnsweredBy: f.AnsweredBy,
	}
	if f.Answered != 0 {
		info.Closed = time.UnixMilli(f.Answered).UTC()
	} else if !info.Open {
		info.Closed = info.Seen.Add(FindingQuiet)
	}
	return info
}
