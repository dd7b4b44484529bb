// Package atomicfile replaces small files in one atomic step. They hold secrets or state.
package atomicfile

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/writ-dev/writ/internal/host"
)

// Replace writes b to a file with mode 0600, atomically and durably. A reader sees either the
// old content or the new, also after a power failure.
func Replace(path string, b []byte) (err error) {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*") // mode 0600
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return Rename(f.Name(), path)
}

// Rename gives a synced file its final name, durably. If that fails, the file is removed.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return errors.Join(err, os.Remove(from))
	}
	return host.SyncDir(filepath.Dir(to))
}

// Remove removes a file or an empty directory, durably.
func Remove(path string) error {
	if err := os.Remove(path); err != nil {
		return err
	}
	return host.SyncDir(filepath.Dir(filepath.Clean(path)))
}
