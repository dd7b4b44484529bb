package console

import (
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
)

func TestFindingNamesItsSubagent(t *testing.T) {
	var out strings.Builder
	pages, err := templates()
	if err == nil {
		err = pages.ExecuteTemplate(&out, "finding", api.Finding{Line: "/g00000005be01d94"})
	}
	if err != nil || !strings.Contains(out.String(), "subagent with grant …5be01d94") {
		t.Error(err, out.String())
	}
}
