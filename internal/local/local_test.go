package local

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/guard/gateway/description"
	"github.com/writ-dev/writ/internal/share/sharetest"
)

func overSocket(s *Side) *http.Transport {
	return &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", filepath.Join(s.Dir(), socketName))
	}}
}

func TestWaysIn(t *testing.T) {
	r := newRig(t)
	s, a := r.start(t, Config{}, grant.Config{Caveats: []string{"for docs action read"}})
	h2 := a.proxy()
	h2.ForceAttemptHTTP2 = true
	for via, base := range map[*http.Transport]string{
		direct: "$DOCS_URL", overSocket(s): "http://docs.example.com/files", a.proxy(): "https://DOCS.example.com:443/files", h2: "https://docs.example.com/files",
	} {
		a.expect(via, a.request("GET", base+"/a%20b?q=1"), "200 docs.example.com/files/a%20b?q=1")
		a.expect(via, a.request("PUT", base+"/a"), "the call needs write on files/a; the limits are: action read")
		a.expect(via, a.request("GET", base+"/%2e%2e/../../mail/mail.example.com/files/a"), "must not have dot segments")
	}
	a.call("PUT", "$WRIT_URL_MAIL/files/a", "200 mail.example.com")

	own := a.request("GET", "$DOCS_URL/a")
	own.Header = http.Header{"X-Own-Place": {"key=" + s.password}, "Authorization": {"Bearer other"}, "Dpop": {"x"}}
	a.expect(direct, own, "200 ")
	git := a.request("PUT", "$DOCS_URL/a")
	git.Header.Set("User-Agent", "git/2.39")
	a.expect(direct, git, "403 writ: action_denied")
	if _, err := r.gateway.Audience(t.Context(), "other"); err == nil || !strings.Contains(err.Error(), "unknown_upstream") {
		t.Errorf("an unknown upstream: %v", err)
	}
}

func TestPasswordOfAnotherRun(t *testing.T) {
	r := newRig(t)
	s, a := r.start(t, Config{}, grant.Config{})
	other, _ := r.start(t, Config{}, grant.Config{})
	for _, password := range []string{other.password, s.password[:passwordSize-1], ""} {
		thief := agent{t, must((&Branch{outer: s.password, joined: joined{Password: password}}).Environ(a.environment))}
		thief.call("GET", "$DOCS_URL/a", "wrong_password")
		thief.call("POST", "$WRIT_RUN"+branchesPath, "wrong_password")
		thief.expect(overSocket(s), thief.request("GET", "http://docs.example.com/files/a"), "wrong_password")
		thief.expect(thief.proxy(), a.request("GET", "https://docs.example.com/files/a"), "Proxy Authentication Required")
	}
}

func TestStrangersConnections(t *testing.T) {
	s, _ := newRig(t).start(t, Config{}, grant.Config{})
	own, head := sharetest.Dial(t, s.addr.String()), "GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer "+s.password
	own(head)
	sharetest.Flood(t, s.addr.String(), 1024, 64<<10)
	if own(head) == 0 {
		t.Error("strangers closed a connection of the run")
	}
}

