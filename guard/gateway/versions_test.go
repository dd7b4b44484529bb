package gateway

import (
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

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
			case "HEAD /objects/fresh", "PUT /files/failed":
				w.WriteHeader(http.StatusNotFound)
			case "PUT /files/echo":
				w.Header().Set("ETag", rigKey)
			}
			_, _ = io.WriteString(w, answer)
		})
		reports, token := reporting.Of(x.Verifier), x.token()
		want := func(line string, rows ...string) {
			t.Helper()
			resp := x.open(token, line, "If-Match", "old", "Content-Type", "application/x-git-receive-pack-request")
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
			synctest.Wait()
			reports.Want(t, rows...)
		}
		at := func(path string) string { return "&url=" + url.QueryEscape("https://example.com"+path) }
		const file, object = "1 bearer PUT /files/{path...} write files/", "1 bearer PUT,DELETE /objects/{key} write objects"
		want("GET /files/a", "1 bearer GET /files/{path...} read files/a")
		want("GET /nothing", "1 bearer not_described")
		want("PUT /files/a", file+"a old new kind=etag")
		want("PUT /files/failed", file+"failed")
		want("PUT /files/echo", file+"echo old "+strings.Repeat("*", len(rigKey))+" kind=etag")
		want("PUT /objects/a", object+" vHEAD vPUT kind=object"+at("/objects/a"))
		want("PUT /objects/a?uploadId=1", object)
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
				"1"+push+two+" kind=push&ref=refs%2Fa"+at(path), "0"+push+"none kind=push&ref=refs%2Fb"+at(path),
				"0"+push+two+" kind=unconfirmed&ref=refs%2Fc"+at(path))
		}
	})
}
