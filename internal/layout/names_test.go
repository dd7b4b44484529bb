package layout

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestPagesNameWhatExists checks each test and Go file that a page names. A page may leave out the
// first directories of a path.
func TestPagesNameWhatExists(t *testing.T) {
	base := root(t)
	out, err := exec.Command("git", "-C", base, "ls-files", "-co", "--exclude-standard", "*.go", "*.md").Output()
	if err != nil {
		t.Fatal(err)
	}
	exists, pages := make(map[string]bool), make(map[string]string)
	declared := regexp.MustCompile(`\nfunc (\w+)\(`)
	for file := range strings.FieldsSeq(string(out)) {
		b, err := os.ReadFile(filepath.Join(base, file))
		switch {
		case os.IsNotExist(err):
			continue // deleted, but not yet committed
		case err != nil:
			t.Fatal(err)
		case strings.HasSuffix(file, ".md"):
			pages[file] = string(b)
		case strings.HasSuffix(file, "_test.go"):
			for _, m := range declared.FindAllSubmatch(b, -1) {
				exists[string(m[1])] = true
			}
		}
		for rest := file; rest != ""; _, rest, _ = strings.Cut(rest, "/") {
			exists[rest] = true
		}
	}
	named, n := regexp.MustCompile(`\b((Test|Fuzz)[A-Z]\w+|[a-z][\w/-]*\.go)\b`), 0
	for page, text := range pages {
		for _, name := range named.FindAllString(text, -1) {
			if n++; !exists[name] {
				t.Errorf("%s names %s, which does not exist", page, name)
			}
		}
	}
	if n < 100 {
		t.Errorf("found only %d names", n)
	}
}
