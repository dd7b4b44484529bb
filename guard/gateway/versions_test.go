package gateway

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/guard"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/guard/guardtest"
	"github.com/writ-dev/writ/guard/internal/reporting"
)

func TestAskingForAnAudienceIsNoCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newRig(t, false, http.NotFound)
		reports := reporting.Of(x.Verifier)
		resp := x.open("", "GET !/.well-known/writ/upstreams/api")
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusUnauthorized || resp.Header.Get("Writ-Audience") == "" {
			t.Error(resp.Status, resp.Header)
		}
		reports.Want(t)
	})
}

func TestVersionsOfWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer string
		x := newRig(t, false, func(w http.ResponseWriter, r *http.Request) {
			if w.Header().Set("ETag", "new"); strings.HasPrefix(r.URL.Path, "/objects/") {
				w.Header().Set("X-Amz-Version-Id", "v"+r.Method)
			}
			switch r.Method + " " + r.URL.Path {
			case "HEAD /objects/fresh", "PUT /files/failed", "GET /ref":
				w.WriteHeader(http.StatusNotFound)
			case "PUT /files/echo":
				w.Header().Set("ETag", rigKey)
			}
			_, _ = io.WriteString(w, answer)
		})
		reports, token := reporting.Of(x.Verifier), x.token()
		match := `"old"`
		want := func(line string, rows ...string) {
			t.Helper()
			resp := x.open(token, line, "If-Match", match, "Content-Type", "application/x-git-receive-pack-request")
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
			synctest.Wait()
			reports.Want(t, rows...)
		}
		at := func(path string) string { return "&url=" + url.QueryEscape("https://example.com"+path) }
		const file, object = "1 bearer PUT /files/{path...} write files/", "1 bearer PUT,DELETE /objects/{key} write objects"
		want("GET /files/a", "1 bearer GET /files/{path...} read files/a")
		want("GET /nothing", "1 bearer GET example.com/nothing not_described")
		want("DELETE /v1/hooks/12/T0aB3xK9/"+rigKey+"/keys?password=short", "1 bearer DELETE example.com/v1/hooks/12/*/*/keys not_described")
		want("POST !/.well-known/writ/refusals/api?code=host_denied&method=CONNECT&host=0123456789abcdef.evil.example:443", "1 bearer CONNECT *.evil.example:443 host_denied")
		want("POST !/.well-known/writ/refusals/api?code=resource_denied")
		want("PUT /files/a", file+`a "old" new kind=etag`)
		want("PUT /files/failed", file+"failed")
		want("PUT /files/echo", file+`echo "old" `+strings.Repeat("*", len(rigKey))+" kind=etag")
		want("PATCH /ref", "1 bearer PATCH /ref push refs new kind=etag"+at("/ref"))
		want("PUT /objects/a", object+" vHEAD vPUT kind=object"+at("/objects/a"))
		want("PUT /objects/a?uploadId=1&partNumber=1", object)
		want("DELETE /objects/a?uploadId=1", object)
		for _, query := range []string{"uploadId=1", "uploadId=&partNumber=1", "uploadId=1&partNumber=0"} {
			want("PUT /objects/a?"+query, object+" vHEAD vPUT kind=object"+at("/objects/a"))
		}
		want("DELETE /objects/a?uploadId=", object+" vHEAD none kind=object"+at("/objects/a"))
		match = "none"
		want("PUT /files/a", file+"a new kind=etag")
		want("PUT /objects/fresh", object+" none vPUT kind=etag"+at("/objects/fresh"))
		want("DELETE /objects/a", object+" vHEAD none kind=object"+at("/objects/a"))
		answer = `{"content":{"sha":"blob"},"commit":{"sha":"child","parents":[{"sha":"parent"}]}}`
		want("PUT /contents", "1 bearer PUT /contents push refs parent child kind=commit"+at("/contents"))
		answer = `{"commit":{"sha":"child","message":"` + strings.Repeat("x", 256<<10) + `"}}`
		want("PUT /contents", "1 bearer PUT /contents push refs unknown kind=commit"+at("/contents"))

		const path = "/git/app/git-receive-pack"
		push := " bearer POST /git/{repo}/git-receive-pack push repos/app " + strings.Repeat("1", 40) + " "
		two, status := strings.Repeat("2", 40), packet("unpack ok\n")+packet("ok refs/a\n")+packet("ng refs/lie stale\n")+packet("ok refs/b\n")+"0000"
		for _, answer = range []string{status, packet("\x02ok refs/c\n") + packet("\x01"+status[:20]) + packet("\x01"+status[20:]) + "0000"} {
			want("POST "+path+" "+update("2", "refs/a")+update("2", "refs/lie")+update("0", "refs/b")+update("2", "refs/c")+"0000",
				"1"+push+two+" kind=push&ref=refs%2Fa"+at(path), "0"+push+"none kind=unconfirmed&ref=refs%2Fb"+at(path),
				"0"+push+two+" kind=unconfirmed&ref=refs%2Fc"+at(path))
		}
	})
}

func TestStalledWriteKeepsItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newRig(t, false, func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write(make([]byte, 64<<10))
			<-time.After(time.Second) // on the bubble's clock
		})
		reports := reporting.Of(x.Verifier)
		resp := x.open(x.token(), "PUT /files/a")
		answered := time.Now().UnixMilli()
		_, _ = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
		synctest.Wait()
		if got := reports.Uses().Take()[0].Start; got != answered || got == time.Now().UnixMilli() {
			t.Errorf("stamped at %d, answered at %d", got, answered)
		}
	})
}

func TestEveryWriteIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer, sent string
		x := newRig(t, false, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			sent = string(body)
			w.Header().Set("ETag", "of-the-answer")
			w.Header().Set("Location", "https://ann:pass@example.com/7?signature=x")
			if status, err := strconv.Atoi(strings.TrimPrefix(r.URL.Path, "/notes/")); err == nil {
				w.WriteHeader(status)
			}
			_, _ = io.WriteString(w, strings.ReplaceAll(answer, "METHOD", r.Method))
		})
		reports, token := reporting.Of(x.Verifier), x.token()
		const notes, graph, at = "POST /notes/{how} write notes", "POST /graphql read files/b/**", "&url=https%3A%2F%2Fexample.com%2F"
		for _, c := range [][3]string{
			{"POST /notes/200", `{"user":{"url":"no"},"a":"url","url":"n7","rev":3,"cut":"`, notes + " none 3 created=n7&kind=answer"},
			{"POST /notes/200", `{"url":"` + rigKey + `"}`, notes + " none unknown created=" + strings.Repeat("%2A", len(rigKey)) + "&kind=answer"},
			{"POST /notes/200", `<R><ETag>&quot;e&quot;</ETag></R>`, notes + ` "e" kind=answer`},
			{"POST /notes/201", "", notes + " none unknown created=" + url.QueryEscape("https://*@example.com/7?*") + "&kind=answer"},
			{"POST /notes/200", "", notes + " unknown"},
			{"POST /notes/200?created=lie", "", notes + " unknown &&created=lie"},
			{"POST /notes/502", `{"url":"help"}`, notes + " unknown"},
			{"POST /notes/422", `{"url":"help"}`, notes},
			{"POST /ask", "", "POST /ask write model"},
			{"PATCH /ref", `{"object":{"sha":"METHOD"}}`, "PATCH /ref push refs GET PATCH kind=etag" + at + "ref"},
			{`POST /graphql {"query":"{a}"}`, "", graph},
			{`POST /graphql {"id":"stored"}`, "", graph + " unknown kind=mutation" + at + "graphql"},
			{`POST /graphql {"query":"\u006dutation{a}"}`, "", graph + " unknown kind=mutation" + at + "graphql"},
			{`POST /graphql {"query":"mutation{a}"}`, `{"data":{"a":{"issue":{"url":"i1"}}}}`, graph + " unknown created=i1&kind=mutation" + at + "graphql"},
		} {
			answer = c[1]
			resp := x.open(token, c[0], "Content-Type", "application/json")
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
			synctest.Wait()
			if reports.Want(t, "1 bearer "+c[2]); sent != strings.Join(strings.Fields(c[0])[2:], " ") {
				t.Errorf("%s: the upstream got %q", c[0], sent)
			}
		}
	})
}

// toolServer answers each message with one event.
type toolServer string

func (s toolServer) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"text/event-stream"}},
		Body: io.NopCloser(strings.NewReader("data: " + string(s) + "\n\n"))}, nil
}

func TestWritesOfToolsAndBehindForwardAuth(t *testing.T) {
	x := &rig{Authority: guardtest.For(t), t: t}
	reports := reporting.Of(x.Verifier)
	config := func(text string) Config {
		d, err := description.Parse([]byte("{name: a, audience: corp, " + text + "}"))
		x.must(err)
		return Config{Upstreams: []*description.Upstream{d}, Verifiers: map[string]guard.Verifier{"corp": x.Verifier}, Logger: slog.New(slog.DiscardHandler)}
	}
	g, err := Wrap(config(`mcp: {tools: {get: {action: read}, add: {created_in: [/result/content/0/text/id]}, "*": {}}}`),
		toolServer(`{"id":1,"result":{"content":[{"text":"{\"id\":42}"}]}}`), nil)
	x.must(err)
	send := func(method, path, body string) {
		r := httptest.NewRequest(method, path, strings.NewReader(body))
		r.Header.Set("Authorization", "Bearer "+x.Token(t).Text())
		g.ServeHTTP(httptest.NewRecorder(), r)
	}
	for _, tool := range []string{"get", "add", "other"} {
		send("POST", "/mcp", `{"id":1,"method":"tools/call","params":{"name":"`+tool+`"}}`)
	}
	reports.Want(t, "1 bearer get read get", "1 bearer add call add none unknown created=42&kind=answer", "1 bearer other call other unknown")
	g, err = New(config(`forward_auth: true, hosts: [{origin: "https://a.example", routes: [{match: DELETE /b, action: write, resource: b}]}]`))
	x.must(err)
	send("DELETE", extAuthzPath+"a/b", "")
	reports.Want(t, "1 bearer DELETE /b write b unknown")
}
