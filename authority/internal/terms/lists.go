package terms

import (
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
)

// FirstParty returns the conditions of the first-party caveats.
func FirstParty(all []capability.InspectedCaveat) (conditions []string) {
	for _, c := range all {
		if !c.ThirdParty {
			conditions = append(conditions, c.Condition)
		}
	}
	return conditions
}

// OfDischarges returns the first-party conditions of all discharges.
func OfDischarges(in *capability.Inspection) (conditions []string) {
	for _, d := range in.Discharges {
		conditions = append(conditions, FirstParty(d.Caveats)...)
	}
	return conditions
}

// Only returns the conditions that begin with one of the names.
func Only(conditions []string, names ...string) []string {
	return slices.DeleteFunc(slices.Clone(conditions), func(c string) bool { return !IsOneOf(c, names) })
}

// Except returns the conditions that Only leaves out.
func Except(conditions []string, names ...string) []string {
	return slices.DeleteFunc(slices.Clone(conditions), func(c string) bool { return IsOneOf(c, names) })
}

// IsOneOf reports whether a condition begins with one of the names.
func IsOneOf(condition string, names []string) bool {
	name, _, _ := strings.Cut(condition, " ")
	return slices.Contains(names, name)
}

// Distinct removes repeated conditions, and keeps the order.
func Distinct(conditions []string) (out []string) {
	for _, c := range conditions {
		if !slices.Contains(out, c) {
			out = append(out, c)
		}
	}
	return out
}

// BoundKey returns a key without which the conditions allow nothing, or "". A list of keys does
// not count: the caller may own only one of them.
func BoundKey(conditions []string) string {
	for _, c := range Only(conditions, "holder") {
		if words := strings.Fields(c); len(words) == 2 {
			return words[1]
		}
	}
	return ""
}
