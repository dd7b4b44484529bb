// Package trust reads the trust file, and computes the rights of people and workloads from it.
//
// Parse reads a file. Issuer.Identify turns verified claims into an Identity, and File.Offer
// gives the most that a Request can get. The package stores nothing and issues nothing:
// authority.Authority.Admit does. docs/workloads.md describes the file.
package trust

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/writ-dev/writ/authority/api"
)

// MaxSize bounds a trust file, in bytes.
const MaxSize = 256 << 10

const (
	maxIssuers = 64
	maxTies    = 2048
	maxNeed    = 8
)

// File is a checked trust file. It must not be changed. The zero value trusts nobody.
type File struct {
	Issuers   map[string]*Issuer    `toml:"issuer"`
	Roles     map[string]*Role      `toml:"role"`
	Approvers map[string]*Approvers `toml:"approvers"`
	Resources map[string]*Resource  `toml:"resource"`
	Clients   Clients               `toml:"clients"`

	issuers   []*Issuer // in the file's order
	roles     []*Role
	resources map[string]*Resource // by URL
}

// Suspended is the empty file that stands in for a suspended or unreadable one.
var Suspended = new(File)

// Members names people, by group or one by one. Each entry begins with "ISSUER:".
type Members struct {
	Groups   []string `toml:"groups"`
	Subjects []string `toml:"subjects"`
}

// Has reports whether id is a person among the members.
func (m Members) Has(id *Identity) bool { return m.entryOf(id) != "" }

// entryOf returns the first entry that names the person, as "subject NAME" or "group NAME".
func (m Members) entryOf(id *Identity) string {
	if id == nil || id.Workload {
		return ""
	}
	if slices.Contains(m.Subjects, id.Subject) {
		return "subject " + id.Subject
	}
	for _, g := range m.Groups {
		if slices.Contains(id.Groups, g) {
			return "group " + g
		}
	}
	return ""
}

// issuersIn checks the entries, and returns the names of their issuers.
func (m Members) issuersIn(f *File) (names []string, err error) {
	for _, entry := range slices.Concat(m.Groups, m.Subjects) {
		name, rest, _ := strings.Cut(entry, ":")
		if i := f.Issuers[name]; i == nil || !i.ofPeople() || rest == "" {
			return nil, fmt.Errorf("%.100q is not ISSUER:NAME, with an issuer of people in this file", entry)
		}
		names = union(names, name)
	}
	if len(names) == 0 {
		return nil, errors.New("groups or subjects are required")
	}
	return names, nil
}

// Approvers are the people who decide on the caveat "approved NAME".
type Approvers struct {
	Name   string `toml:"-"`
	Issuer string `toml:"-"` // of all members
	Members
	Need int `toml:"need"` // different people who must approve; default 1
}

func (p *Approvers) check(f *File, name string) error {
	issuers, err := p.issuersIn(f)
	switch {
	case err != nil:
		return err
	case name == "self":
		return errors.New("the name is taken: approved self asks the agent's own person")
	case len(issuers) > 1:
		return errors.New("all approvers are of one issuer, or one person could count twice")
	case p.Need < 0 || p.Need > maxNeed:
		return fmt.Errorf("need: 1 to %d", maxNeed)
	}
	p.Name, p.Issuer, p.Need = name, issuers[0], max(p.Need, 1)
	return nil
}

// Parse reads and checks a trust file. It refuses unknown keys. Errors: *api.Error.
func Parse(text []byte) (*File, error) {
	f := new(File)
	if err := f.read(text); err != nil {
		return nil, &api.Error{Code: api.CodeInvalid, Detail: "trust file: " + err.Error(), Hint: "writ trust push --help shows an example"}
	}
	return f, nil
}

func (f *File) read(text []byte) (err error) {
	if len(text) > MaxSize {
		return fmt.Errorf("larger than %d bytes", MaxSize)
	}
	if err := toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields().Decode(f); err != nil {
		return located(err)
	}
	if len(f.Issuers) > maxIssuers {
		return fmt.Errorf("more than %d issuers", maxIssuers)
	}
	order := headings(text)
	if f.issuers, err = checkAll(f, "issuer", order, f.Issuers, (*Issuer).check); err != nil {
		return err
	}
	if f.roles, err = checkAll(f, "role", order, f.Roles, (*Role).check); err != nil {
		return err
	}
	if _, err = checkAll(f, "approvers", order, f.Approvers, (*Approvers).check); err != nil {
		return err
	}
	f.resources = make(map[string]*Resource)
	if _, err = checkAll(f, "resource", order, f.Resources, (*Resource).check); err != nil {
		return err
	}
	if err := f.Clients.check(); err != nil {
		return err
	}
	if len(f.Ties()) > maxTies {
		return fmt.Errorf("more than %d issuers, keys and members of operators' roles", maxTies)
	}
	return nil
}

// located adds the line to an error of the decoder.
func located(err error) error {
	if e, ok := errors.AsType[*toml.StrictMissingError](err); ok && len(e.Errors) > 0 {
		line, _ := e.Errors[0].Position()
		return fmt.Errorf("line %d: unknown key %.100q", line, strings.Join(e.Errors[0].Key(), "."))
	}
	if e, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ := e.Position()
		return fmt.Errorf("line %d: %w", line, err)
	}
	return err
}

// headings numbers the headings of a valid file from 1.
func headings(text []byte) map[string]int {
	order := make(map[string]int)
	var p unstable.Parser
	for p.Reset(text); p.NextExpression(); {
		if e := p.Expression(); e.Kind == unstable.Table {
			var parts []string
			for key := e.Key(); key.Next(); {
				parts = append(parts, string(key.Node().Data))
			}
			order[strings.Join(parts, ".")] = len(order) + 1
		}
	}
	return order
}

// checkAll checks the tables of one section, and returns them in the file's order.
func checkAll[T any](f *File, section string, order map[string]int, tables map[string]*T, check func(*T, *File, string) error) (list []*T, err error) {
	names := slices.Sorted(maps.Keys(tables))
	slices.SortStableFunc(names, func(a, b string) int { return order[section+"."+a] - order[section+"."+b] })
	for _, name := range names {
		switch {
		case !ValidName(name):
			return nil, fmt.Errorf("%s %.64q: %s", section, name, NameRule)
		case order[section+"."+name] == 0 || tables[name] == nil:
			return nil, fmt.Errorf("write the keys of %s below the heading [%s.%[1]s]", name, section)
		}
		if err := check(tables[name], f, name); err != nil {
			return nil, fmt.Errorf("[%s.%s]: %w", section, name, err)
		}
		list = append(list, tables[name])
	}
	return list, nil
}

// NameRule describes the names that ValidName accepts.
const NameRule = "a name is 1 to 40 of a-z, 0-9, - and _, and begins with a letter"

// ValidName reports whether s can name an issuer, a role, approvers or an agent.
func ValidName(s string) bool {
	return s != "" && len(s) <= 40 && s[0] >= 'a' && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-_") == ""
}

// union appends the items that list does not have.
func union(list []string, items ...string) []string {
	for _, item := range items {
		if !slices.Contains(list, item) {
			list = append(list, item)
		}
	}
	return list
}
