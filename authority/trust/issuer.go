package trust

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/policy"
)

// Issuer is an identity provider, or a platform that signs tokens for its workloads.
type Issuer struct {
	Name string `toml:"-"`
	URL  string `toml:"url"` // the claim iss, or spiffe://DOMAIN

	KeysURL    string   `toml:"keys_url"` // default: by OIDC discovery
	Keys       string   `toml:"keys"`     // a JWK set, for an issuer that the nodes cannot reach
	CA         string   `toml:"ca"`       // PEM; default: the system's roots
	Algorithms []string `toml:"algorithms"`

	// Sign-in.
	ClientID        string   `toml:"client_id"`
	Scopes          []string `toml:"scopes"`
	SecondFactorACR []string `toml:"second_factor_acr"` // values of acr that prove a second factor

	// Claims, each by name or by JSON pointer (RFC 6901).
	SubjectClaim string         `toml:"subject"` // default: sub
	GroupsClaim  string         `toml:"groups"`  // default: groups
	PersonClaim  string         `toml:"person"`  // equal in all accounts of one human; default: the subject
	When         map[string]any `toml:"when"`    // values that every token must have

	// Exchange.
	Audience      string   `toml:"audience"`       // the claim aud of tokens that can be exchanged
	IDJAG         bool     `toml:"id_jag"`         // its ID-JAGs are accepted
	People        bool     `toml:"people"`         // its subjects are people; implied by ClientID and IDJAG
	Agents        []string `toml:"agents"`         // that it may speak for; for people, none means all
	Audiences     []string `toml:"audiences"`      // that its subjects can reach; none: no further limit
	GrantLifetime string   `toml:"grant_lifetime"` // default: a grant ends with the exchanged token
	// AgentNames maps the issuer's names in act, may_act and client_id to Agents.
	AgentNames map[string]string `toml:"agent_names"`

	Signals *Signals `toml:"signals"`

	grantLifetime time.Duration
	ties          []string // of all its identities: see File.Ties
	exchangeTie   string   // of those from a token with Audience
}

func (i *Issuer) ofPeople() bool { return i.People || i.IDJAG || i.ClientID != "" }

// Pin returns the settings that give the issuer's subjects their meaning. They never change for
// a name: a stranger could otherwise become an existing subject. A final slash can be corrected,
// because both forms have the same discovery document.
func (i *Issuer) Pin() string { return strings.TrimSuffix(i.URL, "/") + " " + i.SubjectClaim }

func (i *Issuer) check(_ *File, name string) (err error) {
	i.Name, i.SubjectClaim, i.GroupsClaim = name, cmp.Or(i.SubjectClaim, "sub"), cmp.Or(i.GroupsClaim, "groups")
	i.setTies()
	domain, spiffe := strings.CutPrefix(i.URL, "spiffe://")
	switch {
	case slices.Contains([]string{"service", "system", "root", "writ", "client"}, name):
		return errors.New("the name is taken")
	case spiffe && (domain == "" || strings.Contains(domain, "/") || i.KeysURL+i.Keys == "" || i.ofPeople()):
		return errors.New("a trust domain is spiffe://DOMAIN, needs keys_url or keys, and has no people")
	case len(i.Pin()) > maxClaim:
		return errors.New("url and subject are too long")
	case i.Keys != "" && (i.KeysURL != "" || len(publicKeys(i.Keys)) == 0):
		return errors.New("keys is a JWK set of public keys, and replaces keys_url")
	case i.ClientID == "" && i.Audience == "" && !i.IDJAG:
		return errors.New("one of client_id (sign-in), audience (exchange) and id_jag is required")
	case i.Audience != "" && len(i.When) == 0:
		return errors.New("exchange needs when, because an issuer may sign for strangers too")
	case (!i.ofPeople() || i.IDJAG) && len(i.Agents) == 0:
		return errors.New("an issuer of workloads or ID-JAGs needs agents")
	case slices.ContainsFunc(i.Agents, func(a string) bool { return !ValidName(a) }):
		return errors.New("agents: " + NameRule)
	}
	if err := i.OIDC().Check(); err != nil {
		return err
	}
	if i.Signals != nil {
		if err := i.Signals.check(i); err != nil {
			return fmt.Errorf("signals: %w", err)
		}
	}
	for _, agent := range i.AgentNames {
		if !slices.Contains(i.Agents, agent) {
			return fmt.Errorf("agent_names: %.40q is not in agents", agent)
		}
	}
	for name, want := range i.When {
		if text, _ := want.(string); text == "" && want != true && want != false {
			return fmt.Errorf("when: %.100q is compared with a text, true or false; write a nested claim as \"/a/b\"", name)
		}
	}
	if i.GrantLifetime != "" {
		if i.grantLifetime, err = time.ParseDuration(i.GrantLifetime); err != nil || i.grantLifetime < time.Second || i.grantLifetime > maxGrantTTL {
			return errors.New("grant_lifetime: from 1s to 720h")
		}
	}
	if len(i.Audiences) > 0 {
		_, err = terms.Resource(i.Audiences)
	}
	return err
}

// publicKeys returns the keys of a JWK set, or nil if it has secrets. Every viewer reads the file.
func publicKeys(text string) []map[string]any {
	var set struct{ Keys []map[string]any }
	if json.Unmarshal([]byte(text), &set) != nil || slices.ContainsFunc(set.Keys, func(k map[string]any) bool { return k["d"] != nil || k["k"] != nil }) {
		return nil
	}
	return set.Keys
}

