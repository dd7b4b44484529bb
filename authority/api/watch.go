package api

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/capability"
)

// CodePaused (403) refuses a token for an agent that a detector has stopped at the audience.
const CodePaused Code = "paused"

// WatchAction is the response to a finding.
type WatchAction string

// The actions, mildest first.
const (
	WatchOff      WatchAction = "off"       // the detector makes no findings
	WatchAlert    WatchAction = "alert"     // the finding is only recorded
	WatchSlow     WatchAction = "slow"      // the tokens are revoked, and the next ones allow 10 calls in 10 seconds
	WatchEndToken WatchAction = "end-token" // the token in the evidence is revoked; if unproven, its branch
	WatchStop     WatchAction = "stop"      // all tokens are revoked, and none is issued until a person answers
)

// Strength orders the actions. It is negative for an unknown one.
func (a WatchAction) Strength() int {
	return slices.Index([]WatchAction{WatchOff, WatchAlert, WatchSlow, WatchEndToken, WatchStop}, a)
}

// WatchSettings configures the detectors. The zero value is the default.
type WatchSettings struct {
	DryRun bool `json:"dry_run,omitempty" toml:"dry_run" cbor:"1,keyasint,omitempty"` // all detectors only alert
	// SkipTrial lets detectors act during the first 7 days of an audience's reports.
	SkipTrial bool `json:"skip_trial,omitempty" toml:"skip_trial" cbor:"2,keyasint,omitempty"`
	// Rules follow DefaultWatchRules. A later rule overrides an earlier one.
	Rules []WatchRule `json:"rules,omitzero" toml:"rule,omitempty" cbor:"3,keyasint,omitempty"`
}

// WatchRule sets the action or the threshold of detectors. An empty selector matches everything.
// Audience, Subject and Agent may end in *, which matches any rest.
type WatchRule struct {
	Detector  string      `json:"detector,omitempty" toml:"detector,omitempty" cbor:"1,keyasint,omitempty"`
	Audience  string      `json:"audience,omitempty" toml:"audience,omitempty" cbor:"2,keyasint,omitempty"`
	Subject   string      `json:"subject,omitempty" toml:"subject,omitempty" cbor:"3,keyasint,omitempty"`
	Agent     string      `json:"agent,omitempty" toml:"agent,omitempty" cbor:"4,keyasint,omitempty"`
	Action    WatchAction `json:"action,omitempty" toml:"action,omitempty" cbor:"5,keyasint,omitempty"`
	Threshold uint32      `json:"threshold,omitempty" toml:"threshold,omitempty" cbor:"6,keyasint,omitempty"` // see docs/detectors.md
}

// DefaultWatchRules lists the detectors. The state machine applies the actions, so a change needs
// a new cluster version.
func DefaultWatchRules() []WatchRule {
	return []WatchRule{
		{Detector: "rate", Action: WatchSlow, Threshold: 120},
		{Detector: "new", Action: WatchAlert, Threshold: 500},
		{Detector: "probe", Action: WatchSlow, Threshold: 8},
		{Detector: "copied", Action: WatchEndToken, Threshold: 3},
		{Detector: "undead", Action: WatchAlert, Threshold: 10},
		{Detector: "burn", Action: WatchSlow, Threshold: 100},
	}
}

const (
	maxWatchRules     = 64
	maxProbeThreshold = 32 // a profile remembers this many refused calls
)

// Check refuses invalid or misleading settings. Errors: CodeInvalid.
func (s *WatchSettings) Check() error {
	if len(s.Rules) > maxWatchRules {
		return &Error{Code: CodeInvalid, Detail: fmt.Sprintf("more than %d rules", maxWatchRules), Hint: "a name that ends in * selects many"}
	}
	badName := func(p string) bool {
		return p != "" && !capability.ValidName(p, capability.MaxSubject) || strings.Contains(strings.TrimSuffix(p, "*"), "*")
	}
	for i, r := range s.Rules {
		var fault string
		switch {
		case r.Detector != "" && !slices.ContainsFunc(DefaultWatchRules(), func(d WatchRule) bool { return d.Detector == r.Detector }):
			fault = "there is no such detector"
		case r.Action == "" && r.Threshold == 0:
			fault = "it needs an action or a threshold"
		case r.Action != "" && r.Action.Strength() < 0:
			fault = "the action is off, alert, slow, end-token or stop"
		case r.Threshold != 0 && r.Detector == "":
			fault = "a threshold needs a detector"
		case r.Detector == "probe" && r.Threshold > maxProbeThreshold:
			fault = fmt.Sprintf("the threshold of probe is at most %d", maxProbeThreshold)
		case badName(r.Audience) || badName(r.Subject) || badName(r.Agent):
			fault = "a name has at most 200 bytes of visible ASCII, and * only at its end"
		default:
			continue
		}
		return &Error{Code: CodeInvalid, Detail: fmt.Sprintf("rule %d: %s", i+1, fault), Hint: "writ watch settings --help describes rules"}
	}
	return nil
}

