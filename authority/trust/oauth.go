package trust

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/caveats"
)

// Resource gives a URL to a service, so that OAuth clients can ask for it (RFC 8707).
type Resource struct {
	URL      string   `toml:"url"`      // after Parse, as ResourceURL returns it
	Audience string   `toml:"audience"` // default: the table's name
	Service  string   `toml:"service"`  // the guard's name for itself; default: the table's name
	Next     []string `toml:"next"`     // further services, which the server calls for its client
}

func (r *Resource) check(f *File, name string) error {
	r.URL, r.Audience, r.Service = ResourceURL(r.URL), cmp.Or(r.Audience, name), cmp.Or(r.Service, name)
	if _, err := terms.Resource([]string{r.Audience}); err != nil || !caveats.ValidName(r.Service) {
		return errors.New("audience and service are names without patterns, and the audience is not writ")
	}
	switch {
	case r.URL == "":
		return errors.New("url is written like https://tools.corp.example/mcp, without query and fragment")
	case slices.ContainsFunc(r.Next, func(s string) bool { return !caveats.ValidName(s) }) || caveats.Validate(r.Condition()) != nil:
		return errors.New("next lists a few names of services")
	case f.resources[r.URL] != nil:
		return errors.New("another resource has the same url")
	}
	f.resources[r.URL] = r
	return nil
}

// Condition returns the condition that limits a token to the resource.
func (r *Resource) Condition() string {
	return "service " + strings.Join(union([]string{r.Service}, r.Next...), " ")
}

// ResourceAt returns the resource with this URL, or nil.
func (f *File) ResourceAt(address string) *Resource { return f.resources[ResourceURL(address)] }

// ResourceURL returns the form in which the URLs of resources are compared: the host in lower case,
// without the default port and a closing slash. It returns "" for a URL that names no resource.
func ResourceURL(address string) string {
	u, err := url.Parse(address)
	if err != nil || len(address) > 400 || u.Hostname() == "" || u.User != nil || strings.ContainsAny(address, "?#") {
		return ""
	}
	port, ok := map[string]string{"https": ":443", "http": ":80"}[u.Scheme]
	if !ok {
		return ""
	}
	return u.Scheme + "://" + strings.TrimSuffix(strings.ToLower(u.Host), port) + strings.TrimSuffix(u.EscapedPath(), "/")
}

// Clients has the rules for OAuth clients.
type Clients struct {
	Schemes []string       `toml:"schemes"` // private schemes of redirect URIs, such as "cursor"
	Private []netip.Prefix `toml:"private"` // internal networks that may serve metadata documents
	CA      string         `toml:"ca"`      // further roots for these documents, in PEM
	// Agents makes a client a registered agent, by the URL of its document.
	Agents map[string]string `toml:"agents"`
}

func (c *Clients) check() error {
	for _, s := range c.Schemes {
		if u, err := url.Parse(s + ":/"); err != nil || u.Scheme != s || slices.Contains(strings.Fields("http ftp ws wss javascript vbscript data blob file about"), s) {
			return fmt.Errorf("[clients]: %.40q is not a private scheme in lower case", s)
		}
	}
	for id, agent := range c.Agents {
		if !strings.HasPrefix(id, "https://") || !ValidName(agent) {
			return errors.New("[clients]: agents maps the URL of a metadata document to the name of an agent")
		}
	}
	if c.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(c.CA)) {
		return errors.New("[clients]: ca has no certificate in PEM")
	}
	return nil
}

// Preview is the result that a Request would have now, after the policy.
type Preview struct {
	Operator    bool
	Role, Agent string
	Audiences   []string
	Conditions  []string // of role, ceiling, request and policy
	OfPolicy    []string // the policy's part of Conditions
	Require     []string // the policy's third-party conditions
	TTL         time.Duration
}
