package export

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/webhook"
	"github.com/writ-dev/writ/capability"
)

var rewrite = flag.Bool("update", false, "rewrite golden files")

const secret = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX"

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// rig is the node and the target of one export.
type rig struct {
	*sender
	t      testing.TB
	dir    string
	index  uint64
	alerts chan string

	mu     sync.Mutex
	cursor state.Cursor
	fault  error
	got    []string // uids
}

func newRig(t testing.TB, settle time.Duration) *rig {
	r := &rig{t: t, dir: t.TempDir(), alerts: make(chan string, 8)}
	r.sender = New(Config{
		Targets: []*Target{{name: "siem", uses: "all", settle: settle, open: func(string) sink { return r }}},
		State:   r, Trail: audit.NewTrail(r.dir, nil), Leads: func() bool { return true }, Log: slog.New(slog.DiscardHandler),
		Move: func(_ context.Context, b *state.MoveCursor) error {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.cursor = b.To
			return nil
		},
		Alert: func(_ context.Context, _, _, summary string) error {
			r.alerts <- summary
			return nil
		},
	}).senders[0]
	check(r.cfg.Trail.Open("c/1", audit.Edge{}))
	t.Cleanup(func() { check(r.cfg.Trail.Close()) })
	return r
}

func (r *rig) Cursor(string) (state.Cursor, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cursor, nil
}

func (*rig) Origin(id capability.TokenID) state.Origin { return state.Origin{Grant: id} }
func (*rig) close()                                    {}

func (r *rig) send(_ context.Context, lines []line) error {
	if r.fault != nil {
		return r.fault
	}
	for _, l := range lines {
		_, rest, _ := bytes.Cut(l.json, []byte(`"uid":"`))
		r.got = append(r.got, string(rest[:bytes.IndexByte(rest, '"')]))
	}
	return nil
}

func (r *rig) record(text string) {
	r.index++
	check(r.cfg.Trail.Append(r.index, []byte(text)))
}

func (r *rig) drain(leads bool) (uids string) {
	for more := true; more; {
		more, _ = r.step(r.t.Context(), leads)
	}
	uids, r.got = strings.Join(r.got, " "), nil
	return uids
}

func (r *rig) expect(uids string) {
	r.t.Helper()
	if got := r.drain(true); got != uids {
		r.t.Fatalf("got %q, want %q", got, uids)
	}
}

func TestFailureRepeatsUnsettledEvents(t *testing.T) {
	for settle, repeated := range map[time.Duration]string{0: "c/1/2", syslogSettle: "c/1/1 c/1/2 u1"} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, settle)
			for i := range 2 {
				time.Sleep(syslogSettle)
				r.record("{}")
				r.Observe([]api.Use{{ID: fmt.Sprint("u", i)}}, true)
				r.Observe([]api.Use{{ID: "of the second keeper"}}, false)
				r.expect(fmt.Sprintf("c/1/%d u%[1]d", i))
			}
			r.record("{}")
			time.Sleep(syslogSettle)
			r.fault = io.EOF
			if r.expect(""); r.Lag() != int64(strings.Count(repeated, "c/")) {
				t.Errorf("the cursor is at %v", r.cursor)
			}
			r.fault = nil
			r.expect(repeated)
			if r.record("{}"); r.drain(false) != "" {
				t.Error("a follower sent a record")
			}
		})
	}
}

func TestNewIncarnation(t *testing.T) {
	for _, c := range []struct {
		size    int
		deleted bool
		want    string
	}{{2, false, "c/1/1 c/5/0"}, {3, false, "c/1/1 c/5/gap/1/2 c/5/0"}, {2, true, "c/5/gap/1/1 c/5/0"}} {
		r := newRig(t, 0)
		r.record("{}")
		r.expect("c/1/0")
		r.record("{}")
		check(r.cfg.Trail.Open("c/5", audit.Edge{}))
		if r.record(audit.Checkpoint{Origin: "c/1", Size: int64(c.size)}.Text()); c.deleted {
			check(os.RemoveAll(filepath.Join(r.dir, "1")))
		}
		r.expect(c.want)
	}
}

func TestArchivedRecordsAreAGap(t *testing.T) {
	r := newRig(t, 0)
	check(must(r.cfg.Trail.Log()).AppendLeaves([]audit.Leaf{{Index: 1}, {Index: 2}}))
	r.index = 2
	r.record("{}")
	r.expect("c/1/gap/1/0 c/1/2")
}

