package local

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/guard/gateway/description"
)

// withoutScheme returns a URL or an origin from its host on.
func withoutScheme(address string) string {
	_, rest, _ := strings.Cut(address, "://")
	return rest
}

// plainHost returns HOST[:PORT] as an origin spells it.
func plainHost(host string) string { return strings.TrimSuffix(strings.ToLower(host), ":443") }

// lookup returns the first upstream that has the host, and the name unless that is "".
func lookup(upstreams []*description.Summary, name, host string) *description.Summary {
	for _, u := range upstreams {
		if (name == "" || u.Name == name) && slices.ContainsFunc(u.Origins, func(o string) bool { return withoutScheme(o) == host }) {
			return u
		}
	}
	return nil
}

// urlOf returns the address at the local side that stands for an upstream's URL.
func (s *Side) urlOf(u *description.Summary, address string) string {
	return "http://" + s.addr.String() + "/" + u.Name + "/" + withoutScheme(address)
}

// forwardByHost serves a client that names the real host.
func (s *Side) forwardByHost(w http.ResponseWriter, r *http.Request, b *branch) {
	host := plainHost(r.Host)
	u := lookup(b.upstreams, "", host)
	if u == nil {
		s.deny(w, r, b, host, http.StatusForbidden, "host_denied", fmt.Sprintf("no upstream of this run has the host %q", host))
		return
	}
	s.forward(w, r, b, u, host, strings.TrimPrefix(r.URL.EscapedPath(), "/"), false)
}

// forwardByPath serves a client with a base URL: /UPSTREAM/HOST/path.
func (s *Side) forwardByPath(w http.ResponseWriter, r *http.Request, b *branch) {
	name, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.EscapedPath(), "/"), "/")
	host, path, _ := strings.Cut(rest, "/")
	host = strings.Replace(host, "%3A", ":", 1) // boto3 escapes the colon before a port
	u := lookup(b.upstreams, name, host)
	if u == nil || name == "" {
		s.deny(w, r, b, host, http.StatusForbidden, "host_denied", fmt.Sprintf("this run has no upstream %q with the host %q", name, host))
		return
	}
	s.forward(w, r, b, u, host, path, true)
}

// forward sends a call to the gateway. path is percent-encoded and has no leading slash. With
// relink, links to the upstream in the answer's header lead to the local side.
func (s *Side) forward(w http.ResponseWriter, r *http.Request, b *branch, u *description.Summary, host, path string, relink bool) {
	g := s.cfg.Gateway
	target, err := url.Parse(g.origin + "/" + u.Name + "/" + host + "/" + path)
	if err != nil || slices.ContainsFunc(strings.Split(target.Path, "/"), func(s string) bool { return s == "." || s == ".." }) {
		s.deny(w, r, b, host, http.StatusBadRequest, "bad_request", "the path must not have dot segments")
		return
	}
	target.RawQuery = r.URL.RawQuery
	call := Call{Audience: u.Audience, Method: r.Method, Target: host + "/" + path}
	failed := func(w http.ResponseWriter, _ *http.Request, err error) {
		call.Status, call.Refused = failureOf(err)
		b.report(call)
		refuse(w, r, call.Status, call.Refused, strings.TrimPrefix(err.Error(), call.Refused+": "))
	}
	token, err := b.run.Token(r.Context(), u.Audience)
	if err != nil {
		if status, _ := failureOf(err); status == http.StatusForbidden {
			b.tellRefusal(g, nil, "no_token", r.Method, host)
		}
		failed(w, r, fmt.Errorf("the run gets no token: %w", err))
		return
	}
	b.last.Store(&sentToken{u.Name, token.Text})
	stream := rand.Text()
	defer time.AfterFunc(token.Left()/4, func() { g.extend(r.Context(), b.run, u.Audience, stream, token) }).Stop()
	proxy := httputil.ReverseProxy{
		Transport: b.run.Transport(u.Audience, g.transport), FlushInterval: -1, ErrorLog: quiet, ErrorHandler: failed,
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL, p.Out.Host = target, ""
			for name := range p.Out.Header {
				if name == "Authorization" || name == "Dpop" || strings.HasPrefix(name, "Writ-") {
					delete(p.Out.Header, name)
				}
			}
			p.Out.Header.Set(description.StreamHeader, stream)
			if b.learns() {
				p.Out.Header.Set(description.LearnHeader, "1")
			}
		},
		ModifyResponse: func(resp *http.Response) error {
			call.Needs = readNeeds(resp.Header.Values(description.CallHeader))
			resp.Header.Del(description.CallHeader)
			p, err := translateRefusal(r, resp)
			if err != nil {
				return err
			}
			if call.Status = resp.StatusCode; p != nil && len(call.Needs) == 0 {
				call.Refused = p.Code
			}
			b.report(call)
			if relink {
				s.relink(resp.Header, u, host)
			}
			return nil
		},
	}
	proxy.ServeHTTP(w, r)
}

// failureOf returns status and code for a call that the gateway did not answer. Clients repeat a
// call after 502, and not after 403.
func failureOf(err error) (status int, code string) {
	c, ok := errors.AsType[capability.Code](err)
	if e, refused := errors.AsType[*api.Error](err); refused {
		c, ok = e.Code, true
	}
	if ok && (c.Status() == http.StatusUnauthorized || c.Status() == http.StatusForbidden) {
		return http.StatusForbidden, string(c)
	}
	return http.StatusBadGateway, string(capability.CodeUnavailable)
}

// translateRefusal puts a refusal by the gateway into the form that the caller's tool shows. It
// returns nil for every other answer.
func translateRefusal(r *http.Request, resp *http.Response) (*Problem, error) {
	if resp.StatusCode == http.StatusUnauthorized { // about the token, which the caller cannot change
		resp.StatusCode = http.StatusForbidden
		resp.Header.Del("WWW-Authenticate")
	}
	if resp.StatusCode < http.StatusBadRequest || resp.Header.Get("Content-Type") != problemType || resp.ContentLength <= 0 || resp.ContentLength > maxMessage {
		return nil, nil
	}
	body, err := io.ReadAll(resp.Body)
	if err := errors.Join(err, resp.Body.Close()); err != nil {
		return nil, err
	}
	p := new(Problem)
	if json.Unmarshal(body, p) != nil || p.Code == "" || p.Reference == "" { // an upstream's own problem
		resp.Body = io.NopCloser(bytes.NewReader(body))
		return nil, nil
	}
	p.Status, p.Title = resp.StatusCode, http.StatusText(resp.StatusCode)
	contentType, body := p.render(r)
	resp.Header.Set("Content-Type", contentType)
	resp.Header.Set("Content-Length", strconv.Itoa(len(body)))
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return p, nil
}

// relink points redirects and links to further pages at the local side. A client with a base URL
// would otherwise follow them to the real host.
func (s *Side) relink(h http.Header, u *description.Summary, host string) {
	location := h.Get("Location")
	if strings.HasPrefix(location, "/") && !strings.HasPrefix(location, "//") {
		h.Set("Location", s.urlOf(u, "https://"+host+location))
	}
	for _, origin := range u.Origins {
		if strings.HasPrefix(location, origin+"/") {
			h.Set("Location", s.urlOf(u, location))
		}
		for i, link := range h["Link"] {
			h["Link"][i] = strings.ReplaceAll(link, "<"+origin+"/", "<"+s.urlOf(u, origin)+"/")
		}
	}
}
