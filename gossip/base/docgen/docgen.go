// Package docgen helps tests keep generated documentation up to date. A test builds the text from its source,
// and passes it to [Compare]. `make docs` runs those tests with -update. Only tests import this package.
package docgen

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the generated parts of the docs")

// Marker is the line of a Markdown page after which everything is generated.
const Marker = "<!-- The rest of this page is generated. To change it, edit its source and run: make docs -->"

// Compare compares the end of a file, after the line begin, with want. With -update it rewrites that part
// instead.
func Compare(t *testing.T, path, begin, want string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	written, generated, found := strings.Cut(string(text), begin+"\n")
	if !found {
		t.Fatalf("%s lacks the line %s", path, begin)
	}
	if generated == want {
		return
	}
	if !*update {
		t.Errorf("%s is out of date. To regenerate it: make docs", filepath.Base(path))
		return
	}
	if err := os.WriteFile(path, []byte(written+begin+"\n"+want), 0o644); err != nil {
		t.Fatal(err)
	}
}

var notInAnchor = regexp.MustCompile(`[^\w -]`)

// Link returns a Markdown link to a heading of the same page, with the anchor that GitHub gives it.
func Link(text, heading string) string {
	return "[" + text + "](#" + strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-") + ")"
}

// Row returns a row of a Markdown table, with its newline.
func Row(cells ...string) string {
	row := "|"
	for _, cell := range cells {
		row += " " + strings.ReplaceAll(cell, "|", `\|`) + " |"
	}
	return row + "\n"
}

// Header returns the first two rows of a Markdown table.
func Header(columns ...string) string {
	return Row(columns...) + strings.Repeat("|:--", len(columns)) + "|\n"
}

// value matches a TOML value in a sentence: a string, a list of strings or tables, a number or a boolean.
const value = `"[^"]*"|\[(("[^"]*"|\{ [^}]* \})(, )?)*\]|\d+\b|true|false`

// markup matches what Prose changes or protects. Earlier alternatives take precedence.
var markup = regexp.MustCompile(strings.Join([]string{
	"`[^`]*`",                      // already code
	`\bdocs/[\w/-]+\.md(#[\w-]+)?`, // a page
	`\b[a-z_]+ = (` + value + `)`,  // an option with its value
	`"[^"]*"|\[("[^"]*"(, )?)+\]`,  // a string, or a list of them
	`\[\[?[a-z_.]+\]\]?`,           // a section of the config
	`\$*\{\w+\}|\{ [^}]* \}|\$+\{`, // a placeholder, an inline table, or the start of a variable
	`\B--[a-z][a-z-]*`,             // a flag
	`\b[a-z0-9]+(_[a-z0-9]+)+\b`,   // an option
	`[*<$~\\]`,                     // special in Markdown
}, "|"))

// Prose converts a paragraph that was written for a terminal into one line of Markdown, for a page in
// docs/reference. Options, flags and values become code, and the paths of other pages become links.
func Prose(text string) string {
	return markup.ReplaceAllStringFunc(strings.Join(strings.Fields(text), " "), func(s string) string {
		switch {
		case strings.HasPrefix(s, "`"):
			return s
		case strings.HasPrefix(s, "docs/"):
			return "[" + s + "](../" + strings.TrimPrefix(s, "docs/") + ")"
		case strings.HasPrefix(s, `"cistern `): // help texts quote commands
			s = strings.Trim(s, `"`)
		case len(s) == 1:
			return `\` + s
		}
		return "`" + s + "`"
	})
}
