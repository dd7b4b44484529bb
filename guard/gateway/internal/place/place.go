// Package place finds the versions and names that a description locates in an upstream's answer.
package place

import (
	"bytes"
	"fmt"
	"html"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/go-json-experiment/json/jsontext"
)

// Places locates the facts about a write in its answer.
type Places struct {
	// VersionIn has the resource's version.
	VersionIn List `yaml:"version_in,omitempty"`
	// CreatedIn has the id or the URL of the thing that the call created.
	CreatedIn List `yaml:"created_in,omitempty"`
}

// List has places, the best first. A place is the name of a header, an XML element such as <ETag>,
// or a JSON pointer (RFC 6901). In a pointer, * is any one name. A pointer without * also leads into
// a string that holds JSON.
type List []string

const (
	maxPlaces = 16
	maxDepth  = 8
	maxName   = 64 // bytes
)

var form = regexp.MustCompile(fmt.Sprintf(`^([\w-]+|<[\w:-]+>|(/([\w@$.:-]{1,%d}|\*)){1,%d})$`, maxName, maxDepth))

// Check checks the form of the places.
func (p Places) Check() error {
	for i, place := range slices.Concat(p.VersionIn, p.CreatedIn) {
		if i == maxPlaces || !form.MatchString(place) {
			return fmt.Errorf("version_in, created_in: %q: want up to %d places such as Location, /object/sha or <ETag>", place, maxPlaces)
		}
	}
	return nil
}

// Any reports whether there is a place.
func (p Places) Any() bool { return len(p.VersionIn)+len(p.CreatedIn) > 0 }

// Find returns the value at the first place that has one, or "". body may be cut short.
func (l List) Find(h http.Header, body []byte) (value string) {
	for _, place := range l {
		switch {
		case place[0] == '<':
			_, rest, _ := bytes.Cut(body, []byte(place))
			if text, _, whole := bytes.Cut(rest, []byte("<")); whole {
				value = html.UnescapeString(string(text))
			}
		case place[0] != '/':
			value = h.Get(place)
		case strings.HasPrefix(h.Get("Content-Type"), "text/event-stream"):
			for line := range bytes.Lines(body) {
				if data, ok := bytes.CutPrefix(line, []byte("data:")); ok && value == "" {
					value = inJSON(place, data)
				}
			}
		default:
			value = inJSON(place, body)
		}
		if value != "" {
			break
		}
	}
	return value
}

// inJSON returns the first string or number at a pointer.
func inJSON(pointer string, document []byte) string {
	for d := jsontext.NewDecoder(bytes.NewBuffer(document)); ; {
		t, err := d.ReadToken()
		if err != nil {
			return ""
		}
		if t.Kind() != jsontext.KindString && t.Kind() != jsontext.KindNumber || d.StackDepth() > maxDepth {
			continue
		}
		text := t.String()
		if in, n := d.StackIndex(d.StackDepth()); in == jsontext.KindBeginObject && n%2 == 1 { // a name
			if len(text) > maxName && d.SkipValue() != nil { // each pointer below it would copy it
				return ""
			}
			continue
		}
		at := string(d.StackPointer())
		if found, _ := path.Match(pointer, at); found {
			return text
		}
		if at != "" && strings.HasPrefix(pointer, at+"/") {
			return inJSON(pointer[len(at):], []byte(text))
		}
	}
}
