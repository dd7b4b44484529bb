package export

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

// minFree is the space that a file leaves free, in bytes. The node's log may be on the same disk.
const minFree = 512 << 20

// file appends JSON lines. It opens the path for each batch, so renaming the file rotates it.
type file struct {
	path string
	free func(dir string) (uint64, error)
}

func (s file) send(_ context.Context, lines []line) error {
	if len(lines) == 0 {
		return nil
	}
	if free, err := s.free(filepath.Dir(s.path)); err == nil && free < minFree {
		return errors.New("the file's disk has less than 512 MiB free")
	}
	f, err := os.OpenFile(s.path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o640)
	if err != nil {
		return err
	}
	return errors.Join(appendLines(f, lines), f.Close())
}

func appendLines(f *os.File, lines []line) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errors.New("the path is not a regular file")
	}
	var b []byte
	var last [1]byte
	if n, _ := f.ReadAt(last[:], info.Size()-1); n == 1 && last[0] != '\n' {
		b = append(b, '\n') // a crash has cut the last line
	}
	for _, l := range lines {
		b = append(append(b, l.json...), '\n')
	}
	if _, err := f.Write(b); err != nil {
		return err
	}
	return f.Sync()
}

func (file) close() {}
