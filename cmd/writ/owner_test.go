package main

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/writ-dev/writ/internal/host"
)

// TestRootLeavesNoFiles: root refuses to work in the directory of a node that runs as another
// user.
func TestRootLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	if os.Geteuid() == 0 {
		if err := checkOwner(dir, 0); err != nil {
			t.Errorf("in a directory of its own: %v", err)
		}
		commandsRefuseRoot(t, dir)
	}
	for _, path := range []string{dir, filepath.Join(dir, "writ", "data")} {
		if err := checkOwner(path, 0); err == nil {
			t.Errorf("root may write to %s", path)
		}
	}
	if err := checkOwner(dir, 1000); err != nil {
		t.Errorf("another user: %v", err) // for other users, the file modes apply
	}
}

// commandsRefuseRoot forms a node in dir, gives it to another user, and runs the commands that
// would write to it.
func commandsRefuseRoot(t *testing.T, dir string) {
	run := func(line string) (int, string) {
		var out bytes.Buffer
		args := strings.Fields(line + " --data-dir DIR/data --node-key DIR/node.key")
		for i := range args {
			args[i] = strings.Replace(args[i], "DIR", dir, 1)
		}
		return newApp(nil, &out, &out, func(string) string { return "" }).run(t.Context(), args), out.String()
	}
	each := func(visit func(path string, info fs.FileInfo) error) {
		t.Helper()
		err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
			if err != nil {
				return err
			}
			return visit(path, info)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if code, out := run("serve --init --exit --listen 127.0.0.1:0 --log-level error"); code != 0 {
		t.Fatal(out)
	}
	each(func(path string, _ fs.FileInfo) error { return os.Chown(path, 1000, 1000) })
	for _, line := range []string{
		"keys root", "keys passphrase --no-passphrase", "cluster recover --root-token DIR/root.token", "keys node --new-node-key DIR/new.key",
	} {
		if code, out := run(line); code == 0 || !strings.Contains(out, "sudo -u '#1000'") {
			t.Errorf("%s: exit code %d: %s", line, code, out)
		}
	}
	each(func(path string, info fs.FileInfo) error {
		if uid, _ := host.Owner(info); uid != 1000 {
			t.Errorf("root left %s", path)
		}
		return nil
	})
}
