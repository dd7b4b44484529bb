package gateway

import (
	"net/http"
	"regexp"
	"strings"

	"github.com/writ-dev/writ/guard/gateway/internal/mask"
)

var identity, noValue = []string{"identity"}, []string{""}

var charset = regexp.MustCompile(`(?i);\s*charset[^;,]*`)

// Forwarded returns the headers of a caller that the upstream may see. The guard
// removes the token, the proof, and the headers that override method or target.
func (c *call) Forwarded(in http.Header) http.Header {
	out, connection := make(http.Header, len(in)+2), in["Connection"]
	for name, values := range in {
		switch name {
		case "Authorization", "Cookie", "Cookie2", "Api-Key", "X-Api-Key", "X-Goog-Api-Key", "X-Auth-Token", "Private-Token", "X-Amz-Security-Token":
			// the caller's own credentials
		case "Forwarded", "Via", "X-Real-Ip", "X-Client-Ip", "Client-Ip", "True-Client-Ip", "Cf-Connecting-Ip", "X-Host", "Sudo", "Remote-User":
			// claims about the caller, which the upstream would take for the gateway's
		case "Accept-Charset", "Sec-Websocket-Extensions", "Request-Range", "Expect":
			// an echoed key must stay in a form that can be masked
		case "Accept": // some frameworks take the charset from here
			for _, v := range values {
				if strings.Contains(v, ";") {
					v = charset.ReplaceAllString(v, "")
				}
				out[name] = append(out[name], v)
			}
		case "Range", "If-Range":
			if c.route.Range {
				out[name] = values
			}
		default:
			if !hopByHop(name, connection) && !hasAnyPrefix(name, "X-Forwarded", "X-Original-", "X-Envoy-", "X-Remote-", "X-Auth-Request-", "Impersonate-") {
				out[name] = values
			}
		}
	}
	out["Accept-Encoding"] = identity
	if out["User-Agent"] == nil {
		out["User-Agent"] = noValue // net/http would add its own
	}
	if isWebSocket(in) {
		setUpgrade(out)
	}
	return out
}

// answerHeader adds the upstream's headers that the caller may see to out, masked.
func answerHeader(out, in http.Header, secrets *mask.Set) {
	out["Content-Type"] = nil // net/http would guess one
	connection := in["Connection"]
	for name, values := range in {
		switch name {
		case "Set-Cookie", "Set-Cookie2", "Alt-Svc", "Clear-Site-Data", "Strict-Transport-Security", "Www-Authenticate", "Dpop-Nonce", "X-Accel-Redirect":
			// they would apply to the gateway
		default:
			if hopByHop(name, connection) || secrets.InName(name) {
				continue
			}
			for i, v := range values {
				values[i] = secrets.Text(v)
			}
			out[name] = values
		}
	}
}

// hopByHop reports whether a header ends at the gateway (RFC 9110 section 7.6.1).
func hopByHop(name string, connection []string) bool {
	switch name {
	case "Connection", "Keep-Alive", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Http2-Settings", "Proxy":
		return true
	case "Content-Type":
		return false // it was judged, so Connection must not remove it
	}
	for _, line := range connection {
		for option := range strings.SplitSeq(line, ",") {
			if strings.EqualFold(strings.TrimSpace(option), name) {
				return true
			}
		}
	}
	return hasAnyPrefix(name, "Proxy-", "Writ-")
}

func hasAnyPrefix(name string, prefixes ...string) bool {
	for _, p := range prefixes {
		if strings.HasPrefix(name, p) {
			return true
		}
	}
	return false
}

var pageLink = regexp.MustCompile(`<(https?://[^/>]+)/[^?>]*(\?[^>]*>; rel="(?:first|prev|next|last)")`)

// samePages gives the links to other pages of a list (RFC 8288) the path of the call. GitHub
// names the repository in them by its number, which no token names.
func (c *call) samePages(h http.Header) {
	path, _, _ := strings.Cut(c.target, "?")
	for i, links := range h["Link"] {
		h["Link"][i] = pageLink.ReplaceAllString(links, "<${1}"+strings.ReplaceAll(path, "$", "$$")+"${2}")
	}
}
