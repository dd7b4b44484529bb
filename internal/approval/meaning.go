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
func Headers(h http.Header) (all []Argument) {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		if !changesEffect(name) {
			continue
		}
		for _, value := range h[name] {
			if strings.HasSuffix(name, "-Customer-Key") {
				value = "(secret)" // S3 demands the key's digest in another field
			}
			all = append(all, Argument{name, value})
		}
	}
	// The gateway removes the fields that Connection names. It folds case by Unicode's rules.
	for option := range strings.SplitSeq(strings.Join(h["Connection"], ","), ",") {
		if name := http.CanonicalHeaderKey(strings.ToLower(strings.ToUpper(strings.TrimSpace(option)))); changesEffect(name) {
			all = append(all, Argument{"Connection", "removes " + name})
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
