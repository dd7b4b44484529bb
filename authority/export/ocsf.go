package export

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/capability"
)

// Numbers of OCSF 1.9.0 (schema.ocsf.io).
const (
	schemaVersion = "1.9.0"

	detectionFinding, authorizeSession, entityManagement, apiActivity = 2004, 3003, 3004, 6003
	create, update, remove, suspend, resume, other                    = 1, 3, 4, 12, 13, 99
	informational, low, medium, high                                  = 1, 2, 3, 4
	success, failure                                                  = 1, 2
)

// maxEvent bounds an event in bytes. With its syslog header, it fits 64 KiB.
const maxEvent = 63 << 10

// event has the attributes that Writ uses, of all four classes.
type event struct {
	Time         int64  `json:"time"` // Unix ms
	Category     int    `json:"category_uid"`
	Class        int    `json:"class_uid"`
	Activity     int    `json:"activity_id"`
	ActivityName string `json:"activity_name,omitempty"`
	Type         int    `json:"type_uid"`
	Severity     int    `json:"severity_id"`
	Status       int    `json:"status_id"`
	StatusCode   string `json:"status_code,omitempty"`
	Message      string `json:"message,omitempty"`
	Count        uint64 `json:"count,omitempty"`
	Duration     uint32 `json:"duration,omitempty"` // ms
	Metadata     struct {
		UID       string   `json:"uid"`
		Code      string   `json:"event_code"`
		Version   string   `json:"version"`
		Product   object   `json:"product"`
		Profiles  []string `json:"profiles,omitempty"`
		Truncated bool     `json:"is_truncated,omitempty"`
	} `json:"metadata"`
	Actor struct {
		User    object `json:"user,omitzero"`
		Session object `json:"session,omitzero"`
	} `json:"actor,omitzero"`
	Agent       object   `json:"ai_agent,omitzero"`
	Delegation  object   `json:"delegation,omitzero"`
	User        object   `json:"user,omitzero"`
	Session     object   `json:"session,omitzero"`
	Privileges  []string `json:"privileges,omitzero"`
	Source      object   `json:"src_endpoint,omitzero"`
	Destination object   `json:"dst_endpoint,omitzero"`
	API         struct {
		Operation string `json:"operation"`
		Service   object `json:"service"`
	} `json:"api,omitzero"`
	Resources []object `json:"resources,omitempty"`
	Entity    object   `json:"entity,omitzero"`
	Finding   object   `json:"finding_info,omitzero"`
	Unmapped  any      `json:"unmapped,omitempty"` // Writ's own record
}

// object stands for any of OCSF's small objects.
type object struct {
	UID     string `json:"uid,omitempty"`
	Name    string `json:"name,omitempty"`
	Type    string `json:"type,omitempty"`
	Title   string `json:"title,omitempty"`
	Vendor  string `json:"vendor_name,omitempty"`
	Version string `json:"version,omitempty"`
	Expires int64  `json:"expiration_time,omitempty"`
}

// line is an encoded event.
type line struct {
	json            []byte // printable ASCII
	time            int64
	class, severity int
}

func (x *Exporter) encode(uid, code string, e event) line {
	e.Category, e.Type = e.Class/1000, e.Class*100+e.Activity
	e.Severity, e.Status = cmp.Or(e.Severity, informational), cmp.Or(e.Status, success)
	m := &e.Metadata
	m.UID, m.Code, m.Version, m.Product = uid, code, schemaVersion, object{Name: "Writ", Vendor: "Writ", Version: x.cfg.Version}
	if e.Agent.Name != "" || e.Delegation.UID != "" {
		m.Profiles = []string{"ai_operation"}
	}
	b := printable(&e)
	if len(b) > maxEvent {
		m.Truncated, e.Unmapped, e.Message = true, nil, fmt.Sprintf("%.1000s", e.Message)
		if b = printable(&e); len(b) > maxEvent {
			e.Privileges = e.Privileges[:0]
			b = printable(&e)
		}
	}
	return line{b, e.Time, e.Class, e.Severity}
}

// printable returns JSON that has escapes for markup, and for all but printable ASCII.
func printable(e *event) []byte {
	b, _ := json.Marshal(e) // its raw part was parsed before
	if !slices.ContainsFunc(b, func(c byte) bool { return c > '~' }) {
		return b
	}
	var out []byte
	for _, unit := range utf16.Encode([]rune(string(b))) {
		if unit > '~' {
			out = fmt.Appendf(out, `\u%04x`, unit)
		} else {
			out = append(out, byte(unit))
		}
	}
	return out
}

func textOf(id capability.TokenID) string {
	if id == (capability.TokenID{}) {
		return ""
	}
	return id.String()
}

// gap returns the event that stands for missing ones.
func (x *Exporter) gap(uid string, count uint64, message string) line {
	return x.encode(uid, "gap", event{
		Time: time.Now().UnixMilli(), Class: detectionFinding, Activity: create, Severity: medium, Count: count, Message: message,
		Finding: object{UID: uid, Title: "gap"},
	})
}

