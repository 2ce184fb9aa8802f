package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const root = "../../.."

// shell runs a script that must succeed, and returns its output.
func shell(t *testing.T, dir, script string) string {
	t.Helper()
	c := exec.CommandContext(t.Context(), "sh", "-ec", script)
	c.Dir = dir
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The commands in the guides must work when copied, so they have to name the files of the latest release.
func TestGuidesNameTheNewestRelease(t *testing.T) {
	want := regexp.MustCompile(`(?m)^## ([0-9]\S*)`).FindStringSubmatch(read(t, root+"/CHANGELOG.md"))[1]
	named := regexp.MustCompile(`(?:cistern[_: ]|commit = ")([0-9]+\.[0-9]+\.[0-9]+)`)
	pages, _ := filepath.Glob(root + "/docs/*.md") // the patterns are valid
	sections, _ := filepath.Glob(root + "/docs/*/*.md")
	for _, path := range append(append(pages, sections...), root+"/README.md", root+"/agent/cli/version.go") {
		found := named.FindAllStringSubmatch(read(t, path), -1)
		if len(found) == 0 && !strings.Contains(path, "/docs/") {
			t.Errorf("%s has no version, want %s", path, want)
		}
		for _, m := range found {
			if m[1] != want {
				t.Errorf("%s has %q, want the version %s of CHANGELOG.md", path, m[0], want)
			}
		}
	}
}
