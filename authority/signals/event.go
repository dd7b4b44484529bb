package signals

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/oidc"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
)

const caep = "https://schemas.openid.net/secevent/caep/event-type/"

type object = map[string]any

// read returns the command for a verified event, or nil for an event that ends nothing. The
// command has no aliases if Writ cannot use the event's subject.
func read(i *trust.Issuer, t *oidc.Token) (*state.Signal, error) {
	events, _ := t.Claims["events"].(object)
	var event object
	var kind string
	for uri, value := range events {
		kind = uri
		event, _ = value.(object)
	}
	if len(events) != 1 || event == nil || t.ID == "" {
		return nil, errors.New("the token needs a jti and exactly one event")
	}
	s := subject{issuer: i}
	id, ok := t.Claims["sub_id"]
	if !ok {
		id = event["subject"] // drafts before 1.0
	}
	switch {
	case kind == caep+"session-revoked":
		s.add("session", id)
	case kind == caep+"credential-change" && event["change_type"] != "create":
		s.add("user", id)
	case kind == caep+"device-compliance-change" && event["current_status"] == "not-compliant":
		s.add("device", id)
		s.names = nil
	default:
		return nil, nil
	}
	b := &state.Signal{Issuer: i.Name, Event: strings.TrimPrefix(kind, caep), Until: t.IssuedAt.Unix()}
	if at, _ := event["event_timestamp"].(float64); at >= 1 {
		if at > 1e11 { // drafts before 1.0 show milliseconds
			at /= 1000
		}
		b.Until = int64(min(at, float64(b.Until))) // a later time would refuse future sign-ins
	}
	slices.Sort(s.names)
	if s.names = slices.Compact(s.names); len(s.names) > state.MaxAliases {
		return nil, errors.New("the subject has too many aliases")
	}
	if b.Aliases = state.Aliases(i.Name, s.names...); len(s.names) == 0 && s.device != "" {
		s.names = []string{"device " + s.device}
		if b.Device = i.Signals.Devices[s.device]; b.Device != "" {
			b.Aliases = state.Aliases(i.Name, s.names...)
		}
	}
	for _, name := range s.names {
		if sub, ok := strings.CutPrefix(name, trust.BySub("")); ok {
			b.Subjects = append(b.Subjects, i.Name+":"+sub)
		}
		if len(b.Subjects) > 0 || strings.HasPrefix(name, trust.ByEmail("")) {
			b.IssuedUntil = (b.Until+1)*1000 + oidc.Skew.Milliseconds() // the issuer's clock may be behind
		}
	}
	b.Detail = fmt.Sprintf("%.200s", fmt.Sprintf("event %+.64q about %+q", t.ID, s.names))
	return b, nil
}

// subject collects the names in a subject identifier (RFC 9493, and Shared Signals' complex subject).
type subject struct {
	issuer *trust.Issuer
	names  []string // of a person or a session
	device string
}

// add reads an identifier. role says which kind of thing an opaque one names.
func (s *subject) add(role string, identifier any) {
	id, _ := identifier.(object)
	switch id["format"] {
	case "complex", nil:
		for _, member := range []string{"user", "session", "device"} {
			s.addSimple(member, id[member])
		}
	default:
		s.addSimple(role, id)
	}
}

func (s *subject) addSimple(role string, identifier any) {
	list := []any{identifier}
	if id, _ := identifier.(object); id["format"] == "aliases" {
		list, _ = id["identifiers"].([]any)
	}
	for _, item := range list {
		id, _ := item.(object)
		format, _ := id["format"].(string)
		member, known := map[string]string{"iss_sub": "sub", "email": "email", "opaque": "id"}[format]
		switch name, _ := id[member].(string); {
		case !known || name == "":
		case format == "iss_sub" && id["iss"] != s.issuer.URL && id["iss"] != s.issuer.Signals.Transmitter.URL:
		case format == "email":
			s.names = append(s.names, trust.ByEmail(name))
		case role == "device":
			if s.issuer.Signals.Devices[s.device] == "" {
				s.device = name
			}
		case role == "session" && format == "opaque":
			s.names = append(s.names, trust.BySession(name))
		default:
			s.names = append(s.names, trust.BySub(name))
		}
	}
}
