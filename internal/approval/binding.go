package approval

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/writ-dev/writ/capability"
)

const (
	// Header is the field of a refusal that carries the binding.
	Header = "Writ-Approval"
	// Lifetime is how long the authority accepts a binding.
	Lifetime = 10 * time.Minute
	// MaxBinding is the largest encoded binding, in bytes. Its text stays below the 16 KiB that
	// Node.js accepts as the header of a response.
	MaxBinding = 10 << 10
	// FactVersion is the fact in which a service states the version of a call's target.
	FactVersion = "version"
	// FactMeaning is the fact in which the discharge of a call declares Binding.Meaning, in hex.
	FactMeaning = "approved-meaning"
)

// Binding is a service's statement about a call that it refused for lack of an approval.
type Binding struct {
	Token      capability.TokenID  `json:"token"`
	Branch     capability.BranchID `json:"branch"`  // of the token as presented
	Expires    int64               `json:"expires"` // Unix seconds
	Unapproved []string            `json:"unapproved"`
	Digest     []byte              `json:"digest"`  // caveats.RequestHash
	Meaning    []byte              `json:"meaning"` // Call.Meaning, before the call was shortened
	Call       Call                `json:"call"`
}

// Call is a service's description of a call, for approvers.
type Call struct {
	Service    string      `json:"service,omitempty"`
	Request    string      `json:"request"` // method, host and target
	Operations []Operation `json:"operations"`
	Headers    []Argument  `json:"headers,omitempty"` // see Headers and AllHeaders
	Omitted    int         `json:"omitted,omitempty"` // number of further operations
	Version    string      `json:"version,omitempty"` // of the target, as a value in a condition
	Body       string      `json:"body,omitempty"`    // empty if it is not text
	BodySize   int64       `json:"body_size,omitempty"`
	Incomplete bool        `json:"incomplete,omitempty"` // a part of the call is not shown
}

// Operation is one thing that a call does. A push has one for each ref.
type Operation struct {
	Action    string     `json:"action"`
	Resource  string     `json:"resource"`
	Arguments []Argument `json:"arguments,omitempty"`
}

// Argument is an argument of an operation. Lists and objects appear only in the call's body.
type Argument struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// ErrBinding means that a binding is malformed, too large, or not from a service.
var ErrBinding = errors.New("the binding is not a service's statement about this token")

// Encode returns the bytes to sign. It shortens b until it fits, and then marks it as incomplete.
// It never shortens an action, a resource or the version. Errors: ErrBinding.
func (b *Binding) Encode() ([]byte, error) {
	for most := MaxBinding; most >= 32; most /= 2 {
		b.Call.shorten(most)
		var out bytes.Buffer
		e := json.NewEncoder(&out)
		e.SetEscapeHTML(false)
		if err := e.Encode(b); err != nil || out.Len() <= MaxBinding {
			return out.Bytes(), err
		}
	}
	return nil, ErrBinding
}

// shorten cuts each text to most bytes, and each list to a 32nd as many entries.
func (c *Call) shorten(most int) {
	cut := func(s *string) {
		if len(*s) > most || !utf8.ValidString(*s) {
			*s, c.Incomplete = strings.ToValidUTF8((*s)[:min(len(*s), most)], "\uFFFD")+"…", true
		}
	}
	cut(&c.Request)
	cut(&c.Body)
	entries := most / 32
	if more := len(c.Operations) - entries; more > 0 {
		c.Operations, c.Omitted, c.Incomplete = c.Operations[:entries], c.Omitted+more, true
	}
	cutList := func(all []Argument) []Argument {
		if len(all) > entries {
			all, c.Incomplete = all[:entries], true
		}
		for i := range all {
			cut(&all[i].Name)
			cut(&all[i].Value)
		}
		return all
	}
	c.Headers = cutList(c.Headers)
	for i := range c.Operations {
		c.Operations[i].Arguments = cutList(c.Operations[i].Arguments)
	}
}

// Text returns the value of Header.
func Text(encoded, mac []byte) string {
	return base64.RawURLEncoding.EncodeToString(slices.Concat(mac, encoded))
}

// Read checks the MAC of a binding's text, and then decodes it. Errors: ErrBinding.
func Read(text string, mac func(encoded []byte) []byte) (*Binding, error) {
	if len(text) > base64.RawURLEncoding.EncodedLen(sha256.Size+MaxBinding) {
		return nil, ErrBinding
	}
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(raw) < sha256.Size || !hmac.Equal(raw[:sha256.Size], mac(raw[sha256.Size:])) {
		return nil, ErrBinding
	}
	b, d := new(Binding), json.NewDecoder(bytes.NewReader(raw[sha256.Size:]))
	d.DisallowUnknownFields()
	if d.Decode(b) != nil || len(b.Digest) != sha256.Size || len(b.Unapproved) == 0 || len(b.Call.Operations) == 0 {
		return nil, ErrBinding
	}
	return b, nil
}
