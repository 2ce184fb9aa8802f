package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The agent must make folders with atomicfile.MkdirAll, directly or through segstore/vfs. The os package does not sync a
// new folder's parent. After a power cut such a folder may be missing, with all files in it.
func TestAgentSyncsNewDirs(t *testing.T) {
	forbid(t, `\bos\.Mkdir(All)?\(`, "gossip/base/atomicfile", "makes a folder with the os package; use atomicfile.MkdirAll")
}

func TestAgentWakesInOneWay(t *testing.T) {
	forbid(t, `select \{\s*case .* <- struct\{\}\{\}:.*\s*default:.*\n\s*\}`, "gossip/base/retry", "has a wake-up that is written out; use retry.Wake")
}

// forbid reports the problem for each file of the agent that matches pattern, except in the package owner.
func forbid(t *testing.T, pattern, owner, problem string) {
	forbidden := regexp.MustCompile(pattern)
	checked := 0
	for _, p := range agentPackages(t) {
		if layer(p.ImportPath) == "" || p.ImportPath == module+"/"+owner {
			continue
		}
		for _, name := range p.GoFiles {
			path := filepath.Join("../..", strings.TrimPrefix(p.ImportPath, module+"/"), name)
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			checked++
			if forbidden.Match(text) {
				t.Errorf("%s: %s", path, problem)
			}
		}
	}
	if checked == 0 {
		t.Error("no file of the agent was checked")
	}
}