// Rule returns the action and the threshold of a detector for an agent. A name that is not a
// detector's alerts.
func (s *WatchSettings) Rule(detector string, w Watched) (action WatchAction, threshold uint32) {
	for _, r := range DefaultWatchRules() {
		if r.Detector == detector {
			action, threshold = r.Action, r.Threshold
		}
	}
	if action == "" {
		return WatchAlert, 0
	}
	selects := func(pattern, name string) bool {
		prefix, open := strings.CutSuffix(pattern, "*")
		return pattern == "" || pattern == name || open && strings.HasPrefix(name, prefix)
	}
	for _, r := range s.Rules {
		if !selects(r.Detector, detector) || !selects(r.Audience, w.Audience) || !selects(r.Subject, w.Subject) || !selects(r.Agent, w.Agent) {
			continue
		}
		// The evidence of undead rests on the caller's network, so only a rule that names it makes it act.
		if r.Action != "" && (detector != "undead" || r.Detector != "" || r.Action.Strength() <= WatchAlert.Strength()) {
			action = r.Action
		}
		if r.Threshold != 0 {
			threshold = r.Threshold
		}
	}
	return action, threshold
}

// Watched is one agent of a subject at one audience. Profiles, findings and pauses belong to it.
type Watched struct {
	Subject  string `json:"subject" cbor:"1,keyasint"`
	Agent    string `json:"agent,omitempty" cbor:"2,keyasint,omitempty"`
	Audience string `json:"audience" cbor:"3,keyasint"`
	// Issuer is the operator that chose the subject. It is empty for a person or a workload. Another
	// operator can choose the same subject, and its tokens are then another agent's.
	Issuer string `json:"issuer,omitempty" cbor:"4,keyasint,omitempty"`
}

// FindingEvidence has a detector's figures, and the call that crossed its threshold. The caller
// chose the text of Call.
type FindingEvidence struct {
	Summary string              `json:"summary" cbor:"1,keyasint"`
	Service string              `json:"service,omitempty" cbor:"2,keyasint,omitempty"` // that reported the call
	Token   capability.TokenID  `json:"token,omitzero" cbor:"3,keyasint,omitzero"`
	Branch  capability.BranchID `json:"branch,omitzero" cbor:"4,keyasint,omitzero"`
	Call    string              `json:"call,omitempty" cbor:"5,keyasint,omitempty"`
	// Unproven is set if a caller other than the agent may have made the calls.
	Unproven bool `json:"unproven,omitempty" cbor:"6,keyasint,omitempty"`
}

// The kinds of steps in a line. A step is a slash, its kind, and the last 15 hexadecimal digits of an id.
const (
	StepLogin  = 'l'
	StepGrant  = 'g'
	StepBranch = 'b'
	StepAgent  = 'a' // the id is a hash of its name
)

// Part puts the finding's line into words, with the last 8 digits of each id. It is empty for the whole agent.
func (f Finding) Part() string {
	kinds := map[byte]string{StepLogin: "login", StepGrant: "subagent with grant", StepBranch: "subagent on branch", StepAgent: "acting agent"}
	var steps []string
	for step := range strings.SplitSeq(f.Line, "/") {
		if len(step) > 8 {
			steps = append(steps, kinds[step[0]]+" …"+step[len(step)-8:])
		}
	}
	return strings.Join(steps, ", its ")
}

// Finding says that a detector saw an agent behave unlike itself.
type Finding struct {
	ID       uint64 `json:"id,omitempty"` // 0 in a replay
	Detector string `json:"detector"`
	Watched
	// Line names the login or the subagent that the action is limited to. It is empty for the whole agent.
	Line       string          `json:"line,omitempty"`
	Action     WatchAction     `json:"action"`
	Wanted     WatchAction     `json:"wanted,omitempty"`  // by the rules, if Action is milder
	Because    string          `json:"because,omitempty"` // the reason why Action is milder
	Evidence   FindingEvidence `json:"evidence"`
	Open       bool            `json:"open"`
	Opened     time.Time       `json:"opened"`
	Seen       time.Time       `json:"seen"` // when the behavior was last reported
	Closed     time.Time       `json:"closed,omitzero"`
	AnsweredBy string          `json:"answered_by,omitempty"`
}

// FindingQuery selects findings.
type FindingQuery struct {
	Subject string // empty: any
	All     bool   // closed findings too
	Before  uint64 // only lower ids; 0: any
}

// FindingList is a page of findings, newest first.
type FindingList struct {
	Findings []Finding `json:"findings"`
	Next     uint64    `json:"next,omitempty"` // Before of the next page
}

// ResumeRequest lets an agent go on.
type ResumeRequest struct {
	Finding uint64 `json:"finding"`
	Reason  string `json:"reason"`
}

// WatchTryRequest replays stored uses with other settings.
type WatchTryRequest struct {
	Settings WatchSettings `json:"settings"`
	Subject  string        `json:"subject,omitempty"`
	Since    time.Time     `json:"since,omitzero"`
}

// WatchTryResponse has the findings of a replay, oldest first.
type WatchTryResponse struct {
	Findings []Finding `json:"findings"`
	Calls    uint64    `json:"calls"`
	// CutAt is the time of the last replayed use, if the replay reached a limit before its end.
	CutAt  time.Time `json:"cut_at,omitzero"`
	Silent []string  `json:"silent,omitempty"` // nodes that did not answer
}
