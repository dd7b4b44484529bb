package gateway

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/writ-dev/writ/guard/gateway/credential"
)

var asJSON = []string{"Content-Type", "application/json"}

func TestJudgedCallIsSent(t *testing.T) {
	bothProtocols(t, func(t *testing.T, h2 bool) {
		x := newRig(t, h2, mirror)
		pay := x.token("action pay", "argument to is bob", "argument amount <= 5")
		for line, token := range map[string]string{
			"GET /files/a/q%203:(x),%40?b=1&b=%2f": x.token("resource files/a/**"),
			"GET /blobs/a%2Fb?size=3":              x.token("argument name under a", "argument size < 4"),
			`POST /pay/bob {"amount":5}`:           pay,
		} {
			if got := x.want(200, "", token, line, asJSON...); got.body != line {
				t.Errorf("%s arrived as %s", line, got.body)
			}
		}
		x.want(403, "argument_denied", pay, `POST /pay/bob {"amount":6}`, asJSON...)
		x.want(403, "argument_denied", pay, `POST /pay/eve {"amount":5}`, asJSON...)
		x.want(400, "bad_request", pay, `POST /pay/eve {"amount":5,"to":"bob"}`, asJSON...)
		x.want(400, "bad_request", pay, `POST /pay/bob {"amount":5,"Amount":9}`, asJSON...)
		x.want(403, "not_described", pay, `POST /pay/bob?amount=9 {"amount":5}`, asJSON...)
		once := x.token("max-calls 1")
		x.want(403, "not_described", once, "GET /other")
		x.want(200, "", once, "HEAD /files/a")
		x.want(403, "budget_exhausted", once, "GET /files/a")
	})
}

func TestTricksReachNoUpstream(t *testing.T) {
	bothProtocols(t, func(t *testing.T, h2 bool) {
		x := newRig(t, h2, mirror)
		all := x.token()
		for _, path := range strings.Fields(`/files/a/../b /files/a/..;/b /files/a/%2e%2e/b /files/a/%252e%252e/b /files/a/./b
			/files//b //files/b /files/a%2Fb /files/a%5Cb /files/a\b /files/a%3Fb /files/a%23b /files/a#b /files/a;b /files/a%00
			/files/%61dmin /files/ADMIN/.. /FILES/a /files/a/..%20/b /files/%EF%BC%8E%EF%BC%8E/b /files/%C0%AF /files/* /blobs/..%2Fx /blobs/a%2F%2Fb
			/files/a?_method=DELETE /files/a?x=1;%5FMethod=PUT /files/a?access%5Ftoken=x /files/a?x#y /blobs/a?size=1&size=9 /blobs/a?other=1
			/files/a?t=` + all) {
			x.want(400, "bad_request", all, "GET "+path)
		}
		for _, line := range []string{
			"DELETE /files/a", "TRACE /files/a", "get /files/a", "GET /files/admin", "GET /files/Admin", "GET /files/admin/", "GET /files", "GET /",
			"GET !/api/cdn.example.com/files/a", "GET !/api/example.com:444/files/a", "GET !/api/example.com@cdn.example.com/files/a",
		} {
			x.want(403, "not_described", all, line)
		}
		x.want(404, "not_found", all, "GET !/other/example.com/files/a")
		x.want(404, "not_found", all, "GET !/api/example.com")
		x.want(403, "not_described", all, "PUT /files/a", "Copy-From", "/files/b")
		x.want(415, "unsupported_media_type", all, "PUT /files/a _method=DELETE", "Content-Type", "application/x-www-form-urlencoded")
		x.want(415, "unsupported_media_type", all, "GET /files/a {}", asJSON...)
		x.want(400, "bad_request", all, "PUT /files/a x", "Content-Type", "text/plain", "Content-Type", "text/xml")
		x.want(413, "request_too_large", all, "PUT /files/a "+strings.Repeat("x", 101), "Content-Type", "text/plain")
		x.want(401, "malformed", all, "GET /files/a", "Authorization", "Bearer "+all)
		x.want(400, "bad_request", all, "GET /files/a", "Writ-Stream", "guessable")
		// The description has this host, but the seal does not.
		x.want(502, "upstream_credential", all, "GET !/api/unsealed.example.com/")
		if !h2 {
			x.want(400, "bad_request", all, "GET !//cdn.example.com/api/example.com/files/a") // absolute form
			x.want(403, "not_described", all, "GET /files/a", "Connection", "Upgrade", "Upgrade", "websocket")
		}
		if n := x.reached.Load(); n > 0 {
			t.Errorf("%d calls reached the upstream", n)
		}
	})
}

