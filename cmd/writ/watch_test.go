package main

import (
	"strings"
	"testing"

	"github.com/writ-dev/writ/authority/api"
)

func TestFindingsCannotControlTheTerminal(t *testing.T) {
	const evil = "\x1b[2J\nfinding 9\u202e"
	var out strings.Builder
	new(app).printFindings(&printer{w: &out}, []api.Finding{{
		ID: 7, Detector: evil, Watched: api.Watched{Subject: evil, Agent: evil, Audience: evil}, Action: evil, Wanted: evil, Because: evil,
		Evidence: api.FindingEvidence{Summary: evil, Service: evil, Call: evil}, AnsweredBy: evil,
	}})
	if s := out.String(); !strings.HasPrefix(s, "finding 7") || strings.ContainsAny(s, "\x1b\u202e") || strings.Count(s, "\n") != 6 {
		t.Errorf("%q", s)
	}
}
