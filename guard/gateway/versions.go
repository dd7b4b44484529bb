package gateway

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/credential"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/gateway/internal/place"
	"github.com/writ-dev/writ/guard/internal/routed"
	"github.com/writ-dev/writ/internal/report"
)

// change collects the versions of a resource around a write, for the use report.
type change struct {
	kind, before string
	places       place.Places
	deletes      bool
	header       http.Header // of a successful answer
	status       int         // of the upstream's answer; 0: none came
	answered     time.Time   // when the status came
	answer       []byte      // its beginning, if the versions are in it
}

// Write keeps the beginning of the answer.
func (v *change) Write(b []byte) (int, error) {
	v.answer = append(v.answer, b[:min(len(b), routed.MaxHead-len(v.answer))]...)
	return len(b), nil
}

// readMessage is the guard.Route.Call of an MCP server. Each tool may write, unless its action is read.
func (u *upstream) readMessage(r *http.Request, body []byte) (guard.Call, error) {
	means, err := u.mcp.Call(r, body)
	if err == nil && !means.AnyCall && means.Action != "read" {
		tool, described := u.MCP.Tools[means.Name]
		if !described {
			tool = u.MCP.Tools["*"]
		}
		callOf(r.Context()).change = &change{kind: report.KindAnswer, places: tool.Places}
	}
	return means, err
}

// Await implements routed.Outcome.
func (c *call) Await(r *http.Request) bool {
	if kind := c.kindOfWrite(r); kind != "" {
		c.change = &change{kind: kind, places: c.route.Places, deletes: r.Method == http.MethodDelete}
	}
	return c.change != nil || c.meter.Counts()
}

// kindOfWrite returns "" for a call that changes nothing, and for MCP: see readMessage.
func (c *call) kindOfWrite(r *http.Request) string {
	switch m, version := r.Method, c.route.Version; {
	case m == http.MethodGet, m == http.MethodHead, m == http.MethodOptions, version == description.VersionNone, c.upstream.mcp != nil,
		m == http.MethodPost && c.Action == "read" && version == "":
		return ""
	case c.route.Git == description.GitPush:
		return report.KindPush
	case version == description.VersionCommit:
		return report.KindCommit
	case version == description.VersionGraphQL:
		return report.KindMutation
	case version == description.VersionHead && isUploadStep(m, r.URL.Query()):
		return ""
	case version == "" && m == http.MethodPost: // the answer's ETag is not that of the resource
		return report.KindAnswer
	}
	return report.KindETag
}

// isUploadStep reports whether a call begins, continues or aborts an upload in parts. Only the last
// POST changes the object. An upstream may take an incomplete step for a plain write.
func isUploadStep(method string, query url.Values) bool {
	named := len(query["uploadId"]) == 1 && strings.TrimSpace(query.Get("uploadId")) != ""
	switch method {
	case http.MethodPost:
		return query.Has("uploads") && !query.Has("uploadId")
	case http.MethodPut:
		part, err := strconv.ParseUint(query.Get("partNumber"), 10, 16)
		return named && err == nil && part > 0 && len(query["partNumber"]) == 1
	}
	return named && method == http.MethodDelete
}

// quotedETag matches one entity tag (RFC 9110, 8.8.3). A word such as report.Absent has no quotes.
var quotedETag = regexp.MustCompile(`^(W/)?"[^"]*"$`)

// mayMutate also matches an escaped letter, which could hide the word.
var mayMutate = regexp.MustCompile(`mutation|\\u00[67]`)

// onlyQueries reports whether a GraphQL request surely has no mutation. It leaves the body whole.
func onlyQueries(out *http.Request) bool {
	if out.Body == nil || out.URL.RawQuery != "" {
		return false
	}
	head, _ := io.ReadAll(io.LimitReader(out.Body, routed.MaxHead)) // the next read fails too
	out.Body = readCloser{io.MultiReader(bytes.NewReader(head), out.Body), out.Body}
	var request struct{ Query string }
	return len(head) < routed.MaxHead && !mayMutate.Match(head) && json.Unmarshal(head, &request) == nil && request.Query != ""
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
	if v != nil && v.kind == report.KindMutation && onlyQueries(out) {
		c.change = nil
	}
	if v == nil || v.kind != report.KindETag {
		return
	}
	if c.route.Version != description.VersionGet { // undo pushes such a version, so the caller must not choose it
		v.before = quotedETag.FindString(out.Header.Get("If-Match"))
	}
	if c.route.Version == "" {
		return
	}
	to := *out.URL
	to.RawQuery = ""
	head := (&http.Request{Method: strings.ToUpper(c.route.Version), URL: &to, Host: to.Host, Header: http.Header{}}).WithContext(out.Context())
	if c.credential != nil {
		if _, err := c.credential.Attach(head, allowed); err != nil {
			return
		}
	}
	resp, err := c.upstream.transport.RoundTrip(head)
	if err != nil {
		return
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		v.kind, v.before = versionOf(resp.Header)
		body, _ := io.ReadAll(io.LimitReader(resp.Body, routed.MaxHead)) // the version may be in a part
		v.before = cmp.Or(v.places.VersionIn.Find(resp.Header, body), v.before)
	case http.StatusNotFound:
		if out.Method != http.MethodPatch { // if a PATCH succeeds, the resource was only hidden
			v.before = report.Absent
		}
	}
}

