package authority

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"slices"
	"time"
)

// maxKept is the number of settings of one kind that keptSettings names.
const maxKept = 5

// setting names a stored setting and its last change.
type setting struct {
	name, by string
	at       int64 // Unix ms
}

// keptSettings describes the settings that outlive the credentials that made them. The operator
// knows the time of a theft, and can so find the thief's. An error must not cost the new root
// token, so it becomes a line too.
func (a *Authority) keptSettings() (lines []string) {
	var found []setting
	describe := func(kind, command string, err error) {
		slices.SortStableFunc(found, func(a, b setting) int { return cmp.Compare(b.at, a.at) })
		for _, s := range found[:min(len(found), maxKept)] {
			lines = append(lines, fmt.Sprintf("%s %s: set by %s at %s (%s)", kind, s.name, s.by, time.UnixMilli(s.at).UTC().Format(time.RFC3339), command))
		}
		if err != nil {
			lines = append(lines, fmt.Sprintf("%s: cannot be read (%s)", kind, command))
		} else if len(found) > maxKept {
			lines = append(lines, fmt.Sprintf("%s: %d older ones (%s)", kind, len(found)-maxKept, command))
		}
		found = nil
	}
	if t := a.machine.Trust(); t.Version > 0 {
		found = append(found, setting{fmt.Sprint("version ", t.Version), t.By, t.At})
	}
	describe("trust file", "writ trust show", nil)

	version, _, headErr := a.machine.PolicyHead()
	p, err := a.machine.PolicyVersion(version)
	if version > 0 && p != nil {
		found = append(found, setting{fmt.Sprint("version ", version), p.By, p.At.UnixMilli()})
	}
	describe("policy", "writ policy show", cmp.Or(headErr, err))

	agents, _, err := a.machine.Agents("", math.MaxInt32)
	for _, r := range agents {
		found = append(found, setting{r.Name, r.By, r.At})
	}
	describe("agent", "writ agent list", err)

	policies, err := a.machine.Policies()
	for _, r := range policies {
		found = append(found, setting{r.Name, r.By, r.At})
	}
	describe("attestation policy", "writ device policy list", err)

	roots, err := a.machine.AllRoots()
	for _, r := range roots {
		found = append(found, setting{r.Name, r.By, r.At})
	}
	describe("attestation roots", "writ device roots list", err)

	secrets, err := a.machine.Secrets(func(int64) error { return nil })
	if err == nil {
		for _, s := range secrets.Secrets {
			found = append(found, setting{s.Label.Pool + "/" + s.Label.Name, s.By, s.At.UnixMilli()})
		}
	}
	describe("secret", "writ secret list", err)

	if s := a.machine.WatchSettings(); s != nil && !reflect.ValueOf(*s).IsZero() {
		lines = append(lines, "detectors: not the default settings (writ watch settings)")
	}
	return lines
}