func TestLastingFailureAlerts(t *testing.T) {
	for fault, after := range map[error]time.Duration{io.EOF: alertAfter, webhook.ErrGone: 0} {
		synctest.Test(t, func(t *testing.T) {
			r, start := newRig(t, 0), time.Now()
			r.fault = fault
			go r.Run(t.Context())
			if summary := <-r.alerts; !strings.Contains(summary, fault.Error()) || time.Since(start).Truncate(time.Minute) != after {
				t.Error(summary, time.Since(start))
			}
			if <-r.alerts; (r.Failures.Load() == 1) != (after == 0) {
				t.Errorf("%v: %d attempts", fault, r.Failures.Load())
			}
		})
	}
}

func TestFloodOfUses(t *testing.T) {
	r := newRig(t, syslogSettle)
	flood := slices.Repeat([]api.Use{{ID: "f", Service: "loud", Arguments: strings.Repeat("a", 60<<10)}}, 600)
	r.Observe(append(flood, api.Use{ID: "refusal", Service: "loud", Code: "resource"}, api.Use{ID: "other", Service: "quiet"}), true)
	got, lost := r.drain(true), r.Lost.Load()
	last := string(r.queue.lines[len(r.queue.lines)-1].json)
	if r.queue.bytes > queueBytes || !strings.Contains(got, "refusal other") || !strings.Contains(last, fmt.Sprintf(`"count":%d,`, 600-strings.Count(got, "f "))) {
		t.Fatal(r.queue.bytes, got, last)
	}
	if r.Observe(flood[:10], true); r.Lost.Load() != lost {
		t.Error("rows that were sent did not make room")
	}
}

var use = api.Use{
	ID: "u1", Time: time.Unix(1.8e9, 0).UTC(), Service: "gw-1", Audience: "github", Subject: "corp:alice", Agent: "builder", Grant: [16]byte{1}, Token: [16]byte{2},
	Action: "read", Resource: "repos/acme/app", Route: "GET /repos/{owner}/{repo}", Client: netip.MustParsePrefix("192.0.2.0/24"), Count: 38, SpanMillis: 1500,
}

// The tests in clients check the golden file against OCSF's schema.
func TestGoldenEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 0)
		lines := []line{r.ofUse(&use), r.ofUse(&api.Use{ID: "u2", Time: use.Time, Service: "gw-1", Audience: "github", Code: "malformed", Count: 1}), r.gap("g", 3, "lost")}
		waits := use
		waits.Code = "approval_required"
		lines = append(lines, r.ofUse(&waits))
		for i, rest := range []string{
			`"exchange","caveats":["action read"],"act":["builder"],"address":"192.0.2.1","not_after":1800000900000`, `"issue"`, `"revoke","kind":"token"`,
			`"approval-ask","approval":"a1"`, `"approval-deny","approval":"a1"`, `"resume"`, `"attest-refused"`,
			`"finding","kind":"alert","finding":1,"detector":"new"`, `"finding","kind":"stop","finding":2,"detector":"rate","agent_name":"builder"`,
		} {
			text := fmt.Appendf(nil, `{"at":1800000000000,"actor":"root","subject":"corp:alice","token":"%s","action":%s}`, use.Token, rest)
			lines = append(lines, r.ofRecord("c/1", audit.Entry{N: int64(i), Record: text})...)
		}
		var got []byte
		for _, l := range append(lines, r.ofRecord("c/2", audit.Entry{Record: []byte("c/1\n9\n")})...) {
			got = fmt.Appendf(got, "%s\n", l.json)
		}
		if *rewrite {
			check(os.WriteFile("testdata/events.jsonl", got, 0o644))
		}
		if !bytes.Equal(got, must(os.ReadFile("testdata/events.jsonl"))) {
			t.Errorf("got:\n%s", got)
		}
	})
}

