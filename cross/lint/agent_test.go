package lint

import (
	"slices"
	"strings"
	"testing"
)

// testLibraries lists the modules that only tests may import.
var testLibraries = []string{"github.com/google/go-cmp/", "github.com/rogpeppe/go-internal/", "go.uber.org/goleak"}

// A package counts as test code if its name ends in "test", it imports testing, or it is in testLibraries.
func TestAgentLinksNoTestCodeAndNoCgo(t *testing.T) {
	for _, p := range agentPackages(t) {
		if p.Standard {
			continue
		}
		hasTestName := strings.HasSuffix(p.ImportPath, "test") || strings.HasSuffix(p.ImportPath, "/kfake")
		isTestLibrary := slices.ContainsFunc(testLibraries, func(prefix string) bool { return strings.HasPrefix(p.ImportPath, prefix) })
		// hashicorp/raft imports testing too, so only packages of this module are checked.
		importsTesting := layer(p.ImportPath) != "" && slices.Contains(p.Imports, "testing")
		if hasTestName || isTestLibrary || importsTesting {
			t.Errorf("the agent links %s, which is for tests", p.ImportPath)
		}
		if len(p.CgoFiles) > 0 {
			t.Errorf("the agent links %s, which uses cgo: %v", p.ImportPath, p.CgoFiles)
		}
	}
}
