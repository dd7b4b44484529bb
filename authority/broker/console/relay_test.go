package console_test

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/broker/console"
	"github.com/writ-dev/writ/internal/share/sharetest"
)

func TestRelayAdmitsOneBrowser(t *testing.T) {
	var calls, clock atomic.Int64
	relay := must(console.NewRelay(func(context.Context, string, url.Values, any) ([]byte, error) {
		calls.Add(1)
		return nil, nil
	}, func() time.Time { return time.Unix(clock.Load(), 0) }))
	done := make(chan error, 1)
	go func() { done <- relay.Serve(t.Context()) }()
	t.Cleanup(func() { must(0, <-done) })
	link := must(url.Parse(relay.Link()))
	host, origin, local := link.Host, "http://"+link.Host, "127.0.0.1:"+link.Port()
	send := func(want int, method, host, path, cookie, origin string) (setCookie string) {
		t.Helper()
		r := must(http.NewRequest(method, "http://"+local+path, strings.NewReader(stop("subject", "bot").Encode())))
		r.Host, r.Header = host, http.Header{"Cookie": {cookie}, "Origin": {origin}, "Content-Type": {"application/x-www-form-urlencoded"}}
		answer, err := http.DefaultTransport.RoundTrip(r)
		must(0, err)
		defer answer.Body.Close()
		if answer.StatusCode != want {
			t.Errorf("status %d, want %d", answer.StatusCode, want)
		}
		setCookie, _, _ = strings.Cut(answer.Header.Get("Set-Cookie"), ";")
		return setCookie
	}
	if ln, err := net.Listen("tcp", "[::1]:"+link.Port()); err == nil {
		ln.Close()
		t.Error("another program can receive the link over IPv6")
	}
	send(404, "GET", local, link.RequestURI(), "", "")
	send(403, "GET", host, "/open?guess", "", "")
	clock.Store(300)
	send(403, "GET", host, link.RequestURI(), "", "")
	clock.Store(-300)
	send(403, "GET", host, link.RequestURI(), "", "")
	clock.Store(299)
	cookie := send(303, "GET", host, link.RequestURI(), "", "")
	send(403, "GET", host, link.RequestURI(), "", "")
	send(403, "GET", host, "/console", "", "")
	send(403, "GET", host, "/console", "writ-relay="+link.RawQuery, "")
	send(404, "GET", "rebound.example:"+link.Port(), "/console", cookie, "")
	send(404, "GET", host, "/v1/keys", cookie, "")
	for _, other := range []string{"", "null", "http://" + link.Hostname() + ":1"} {
		send(403, "POST", host, "/console/revoke", cookie, other)
	}
	browser, head := sharetest.Dial(t, local), "GET / HTTP/1.1\r\nHost: "+host+"\r\nCookie: "+cookie
	browser(head)
	sharetest.Flood(t, local, 1024, 16<<10)
	if browser(head) == 0 {
		t.Error("strangers closed the browser's connection")
	}
	if send(200, "POST", host, "/console/revoke", cookie, origin); calls.Load() != 1 {
		t.Errorf("%d calls reached the API, want 1", calls.Load())
	}
}
