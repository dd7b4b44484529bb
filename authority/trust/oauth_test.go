package trust

import (
	"strings"
	"testing"
)

func TestResourcesAndClientsAreChecked(t *testing.T) {
	const a = "[resource.a]\nurl = 'https://a.example/mcp'\n"
	for text, want := range map[string]string{
		a + "[resource.b]\nurl = 'https://A.example:443/mcp/'": "same url",
		a + "audience = 'writ'":                                "not writ",
		a + "service = 'a b'":                                  "names",
		"[resource.a]\nurl = 'https://a.example/?x'":           "without query",
		"[clients]\nschemes = ['http']":                        "private scheme",
		"[clients]\nschemes = ['JavaScript']":                  "private scheme",
		"[clients]\nca = 'x'":                                  "PEM",
		"[clients]\nagents = {writ-cli = 'a'}":                 "metadata document",
	} {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}
