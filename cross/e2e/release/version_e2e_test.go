//go:build e2e

package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
)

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
	dir, tool := t.TempDir(), filepath.Join(t.TempDir(), "version")
	shell(t, root, "go build -o "+tool+" ./cross/packaging/version")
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
		got := shell(t, dir, step.script+"; "+tool)
		if got = regexp.MustCompile(`g[0-9a-f]{7}`).ReplaceAllString(got, "gHASH"); got != step.want {
			t.Errorf("after %s: got %s, want %s", step.script, got, step.want)
		}
	}
}
