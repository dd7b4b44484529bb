package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/caveats"
)

// everyCommand returns all commands except hidden ones.
func everyCommand(t *testing.T) []*cobra.Command {
	t.Helper()
	root := newRoot(newApp(strings.NewReader(""), &bytes.Buffer{}, &bytes.Buffer{}, func(string) string { return "" }))
	var all []*cobra.Command
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if c.Hidden {
			return
		}
		all = append(all, c)
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(root)
	if len(all) < 30 {
		t.Fatalf("found %d commands: the walk is wrong", len(all))
	}
	return all
}

// TestHelpReadsAlike checks the style of the help texts.
func TestHelpReadsAlike(t *testing.T) {
	for _, c := range everyCommand(t) {
		path := c.CommandPath()
		if c.Short == "" || strings.HasSuffix(c.Short, ".") || c.Short[:1] != strings.ToLower(c.Short[:1]) {
			t.Errorf("%s: short help %q is not lower case without a full stop", path, c.Short)
		}
		if c.Long == "" || c.Long[:1] != strings.ToUpper(c.Long[:1]) && c.HasParent() {
			t.Errorf("%s: long help is not sentences", path)
		}
		for _, line := range strings.Split(c.Long+"\n"+c.Example, "\n") {
			if len([]rune(line)) > 100 {
				t.Errorf("%s: a line of %d characters: %s", path, len([]rune(line)), line)
			}
		}
		var out bytes.Buffer
		c.SetOut(&out)
		if err := c.Help(); err != nil {
			t.Errorf("%s: %v", path, err)
		}
		if c.Runnable() && !c.HasSubCommands() && !strings.HasSuffix(out.String(), "Examples:\n"+c.Example+"\n") {
			t.Errorf("%s: help does not end with an example:\n%s", path, out.String())
		}
	}
}

// TestConfigTopic: the topic config lists every key, and a node accepts a file made from its
// examples.
func TestConfigTopic(t *testing.T) {
	at := slices.IndexFunc(topics, func(topic topic) bool { return topic.name == "config" })
	var file strings.Builder
	for _, m := range regexp.MustCompile(`(?m)^  ([a-z_]+) = ("[^"]*"|\[\]|[0-9.]+)`).FindAllStringSubmatch(topics[at].text, -1) {
		if m[1] == "name" { // of the first discharger
			break
		}
		fmt.Fprintf(&file, "%s = %s\n", m[1], m[2])
	}
	for _, s := range settings {
		if !strings.Contains("\n"+file.String(), "\n"+s.key+" = ") {
			t.Errorf("the topic does not tell of %s", s.key)
		}
	}
	path := filepath.Join(t.TempDir(), "writ.toml")
	if err := os.WriteFile(path, []byte(file.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	c := defaultConfig()
	if err := errors.Join(readTOML(path, &c), c.check()); err != nil {
		t.Error(err)
	}
}

var topicCondition = regexp.MustCompile(`(?m)^  (\S.*?)(?:  .*)?$`)

// TestVocabularyReads: every condition in the topic caveats parses.
func TestVocabularyReads(t *testing.T) {
	read := 0
	for _, topic := range topics {
		if topic.name != "caveats" {
			continue
		}
		for _, m := range topicCondition.FindAllStringSubmatch(topic.text, -1) {
			condition := strings.TrimSpace(m[1])
			if strings.Contains(condition, "…") || strings.HasPrefix(condition, "writ ") {
				continue
			}
			read++
			if _, err := caveats.Complete(rand.Reader, condition); err != nil {
				t.Errorf("%q: %v", condition, err)
			}
		}
	}
	if read < 14 {
		t.Errorf("found %d conditions in the topic, not at least 14", read)
	}
}

// examples returns the shell lines in the help of each command and topic, by its path.
func examples(t *testing.T) map[string]string {
	out := map[string]string{}
	for _, c := range everyCommand(t) {
		switch {
		case c.Example != "":
			out[c.CommandPath()] = c.Example
		case c.IsAdditionalHelpTopicCommand():
			// The last paragraph of a topic.
			text := c.Long[strings.LastIndex(c.Long, "\n\n")+2:]
			if !strings.HasPrefix(text, "  writ ") {
				t.Errorf("topic %s does not end with an example", c.Name())
			}
			out["topic "+c.Name()] = text
		case c.Runnable() && !c.HasSubCommands():
			t.Errorf("%s has no example", c.CommandPath())
		}
	}
	return out
}

// shell runs a script with writ in its PATH. It ends every process that the script started, and
// returns the output and the exit code.
func shell(t *testing.T, binDir, dir string, env []string, script string) (string, int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-e", "-u", "-c", script)
	cmd.Dir = dir
	cmd.Env = append([]string{"PATH=" + binDir + ":" + os.Getenv("PATH"), "HOME=" + dir, "TMPDIR=" + os.TempDir()}, env...)
	cmd.SysProcAttr = ownSession()
	cmd.Cancel = func() error { return endProcess(-cmd.Process.Pid) } // the whole group
	cmd.WaitDelay = 5 * time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return out.String(), cmd.ProcessState.ExitCode()
}

// devEnv starts a throw-away authority for the test.
func devEnv(t *testing.T, binDir string) []string {
	t.Helper()
	out, err := exec.Command(filepath.Join(binDir, "writ"), "dev", "--detach", "--tpm", "--for", "3m", "--output", "json").Output()
	if err != nil {
		t.Fatalf("writ dev: %v", err)
	}
	var r devReady
	if err := json.Unmarshal(out, &r); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		if stopped, err := stopDev(ctx, r.Dir); err != nil || !stopped {
			t.Errorf("writ dev did not stop: %v", err)
		}
		if _, err := os.Stat(r.Dir); err == nil {
			t.Errorf("writ dev left %s behind", r.Dir)
		}
	})
	return []string{
		"WRIT_ADDR=" + r.Addr, "WRIT_CA_FINGERPRINT=" + r.CAFingerprint, "WRIT_TOKEN_FILE=" + r.TokenFile,
		"WRIT_TPM=" + r.TPM, "WRIT_TPM_DIR=" + r.TPMDir,
	}
}