func TestHostileText(t *testing.T) {
	r, hostile := newRig(t, 0), "\n99 <13>1 forged\r\x1b[2J\u009b\x7f\u202e<script>😀\""
	for _, n := range []int{1, 500, 1000} {
		text := must(json.Marshal(map[string]any{"action": "issue", "purpose": hostile, "subject": hostile, "caveats": slices.Repeat([]string{hostile}, n)}))
		b := r.ofRecord("c/1", audit.Entry{Record: text})[0].json
		var e event
		check(json.Unmarshal(b, &e))
		if len(b) > maxEvent || e.Message != hostile || e.Metadata.Truncated != (n > 1) || bytes.ContainsFunc(b, func(r rune) bool { return r < ' ' || r > '~' || r == '<' }) {
			t.Errorf("%d: %.1000s", n, b)
		}
	}
}

var one = []line{{json: []byte("{}")}}

func TestFile(t *testing.T) {
	free := uint64(minFree)
	f := file{filepath.Join(t.TempDir(), "events"), func(string) (uint64, error) { return free, nil }}
	check(os.WriteFile(f.path, []byte(`{"cut`), 0o600))
	check(errors.Join(f.send(t.Context(), one), os.Rename(f.path, f.path+".1"), f.send(t.Context(), one)))
	if free--; f.send(t.Context(), one) == nil {
		t.Error("the file fills the disk")
	}
	if got := fmt.Sprintf("%s|%s", must(os.ReadFile(f.path+".1")), must(os.ReadFile(f.path))); got != "{\"cut\n{}\n|{}\n" {
		t.Errorf("%q", got)
	}
}

func TestMostExports(t *testing.T) {
	all := make(map[string]Settings)
	for n := 1; n <= 9; n++ {
		all[fmt.Sprint("e", n)] = Settings{File: fmt.Sprint("/events", n)}
		if _, err := Targets(all); (err == nil) != (n <= 8) {
			t.Errorf("%d exports: %v", n, err)
		}
	}
}

func TestWebhookToAnInternalAddress(t *testing.T) {
	var reached atomic.Int32
	inner := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		reached.Add(1)
		w.WriteHeader(http.StatusGone)
	}))
	defer inner.Close()
	outer := httptest.NewServer(http.RedirectHandler(inner.URL, http.StatusTemporaryRedirect))
	defer outer.Close()
	send := func(url, private string) error {
		s := must(Settings{Webhook: url, Secret: secret, Private: []netip.Prefix{netip.MustParsePrefix(private)}}.target("hook")).open("n1")
		defer s.close()
		return s.send(t.Context(), one)
	}
	for _, host := range []string{"http://127.0.0.1", "https://localhost", "https://[::ffff:127.0.0.1]"} {
		if err := send(strings.Replace(inner.URL, "http://127.0.0.1", host, 1), "10.0.0.0/8"); !errors.Is(err, webhook.ErrInternal) {
			t.Errorf("%s: %v", host, err)
		}
	}
	if send(outer.URL, "127.0.0.0/8") == nil || reached.Load() != 0 {
		t.Error("the internal server was reached, or a redirect counted as a delivery")
	}
	if err := send(inner.URL, "127.0.0.0/8"); !errors.Is(err, webhook.ErrGone) {
		t.Error(err)
	}
}

func TestSyslogVerifiesTheServer(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	err := must(Settings{Syslog: server.Listener.Addr().String()}.target("s")).open("n1").send(t.Context(), one)
	if !strings.Contains(fmt.Sprint(err), "certificate") {
		t.Error(err)
	}
}

func TestBadSettings(t *testing.T) {
	for _, s := range []Settings{
		{}, {File: "f", Syslog: "h:1"}, {File: "f", Uses: "some"}, {File: "f", Secret: "hush"}, {Syslog: "h"}, {Syslog: "h:1", CA: os.DevNull}, {Syslog: "h:1", Key: "k"},
		{Webhook: "https://h/hush"}, {Webhook: "http://h/hush", Secret: secret}, {Webhook: "https://h", Secret: "hush"},
	} {
		if _, err := Targets(map[string]Settings{"s": s}); err == nil || strings.Contains(err.Error(), "hush") {
			t.Errorf("%v: %v", s, err)
		}
	}
}

// BenchmarkExport measures one row of uses, from the keeper to the sink.
func BenchmarkExport(b *testing.B) {
	r, rows := newRig(b, 0), []api.Use{use}
	for i := 0; b.Loop(); i++ {
		if r.Observe(rows, true); i%1000 == 0 {
			r.drain(true)
		}
	}
}
