package description

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/writ-dev/writ/caveats"
)

// Paths and headers between a gateway and its callers.
const (
	// UpstreamsPath, followed by a name, answers GET with the Summary of an upstream.
	UpstreamsPath = "/.well-known/writ/upstreams/"
	// AudienceHeader, in each answer at UpstreamsPath, names the audience of the token needed.
	AudienceHeader = "Writ-Audience"
	// StreamHeader gives a call a random id of 22 to 64 characters, chosen by the caller.
	StreamHeader = "Writ-Stream"
	// StreamsPath, followed by that id, takes a POST with the next token of the call.
	StreamsPath = "/.well-known/writ/streams/"
	// RefusalsPath, followed by an upstream's name, takes a POST about a call that writ run has
	// refused. The query has code, method and host. The gateway refuses the POST, and so reports it.
	RefusalsPath = "/.well-known/writ/refusals/"
	// LearnHeader, in a request, asks for CallHeader in the answer.
	LearnHeader = "Writ-Learn"
	// CallHeader has an action, a space, and a resource with percent-encoded segments. It
	// appears once for each permission that the call needed.
	CallHeader = "Writ-Call"
)

// Environment names the variables that lead an upstream's clients to another address.
type Environment struct {
	URLs map[string]string `yaml:"urls,omitempty" json:"urls,omitempty"` // each with its usual value
	Keys []string          `yaml:"keys,omitempty" json:"keys,omitempty"` // clients read their key from these
}

// Summary is the part of a description that an agent's machine needs.
type Summary struct {
	Name     string   `json:"name"`
	Audience string   `json:"audience"`
	Origins  []string `json:"origins"`
	Git      []string `json:"git,omitempty"`  // origins
	Open     []string `json:"open,omitempty"` // hosts
	Environment
}

// Summary returns the upstream's summary.
func (u *Upstream) Summary() *Summary {
	s := &Summary{Name: u.Name, Audience: u.Audience, Open: u.Open, Environment: u.Environment}
	for _, h := range u.Hosts {
		s.Origins = append(s.Origins, h.Origin)
		if h.Git {
			s.Git = append(s.Git, h.Origin)
		}
	}
	return s
}

// A gateway must not be able to set variables such as PATH or LD_PRELOAD on an agent's machine.
var (
	urlVariable = regexp.MustCompile(`^[A-Z][A-Z0-9_]*_(URL|BASE|ENDPOINT)(_[A-Z0-9_]+)?$`)
	keyVariable = regexp.MustCompile(`^[A-Z][A-Z0-9_]*_(KEY|TOKEN|SECRET|PASSWORD)(_ID)?$`)
)

// Validate checks a summary. Call it on one that came from a gateway.
func (s *Summary) Validate() error {
	if len(s.Name) > 63 || !upstreamName.MatchString(s.Name) {
		return fmt.Errorf("name %q: want a letter, then up to 62 of a-z, 0-9 and -", s.Name)
	}
	if !caveats.ValidName(s.Audience) || s.Audience == "writ" {
		return fmt.Errorf("audience %q: want one word other than writ", s.Audience)
	}
	for _, origin := range slices.Concat(s.Origins, s.Git) {
		if _, _, err := splitOrigin(origin); err != nil {
			return fmt.Errorf("hosts: %w", err)
		}
	}
	for _, name := range s.Open {
		if !hostName.MatchString(name) || slices.Contains(s.Origins, "https://"+name) {
			return fmt.Errorf("open: %q must be a host name in lower case that is not under hosts", name)
		}
	}
	for name, value := range s.URLs {
		if !urlVariable.MatchString(name) {
			return fmt.Errorf("environment: %q must contain _URL, _BASE or _ENDPOINT", name)
		}
		if !slices.ContainsFunc(s.Origins, func(o string) bool { return strings.HasPrefix(value+"/", o+"/") }) {
			return fmt.Errorf("environment: the value of %s must begin with an origin under hosts", name)
		}
	}
	for _, name := range s.Keys {
		if !keyVariable.MatchString(name) {
			return fmt.Errorf("environment: %q must end in _KEY, _TOKEN, _SECRET or _PASSWORD", name)
		}
	}
	return nil
}