func TestRefusalsTeachOnlyHolders(t *testing.T) {
	x := newRig(t, false, mirror)
	got := x.want(403, "resource_denied", x.token("resource files/a"), "GET /files/b")
	if got.Action != "read" || got.Resource != "files/b" || !slices.Contains(got.Limits, "resource files/a") {
		t.Errorf("the refusal teaches nothing: %s", got.body)
	}
	x.gateway.credentials, _ = credential.Fixed()
	if got := x.want(502, "upstream_credential", x.token(), "GET /files/a"); !strings.Contains(got.Detail, "writ secret put api") {
		t.Errorf("no hint: %s", got.body)
	}
	const summary = "GET !/.well-known/writ/upstreams/api"
	stolen := x.token("holder jkt:" + strings.Repeat("A", 43))
	for _, line := range []string{"GET /files/b", "GET /files/admin", "GET /other", "GET !/api/other/", summary} {
		for code, token := range map[string]string{"": "", "holder_proof": stolen} {
			if got := x.want(401, code, token, line); got.Detail+got.Action+got.Resource != "" {
				t.Errorf("a stranger learns: %s", got.body)
			}
		}
	}
	if got := x.want(200, "", x.token("action none"), summary); !strings.Contains(got.body, "https://example.com") || got.header.Get("Writ-Audience") != "corp" {
		t.Errorf("summary: %v %s", got.header, got.body)
	}
}

func TestBoundedRoutesAndLearning(t *testing.T) {
	x := newRig(t, false, mirror)
	x.want(403, "resource_denied", x.token("resource files/a/**"), "POST /graphql {}", asJSON...)
	x.want(403, "resource_denied", x.token("resource files/b/**"), "GET /search")
	x.want(403, "action_denied", x.token("action read"), "POST /graphql {}", asJSON...)
	for line, want := range map[string]string{
		"POST /graphql": "write files/a/**,read files/b/**", "GET /search": "read files/a/**,read files/b/**", "GET /files/a%20b": "read files/a%20b",
	} {
		got := x.want(200, "", x.token("resource files/**"), line, "Writ-Learn", "1")
		if calls := strings.Join(got.header["Writ-Call"], ","); calls != want {
			t.Errorf("%s needed %s, want %s", line, calls, want)
		}
	}
}

func TestHeadersAreCleaned(t *testing.T) {
	removed := strings.Fields("Set-Cookie Alt-Svc Clear-Site-Data Writ-Call Dpop-Nonce Proxy-Authenticate")
	x := newRig(t, false, func(w http.ResponseWriter, r *http.Request) {
		for _, name := range append(removed, "Etag") {
			w.Header().Set(name, "x")
		}
		sendNow(w, fmt.Sprint(slices.Sorted(maps.Keys(r.Header)), r.Header["Accept-Encoding"]))
	})
	headers := []string{"Connection", "X-Hop, Authorization, Content-Type", "Upgrade", "h2c", "Content-Type", "text/plain"}
	for name := range strings.FieldsSeq(`Accept X-Hop Cookie X-Api-Key Proxy-Authorization Dpop Forwarded X-Forwarded-For X-Forwarded-Host
		X-Real-Ip X-Http-Method-Override X_Http_Method_Override X-Original-Url Range Accept-Encoding Writ-Other Te Impersonate-User`) {
		headers = append(headers, name, "x")
	}
	got := x.want(200, "", x.token(), "GET /files/a", headers...)
	if got.body != "[Accept Accept-Encoding Authorization Content-Type User-Agent] [identity]" {
		t.Errorf("the upstream saw %s", got.body)
	}
	if slices.ContainsFunc(removed, func(name string) bool { return got.header[name] != nil }) || got.header["Etag"] == nil {
		t.Errorf("the caller saw %v", got.header)
	}
	if got := x.want(200, "", x.token(), "GET /blobs/a", "Range", "bytes=1-"); !strings.Contains(got.body, "Range") {
		t.Errorf("the upstream saw %s", got.body)
	}
}

