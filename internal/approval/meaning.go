package approval

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// Meaning returns the digest of the call's operations, arguments and header fields. The digest of
// the request does not cover them, because a service may read them from any part of the header.
func (c *Call) Meaning() []byte {
	all := []string{unordered("", c.Headers)}
	for _, o := range c.Operations {
		all = append(all, unordered(o.Action+" "+o.Resource, o.Arguments))
	}
	slices.Sort(all)
	sum := sha256.Sum256([]byte(strings.Join(all, "")))
	return sum[:]
}

// unordered returns a digest in which only the values of one name have an order.
func unordered(title string, all []Argument) string {
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "%q", title)
	for _, a := range slices.SortedStableFunc(slices.Values(all), func(a, b Argument) int { return strings.Compare(a.Name, b.Name) }) {
		_, _ = fmt.Fprintf(h, "%q%x", a.Name, sha256.Sum256([]byte(a.Value)))
	}
	return string(h.Sum(nil))
}

// Headers returns the header fields that are known to change the effect of a call. An unknown
// field may come from a proxy: it may be a secret, or differ in each attempt.
func Headers(h http.Header) []Argument {
	all := fields(h, changesEffect)
	// A proxy removes the fields that Connection names. It may fold case by Unicode's rules.
	for option := range strings.SplitSeq(strings.Join(h["Connection"], ","), ",") {
		if name := http.CanonicalHeaderKey(strings.ToLower(strings.ToUpper(strings.TrimSpace(option)))); changesEffect(name) {
			all = append(all, Argument{"Connection", "removes " + name})
		}
	}
	return all
}

// AllHeaders returns all header fields but the harmless ones. It is for the gateway, which does not
// know the fields that its upstream reads.
func AllHeaders(h http.Header) []Argument {
	return fields(h, func(name string) bool { return !slices.Contains(harmless, name) })
}

// harmless lists the fields that only frame, date or trace a call. Most differ in each attempt.
var harmless = []string{
	"Accept-Encoding", "Content-Length", "Date", "User-Agent", "Sec-Websocket-Key",
	"Traceparent", "Tracestate", "B3", "X-B3-Traceid", "X-B3-Spanid", "X-B3-Parentspanid", "X-B3-Sampled", "Sentry-Trace",
	"X-Request-Id", "X-Request-Start", "X-Amzn-Trace-Id", "X-Amz-Cf-Id", "X-Cloud-Trace-Context", "X-Azure-Ref", "Cf-Ray",
	"X-Amz-Date", "Amz-Sdk-Invocation-Id", "Amz-Sdk-Request", "X-Stainless-Retry-Count",
}

// secretWords mark the name of a field that may hold a secret. Agent and approvers see its digest.
var secretWords = []string{"Auth", "Authorization", "Apikey", "Assertion", "Credential", "Jwt", "Oidc", "Password", "Secret", "Session", "Token"}

func isSecret(name string) bool {
	return strings.HasSuffix(name, "-Key") || slices.ContainsFunc(strings.Split(name, "-"), func(word string) bool { return slices.Contains(secretWords, word) })
}

func fields(h http.Header, bound func(name string) bool) (all []Argument) {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		if !bound(name) {
			continue
		}
		for _, value := range h[name] {
			if isSecret(name) {
				value = fmt.Sprintf("(hidden, digest %x)", sha256.Sum256([]byte("writ/v1/header "+value)))
			}
			all = append(all, Argument{name, value})
		}
	}
	return all
}

func changesEffect(name string) bool {
	switch name {
	case "Content-Length", "X-Amz-Date", "X-Amz-Security-Token", "X-Amz-S3session-Token", "X-Amz-Cf-Id":
		return false
	case "Range", "Destination", "Overwrite", "Depth": // the last three are WebDAV's
		return true
	}
	return strings.HasPrefix(name, "Content-") || strings.HasPrefix(name, "If-") || strings.HasPrefix(name, "X-Amz-")
}
