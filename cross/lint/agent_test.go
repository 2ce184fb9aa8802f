package lint

import (
	"slices"
	"strings"
	"testing"
)

// A package counts as test code if its name ends in "test" or it imports testing.
func TestAgentLinksNoTestCodeAndNoCgo(t *testing.T) {
	for _, p := range agentPackages(t) {
		if p.Standard {
			continue
		}
		hasTestName := strings.HasSuffix(p.ImportPath, "test") || strings.HasSuffix(p.ImportPath, "/kfake")
		// hashicorp/raft imports testing too, so only packages of this module are checked.
		if hasTestName || layer(p.ImportPath) != "" && slices.Contains(p.Imports, "testing") {
			t.Errorf("the agent links %s, which is for tests", p.ImportPath)
		}
		if len(p.CgoFiles) > 0 {
			t.Errorf("the agent links %s, which uses cgo: %v", p.ImportPath, p.CgoFiles)
		}
	}
}
