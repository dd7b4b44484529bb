package atomicfile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReplace(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "f")
	for _, text := range []string{"one", "two"} {
		if err := Replace(path, []byte(text)); err != nil {
			t.Fatal(err)
		}
		if b, err := os.ReadFile(path); err != nil || string(b) != text {
			t.Errorf("%q, %v", b, err)
		}
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	// A failed replacement leaves no file behind.
	if err := os.Mkdir(filepath.Join(dir, "d"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := Replace(filepath.Join(dir, "d"), []byte("x")); err == nil {
		t.Error("a directory was replaced")
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 2 {
		t.Errorf("%v, %v", entries, err)
	}
}

// The file replaces a link on its own path. Only a step that opens the directory after the rename
// can notice that.
func TestDirectoryIsSyncedLast(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(".", link); err != nil {
		t.Fatal(err)
	}
	if err := Replace(filepath.Join(link, "link", "link"), []byte("x")); err == nil {
		t.Error("the directory was not synced, or its error was lost")
	}
	if b, err := os.ReadFile(link); err != nil || string(b) != "x" {
		t.Errorf("%q, %v", b, err)
	}
}

func TestRemoveSyncsTheDirectory(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(".", link); err != nil {
		t.Fatal(err)
	}
	if err := Remove(filepath.Join(link, "link")); err == nil {
		t.Error("the directory was not synced, or its error was lost")
	}
	if _, err := os.Lstat(link); err == nil {
		t.Error("the file is still there")
	}
}