func TestOtherHosts(t *testing.T) {
	var calls, reports atomic.Int32
	other := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { calls.Add(1) }))
	defer other.Close()
	at := must(url.Parse(other.URL))
	trusting := func(a agent) *http.Transport {
		via := a.proxy()
		via.TLSClientConfig.RootCAs.AddCert(other.Certificate())
		via.TLSClientConfig.ServerName = "example.com"
		return via
	}
	r := newRig(t)
	s, a := r.start(t, Config{Refused: func(string) { reports.Add(1) }}, grant.Config{})
	a.expect(trusting(a), a.request("GET", other.URL), "Forbidden")
	a.expect(trusting(a), a.request("GET", other.URL), "Forbidden")
	a.expect(a.proxy(), a.request("GET", "http://"+at.Host), "host_denied")
	a.expect(overSocket(s), a.request("GET", "http://"+at.Host), "host_denied")
	for _, path := range []string{"/docs/" + at.Host, "/docs/mail.example.com/files/a", "//docs.example.com/files/a", description.UpstreamsPath + "docs"} {
		a.call("GET", "$WRIT_RUN"+path, "host_denied")
	}

	wrongHost := a.request("GET", "https://docs.example.com/files/a")
	wrongHost.Host = "mail.example.com"
	a.expect(a.proxy(), wrongHost, "421 ")
	wrongName := a.proxy()
	wrongName.TLSClientConfig.ServerName = "mail.example.com"
	a.expect(wrongName, a.request("GET", "https://docs.example.com/files/a"), "421 ")

	// An open name does not open the internal address behind it, and an address opens no name.
	for _, open := range []string{"localhost:" + at.Port(), "*:" + at.Port(), at.Host} {
		_, a = r.start(t, Config{Open: []string{open}}, grant.Config{})
		a.expect(trusting(a), a.request("GET", "https://localhost:"+at.Port()), "Forbidden")
	}
	if calls.Load() != 0 || reports.Load() != 1 {
		t.Errorf("%d calls and %d reports, want 0 and 1", calls.Load(), reports.Load())
	}
	a.expect(trusting(a), a.request("GET", other.URL), "200 ")

	// The run gets no more tokens, so its last one names it.
	s, a = r.start(t, Config{}, grant.Config{})
	a.call("GET", "$DOCS_URL/a", "200 ")
	check(t, s.cfg.Run.Close(t.Context()))
	a.call("PUT", "$WRIT_RUN/docs/late.example/", "host_denied")

	counts := make(map[string]uint64)
	check(t, r.replicas[0].Close()) // it sends its reports
	for _, u := range must(r.node.Root().Uses(t.Context(), operator.UseQuery{Subject: "agent", Refused: true})).Uses {
		counts[u.Action+" "+u.Resource] += u.Count
		counts[u.Code] += u.Count
	}
	if counts["CONNECT "+at.Host] != 2 || counts["host_denied"] != 11 || counts["misdirected"] != 2 || counts["PUT late.example"] != 1 {
		t.Errorf("reported: %v", counts)
	}
}

func TestOpenHosts(t *testing.T) {
	open := must(parseOpen([]string{"A.example", "*.corp.example:8443"}))
	for target, want := range map[string]bool{
		"a.example:443": true, "a.example:22": false, "xa.example:443": false, "a.b.corp.example:8443": true, "xcorp.example:8443": false,
	} {
		if open.has(target) != want {
			t.Errorf("%s: want %v", target, want)
		}
	}
	for address, want := range map[string]bool{"169.254.169.254:443": false, "[::ffff:10.0.0.1]:443": false, "0.0.0.0:443": false, "140.82.112.3:443": true} {
		if err := open.checkAddress("tcp", address, nil); (err == nil) != want {
			t.Errorf("%s: %v", address, err)
		}
	}
	for _, entry := range []string{"", "*corp.example", "https://a.example", "a.example:0"} {
		if CheckOpen([]string{entry}) == nil {
			t.Errorf("%q was accepted", entry)
		}
	}
}

func TestSubagents(t *testing.T) {
	s, parent := newRig(t).start(t, Config{}, grant.Config{Caveats: []string{"for docs resource files/a", "for docs max-calls 4"}})
	lesson := Lesson{}
	limits := Narrowing{With: []string{"docs"}, Caveats: []string{"action read", "resource files/**", "max-calls 1"}}
	branch, child := parent.subagent(limits, lesson.Add)
	_, grandchild := child.subagent(Narrowing{}, nil)
	killed, sibling := parent.subagent(limits, nil)
	if strings.Contains(fmt.Sprint(child.environment), s.password) {
		t.Error("the subagent has its parent's password")
	}
	child.call("PUT", "$DOCS_URL/a", "action_denied")
	child.call("GET", "$DOCS_URL/b", "resource_denied")
	child.call("GET", "$MAIL_URL/a", "host_denied")
	tunnel := child.proxy()
	child.expect(tunnel, parent.request("PUT", "https://docs.example.com/files/a"), "action_denied") // the tunnel's password counts
	grandchild.call("GET", "$DOCS_URL/a", "200 ")
	child.call("GET", "$DOCS_URL/a", "budget_exhausted")
	for _, wrong := range []Narrowing{{With: []string{"mail"}}, {Caveats: []string{"for dosc action read"}}, {Caveats: []string{"nonsense"}}} {
		if _, err := Join(t.Context(), child.get(EnvURL), child.get(EnvPassword), wrong, nil); err == nil {
			t.Errorf("%+v was accepted", wrong)
		}
	}

	check(t, branch.Close())
	if got, want := lesson.Caveats(), []string{"for docs action read", "for docs resource files/a", "for docs max-calls 1"}; !slices.Equal(got, want) {
		t.Errorf("learned %q", got)
	}
	child.expect(tunnel, child.request("GET", "https://docs.example.com/files/a"), "wrong_password")
	grandchild.call("GET", "$DOCS_URL/a", "wrong_password")
	sibling.call("GET", "$DOCS_URL/a", "200 ")

	ended := s.find(sibling.get(EnvPassword)).ctx.Done()
	killed.cancel()
	<-ended
	sibling.call("GET", "$DOCS_URL/a", "wrong_password")
	for _, want := range []string{"200 ", "200 ", "budget_exhausted"} {
		parent.call("PUT", "$DOCS_URL/a", want)
	}
}