// lookAfter notes the answer to a write. v may be nil.
func (v *change) lookAfter(resp *http.Response) {
	if v == nil {
		return
	}
	v.answered = time.Now()
	if v.status = resp.StatusCode; v.status >= http.StatusMultipleChoices {
		return
	}
	if v.header = resp.Header; v.kind == report.KindPush || v.kind == report.KindCommit || v.places.Any() {
		resp.Body = readCloser{io.TeeReader(resp.Body, v), resp.Body}
	}
}

// refused reports whether the upstream surely changed nothing. A write can precede a 5xx, 302 or 303.
func (v *change) refused() bool {
	return v.status >= http.StatusMultipleChoices && v.status < http.StatusInternalServerError && v.status != http.StatusFound && v.status != http.StatusSeeOther
}

// read returns the version after the write, and the name of the thing that it created.
func (v *change) read() (after, created string) {
	if v.deletes && v.header != nil {
		return report.Absent, ""
	}
	after, created = v.places.VersionIn.Find(v.header, v.answer), v.places.CreatedIn.Find(v.header, v.answer)
	if after == "" && v.kind != report.KindAnswer && v.kind != report.KindMutation {
		_, after = versionOf(v.header)
	}
	if created == "" && v.kind == report.KindAnswer && v.status == http.StatusCreated {
		created = v.header.Get("Location")
	}
	return after, created
}

// urlSecrets matches the parts of a URL that can hold a password or a signature.
var urlSecrets = regexp.MustCompile(`(?s)(//)[^/?]*(@)|([?;]).*|(#).*=.*`)

const maxCreated = 256 // bytes

// Age implements routed.Outcome.
func (c *call) Age() time.Duration {
	if c.change == nil || c.change.answered.IsZero() {
		return 0
	}
	return time.Since(c.change.answered)
}

// Result implements routed.Outcome.
func (c *call) Result() (unit string, cost uint64, writes []report.Detail) {
	unit, cost = c.meter.Spent()
	v := c.change
	if v == nil || v.refused() {
		return unit, cost, nil
	}
	after, created := v.read()
	if created = urlSecrets.ReplaceAllString(c.mask.Text(created), "$1$3$4*$2"); len(created) > maxCreated {
		created = "" // a part of the name could name another thing
	}
	add := func(kind, ref, before, after string) {
		arguments := url.Values{}
		if ref != "" {
			arguments.Set(report.ArgRef, ref)
		}
		if created != "" {
			arguments.Set(report.ArgCreated, created)
		}
		if c.route.Git != "" || c.route.Version != "" { // on other routes, the path may have private arguments
			path, _, _ := strings.Cut(c.target, "?")
			arguments.Set(report.ArgURL, c.host.Scheme+"://"+c.host.Name+path)
		}
		if len(arguments) > 0 || before+after != "" { // otherwise equal writes share a row
			arguments.Set(report.ArgKind, kind)
		}
		// A caller can hang up, or make the answer too long. That must not hide its write from undo.
		writes = append(writes, report.Detail{Before: c.mask.Text(before), After: cmp.Or(c.mask.Text(after), report.Unknown), Arguments: arguments.Encode()})
	}
	switch v.kind {
	case report.KindPush:
		// The caller names the old commit. Only the upstream's "ok" shows that it was the true one.
		// For a deletion it shows nothing: git skips the comparison if it lacks the named commit.
		results, named := pushResults(v.answer), make(map[string]int)
		for _, u := range c.updates {
			named[u.ref]++
		}
		for _, u := range c.updates {
			if ok, stated := results[u.ref]; !stated || named[u.ref] > 1 || ok && u.after == report.Absent {
				add(report.KindUnconfirmed, u.ref, u.before, u.after)
			} else if ok {
				add(v.kind, u.ref, u.before, u.after)
			}
		}
	case report.KindCommit:
		before, after := commitOf(v.answer)
		add(v.kind, "", before, after)
	default:
		if created != "" && v.kind == report.KindAnswer {
			v.before = report.Absent
		}
		add(v.kind, "", v.before, after)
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
