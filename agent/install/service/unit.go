package service

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// unitDirs are systemd's unit directories. A file overrides files with the same name in earlier directories.
var unitDirs = []string{"lib/systemd/system", "usr/lib/systemd/system", "run/systemd/system", "etc/systemd/system"}

// unit maps each setting of a systemd unit to its words.
type unit map[string][]string

// readUnit reads a unit and its drop-ins directly from their files, so it works without a running systemd. A
// missing unit is empty.
func readUnit(root, name string) (unit, error) {
	main := ""
	dropIns := map[string]string{}
	for _, dir := range unitDirs {
		path := filepath.Join(root, dir, name)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			main = path
		}
		all, _ := filepath.Glob(path + ".d/*.conf")
		for _, file := range all {
			dropIns[filepath.Base(file)] = file
		}
	}
	u := unit{}
	if main == "" {
		return u, nil
	}
	files := []string{main}
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		files = append(files, dropIns[name])
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		u.add(string(text))
	}
	return u, nil
}

// add adds the settings of a file. An empty value clears a setting.
func (u unit) add(text string) {
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", " ")) {
		key, value, setting := strings.Cut(line, "=")
		key = strings.TrimSpace(key)
		switch words := splitWords(value); {
		case !setting || strings.IndexAny(key, "#;") == 0:
		case len(words) == 0:
			delete(u, key)
		default:
			u[key] = append(u[key], words...)
		}
	}
}

// Patterns for a word in a setting, which may have quoted parts; see systemd.syntax(7).
var (
	unitWord   = regexp.MustCompile(`(?:"(?:[^"\\]|\\.)*"|'[^']*'|\S)+`)
	unitQuotes = regexp.MustCompile(`"((?:[^"\\]|\\.)*)"|'([^']*)'`)
	unitEscape = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n", `\t`, "\t", `\s`, " ", "%%", "%")
)

// splitWords returns the words of a value, without their quotes.
func splitWords(value string) (words []string) {
	for _, word := range unitWord.FindAllString(value, -1) {
		if word = unitEscape.Replace(unitQuotes.ReplaceAllString(word, "$1$2")); word != "" {
			words = append(words, word)
		}
	}
	return words
}

// last returns the value of a single-word setting, or "".
func (u unit) last(key string) string {
	if words := u[key]; len(words) > 0 {
		return words[len(words)-1]
	}
	return ""
}

// isOn reports whether a setting is true.
func (u unit) isOn(key string) bool {
	return slices.Contains([]string{"yes", "true", "on", "1"}, u.last(key))
}
