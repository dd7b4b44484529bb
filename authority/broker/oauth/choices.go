package oauth

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/approval"
)

// choices are the controls of the consent page, with the person's settings. The page and the
// grant are made from the same value.
type choices struct {
	Sections  []section
	Limits    []string // in words: those that belong to no audience
	Lifetimes []option // longest first
}

// section has the rights at one audience.
type section struct {
	Audience    string
	Kept        bool
	AnyAction   bool
	OnlyRead    bool     // the person's choice, if AnyAction
	Lists       []list   // the actions, unless AnyAction, and each resource condition
	AnyResource bool     // no condition names resources
	Limits      []string // in words: the other conditions
	Only, Calls string   // the person's own resource and budget
}

// list is a condition with alternatives, each of which the person can take away.
type list struct {
	Word, Field string // of the condition, and of the form
	Options     []option
}

type option struct {
	Value, Label string
	Chosen       bool
}

// newChoices applies the person's answer to a preview. A nil answer keeps everything.
func newChoices(p *trust.Preview, answer url.Values) (c choices) {
	for _, condition := range p.Conditions {
		if _, _, inSection := terms.Cut(condition); !inSection {
			c.Limits = append(c.Limits, inWords(condition))
		}
	}
	for _, condition := range p.Require {
		words := "only with this confirmation: " + condition
		if a, err := approval.Parse(condition); err == nil {
			words = caveats.Describe(a.Placeholder())
		}
		c.Limits = append(c.Limits, words)
	}
	for _, audience := range p.Audiences {
		if !p.Operator {
			c.Sections = append(c.Sections, newSection(audience, p.Conditions, answer))
		}
	}
	for i, d := range []time.Duration{p.TTL, 24 * time.Hour, 8 * time.Hour, time.Hour, 10 * time.Minute} {
		if seconds := strconv.Itoa(int(d / time.Second)); i == 0 || d < p.TTL {
			c.Lifetimes = append(c.Lifetimes, option{seconds, lifetimeInWords(d), answer.Get("ttl") == seconds})
		}
	}
	return c
}

func newSection(audience string, conditions []string, answer url.Values) section {
	chosen := func(field, value string) bool { return answer == nil || slices.Contains(answer[field], value) }
	s := section{
		Audience: audience, Kept: chosen("audience", audience), AnyResource: true, OnlyRead: answer.Has("read:" + audience),
		Only: strings.TrimSpace(answer.Get("only:" + audience)), Calls: answer.Get("calls:" + audience),
	}
	add := func(word, field string, values []string) {
		l := list{Word: word, Field: field + ":" + audience}
		for _, v := range values {
			o := option{v, v, chosen(l.Field, v)}
			if word == "resource" {
				o.Label = strings.TrimPrefix(inWords("resource "+v), "only on ")
			}
			l.Options = append(l.Options, o)
		}
		s.Lists = append(s.Lists, l)
	}
	actions := policy.Actions(conditions, []string{audience})
	if s.AnyAction = slices.Equal(actions, []string{"*"}); !s.AnyAction {
		add("action", "action", actions)
	}
	for i, c := range conditions {
		of, inner, _ := terms.Cut(c)
		word, rest, _ := strings.Cut(inner, " ")
		switch {
		case of != audience || word == "action":
			continue
		case word == "resource" && !strings.Contains(rest, `"`):
			add(word, word+strconv.Itoa(i), strings.Split(rest, " "))
		default:
			s.Limits = append(s.Limits, inWords(inner))
		}
		s.AnyResource = s.AnyResource && word != "resource"
	}
	return s
}

func inWords(condition string) string {
	return strings.Replace(caveats.Describe(condition), " with this token and all that are derived from it here", " in all", 1)
}

func lifetimeInWords(d time.Duration) string {
	n, unit := d/time.Second, "second"
	switch {
	case d%(24*time.Hour) == 0:
		n, unit = d/(24*time.Hour), "day"
	case d%time.Hour == 0:
		n, unit = d/time.Hour, "hour"
	case d%time.Minute == 0:
		n, unit = d/time.Minute, "minute"
	}
	if n != 1 {
		unit += "s"
	}
	return fmt.Sprintf("%d %s", int64(n), unit)
}

// taken returns the conditions for the rights that the person took away.
func (s *section) taken() (conditions []string, err error) {
	for _, l := range s.Lists {
		var kept []string
		for _, o := range l.Options {
			if o.Chosen {
				kept = append(kept, o.Value)
			}
		}
		if len(kept) == len(l.Options) {
			continue
		}
		if len(kept) == 0 {
			return nil, fmt.Errorf("keep at least one %s at %s", l.Word, s.Audience)
		}
		conditions = append(conditions, l.Word+" "+strings.Join(kept, " "))
	}
	if s.OnlyRead {
		conditions = append(conditions, "action read list")
	}
	if s.Only != "" {
		c, err := caveats.Resource(s.Only)
		if err != nil || len(s.Only) > maxURL {
			return nil, errors.New("a resource is written like files/report, or files/** for everything below files")
		}
		conditions = append(conditions, c)
	}
	if s.Calls != "" {
		n, err := strconv.ParseUint(s.Calls, 10, 31)
		if err != nil {
			return nil, errors.New("the number of calls is not a whole number")
		}
		conditions = append(conditions, fmt.Sprint("max-calls ", n))
	}
	return conditions, nil
}

// narrow returns the request as the person allowed it. An answer can only add conditions, remove
// audiences and shorten the lifetime.
func narrow(q request, shown *trust.Preview, answer url.Values) (*request, error) {
	seconds, err := strconv.ParseUint(answer.Get("ttl"), 10, 31)
	if err != nil || seconds == 0 {
		return nil, errors.New("choose a lifetime")
	}
	q.TTL, q.Role = min(time.Duration(seconds)*time.Second, shown.TTL), shown.Role
	q.Conditions = slices.Clone(q.Conditions)
	for _, c := range shown.Conditions {
		// A role that grows later must not give a client more than the person saw. Its budgets are not
		// copied, since a token has room for only a few.
		_, inner, _ := terms.Cut(c)
		keep := q.Client != loginClient && !strings.HasPrefix(inner, "max-")
		// The policy is asked again, and may set fewer limits for a shorter time or with a key.
		if (keep || slices.Contains(shown.OfPolicy, c)) && !slices.Contains(q.Conditions, c) {
			q.Conditions = append(q.Conditions, c)
		}
	}
	if q.Audiences = shown.Audiences; shown.Operator {
		return &q, nil
	}
	q.Audiences = nil
	for _, s := range newChoices(shown, answer).Sections {
		prefix := "for " + s.Audience + " "
		if !s.Kept {
			q.Conditions = slices.DeleteFunc(q.Conditions, func(c string) bool { return strings.HasPrefix(c, prefix) })
			continue
		}
		taken, err := s.taken()
		if err != nil {
			return nil, err
		}
		for _, c := range taken {
			q.Conditions = append(q.Conditions, prefix+c)
		}
		q.Audiences = append(q.Audiences, s.Audience)
	}
	if len(q.Audiences) == 0 { // no audience would mean all of them
		return nil, errors.New("keep at least one service")
	}
	return &q, nil
}