func TestSubagentTakesAShare(t *testing.T) {
	s := &Side{branches: map[[32]byte]*branch{}}
	fill := func(parent *branch) (n int) {
		for ; n <= maxBranches; n++ {
			if _, ok := s.add(&branch{parent: parent}); !ok {
				break
			}
		}
		return n
	}
	root := new(branch)
	if greedy, rest := fill(&branch{parent: root}), fill(root); greedy != maxBranches/2 || rest != maxBranches/2 {
		t.Errorf("a subagent took %d places and left %d", greedy, rest)
	}
}

// A stream outlives its first token, and ends with the run.
func TestStreamIsExtended(t *testing.T) {
	r := newRig(t)
	lines := make(chan string, 1)
	r.upstream.HandleFunc("/files/events", func(w http.ResponseWriter, req *http.Request) {
		for http.NewResponseController(w).Flush() == nil {
			select {
			case line := <-lines:
				fmt.Fprintln(w, line)
			case <-req.Context().Done():
				return
			}
		}
	})
	s, a := r.start(t, Config{}, grant.Config{TokenLifetime: 30 * time.Second})
	resp, err := direct.RoundTrip(a.request("GET", "$DOCS_URL/events"))
	check(t, err)
	defer resp.Body.Close()
	read := make(chan string)
	go func() {
		defer close(read)
		for s := bufio.NewScanner(resp.Body); s.Scan(); {
			read <- s.Text()
		}
	}()
	for first := must(s.cfg.Run.Token(t.Context(), "docs")); first.Left() > -2*time.Second; {
		select {
		case <-r.extended:
			lines <- "more"
		case <-read:
		}
		if <-read != "more" {
			t.Fatal("the stream has ended")
		}
	}
	root := r.node.Root()
	defer root.Close()
	must(root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: s.cfg.Run.ID(), Reason: "test"}))
	<-read
	for range 2 { // with a token, and without one
		a.call("GET", "$DOCS_URL/a", `"status":403,"code":"revoked"`)
	}
}

func TestWebSocket(t *testing.T) {
	r := newRig(t)
	r.upstream.HandleFunc("/socket", func(w http.ResponseWriter, _ *http.Request) {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			defer conn.Close()
			fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n\x81\x02hi")
			_, _ = io.Copy(io.Discard, conn)
		}
	})
	_, parent := r.start(t, Config{}, grant.Config{})
	branch, a := parent.subagent(Narrowing{}, nil)
	req := a.request("GET", "https://docs.example.com/socket")
	req.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"13"}, "Sec-Websocket-Key": {"AAAAAAAAAAAAAAAAAAAAAA=="}}
	resp, err := a.proxy().RoundTrip(req)
	check(t, err)
	defer resp.Body.Close()
	if frame := must(io.ReadAll(io.LimitReader(resp.Body, 4))); string(frame) != "\x81\x02hi" {
		t.Fatalf("%s: %q", resp.Status, frame)
	}
	check(t, branch.Close())
	_, _ = io.Copy(io.Discard, resp.Body) // ends with the branch
}

var github = &description.Summary{
	Name: "github", Origins: []string{"https://api.github.com"}, Git: []string{"https://github.com"},
	Environment: description.Environment{Keys: []string{"GH_TOKEN", "AWS_ACCESS_KEY_ID"}},
}

