// Package scan finds API keys in the environment and in the settings of common agents.
//
// It knows a key by its provider's prefix, or by the name of its setting. It uses no network,
// so it cannot tell whether a key still works.
package scan

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	maxFile = 16 << 20 // bytes
	maxName = 80       // bytes of a setting's name
)

// Patterns of files, for fs.Glob.
var (
	// agentFiles are in the home directory and in a project.
	agentFiles = []string{
		".env", ".env.*", ".envrc", ".npmrc", ".mcp.json", ".claude/settings*.json", ".codex/config.toml", ".cursor/mcp.json",
		".gemini/settings.json", ".gemini/.env", ".vscode/mcp.json", ".vscode/settings.json", ".continue/config.*", ".continue/.env",
		".aider.conf.yml", "opencode.json*", ".git/config",
	}
	homeFiles = []string{
		".profile", ".bashrc", ".bash_profile", ".zshrc", ".zshenv", ".zprofile", ".netrc", ".git-credentials", ".gitconfig",
		".aws/credentials", ".claude.json", ".claude/.credentials.json", ".codex/auth.json", ".codeium/windsurf/mcp_config.json",
		".copilot/*config.json", ".local/share/opencode/auth.json",
	}
	// configFiles are in each of configDirs.
	configDirs  = []string{".config", "Library/Application Support", "AppData/Roaming"}
	configFiles = []string{
		"gh/hosts.yml", "GitHub CLI/hosts.yml", "fish/config.fish", "Claude/claude_desktop_config.json", "Code/User/mcp.json",
		"Code/User/settings.json", "Code/User/globalStorage/*/settings/*mcp_settings.json", "zed/settings.json", "goose/*.yaml",
		"opencode/opencode.json*",
	}
)

// shapes lists the forms of providers' keys. Several providers use a plain "sk-", and a key must
// never go to the wrong one, so that prefix names none.
var shapes = []struct {
	provider string
	pattern  *regexp.Regexp
}{
	{"github", regexp.MustCompile(`^(gh[po]_[A-Za-z0-9]{36,}|github_pat_\w{40,})`)},
	{"anthropic", regexp.MustCompile(`^sk-ant-api[\w-]{30,}`)},
	{"openai", regexp.MustCompile(`^sk-((proj|svcacct)-[\w-]{30,}|\w{20}T3BlbkFJ\w{20})`)},
	{"gitlab", regexp.MustCompile(`^glpat-[\w.-]{20,}`)},
	{"google", regexp.MustCompile(`^AIza[\w-]{35}`)},
	{"huggingface", regexp.MustCompile(`^hf_[A-Za-z0-9]{30,}`)},
	{"npm", regexp.MustCompile(`^npm_[A-Za-z0-9]{36}`)},
	{"slack", regexp.MustCompile(`^xox[abpr]-[\w-]{20,}`)},
	{"stripe", regexp.MustCompile(`^[rs]k_(live|test)_\w{20,}`)},
	{"writ", regexp.MustCompile(`^writ(?:_Ag|r_)[\w.,-]{40,}`)},
	{"", regexp.MustCompile(`^(sk-|gh[usr]_)[\w-]{30,}`)},
}

var (
	word = regexp.MustCompile(`\w[\w.-]{23,}`)
	// setting matches NAME=VALUE and "name": "value", in shell, JSON, YAML, TOML and INI.
	setting = regexp.MustCompile(`(?i)([\w-]*(?:key|token|secret|password|authorization))["']?[ \t]*[:=][ \t]*` +
		`(?:"([^"\\\n]*)"|'([^'\n]*)'|([^\s"'\\;]+)(?:[\s;]|$))`)
	// notSecret matches paths, references to other places, and placeholders.
	notSecret = regexp.MustCompile(`(?i)^([.~$<{%]|/[a-z]+/|[a-z]:\\|\w+://|your|change.?me)|\$[{(]|\s|x{8}`)
)

// Place is one place of a key.
type Place struct {
	File string `json:"file,omitempty"` // empty: the environment
	Line int    `json:"line,omitempty"`
	Name string `json:"name,omitempty"` // of the variable or setting
}

func (p Place) String() string {
	if p.File == "" {
		return "$" + p.Name
	}
	return strings.TrimSpace(fmt.Sprintf("%s:%d %s", p.File, p.Line, p.Name))
}

