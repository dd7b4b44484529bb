package policy

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/writ-dev/writ/authority/api"
)

// MaxSize bounds the files of a policy together, in bytes. They must fit into one log entry.
const MaxSize = 256 << 10

const (
	maxFiles = 64
	dataFile = "data.json"
)

// Check checks the names and the size of a policy's files.
func Check(files []api.PolicyFile) error {
	if len(files) == 0 || len(files) > maxFiles {
		return fmt.Errorf("a policy has 1 to %d files: *.rego, and %s", maxFiles, dataFile)
	}
	size, seen := 0, make(map[string]bool)
	for _, f := range files {
		plain := len(f.Name) <= 100 && strings.Trim(f.Name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-") == ""
		switch size += len(f.Text); {
		case !plain || !fs.ValidPath(f.Name) || seen[f.Name]:
			return fmt.Errorf("file %.100q: a name is a relative path of up to 100 letters, digits and / . _ -, and occurs once", f.Name)
		case f.Name != dataFile && !strings.HasSuffix(f.Name, ".rego"):
			return fmt.Errorf("file %s: a policy has only *.rego, and one %s at its top", f.Name, dataFile)
		case size > MaxSize:
			return fmt.Errorf("the policy is larger than %d KiB", MaxSize>>10)
		case !utf8.ValidString(f.Text):
			return fmt.Errorf("file %s is not UTF-8", f.Name)
		}
		seen[f.Name] = true
	}
	return nil
}

// Read reads and checks the policy in a directory. It skips hidden files. It refuses other data
// files than data.json, because opa would load them, and a rule may depend on them.
func Read(dir fs.FS) (files []api.PolicyFile, err error) {
	err = fs.WalkDir(dir, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		hidden := strings.HasPrefix(d.Name(), ".")
		if hidden && d.IsDir() {
			return fs.SkipDir
		}
		if hidden || d.IsDir() || !slices.Contains([]string{".rego", ".json", ".yaml", ".yml"}, path.Ext(name)) {
			return nil
		}
		f, err := dir.Open(name)
		if err != nil {
			return err
		}
		defer f.Close()
		text, err := io.ReadAll(io.LimitReader(f, MaxSize+1))
		files = append(files, api.PolicyFile{Name: name, Text: string(text)})
		return errors.Join(err, Check(files))
	})
	if err != nil {
		return nil, err
	}
	return files, Check(files)
}