func TestRedirectsCarryNoCredential(t *testing.T) {
	x := newRig(t, true, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Host != "example.com" && strings.Contains(fmt.Sprint(r.Header, r.URL), rigKey):
			t.Errorf("%s got the key", r.Host)
		case r.URL.Path == "/loop":
			http.Redirect(w, r, "/loop", http.StatusFound)
		case r.Host == "example.com":
			http.Redirect(w, r, r.Header.Get("To")+"?key="+rigKey, http.StatusTemporaryRedirect)
		}
	})
	for _, c := range []struct {
		method, to string
		status     int
		code       string
		calls      int32
	}{
		{"GET", "https://cdn.example.com/a", 200, "", 2},
		{"GET", "https://cdn.example.com/loop", 502, "upstream_answer", 4},
		{"PUT", "https://cdn.example.com/a", 307, "", 1},
		{"GET", "http://cdn.example.com/a", 307, "", 1},
		{"GET", "https://cdn.example.com:444/a", 307, "", 1},
		{"GET", "https://other.example.com/a", 307, "", 1},
		{"GET", "/files/admin", 307, "", 1},
	} {
		got := x.want(c.status, c.code, x.token(), c.method+" /files/a", "To", c.to)
		if n := x.reached.Swap(0); n != c.calls || strings.Contains(fmt.Sprint(got), rigKey) {
			t.Errorf("%v: %d calls, %v", c, n, got)
		}
	}
}

func TestEchoedCredentialIsMasked(t *testing.T) {
	stars := strings.Repeat("*", len(rigKey))
	more := make(chan struct{})
	x := newRig(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Echo", r.Header.Get("Authorization"))
		w.Header().Set("X-"+rigKey, "name")
		w.Header().Set(http.TrailerPrefix+"Late", rigKey)
		switch how := strings.TrimPrefix(r.URL.Path, "/files/"); how {
		case "error":
			http.Error(w, "bad key "+rigKey, http.StatusInternalServerError)
		case "unauthorized":
			http.Error(w, rigKey, http.StatusUnauthorized)
		case "base64":
			sendNow(w, base64.StdEncoding.EncodeToString([]byte(r.Header.Get("Authorization"))))
		case "split":
			sendNow(w, " "+rigKey[:20])
			<-more
			sendNow(w, rigKey[20:])
		case "garbage":
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.WriteString(conn, rigKey+"\r\n\r\n")
			_ = conn.Close()
		default:
			w.Header().Set("Content-Encoding", how)
			var z io.WriteCloser = gzip.NewWriter(w)
			if how == "deflate" {
				z = zlib.NewWriter(w)
			}
			_, _ = io.WriteString(z, rigKey)
			_ = z.Close()
		}
	})
	for _, c := range []struct {
		how        string
		status     int
		code, body string
	}{
		{"error", 500, "", "bad key " + stars}, {"base64", 200, "", stars}, {"gzip", 200, "", stars}, {"deflate", 200, "", stars},
		{"br", 502, "upstream_answer", ""}, {"gzip,gzip", 502, "upstream_answer", ""},
		{"unauthorized", 502, "upstream_credential", ""}, {"garbage", 502, "upstream_unreachable", ""},
	} {
		got := x.want(c.status, c.code, x.token(), "GET /files/"+c.how)
		if !strings.Contains(got.body, c.body) || got.err != nil || strings.Contains(strings.ToLower(fmt.Sprint(got)), strings.ToLower(rigKey)) {
			t.Errorf("%s: %v", c.how, got)
		}
	}
	resp := x.open(x.token(), "GET /files/split")
	defer resp.Body.Close()
	_, err := io.ReadFull(resp.Body, make([]byte, 1))
	x.must(err)
	close(more)
	if rest, err := io.ReadAll(resp.Body); string(rest) != stars || err != nil || len(resp.Trailer) > 0 {
		t.Errorf("split: %s, %v, %v", rest, err, resp.Trailer)
	}
}