// Key is one key with all its places. Printing or encoding it never shows the key.
type Key struct {
	Provider string  `json:"provider,omitempty"` // empty if the key's form does not tell
	Places   []Place `json:"places"`

	value *string // fmt prints this pointer as an address
}

// Reveal returns the key itself.
func (k *Key) Reveal() []byte { return []byte(*k.value) }

// Result lists the keys in the order of their first places.
type Result struct {
	Keys   []*Key   `json:"keys"`
	Files  int      `json:"files"`            // the number that were read
	Unread []string `json:"unread,omitempty"` // an error for each file that could not be read

	byValue map[string]*Key
}

// Files returns the known files that exist in a home directory and a project's directory. An
// empty directory name is skipped.
func Files(home, project string) (files []string) {
	add := func(dir, below string, patterns []string) {
		for _, pattern := range patterns {
			names, _ := fs.Glob(os.DirFS(dir), below+pattern)
			for _, name := range names {
				path := filepath.Join(dir, name)
				if info, err := os.Stat(path); err == nil && !info.IsDir() && !slices.Contains(files, path) {
					files = append(files, path)
				}
			}
		}
	}
	add(home, "", slices.Concat(homeFiles, agentFiles))
	for _, dir := range configDirs {
		add(home, dir+"/", configFiles)
	}
	add(project, "", agentFiles)
	return files
}

// Find searches an environment, in the form of os.Environ, and files.
func Find(environ, files []string) *Result {
	r := &Result{Keys: []*Key{}, byValue: map[string]*Key{}}
	for _, variable := range slices.Sorted(slices.Values(environ)) {
		name, value, _ := strings.Cut(variable, "=")
		r.search(name+`="`+value+`"`, Place{Name: name})
	}
	for _, file := range files {
		text, err := read(file)
		if err != nil {
			r.Unread = append(r.Unread, err.Error())
			continue
		}
		r.Files++
		at := Place{File: file}
		for line := range bytes.Lines(text) {
			at.Line++
			r.search(string(line), at)
		}
	}
	r.byValue = nil // fmt would print its keys
	return r
}

func read(file string) ([]byte, error) {
	info, err := os.Stat(file)
	if err != nil {
		return nil, err
	}
	tooLarge := fmt.Errorf("%s is no regular file of at most %d MiB", file, maxFile>>20)
	if !info.Mode().IsRegular() || info.Size() > maxFile {
		return nil, tooLarge
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if len(text) > maxFile {
		err = tooLarge
	}
	return text, errors.Join(err, f.Close())
}

// shapeOf returns the key at the start of s, and its provider.
func shapeOf(s string) (key, provider string) {
	for _, shape := range shapes {
		if key := shape.pattern.FindString(s); key != "" {
			return key, shape.provider
		}
	}
	return "", ""
}

// search finds the keys in one line.
func (r *Result) search(line string, at Place) {
	found := map[string]bool{}
	add := func(value, name string) {
		if found[value] {
			return
		}
		found[value] = true
		k := r.byValue[value]
		if k == nil {
			k = &Key{value: &value}
			if key, provider := shapeOf(value); key == value {
				k.Provider = provider
			}
			r.byValue[value], r.Keys = k, append(r.Keys, k)
		}
		if at.File == "" {
			name = at.Name
		}
		if !showable(name) || strings.Contains(name, value) {
			name = ""
		}
		k.Places = append(k.Places, Place{at.File, at.Line, name})
	}
	for _, m := range setting.FindAllStringSubmatch(line, -1) {
		value := strings.TrimPrefix(strings.TrimPrefix(m[2]+m[3]+m[4], "Bearer "), "Basic ")
		key, _ := shapeOf(value)
		random := len(value) >= 16 && strings.ContainsAny(value, "0123456789") && !strings.Contains(strings.ToLower(m[1]), "public")
		if (key != "" && key == value || key == "" && random) && !notSecret.MatchString(value) {
			add(value, m[1])
		}
	}
	for _, w := range word.FindAllString(line, -1) {
		if key, _ := shapeOf(w); key != "" && !notSecret.MatchString(key) {
			add(key, "")
		}
	}
}

var longRun = regexp.MustCompile(`[A-Za-z0-9]{20}`)

// showable reports whether a name is surely no key. A damaged line can put a key in its place.
func showable(name string) bool {
	key, _ := shapeOf(name)
	return key == "" && len(name) <= maxName && !longRun.MatchString(name)
}