func (x *Exporter) ofUse(u *api.Use) line {
	if u.Code == api.UseDropped {
		return x.gap(u.ID, u.Count, "the service "+u.Service+" could not report some calls")
	}
	e := event{
		Time: u.Time.UnixMilli(), Class: apiActivity, Activity: other, ActivityName: cmp.Or(u.Action, "unknown"), Count: u.Count, Duration: u.SpanMillis,
		Agent: object{Name: u.Agent}, Delegation: object{UID: textOf(u.Grant)}, Source: object{Name: "unknown"}, Destination: object{Name: u.Audience}, Unmapped: u,
	}
	e.Actor.User.Name, e.Actor.Session.UID = cmp.Or(u.Subject, "unknown caller"), textOf(u.Token) // no subject has a space
	e.API.Operation, e.API.Service.Name = cmp.Or(u.Route, e.ActivityName), u.Service
	if u.Client.IsValid() {
		e.Source.Name = u.Client.String()
	}
	if u.Resource != "" {
		e.Resources = []object{{Name: u.Resource}}
	}
	if u.Code == "" {
		return x.encode(u.ID, "use", e)
	}
	if u.Waits() {
		e.Status, e.StatusCode = other, u.Code
		return x.encode(u.ID, "wait", e)
	}
	e.Status, e.StatusCode, e.Severity = failure, u.Code, low
	return x.encode(u.ID, "refusal", e)
}

// record has the members of an audit record that have a place in OCSF.
type record struct {
	At                                      int64
	Action, Actor, Kind, Reason, Detail     string
	Token, Parent                           capability.TokenID
	Subject, Audience, Purpose, Address     string
	Device, Holder, Service, Secret, Policy string
	Approval, Detector                      string
	Caveats, Act                            []string
	Finding                                 uint64

	ActorToken string `json:"actor_token"`
	NotAfter   int64  `json:"not_after"`
	AgentName  string `json:"agent_name"`
}

// ofRecord returns the event of an audit record. A finding that has acted has a second one.
func (x *Exporter) ofRecord(origin string, entry audit.Entry) []line {
	var r record
	e := event{Class: entityManagement, Unmapped: json.RawMessage(entry.Record)}
	if json.Unmarshal(entry.Record, &r) != nil { // the first record of an incarnation is a checkpoint
		r, e.Unmapped = record{At: time.Now().UnixMilli(), Action: "checkpoint", Detail: string(entry.Record)}, nil
	}
	uid, agent := fmt.Sprintf("%s/%d", origin, entry.N), append(r.Act, r.AgentName)[0]
	e.Time, e.Message, e.Agent.Name, e.Source.Name = r.At, cmp.Or(r.Reason, r.Purpose, r.Detail), agent, r.Address
	e.Actor.User.Name, e.Actor.Session.UID, e.Delegation.UID = r.Actor, r.ActorToken, textOf(x.grantOf(&r))
	e.Entity = object{
		Type: r.Kind, UID: cmp.Or(r.Approval, textOf(r.Token), r.Device, r.Holder),
		Name: cmp.Or(r.Subject, r.Secret, r.Service, r.Policy, r.Audience, agent),
	}
	if e.Entity.UID+e.Entity.Name == "" {
		e.Entity.Name = origin
	}
	switch r.Action {
	case "issue", "grant", "exchange", "derive", "sign-in":
		e.Class, e.Activity, e.Entity, e.Privileges = authorizeSession, create, object{}, append([]string{}, r.Caveats...)
		e.User.Name, e.Destination.Name, e.Session = r.Subject, r.Audience, object{UID: textOf(r.Token), Expires: r.NotAfter}
	case "revoke", "approval-revoke", "signal":
		e.Activity, e.Severity = remove, low
	case "approval-ask":
		e.Activity = create
	case "approval-approve", "approval-deny":
		e.Activity = update
	case "resume":
		e.Activity = resume
	case "finding":
		return x.ofFinding(uid, &r, e)
	default:
		if e.Activity, e.ActivityName = other, r.Action; strings.HasSuffix(r.Action, "-refused") {
			e.Status, e.Severity = failure, low
		}
	}
	return []line{x.encode(uid, r.Action, e)}
}

func (x *Exporter) ofFinding(uid string, r *record, act event) []line {
	found := event{
		Time: r.At, Class: detectionFinding, Activity: create, Severity: medium, Message: act.Message, Unmapped: act.Unmapped,
		Finding: object{UID: fmt.Sprint(r.Finding), Title: r.Detector}, Resources: []object{{Name: r.Subject}},
	}
	if act.Activity = map[string]int{"slow": update, "end-token": remove, "stop": suspend}[r.Kind]; act.Activity == 0 {
		return []line{x.encode(uid, r.Action, found)}
	}
	found.Severity, act.Severity = high, low
	return []line{x.encode(uid, r.Action, found), x.encode(uid+"/act", r.Kind, act)}
}

// grantOf returns the highest grant above a record's token, while the registry has the token or its parent.
func (x *Exporter) grantOf(r *record) capability.TokenID {
	if r.Action == "grant" {
		return r.Token
	}
	return cmp.Or(x.cfg.State.Origin(r.Token).Grant, x.cfg.State.Origin(r.Parent).Grant)
}
