package main

import (
	"net/url"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// withTexts returns a T in which every string, and every list of strings, is text.
func withTexts[T any](text string) (v T) {
	for _, f := range reflect.ValueOf(&v).Elem().Fields() {
		if f.Kind() == reflect.String {
			f.SetString(text)
		} else if f.Type() == reflect.TypeFor[[]string]() {
			f.Set(reflect.ValueOf([]string{text}))
		}
	}
	return v
}

func TestEscapesAndLogLinesInEveryField(t *testing.T) {
	const text = "\x1b[2J\r\u202e\u009b\nFORGED\t"
	use, step, trace := withTexts[api.Use](text), withTexts[api.TraceStep](text), withTexts[api.Trace](text)
	push := use
	push.Arguments = "kind=unconfirmed&url=https://h&ref=" + url.QueryEscape(text)
	step.Last, step.Events = &use, []api.TraceEvent{withTexts[api.TraceEvent](text)}
	trace.Steps, trace.Writes = []api.TraceStep{step}, []api.Use{use, push}
	var out strings.Builder
	p := &printer{w: &out}
	printActivity(p, &activity{UseList: api.UseList{Uses: trace.Writes, Silent: []string{text}}})
	printTrace(p, &trace)
	printUndo(p, &trace)
	if s := out.String(); strings.ContainsAny(s, "\x1b\r\u202e\u009b\t") || strings.Contains(s, "\nFORGED") || !strings.Contains(s, "FORGED") {
		t.Errorf("%q", s)
	}
}

func TestUndoRunsNothingOfTheAgent(t *testing.T) {
	const evil, repo = "a'$(>x)`>x`;>x'b", "https://h/r/git-receive-pack"
	one, two := strings.Repeat("1", 40), strings.Repeat("2", 40)
	for _, c := range []struct{ kind, ref, url, before, after, want string }{
		{"push", "refs/" + evil, repo, one, two, "push|--force-with-lease=refs/" + evil + ":" + two + "|https://h/r|" + one + ":refs/" + evil + "|"},
		{"push", "refs/a", repo, "none", two, "push|--force-with-lease=refs/a:" + two + "|https://h/r|:refs/a|"},
		{"push", "refs/a", "ext::sh -c >x", one, two, ""},
		{"push", "refs/a", repo, "--exec=" + one, two, ""},
		{"push", "refs/a", repo + strings.Repeat("x", 1000), one, two, ""},
		{"unconfirmed", "refs/" + evil, repo, one, two, ""},
		{"unconfirmed", "refs/" + evil, repo, one, "none", ""},
		{"commit", "", repo, one, two, "revert|-m|1|" + two + "|"},
		{"commit", "", repo, one, two + evil, ""},
		{"object", "", "https://h/b/" + url.PathEscape(evil), "v1", "v2", "s3api|copy-object|--endpoint-url=https://h|--bucket=b|--key=" + evil + "|--copy-source=b/" + evil + "?versionId=v1|"},
		{"etag", "", "https://api.github.com/repos/o/r/git/refs/heads%2Fa", one, "none", "push|--force-with-lease=refs/heads/a:|https://github.com/o/r|" + one + ":refs/heads/a|"},
		{"answer", evil, "", "none", "unknown", ""},
		{"mutation", evil, repo, "", "unknown", ""},
		{"etag", "", "", evil, evil, ""},
	} {
		var script strings.Builder
		printUndo(&printer{w: &script}, &api.Trace{Writes: []api.Use{{Service: evil, Route: evil, Action: evil, Resource: "buckets/b/" + evil, Before: c.before, After: c.after,
			Arguments: url.Values{"kind": {c.kind}, "ref": {c.ref}, "url": {c.url}, "created": {c.ref}}.Encode()}}})
		dir := t.TempDir()
		out, code := shell(t, dir, dir, nil, "git() { printf '%s|' \"$@\"; }; aws() { git \"$@\"; }\n"+strings.ReplaceAll(script.String(), "# ", ": "))
		if _, err := os.Stat(dir + "/x"); err == nil || code != 0 || out != c.want {
			t.Errorf("exit code %d, output %q of\n%s", code, out, &script)
		}
	}
}

func TestUndoNamesTheGrant(t *testing.T) {
	var trace api.Trace
	for i, kind := range []string{"session", "grant", "run", "token"} {
		trace.Steps = append(trace.Steps, api.TraceStep{Kind: kind, ID: capability.NewTokenID(int64(i), [10]byte{1})})
	}
	for i, s := range trace.Steps {
		var out strings.Builder
		printUndoScope(&printer{w: &out}, &trace, s.ID)
		if strings.Contains(out.String(), trace.Steps[1].ID.String()+" --undo") != (i > 1) {
			t.Errorf("%s: %q", s.Kind, &out)
		}
	}
}

func TestWritesAndWaitsInWords(t *testing.T) {
	writes := []api.Use{
		{Count: 3, Route: "send", After: "unknown", Arguments: "&&created=lie"},
		{Count: 1, Before: "none", After: "unknown", Arguments: "kind=answer&created=n7"},
		{Count: 1, After: "lost"},
	}
	var out strings.Builder
	printUndo(&printer{w: &out}, &api.Trace{Writes: writes})
	printActivity(&printer{w: &out}, &activity{UseList: api.UseList{Uses: append(writes, api.Use{Count: 2, Code: "approval_required"})}})
	for _, want := range []string{"by send, 3 calls\n# the upstream gave no version", "it created n7", "too many writes", "→ n7", "needed approval", "5 calls, 0 refused"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("want %q in\n%s", want, &out)
		}
	}
}
