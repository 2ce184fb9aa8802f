package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

var (
	makeTarget  = regexp.MustCompile(`(?m)^([a-z][a-z0-9-]*):`)
	makeCommand = regexp.MustCompile("(?:`|\\$ |//\t)make ([a-z][a-z0-9-]*)")

	checkFunction = regexp.MustCompile(`(?m)^check_([a-z0-9-]+)\(\)`)
	checkList     = regexp.MustCompile(`(?:stages|searches|long_checks)=\(([^)]*)\)`)
	checkArgument = regexp.MustCompile(`CHECKS=([a-z0-9-]+)`)
)

// matches returns the first group of each match in a file of the repository.
func matches(t *testing.T, pattern *regexp.Regexp, path string) (found []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	await.NoError(t, err)
	for _, m := range pattern.FindAllSubmatch(text, -1) {
		found = append(found, string(m[1]))
	}
	return found
}

func TestMentionedTargetsAndChecksExist(t *testing.T) {
	targets := matches(t, makeTarget, filepath.Join(root, "Makefile"))
	checks := matches(t, checkFunction, filepath.Join(root, ".ci/checks"))
	for _, path := range textFiles(t) {
		for _, target := range matches(t, makeCommand, path) {
			if !slices.Contains(targets, target) {
				t.Errorf("%s mentions make %s, which does not exist", path, target)
			}
		}
		for _, check := range matches(t, checkArgument, path) {
			if !slices.Contains(checks, check) {
				t.Errorf("%s mentions the check %s, which does not exist", path, check)
			}
		}
	}
}

// A check that is in no tier would never run.
func TestEachCheckIsRunAndDocumented(t *testing.T) {
	file := filepath.Join(root, ".ci/checks")
	lists := strings.Join(matches(t, checkList, file), " ")
	listed := regexp.MustCompile(`[a-z0-9-]+`).FindAllString(lists, -1)
	documented := matches(t, regexp.MustCompile("`([a-z0-9-]+)`"), filepath.Join(root, "cross/README.md"))
	checks := matches(t, checkFunction, file)
	if len(checks) == 0 {
		t.Fatal("found no checks")
	}
	for _, check := range checks {
		if !slices.Contains(listed, check) {
			t.Errorf("the check %s is in no tier of .ci/checks", check)
		}
		if !slices.Contains(documented, check) {
			t.Errorf("the check %s is missing from cross/README.md", check)
		}
	}
}
