package gateway

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/internal/routed"
	"github.com/writ-dev/writ/internal/report"
)

// change collects the versions of a resource around a write, for the use report.
type change struct {
	kind, before, after string
	status              int    // of the upstream's answer; 0: none came
	answer              []byte // its beginning, if the versions are in it
}

// Write keeps the beginning of the answer.
func (v *change) Write(b []byte) (int, error) {
	v.answer = append(v.answer, b[:min(len(b), routed.MaxHead-len(v.answer))]...)
	return len(b), nil
}

// Await implements routed.Outcome.
func (c *call) Await(r *http.Request) bool {
	switch m := r.Method; {
	case m == http.MethodGet || m == http.MethodHead:
	case c.route.Git == description.GitPush:
		c.change = &change{kind: report.KindPush}
	case c.route.Version == description.VersionCommit:
		c.change = &change{kind: report.KindCommit}
	case c.route.Version == description.VersionHead && r.URL.Query().Has("uploadId") != (m == http.MethodPost):
		// Of the steps of an upload in parts, only the last POST changes the object.
	case c.route.Version != "" || m != http.MethodPost:
		c.change = &change{kind: report.KindETag}
	}
	return c.change != nil || c.meter.Counts()
}

// versionOf returns the version in the header of an answer.
func versionOf(h http.Header) (kind, version string) {
	if id := h.Get("X-Amz-Version-Id"); id != "" {
		return report.KindObject, id
	}
	return report.KindETag, h.Get("Etag")
}

// lookBefore finds the version that out will replace. If it fails, the write goes on.
func (c *call) lookBefore(out *http.Request, allowed credential.Call) {
	v := c.change
	if v == nil || v.kind != report.KindETag {
		return
	}
	if v.before = strings.TrimPrefix(out.Header.Get("If-Match"), "*"); c.route.Version != description.VersionHead {
		return
	}
	to := *out.URL
	to.RawQuery = ""
	head := (&http.Request{Method: http.MethodHead, URL: &to, Host: to.Host, Header: http.Header{}}).WithContext(out.Context())
	if c.credential != nil {
		if _, err := c.credential.Attach(head, allowed); err != nil {
			return
		}
	}
	resp, err := c.upstream.transport.RoundTrip(head)
	if err != nil {
		return
	}
	_ = resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		v.kind, v.before = versionOf(resp.Header)
	case http.StatusNotFound:
		v.before = report.Absent
	}
}

// lookAfter notes the answer to a write. v may be nil.
func (v *change) lookAfter(resp *http.Response) {
	if v == nil {
		return
	}
	switch v.status = resp.StatusCode; {
	case v.kind == report.KindPush || v.kind == report.KindCommit:
		resp.Body = readCloser{io.TeeReader(resp.Body, v), resp.Body}
	case resp.Request.Method == http.MethodDelete:
		v.after = report.Absent
	default:
		_, v.after = versionOf(resp.Header)
	}
}

// Result implements routed.Outcome.
func (c *call) Result() (unit string, cost uint64, writes []report.Detail) {
	unit, cost = c.meter.Spent()
	v := c.change
	if v == nil || v.status >= http.StatusMultipleChoices {
		return unit, cost, nil
	}
	add := func(kind, ref, before, after string) {
		arguments := url.Values{report.ArgKind: {kind}}
		if ref != "" {
			arguments.Set(report.ArgRef, ref)
		}
		if c.route.Git != "" || c.route.Version != "" { // on other routes, the path may have private arguments
			path, _, _ := strings.Cut(c.target, "?")
			arguments.Set(report.ArgURL, c.host.Scheme+"://"+c.host.Name+path)
		}
		// A caller can hang up, or make the answer too long. That must not hide its write from undo.
		writes = append(writes, report.Detail{Before: c.mask.Text(before), After: cmp.Or(c.mask.Text(after), report.Unknown), Arguments: arguments.Encode()})
	}
	switch v.kind {
	case report.KindPush:
		// The caller names the old commit. Only the upstream's "ok" shows that it was the true one.
		results, named := pushResults(v.answer), make(map[string]int)
		for _, u := range c.updates {
			named[u.ref]++
		}
		for _, u := range c.updates {
			if ok, stated := results[u.ref]; !stated || named[u.ref] > 1 {
				add(report.KindUnconfirmed, u.ref, u.before, u.after)
			} else if ok {
				add(v.kind, u.ref, u.before, u.after)
			}
		}
	case report.KindCommit:
		before, after := commitOf(v.answer)
		add(v.kind, "", before, after)
	default:
		add(v.kind, "", v.before, v.after)
	}
	return unit, cost, writes
}

// pushResults reads which refs a push has changed (gitprotocol-pack(5), "Report Status").
func pushResults(answer []byte) map[string]bool {
	results := make(map[string]bool)
	var band bytes.Buffer // with side-band, the report is the content of band 1
	for i, r := range []io.Reader{bytes.NewReader(answer), &band} {
		for line, _ := readPacket(r); line != ""; line, _ = readPacket(r) {
			if words := strings.SplitN(strings.TrimSuffix(line, "\n"), " ", 3); i == 0 && line[0] == 1 {
				band.WriteString(line[1:])
			} else if len(words) > 1 && (words[0] == "ok" || words[0] == "ng") {
				results[words[1]] = words[0] == "ok"
			}
		}
	}
	return results
}

// commitOf reads a commit and its first parent, as GitHub's API describes them.
func commitOf(answer []byte) (parent, id string) {
	type commit struct {
		SHA     string
		Parents []struct{ SHA string }
	}
	var a struct {
		commit
		Commit commit
	}
	if json.Unmarshal(answer, &a) != nil {
		return "", ""
	}
	if parents := append(a.Parents, a.Commit.Parents...); len(parents) > 0 {
		parent = parents[0].SHA
	}
	return parent, cmp.Or(a.SHA, a.Commit.SHA)
}