func packet(line string) string { return fmt.Sprintf("%04x%s", len(line)+4, line) }

func update(to, ref string) string {
	return packet(strings.Repeat("1", 40) + " " + strings.Repeat(to, 40) + " " + ref)
}

func TestEachRefOfAPushIsJudged(t *testing.T) {
	x := newRig(t, true, mirror)
	token := x.token("action push", "resource repos/app", "argument ref under refs/heads/agent", "argument delete is false", "max-calls 1")
	const line = "POST /git/app.git/git-receive-pack "
	git := []string{"Content-Type", "application/x-git-receive-pack-request"}
	good, bad := update("2", "refs/heads/agent/a\x00 report-status"), update("2", "refs/heads/main")
	for _, head := range []string{bad, good + bad, bad + good, good + bad + good, update("0", "refs/heads/agent/a")} {
		x.want(403, "argument_denied", token, line+head+"0000PACK", git...)
	}
	for _, body := range []string{
		"", good, "0000" + bad + "0000", good + "0001" + bad + "0000", good + "0004" + bad + "0000", packet("push-cert\x00") + good + "0000",
		update("2", "refs/heads/agent/../main") + "0000", update("2", "refs/heads/agent/a\n"+bad[4:]) + "0000", strings.Repeat(good, maxRefs+1) + "0000",
	} {
		x.want(400, "bad_request", token, line+body, git...)
	}
	x.want(400, "bad_request", token, line+good+"0000", append(git, "Content-Encoding", "gzip")...)
	x.want(401, "", "", line+"0000", git...)
	x.want(200, "", token, line+"0000", git...)
	if n := x.reached.Load(); n > 0 {
		t.Errorf("%d calls reached the upstream", n)
	}
	whole := line + packet("shallow "+strings.Repeat("3", 40)) + good + good + "0000PACK" + strings.Repeat("x", 300<<10)
	if got := x.want(200, "", token, whole, git...); got.body != whole {
		t.Error("the push changed on its way")
	}
}

func FuzzReadPush(f *testing.F) {
	f.Add([]byte(update("2", "refs/heads/a\x00 x") + update("0", "refs/tags/b\n") + "0000PACK"))
	f.Fuzz(func(t *testing.T, body []byte) {
		r := httptest.NewRequest("POST", "/", bytes.NewReader(body))
		pushResults(body)
		commitOf(body)
		if _, err := new(call).readPush(r); err != nil {
			return
		}
		if sent, _ := io.ReadAll(r.Body); !bytes.Equal(sent, body) {
			t.Errorf("the body became %q", sent)
		}
	})
}

func TestLinksToPagesKeepThePath(t *testing.T) {
	const links = `<https://example.com/%[1]s?page=2>; rel="next", <https://example.com/%[1]s?page=9>; rel="last", <https://example.com/b?c>; rel="help"`
	x := newRig(t, false, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Link", fmt.Sprintf(links, "ids/7")) })
	if got := x.want(200, "", x.token(), "GET /files/$1?page=1").header.Get("Link"); got != fmt.Sprintf(links, "files/$1") {
		t.Error(got)
	}
}