// TestExamplesWork runs every example of every help text unchanged, except those that
// TestClusterExamples runs.
func TestExamplesWork(t *testing.T) {
	binDir := bin(t)
	env := devEnv(t, binDir)
	for name, example := range examples(t) {
		if name == "writ console" {
			continue // it runs until Ctrl-C: see TestConsole in clients
		}
		// The examples that need OPA run in clients, in TestPolicyExamples.
		if slices.Contains(clusterExamples, name) || slices.Contains([]string{"writ policy test", "writ policy try", "writ policy push"}, name) {
			continue
		}
		t.Run(strings.ReplaceAll(name, " ", "_"), func(t *testing.T) {
			dir := t.TempDir()
			setup := "writ mint --audience corp --subject s --owner o --purpose p > t 2>/dev/null; : > writ.toml\n"
			// If an example leaves an authority running, stop it with its own command.
			teardown := "\nif test -n \"${WRIT_DEV_DIR-}\" && test -d \"$WRIT_DEV_DIR\"; then writ dev --stop; fi\n"
			if out, code := shell(t, binDir, dir, env, setup+example+teardown); code != 0 {
				t.Errorf("exit code %d\n%s\n%s", code, example, out)
			}
		})
	}
}

var (
	fencedBlock = regexp.MustCompile("(?s)```([a-z]*)\n(.*?)```")
	tourExpect  = regexp.MustCompile(`# (\d)(?: ([a-z_]+))?`)
)

// section returns the code blocks under one heading of a page.
func section(t *testing.T, page, heading string) [][]string {
	t.Helper()
	_, after, ok := strings.Cut(page, "\n## "+heading+"\n")
	text, _, _ := strings.Cut(after, "\n## ")
	blocks := fencedBlock.FindAllStringSubmatch(text, -1)
	if !ok || len(blocks) == 0 {
		t.Fatalf("the README has no code under %q", heading)
	}
	return blocks
}

// TestReadme runs the README in order, exactly as printed: first the tour, then the service
// that the reader writes beside the clone.
func TestReadme(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	var script strings.Builder
	// The authority and the service must end in every case.
	script.WriteString("trap 'kill ${service-} ${authority-} 2>/dev/null || true; wait; test -z \"${WRIT_DEV_DIR-}\" || test ! -d \"$WRIT_DEV_DIR\" || writ dev --stop' EXIT\n")
	tour := strings.ReplaceAll(section(t, string(readme), "The tour")[0][2], "\\\n", " ")
	expected := 0
	for _, line := range strings.Split(strings.TrimSpace(tour), "\n") {
		expect := tourExpect.FindStringSubmatch(line)
		if expect == nil {
			fmt.Fprintf(&script, "%s\n", line)
			continue
		}
		expected++
		command := line[:strings.Index(line, "# ")]
		fmt.Fprintf(&script, "code=0; %s > out || code=$?; cat out\n", strings.TrimSpace(command))
		fmt.Fprintf(&script, "test $code = %s || { echo 'exit code' $code: %s; exit 1; }\n", expect[1], shellQuote(line))
		if expect[2] != "" {
			fmt.Fprintf(&script, "grep -q %s out || { echo no %s: %s; exit 1; }\n", expect[2], expect[2], shellQuote(line))
		}
	}
	if expected < 4 {
		t.Fatalf("the tour expects %d outcomes, not at least 4", expected)
	}
	_, port, _ := net.SplitHostPort(freePort(t))
	service := section(t, string(readme), "Guard a service")
	if len(service) < 4 || service[2][1] != "go" {
		t.Fatal("the README's service is no longer: authority, commands, main.go, commands")
	}
	for _, block := range service[:4] {
		code := strings.NewReplacer("../writ", root, "8443", port).Replace(block[2])
		if block[1] == "go" {
			code = "cat > main.go << 'END OF FILE'\n" + code + "END OF FILE\n"
		}
		script.WriteString(code)
	}
	// Nothing that the service needs ends within a month, and it outlives the root token.
	script.WriteString(`test ! -d "$WRIT_DEV_DIR"; openssl x509 -in cert.pem -checkend 2700000` + "\n")
	fmt.Fprintf(&script, "(cd ../authority; %s)\n", regexp.MustCompile("writ keys root [^`]+").Find(readme))
	_, call, _ := strings.Cut(service[3][2], "service=$!\n")
	fmt.Fprintf(&script, "(%s) | grep 'may read'\n", strings.ReplaceAll(call, "8443", port))
	dir := filepath.Join(t.TempDir(), "writ")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	env := []string{"GOFLAGS=-mod=mod", "WRIT_LISTEN=" + freePort(t)}
	for _, name := range []string{"GOPATH", "GOCACHE", "GOMODCACHE", "GOPROXY", "GONOSUMDB", "GOSUMDB"} {
		value, err := exec.Command("go", "env", name).Output()
		if err != nil {
			t.Fatal(err)
		}
		env = append(env, name+"="+strings.TrimSpace(string(value)))
	}
	out, code := shell(t, bin(t), dir, env, script.String())
	if code != 0 {
		t.Fatalf("exit code %d\n%s", code, out)
	}
	for _, want := range []string{"action_denied", "revoked", "allow", "ok: ", "agent-42 may read q3"} {
		if !strings.Contains(out, want) {
			t.Errorf("the README's commands printed no %q:\n%s", want, out)
		}
	}
}
