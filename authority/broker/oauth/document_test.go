package oauth_test

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/writ-dev/writ/authority/api"
)

func TestClientDocuments(t *testing.T) {
	t.Parallel()
	f := start(t)
	var connections atomic.Int64
	sent, waiting, release := make(chan int, 1), make(chan bool), make(chan bool)
	host := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, more := "https://"+r.Host+r.URL.Path, ""
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/target", http.StatusFound)
		case "/target":
			id = "https://" + r.Host + "/moved"
		case "/secret":
			more = `,"token_endpoint_auth_method":"client_secret_basic"`
		case "/fresh":
			w.Header().Set("Cache-Control", "no-store")
		case "/slow":
			waiting <- true
			<-release
		}
		fmt.Fprintf(w, `{"client_id":%q,"client_name":"Editor","redirect_uris":[%q]%s}`, id, appCallback, more)
		if r.URL.Path == "/huge" {
			n, spaces := 0, []byte(strings.Repeat(" ", 64<<10))
			for err := error(nil); err == nil && n < 1<<30; n += len(spaces) {
				_, err = w.Write(spaces)
			}
			sent <- n
		}
	}))
	host.Config.ConnState = func(_ net.Conn, s http.ConnState) {
		if s == http.StateNew {
			connections.Add(1)
		}
	}
	host.StartTLS()
	defer host.Close()
	fetched := func(want int64) {
		t.Helper()
		if n := connections.Swap(0); n != want {
			t.Errorf("%d connections, want %d", n, want)
		}
	}
	f.client = host.URL + "/client.json"
	trusted := fmt.Sprintf("%s[clients]\nca = %q\n", filesTrust, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: host.Certificate().Raw}))
	f.Push(trusted)
	expect(t, f.open(), 400, "public address")
	expect(t, f.open("client_id", strings.Replace(f.client, "127.0.0.1", "localhost", 1)), 400, "public address")
	f.Push(trusted + "private = ['127.0.0.0/8']")
	f.Browser(nil).Get(f.address()) // nobody signs in
	for _, id := range []string{host.URL, host.URL + "/", host.URL + "/a/%2e%2e/b", f.client + "#x", "http" + f.client[5:], "https://a@" + f.client[8:]} {
		expect(t, f.open("client_id", id), 400, "names no document")
	}
	fetched(0)

	expect(t, f.open(), 200, "Editor not checked", "Published by 127.0.0.1", "Access goes to app.example")
	f.introspect(f.signIn()).is("", `"client:127.0.0.1"`)
	expect(t, f.open("redirect_uri", "https://evil.example/"), 400, "not one of this client's")
	fetched(1)
	for range 2 {
		for path, want := range map[string]string{"/moved": "status 302", "/target": "not its URL", "/secret": "public clients", "/huge": "5 KB"} {
			expect(t, f.open("client_id", host.URL+path), 400, want)
		}
		expect(t, f.open("client_id", host.URL+"/fresh"), 200, "Editor")
		if fetched(5); <-sent > 64<<20 {
			t.Error("the node kept reading a document of 1 GB")
		}
	}

	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() { f.open("client_id", host.URL+"/slow") })
		<-waiting
	}
	hers := f.open("client_id", host.URL+"/fresh")
	his := f.Browser(map[string]any{"sub": "bob", "groups": []string{"dev"}}).Get(f.address("client_id", host.URL+"/fresh"))
	close(release)
	wg.Wait()
	expect(t, hers, 400, "still being fetched")
	expect(t, his, 200, "Editor")

	root := f.Root()
	defer root.Close()
	f.Push(trusted + "private = ['127.0.0.0/8']\nagents = {'" + f.client + "' = 'editor'}")
	_, err := root.RegisterAgent(t.Context(), &api.AgentRequest{Name: "editor", Owner: "corp:bob", Purpose: "test", Ceiling: []string{"for corp action read"}})
	check(t, err)
	f.introspect(f.signIn().is("", `"scope":"read"`)).is("", `"act":{"sub":"editor"}`)
	f.Push(trusted)
	expect(t, f.open(), 400, "public address")
}
