package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/guard/internal/routed"
	"github.com/writ-dev/writ/internal/report"
)

// maxRefs is the most refs in one push. Each costs a check of the token.
const maxRefs = 1024

const objectID = `[0-9a-f]{40}(?:[0-9a-f]{24})?`

// The lines at the head of a push (gitprotocol-pack(5), "Reference Update Request").
var (
	shallowLine = regexp.MustCompile(`^shallow ` + objectID + `\n?$`)
	commandLine = regexp.MustCompile(`^(` + objectID + `) (` + objectID + `) (refs/[^\x00-\x20\x7f~^:?*\[\\]+)(?:\x00[ -~]*)?\n?$`)
)

var errPush = fmt.Errorf("a push begins with up to %d ref updates in %d bytes, and is neither signed nor compressed", maxRefs, routed.MaxHead)

// readPush returns the arguments ref and delete of each update in a push. It leaves the body
// whole, and does not read the pack.
func (c *call) readPush(r *http.Request) (updates []capability.Fields, err error) {
	if r.Body == nil || r.Header["Content-Encoding"] != nil {
		return nil, errPush
	}
	var head bytes.Buffer
	body := io.TeeReader(io.LimitReader(r.Body, routed.MaxHead), &head)
	for {
		line, err := readPacket(body)
		if err != nil {
			return nil, err
		}
		if line == "" {
			break
		}
		if shallowLine.MatchString(line) {
			continue
		}
		m := commandLine.FindStringSubmatch(line)
		if m == nil || len(updates) == maxRefs || strings.Contains(m[3], "..") || !utf8.ValidString(m[3]) {
			return nil, errPush
		}
		u := refUpdate{m[3], commitOrAbsent(m[1]), commitOrAbsent(m[2])}
		c.updates = append(c.updates, u)
		updates = append(updates, capability.Fields{
			{Name: "ref", Value: capability.StringValue(m[3])},
			{Name: "delete", Value: capability.BoolValue(u.after == report.Absent)},
		})
	}
	if len(updates) == 0 && r.ContentLength != int64(head.Len()) {
		return nil, errors.New("a push with data and no ref update")
	}
	r.Body = readCloser{io.MultiReader(&head, r.Body), r.Body}
	return updates, nil
}

type refUpdate struct{ ref, before, after string }

func commitOrAbsent(id string) string {
	if strings.Trim(id, "0") == "" {
		return report.Absent
	}
	return id
}

// readPacket reads a pkt-line (gitprotocol-common(5)). It returns "" for a flush packet.
func readPacket(r io.Reader) (string, error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return "", errPush
	}
	n, err := strconv.ParseUint(string(length[:]), 16, 16)
	if err != nil || 0 < n && n <= 4 {
		return "", errPush
	}
	line := make([]byte, max(n, 4)-4)
	if _, err := io.ReadFull(r, line); err != nil {
		return "", errPush
	}
	return string(line), nil
}
