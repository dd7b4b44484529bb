package trust

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/capability"
)

// Signals describes the stream of security events that an issuer pushes (Shared Signals 1.0).
type Signals struct {
	Audience string            `toml:"audience"` // the stream's aud
	URL      string            `toml:"url"`      // the stream's iss; default: the issuer's url
	KeysURL  string            `toml:"keys_url"` // default: the issuer's keys
	Silence  string            `toml:"silence"`  // without events until an alert; default 2h; 0s: no alert
	Devices  map[string]string `toml:"devices"`  // Writ's device ids, by the issuer's

	Transmitter oidc.Issuer   `toml:"-"`
	MaxSilence  time.Duration `toml:"-"`
}

func (s *Signals) check(i *Issuer) (err error) {
	t := i.OIDC()
	if t.URL = cmp.Or(s.URL, t.URL); s.KeysURL != "" {
		t.Keys, t.KeysURL = "", s.KeysURL
	}
	if len(t.Algorithms) == 0 {
		t.Algorithms = []string{"RS256"} // CAEP's interoperability profile
	}
	s.Transmitter = t
	switch s.MaxSilence, err = time.ParseDuration(cmp.Or(s.Silence, "2h")); {
	case err != nil || s.MaxSilence < 0:
		return errors.New("silence is a duration, such as 24h")
	case s.Audience == "" || !i.ofPeople():
		return errors.New("audience and an issuer of people are required")
	case s.URL != "" && s.KeysURL == "":
		return errors.New("url needs keys_url")
	}
	for name, device := range s.Devices {
		if _, err := capability.ParseDeviceID(device); err != nil || name == "" {
			return fmt.Errorf("devices: %.100q needs an id from writ device list", name)
		}
	}
	return t.Check()
}

// BySub returns the name under which signals find a person by the issuer's subject.
func BySub(sub string) string { return "sub " + encodeSub(sub) }

// ByEmail is like BySub, for a verified address.
func ByEmail(address string) string { return "email " + strings.ToLower(address) }

// BySession is like BySub, for the claim sid.
func BySession(sid string) string { return "session " + sid }

// Names returns the names under which signals find a person's sign-in. A workload has none.
func (id *Identity) Names() []string {
	if id.Workload {
		return nil
	}
	names := []string{"sub " + strings.TrimPrefix(id.Subject, id.Issuer+":")}
	if id.Sub != "" {
		names = append(names, BySub(id.Sub))
	}
	if id.Email != "" {
		names = append(names, ByEmail(id.Email))
	}
	if id.SID != "" {
		names = append(names, BySession(id.SID))
	}
	return names
}