func TestEnviron(t *testing.T) {
	s := must(Start(Config{Upstreams: []*description.Summary{github}}))
	defer s.Close()
	roots := filepath.Join(t.TempDir(), "roots")
	const own = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	check(t, os.WriteFile(roots, []byte("a token\n"+strings.ReplaceAll(own, "CERTIFICATE", "PRIVATE KEY")+own), 0o600))
	e := environment(must(s.Environ([]string{
		"GH_TOKEN=hidden", "GH_TOKEN=hidden", "WRIT_TOKEN=hidden", "WRIT_GRANT_FILE=hidden", "AWS_SECRET_ACCESS_KEY=hidden", "AWS_SESSION_TOKEN=hidden",
		"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=user.name", "SSL_CERT_FILE=" + roots,
	})))
	if strings.Contains(fmt.Sprint(e), "hidden") || e.get("GIT_CONFIG_KEY_0") != "user.name" || e.get("GIT_CONFIG_COUNT") != "5" {
		t.Errorf("%q", e)
	}
	if got := string(must(os.ReadFile(e.get("CURL_CA_BUNDLE")))); got != string(s.caPEM)+own {
		t.Errorf("certificates: %s", got)
	}
	check(t, filepath.WalkDir(s.Dir(), func(path string, _ os.DirEntry, err error) error {
		if b, _ := os.ReadFile(path); strings.Contains(string(b), s.password) || strings.Contains(string(b), "PRIVATE") {
			t.Errorf("%s has a secret", path)
		}
		return err
	}))
}

func TestLinksLeadToTheLocalSide(t *testing.T) {
	s := &Side{addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}}
	const here = "http://127.0.0.1:1/github/api.github.com/a"
	for link, want := range map[string]string{"https://api.github.com/a": here, "/a": here, "https://api.github.com.example/a": "https://api.github.com.example/a"} {
		h := http.Header{"Location": {link}, "Link": {"<https://api.github.com/a>"}}
		if s.relink(h, github, "api.github.com"); h.Get("Location") != want || h.Get("Link") != "<"+here+">" {
			t.Errorf("%s: %v", link, h)
		}
	}
}

func TestAbandonedDirectoriesAreRemoved(t *testing.T) {
	live, killed := must(Start(Config{})), must(Start(Config{}))
	defer live.Close()
	defer killed.Close()
	check(t, killed.dir.lock.Close())
	next := must(Start(Config{}))
	check(t, next.Close())
	for s, gone := range map[*Side]bool{live: false, killed: true, next: true} {
		if _, err := os.Stat(s.Dir()); errors.Is(err, os.ErrNotExist) != gone {
			t.Errorf("%s: %v, want removed: %v", s.Dir(), err, gone)
		}
	}
}

func FuzzTakePassword(f *testing.F) {
	password := passwordPrefix + strings.Repeat("A", 26)
	f.Add("AWS4-HMAC-SHA256 Credential="+password+"/20261224", "")
	f.Add("Basic "+password, password[:20])
	f.Fuzz(func(t *testing.T, a, b string) {
		h := http.Header{"Authorization": {a}, "X-Api-Key": {b, password}}
		if got := takePassword(h); got != password && got != "" || strings.Contains(fmt.Sprint(h), password) {
			t.Errorf("%q, and %v is left", got, h)
		}
	})
}

func TestOpenHostsEndWithTheGrant(t *testing.T) {
	far := must(net.Listen("tcp", "127.0.0.1:0"))
	defer far.Close()
	r := newRig(t)
	s, _ := r.start(t, Config{Open: []string{far.Addr().String()}}, grant.Config{})
	connect := func(want string) net.Conn {
		c := must(net.Dial("tcp", s.addr.String()))
		t.Cleanup(func() { _ = c.Close() })
		check(t, c.SetDeadline(time.Now().Add(time.Minute)))
		fmt.Fprintf(c, "CONNECT %s HTTP/1.1\r\nHost: %[1]s\r\nKey: %s\r\n\r\n", far.Addr(), s.password)
		if line := must(bufio.NewReader(c).ReadString('\n')); !strings.Contains(line, want) {
			t.Fatalf("%s, want %s", line, want)
		}
		return c
	}
	open := connect("200")
	root := r.node.Client(r.node.RootToken)
	defer root.Close()
	must(root.Revoke(t.Context(), revocation.Revocation{Kind: revocation.Token, Token: s.cfg.Run.ID(), Reason: "test"}))
	_, err := io.ReadAll(open)
	check(t, err)
	connect("403")
}
