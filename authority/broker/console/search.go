package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

const (
	pageRows   = "50"
	deepSearch = "250000" // audit records, once a person asks for older ones
	maxSearch  = 256      // bytes
)

// record has the members of an audit record that its row shows.
type record struct {
	At                                                     int64
	Action, Actor, Kind, Subject, Audience, Reason, Detail string
	Token                                                  capability.TokenID
	Act                                                    []string
}

// event is a reported call, or an audit record.
type event struct {
	ID     string
	Time   time.Time
	Use    *api.Use
	Record *record
	JSON   string // of the record
}

// timeline is a table of events, newest first.
type timeline struct {
	Name, Empty            string
	Events                 []event
	Refused                []*api.Error
	Silent                 []string
	Archived               bool
	MoreCalls, MoreRecords string // addresses
}

func (t *timeline) addCalls(p *part[api.UseList]) (next string) {
	for _, u := range p.Got.Uses {
		t.Events = append(t.Events, event{ID: u.ID, Time: u.Time, Use: &u})
	}
	if t.Silent = p.Got.Silent; p.Err != nil {
		t.Refused = append(t.Refused, p.Err)
	}
	return p.Got.Next
}

// addRecords adds the audit records that contain a text.
func (t *timeline) addRecords(v *visit, text string, pairs ...string) {
	p := get[api.AuditMatches](v, "/v1/audit/search", append(pairs, "text", text, "limit", pageRows)...)
	for _, m := range p.Got.Matches {
		r := new(record)
		_ = json.Unmarshal(m.Record, r) // the row also shows the whole record
		t.Events = append(t.Events, event{ID: fmt.Sprint(m.Number), Time: time.UnixMilli(r.At), Record: r, JSON: string(m.Record)})
	}
	if t.Archived = p.Got.Archived; p.Err != nil {
		t.Refused = append(t.Refused, p.Err)
	}
	if p.Got.Next != 0 {
		t.MoreRecords = link("/search", "in", "audit", "q", text, "before", fmt.Sprint(p.Got.Next))
	}
}

// timeline merges the newest audit records that contain a text with the last hour's calls.
func (v *visit) timeline(text string, calls ...string) *timeline {
	t := &timeline{Name: "Time line", Empty: "Nothing happened recently."}
	next := t.addCalls(v.lastHour(append(calls, "limit", pageRows)...))
	t.MoreCalls = link("/search", append(calls, "in", "calls", "cursor", next)...)
	t.addRecords(v, text)
	slices.SortStableFunc(t.Events, func(a, b event) int { return b.Time.Compare(a.Time) })
	return t
}

// search first looks at live tokens, the last hour's calls and the newest audit records. With the
// field "in", it goes further back in one of them.
func (v *visit) search() error {
	text, in := strings.TrimSpace(v.r.Form.Get("q")), v.r.Form.Get("in")
	if len(text) > maxSearch {
		return invalid("a search has at most 256 bytes")
	}
	if id, err := capability.ParseTokenID(text); err == nil && in == "" {
		http.Redirect(v.w, v.r, link("/tokens/"+id.String()), http.StatusSeeOther)
		return nil
	}
	calls, records := &timeline{Name: "Calls", Empty: "No call matches."}, &timeline{Name: "Audit records", Empty: "None of the searched records matches."}
	d := data{"Text": text}
	switch in {
	case "calls":
		filter := v.fields("subject", "agent", "token", "refused")
		next := calls.addCalls(get[api.UseList](v, "/v1/uses", slices.Concat(filter, v.fields("cursor"), []string{"text", text, "limit", pageRows})...))
		calls.MoreCalls, d["Filter"], d["Lists"] = v.next("cursor", next), query(filter...), []*timeline{calls}
	case "audit":
		records.addRecords(v, text, append(v.fields("before"), "within", deepSearch)...)
		d["Lists"] = []*timeline{records}
	default:
		found := make(chan *part[api.UseList], 1)
		go func() { found <- v.lastHour("text", text, "limit", pageRows) }()
		records.addRecords(v, text)
		_, err := capability.ParseDeviceID(text)
		d["Lists"], d["Device"] = []*timeline{calls, records}, err == nil
		d["Subject"] = capability.ValidName(text, capability.MaxSubject) && v.tree("subject", text).Got.Tokens > 0
		d["Agent"] = v.registered(text) != nil
		calls.Name, calls.MoreCalls = "Calls of the last hour", link("/search", "in", "calls", "q", text, "cursor", calls.addCalls(<-found))
	}
	return v.render(view{Page: "search", Title: "Search", Data: d})
}
