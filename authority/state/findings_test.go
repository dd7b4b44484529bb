package state

import (
	"bytes"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

func TestGoldenFindings(t *testing.T) {
	bodies := []any{
		&api.WatchSettings{DryRun: true, SkipTrial: true, Rules: []api.WatchRule{{Detector: "rate", Audience: "a", Subject: "s", Agent: "g", Action: api.WatchStop, Threshold: 1}}},
		&Find{
			"rate", api.Watched{Subject: "s", Agent: "g", Audience: "a"},
			api.FindingEvidence{Summary: "s", Service: "v", Token: bits("t"), Branch: bits("b"), Call: "c", Unproven: true}, 1, 2, true, "",
		},
		&Resume{1, "r"},
	}
	golden(t, "testdata/commands-findings.txt", numbered(Header{Kind: KindSetWatch, Stamp: epochStart, Actor: system}, len(bodies)), bodies)
}

// watching returns a rig whose detectors all have one action.
func watching(t *testing.T, action api.WatchAction) *rig {
	r := formed(t)
	r.must(KindSetWatch, &api.WatchSettings{Rules: []api.WatchRule{{Action: action}}})
	return r
}

func (r *rig) report(audience, subject string) *Find {
	return &Find{Detector: "probe", Watched: api.Watched{Subject: subject, Audience: audience, Issuer: SystemActor}, Evidence: api.FindingEvidence{Summary: "8 refusals"}, At: r.stamp + 1}
}

func (r *rig) finds(f *Find, want api.WatchAction) {
	r.t.Helper()
	if got := r.must(KindFind, f).(*FindResult).Action; got != want {
		r.t.Fatalf("%+v: %s, want %s", f, got, want)
	}
}

func TestStopAndResume(t *testing.T) {
	r := watching(t, api.WatchStop)
	own, elsewhere, other := r.issue("own", "corp", "alice"), r.issue("elsewhere", "mail", "alice"), r.issue("other", "corp", "bob")
	derived := r.derive("derived", own, "own/tail")
	sibling := r.record("sibling", "corp", "alice")
	sibling.Agents = []string{"client:editor"}
	r.must(KindIssue, &Issue{Record: sibling})

	first, records := r.report("corp", "alice"), len(r.trail.records)
	r.finds(first, api.WatchStop)
	r.finds(first, api.WatchStop) // the second keeper
	if got := r.trail.records[records:]; len(got) != 1 || !bytes.Contains(got[0], []byte(`"evidence":{"summary":"8 refusals"}`)) || !bytes.Contains(got[0], []byte(own.String())) {
		t.Errorf("audit: %s", got)
	}
	for id, want := range map[capability.TokenID]bool{own: true, derived: true, elsewhere: false, other: false, sibling.ID: false} {
		if r.m.IsRevoked(id, nil) != want || (r.m.RevokedAt(id, capability.BranchID{}) != 0) != want {
			t.Errorf("%s: revoked is not %v", id, want)
		}
	}

	// The stop outlasts quiet hours, a snapshot, and the answer to an alert.
	r.stamp += 10 * FindingQuiet.Milliseconds()
	restored := openMachine(t, nil)
	must(0, restored.Restore(bytes.NewReader(persist(t, r.m))))
	if !reflect.DeepEqual(restored.mem.findings, r.m.mem.findings) {
		t.Error("the snapshot has other findings")
	}
	r.m = restored
	alert := r.report("corp", "alice")
	alert.Evidence.Unproven = true
	r.finds(alert, api.WatchAlert)
	r.must(KindResume, &Resume{2, "harmless"})
	r.refused(api.CodePaused, KindIssue, &Issue{Record: r.record("next", "corp", "alice")})
	r.issue("mail", "mail", "alice")

	r.must(KindResume, &Resume{1, "harmless"})
	if again := r.must(KindResume, &Resume{1, "again"}).(*ResumeResult); len(again.Findings) != 0 {
		t.Error("a finding was answered twice")
	}
	r.refused(api.CodeNotFound, KindResume, &Resume{9, "unknown"})
	r.finds(first, api.WatchOff) // a keeper that was cut off
	r.finds(r.report("corp", "alice"), api.WatchAlert)
	r.issue("next", "corp", "alice")
	r.stamp += excusedFor.Milliseconds()
	r.finds(r.report("corp", "alice"), api.WatchStop)
	if m, _ := r.replay(3); hashOf(m) != hashOf(r.m) {
		t.Error("a replay gives another state")
	}
}

func TestStopOfManyTokens(t *testing.T) {
	r := watching(t, api.WatchStop)
	r.m.step = stepSize{2, 4}
	var ids []capability.TokenID
	for i := range 9 {
		ids = append(ids, r.issue(fmt.Sprint(i), "corp", "alice"))
	}
	if !r.must(KindFind, r.report("corp", "alice")).(*FindResult).More {
		t.Fatal("one command revoked all")
	}
	for r.m.Reaching() {
		r.must(KindReach, &Reach{})
	}
	for _, id := range ids {
		if !r.m.IsRevoked(id, nil) {
			t.Error("a token is left")
		}
	}
}

func TestSlowedAgentHasOnlyTokensWithTheRate(t *testing.T) {
	r := formed(t)
	old, other := r.issue("old", "corp", "alice"), r.issue("other", "corp", "bob")
	r.finds(r.report("corp", "alice"), api.WatchSlow)
	r.refused(api.CodePolicyChanged, KindIssue, &Issue{Record: r.record("minted before", "corp", "alice")})
	next := r.record("next", "corp", "alice")
	next.Slowed = 1
	r.must(KindIssue, &Issue{Record: next})
	second := r.report("corp", "alice")
	second.Detector = "rate"
	r.finds(second, api.WatchSlow)
	if !r.m.IsRevoked(old, nil) || r.m.IsRevoked(other, nil) || r.m.IsRevoked(next.ID, nil) {
		t.Error("not exactly the token without the rate was revoked")
	}
	r.stamp += FindingQuiet.Milliseconds()
	r.issue("later", "corp", "alice")
}

// lineOf returns a line with one step for each letter.
func lineOf(steps string) (line string) {
	for _, step := range steps {
		line = below(line, api.StepBranch, nameHash(string(step)))
	}
	return line
}

func TestOneSubagentCannotFillTheFindings(t *testing.T) {
	r := watching(t, api.WatchStop)
	trips := func(detector, steps string) {
		f := r.report("corp", "alice")
		f.Detector, f.Line = detector, lineOf(steps)
		r.finds(f, api.WatchStop)
	}
	for _, detector := range []string{"probe", "rate", "burn", "new", "copied"} {
		// The deepest lines come first, so that each level keeps the most findings.
		for _, steps := range strings.Fields("000000 000001 00000 00001 0000 0001 000 001 00 01 0 1 2") {
			trips(detector, "lh"+steps)
		}
	}
	for i := range 2 * maxOfSubject {
		trips("probe", fmt.Sprintf("lh%06b", i))
	}
	trips("probe", "ls") // a false alarm about a sibling
	for steps, want := range map[string]bool{"l": false, "lt": false, "lh": true, "ls": true} {
		if err := r.m.CheckPaused(&TokenRecord{Audience: "corp", Subject: "alice", IssuedBy: SystemActor, Line: lineOf(steps)}); (err != nil) != want {
			t.Errorf("%s: %v", steps, err)
		}
	}
}

func TestTreeOfBranchesIsNoEscape(t *testing.T) {
	r := watching(t, api.WatchStop)
	for _, steps := range []string{"ax", "ay", "bx", "by"} {
		f := r.report("corp", "alice")
		f.Line = lineOf(steps)
		r.finds(f, api.WatchStop)
	}
	r.refused(api.CodePaused, KindIssue, &Issue{Record: r.record("next", "corp", "alice")})
}

func TestDelegatorAnswersForItsThirdSubagent(t *testing.T) {
	r := watching(t, api.WatchStop)
	for _, c := range [][2]string{{"ax", "ax"}, {"ay", "ax"}, {"az", "a ax"}, {"b", "a ax b"}, {"aw", "a ax b"}, {"c", " a ax b d"}} {
		f := r.report("corp", "alice")
		f.Line = lineOf(c[0])
		r.finds(f, api.WatchStop)
		var paused []string
		for _, steps := range []string{"", "a", "ax", "b", "d"} {
			if r.m.CheckPaused(&TokenRecord{Audience: "corp", Subject: "alice", IssuedBy: SystemActor, Line: lineOf(steps)}) != nil {
				paused = append(paused, steps)
			}
		}
		if strings.Join(paused, " ") != c[1] {
			t.Errorf("after %s: %q are paused", c[0], paused)
		}
	}
	if got := r.must(KindResume, &Resume{3, "harmless"}).(*ResumeResult).Findings; fmt.Sprint(got) != "[1 2 3]" {
		t.Errorf("the answer about one subagent closed %v", got)
	}

	// A login that fills the table under many names answers for that itself.
	for i := range 2*maxOfSubject + 1 {
		f := r.report("mail", "alice")
		f.Line = lineOf("ax")
		f.Watched.Agent = fmt.Sprint(i)
		r.finds(f, api.WatchStop)
	}
	if got := r.m.Findings(api.FindingQuery{}, r.stamp).Findings[0]; got.Line != lineOf("a") {
		t.Errorf("%+v", got)
	}
}

func TestFindingsThatOnlyAlert(t *testing.T) {
	for because, prepare := range map[string]func(*rig, *Find){
		"dry run":        func(r *rig, _ *Find) { r.must(KindSetWatch, &api.WatchSettings{DryRun: true}) },
		"first 7 days":   func(_ *rig, f *Find) { f.Trial = true },
		"another caller": func(_ *rig, f *Find) { f.Evidence.Unproven = true },
		"only people":    func(_ *rig, f *Find) { f.Watched.Audience = api.AdminAudience },
		"was removed": func(r *rig, f *Find) {
			r.must(KindAddService, &AddService{Name: "liar", Audiences: []string{"corp"}, JoinHash: Digest{1}, JoinUntil: r.stamp + 1000})
			r.must(KindRemoveService, &RemoveService{"liar", "compromised"})
			f.Evidence.Service = "liar"
		},
		"has ended": func(_ *rig, f *Find) { f.Detector = "copied" },
	} {
		r := formed(t)
		f := r.report("corp", "alice")
		prepare(r, f)
		r.finds(f, api.WatchAlert)
		if got := r.m.Findings(api.FindingQuery{}, r.stamp).Findings[0]; !strings.Contains(got.Because, because) {
			t.Errorf("%s: %+v", because, got)
		}
	}
}

func TestEndTokenReachesOnlyTheEvidence(t *testing.T) {
	r := watching(t, api.WatchStop)
	f := r.report("corp", "alice")
	f.Detector, f.Evidence.Unproven, f.Evidence.Branch = "copied", true, bits("subagent")
	f.Evidence.Token = r.issue("mail", "mail", "alice")
	r.refused(api.CodeInvalid, KindFind, f)
	for _, name := range []string{"first", "second"} {
		f.Evidence.Token = r.issue(name, "corp", "alice")
		r.finds(f, api.WatchEndToken)
		if r.m.IsRevoked(f.Evidence.Token, nil) || !r.m.IsRevoked(f.Evidence.Token, []capability.BranchID{f.Evidence.Branch}) {
			t.Error("not exactly the branch was revoked")
		}
	}
}

// A service that lies about all its callers stops only a few, and disarms nothing elsewhere.
func TestLyingServiceMeetsTheBrakes(t *testing.T) {
	for agents, stops := range map[uint32]int{10: crowdSubjects - 1, 200: 9, 100_000: maxStopped} {
		r := watching(t, api.WatchStop)
		for i := range 60 {
			f := r.report("liar", fmt.Sprint("agent-", i))
			f.Agents, f.Evidence.Unproven = agents, i < 30
			r.must(KindFind, f)
		}
		if got := r.m.OpenFindings(r.stamp)[api.WatchStop]; got != stops {
			t.Errorf("%d of %d agents were stopped, want %d", got, agents, stops)
		}
		r.finds(r.report("corp", "agent-1"), api.WatchStop)
	}
}

func TestMadeUpSubjectsDisarmNoDetector(t *testing.T) {
	r := watching(t, api.WatchStop)
	for i := range 2 * maxStopped {
		f := r.report("corp", fmt.Sprint("decoy-", i))
		f.Watched.Issuer = fmt.Sprint("mallory:", i)
		r.must(KindFind, f)
	}
	r.finds(r.report("corp", "alice"), api.WatchStop)
}

func TestFindingsAreBounded(t *testing.T) {
	r := formed(t)
	r.finds(r.report("corp", "early"), api.WatchSlow)
	flood := func(n int, name func(i int) api.Watched) (taken int) {
		r.stamp += FindingQuiet.Milliseconds()
		for i := 0; i < n; {
			var commands [][]byte
			for ; len(commands) < 100; i++ {
				f := &Find{Detector: "new", Watched: name(i), Evidence: api.FindingEvidence{Summary: "lie"}}
				commands = append(commands, encode(t, Header{Kind: KindFind, Stamp: r.stamp, Actor: system}, f))
			}
			r.apply(commands...)
		}
		return r.m.OpenFindings(r.stamp)[api.WatchAlert]
	}
	if n := flood(100, func(i int) api.Watched { return api.Watched{Subject: "s", Agent: fmt.Sprint(i), Audience: "liar"} }); n != maxOfSubject {
		t.Errorf("one subject has %d findings", n)
	}
	for range 10 {
		if n := flood(1000, func(i int) api.Watched { return api.Watched{Subject: fmt.Sprint(i), Audience: "liar"} }); n != maxFindings/9+1 {
			t.Fatalf("one audience has %d findings", n)
		}
	}
	if all := r.m.mem.findings.all; len(all) != maxFindings || all[0].ID != 1 {
		t.Errorf("%d findings, from %d on", len(all), all[0].ID)
	}
	r.finds(r.report("liar", "alice"), api.WatchSlow)
	r.finds(r.report("corp", "alice"), api.WatchSlow)
	page := r.m.Findings(api.FindingQuery{}, r.stamp)
	if next := r.m.Findings(api.FindingQuery{Before: page.Next}, r.stamp); next.Findings[0].ID != page.Findings[DefaultPage-1].ID-1 {
		t.Error("the pages do not join")
	}
}
