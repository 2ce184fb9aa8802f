package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The agent must create directories with atomicfile.MkdirAll, either directly or through segstore/vfs. The os
// package does not sync the parent of a new directory, so a power cut could lose the directory and all the
// files in it.
func TestAgentSyncsNewDirs(t *testing.T) {
	forbid(t, `\bos\.Mkdir(All)?\(`, "gossip/base/atomicfile", "creates a directory with the os package; use atomicfile.MkdirAll")
}

func TestAgentUsesChansWake(t *testing.T) {
	forbid(t, `select \{\s*case .* <- struct\{\}\{\}:.*\s*default:.*\n\s*\}`, "gossip/base/chans", "has a hand-written non-blocking send; use chans.Wake")
}

// forbid reports problem for every source file of the agent that matches pattern, except for files in the
// package owner.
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
