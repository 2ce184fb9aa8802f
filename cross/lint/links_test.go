package lint

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

const root = "../.."

var (
	link      = regexp.MustCompile(`(?:\]\(|src=")([^:)"]+)[)"]`)    // in Markdown, without a scheme
	guide     = regexp.MustCompile(`\bdocs/[\w/-]+\.md(?:#[\w-]+)?`) // in any file
	onGitHub  = regexp.MustCompile(`\.\./security/`)
	heading   = regexp.MustCompile(`(?m)^#+ (.*)`)
	codeBlock = regexp.MustCompile("(?s)```.*?```")
	notInSlug = regexp.MustCompile(`[^\w -]`)
)

// Links in Markdown files, and the docs that hints and comments refer to, must point to an existing file and
// heading.
func TestNoBrokenLinks(t *testing.T) {
	checked := 0
	for _, path := range textFiles(t) {
		text, err := os.ReadFile(path)
		await.NoError(t, err)
		for _, target := range targets(path, string(text)) {
			checked++
			if !exists(target) {
				t.Errorf("%s refers to %s, which does not exist", path, target)
			}
		}
	}
	if checked < 100 {
		t.Errorf("found %d links, want 100 or more", checked)
	}
}

// textFiles returns the paths of the repository's docs, Go sources and configuration files.
func textFiles(t *testing.T) (paths []string) {
	await.NoError(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.Name() == "testdata" || (d.IsDir() && (d.Name() == ".git" || path == filepath.Join(root, "build"))):
			return fs.SkipDir
		case slices.Contains([]string{".md", ".go", ".toml", ".yml", ".yaml"}, filepath.Ext(path)):
			paths = append(paths, path)
		}
		return nil
	}))
	return paths
}

// targets returns the paths that a file refers to, including any anchors.
func targets(path, text string) (found []string) {
	for _, name := range guide.FindAllString(text, -1) {
		found = append(found, filepath.Join(root, name))
	}
	if filepath.Ext(path) != ".md" {
		return found
	}
	for _, m := range link.FindAllStringSubmatch(text, -1) {
		switch {
		case strings.HasPrefix(m[1], "#"):
			found = append(found, path+m[1])
		case !onGitHub.MatchString(m[1]):
			found = append(found, filepath.Join(filepath.Dir(path), m[1]))
		}
	}
	return found
}

// exists reports whether the target file exists and has a heading that matches the anchor under GitHub's
// rules.
func exists(target string) bool {
	path, anchor, hasAnchor := strings.Cut(target, "#")
	if !hasAnchor {
		_, err := os.Stat(path)
		return err == nil
	}
	text, err := os.ReadFile(path)
	headings := heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(string(text), ""), -1)
	return err == nil && slices.ContainsFunc(headings, func(m []string) bool {
		return strings.ReplaceAll(notInSlug.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor
	})
}