// Identity is a verified person or workload. It holds no secret.
type Identity struct {
	Issuer   string `json:"issuer"`  // its name in the trust file
	Subject  string `json:"subject"` // ISSUER:SUB
	Workload bool   `json:"workload,omitempty"`

	Person   string   `json:"person,omitempty"` // empty if the issuer's person claim is missing
	Email    string   `json:"email,omitempty"`  // verified by the issuer; it gives no rights
	Groups   []string `json:"groups,omitempty"` // each is ISSUER:GROUP
	ACR      string   `json:"acr,omitempty"`
	AMR      []string `json:"amr,omitempty"`
	AuthTime int64    `json:"auth_time,omitempty"` // Unix seconds
	SID      string   `json:"sid,omitempty"`
	Sub      string   `json:"sub,omitempty"` // the claim sub, if another claim is the subject
	Issued   int64    `json:"iat,omitempty"` // Unix seconds; only without AuthTime

	Claims map[string]any `json:"claims,omitempty"` // of a workload
	Actor  *Identity      `json:"actor,omitempty"`  // the workload that brought this subject's token

	Ties []string `json:"ties,omitempty"` // of the settings under which it was verified

	// Set at admission, from the Request:
	Role   string `json:"role,omitempty"`
	Client string `json:"client,omitempty"`
	Flow   string `json:"flow,omitempty"`
}

// Exchanged reports whether the identity was admitted without a sign-in. id may be nil.
func (id *Identity) Exchanged() bool {
	return id != nil && (id.Flow == policy.FlowTokenExchange || id.Flow == policy.FlowJWTBearer)
}

const (
	maxSub   = 150 // bytes of an encoded SUB; a longer one is hashed
	maxClaim = 400 // bytes
)

// Identify returns the identity in the claims of a token. The caller must have verified that
// this issuer signed the token. Errors: *api.Error.
func (i *Issuer) Identify(claims map[string]any) (*Identity, error) {
	if !i.matches(claims) {
		return nil, denied("the token does not meet the conditions of the issuer %s", i.Name)
	}
	sub, _ := claim(claims, i.SubjectClaim).(string)
	if sub == "" || strings.ContainsRune(sub, unicode.ReplacementChar) { // JSON decoders turn many texts into this one
		return nil, denied("the token has no usable claim %s", i.SubjectClaim)
	}
	id := &Identity{Issuer: i.Name, Subject: i.Name + ":" + encodeSub(sub), Ties: slices.Clip(i.ties)}
	if !i.ofPeople() {
		id.Workload, id.Claims = true, claims
		return id, nil
	}
	id.Person, id.ACR, id.AMR, id.SID = id.Subject, text(claims["acr"]), texts(claims["amr"]), text(claims["sid"])
	if i.PersonClaim != "" {
		id.Person = text(claim(claims, i.PersonClaim))
	}
	if claims["email_verified"] == true {
		id.Email = text(claims["email"])
	}
	if id.AuthTime = seconds(claims["auth_time"]); id.AuthTime == 0 {
		id.Issued = seconds(claims["iat"])
	}
	if claims["sub"] != sub {
		id.Sub = text(claims["sub"])
	}
	for _, g := range texts(claim(claims, i.GroupsClaim)) {
		id.Groups = append(id.Groups, i.Name+":"+g)
	}
	return id, nil
}

func (i *Issuer) matches(claims map[string]any) bool {
	for name, want := range i.When {
		if claim(claims, name) != want { // want is a string or a bool, so this cannot panic
			return false
		}
	}
	return true
}

// encodeSub maps different subjects to different names. A name has no colon, because NAME:…
// belongs to NAME. "=" is always encoded, so no subject can equal the hash of another.
func encodeSub(sub string) string {
	encoded := strings.ReplaceAll(url.QueryEscape(sub), "+", "%20")
	if len(encoded) > maxSub {
		return fmt.Sprintf("sha256=%x", sha256.Sum256([]byte(sub)))
	}
	return encoded
}

// claim returns the claim with this name or JSON pointer, or nil.
func claim(claims map[string]any, name string) (value any) {
	path, pointer := strings.CutPrefix(name, "/")
	if !pointer {
		return claims[name]
	}
	for step := range strings.SplitSeq(path, "/") {
		value = claims[strings.ReplaceAll(strings.ReplaceAll(step, "~1", "/"), "~0", "~")]
		claims, _ = value.(map[string]any)
	}
	return value
}

// text returns a short printable string, or "" for any other value.
func text(value any) string {
	s, _ := value.(string)
	if len(s) > maxClaim || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsGraphic(r) || r == unicode.ReplacementChar }) {
		return ""
	}
	return s
}

// seconds returns a time in Unix seconds, or 0 for any other value.
func seconds(value any) int64 {
	if s, err := json.Number(fmt.Sprint(value)).Float64(); err == nil && s > 0 && s < 1<<40 {
		return int64(s)
	}
	return 0
}

// texts reads a list of strings, or a single one.
func texts(value any) (list []string) {
	items, ok := value.([]any)
	if !ok {
		items = []any{value}
	}
	for _, item := range items {
		if s := text(item); s != "" {
			list = append(list, s)
		}
	}
	return list
}

// OIDC returns the settings for checking the issuer's tokens.
func (i *Issuer) OIDC() oidc.Issuer {
	return oidc.Issuer{URL: i.URL, KeysURL: i.KeysURL, Keys: i.Keys, CA: i.CA, Algorithms: i.Algorithms}
}
