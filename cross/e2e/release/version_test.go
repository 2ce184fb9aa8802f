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

// Each step changes a repository. Later commits get later versions, and only a release gets a version without
// a commit hash.
func TestVersionFollowsTheChangelog(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err)
	}
	for _, name := range []string{"GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL", "GIT_COMMITTER_NAME", "GIT_COMMITTER_EMAIL"} {
		t.Setenv(name, "test")
	}
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	dir := t.TempDir()
	shell(t, ".", "install -D "+root+"/cross/packaging/release/version '"+dir+"/cross/packaging/release/version'")
	const commit = "; git add -A; git commit -q --allow-empty -m x"
	for _, step := range []struct{ script, want string }{
		{`printf '## Unreleased\n## 0.8.0\n' >CHANGELOG.md`, "0.8.0+dev"},
		{`printf '## 0.9.0\n## 0.8.0\n' >CHANGELOG.md`, "0.9.0"},
		{"git init -q" + commit, "0.9.0"},
		{"echo more >>CHANGELOG.md", "0.9.0+0.gHASH.dirty"},
		{":" + commit, "0.9.0+1.gHASH"},
		{"git tag -a -m x v0.9.0", "0.9.0"},
		{`printf '## Unreleased\n## 0.9.0\n' >CHANGELOG.md` + commit + commit, "0.9.0+2.gHASH"},
		{`printf '## 0.10.0\n## 0.9.0\n' >CHANGELOG.md` + commit, "0.10.0"},
		{":" + commit + `; git clone -q --depth 1 "file://$PWD" shallow; cd shallow`, "0.10.0+gHASH"},
	} {
		got := shell(t, dir, step.script+"; cross/packaging/release/version")
		if got = regexp.MustCompile(`g[0-9a-f]{7}`).ReplaceAllString(got, "gHASH"); got != step.want {
			t.Errorf("after %s: got %s, want %s", step.script, got, step.want)
		}
	}
}
