// Package sharetest takes a server of plain HTTP to its bounds.
package sharetest

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
)

// Dial opens a connection until the test ends. Each call of the result sends a request's head on it,
// without the final empty line, and returns the status. The status is 0 if the connection is closed.
func Dial(t testing.TB, addr string) func(head string) int {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return func(head string) int {
		fmt.Fprintf(c, "%s\r\n\r\n", head)
		answer, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			return 0
		}
		defer answer.Body.Close()
		_, _ = io.Copy(io.Discard, answer.Body)
		return answer.StatusCode
	}
}

// Flood checks that a server keeps no more than conns silent connections, and still answers. It also
// checks the limit on a header, in bytes, to which net/http adds 4 KiB.
func Flood(t testing.TB, addr string, conns, header int) {
	t.Helper()
	const head = "GET / HTTP/1.1\r\nHost: a\r\nPadding: "
	oldest := Dial(t, addr)
	for range conns - 1 {
		Dial(t, addr)
	}
	if status := Dial(t, addr)(head + strings.Repeat("a", header)); status == 0 || status == http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("a new connection with the largest header: status %d", status)
	}
	if oldest(head) != 0 {
		t.Errorf("more than %d connections stay open", conns)
	}
	if status := Dial(t, addr)(head + strings.Repeat("a", header+4096)); status != 0 && status != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("a header above the limit: status %d", status)
	}
}
