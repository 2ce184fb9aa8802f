//go:build e2e

package rigtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func needGotestsum(t *testing.T) {
	if _, err := exec.LookPath("gotestsum"); err != nil {
		t.Skipf("%v: .ci/run installs it", err)
	}
}

// .ci/go-test runs a test again only if nothing went wrong but a timeout of its setup.
func TestOnlySetupTimeoutsAreRerun(t *testing.T) {
	needGotestsum(t)
	for _, c := range []struct {
		first, second   string // what happens in each run; see testdata/rerun
		isRerun, passes bool
	}{
		{first: "", passes: true},
		{first: "setup-timeout", isRerun: true, passes: true},
		{first: "setup-timeout", second: "setup-timeout", isRerun: true},
		{first: "setup-timeout", second: "skip", isRerun: true},
		{first: "loss setup-timeout"},
		{first: "loss-in-cleanup setup-timeout"},
		{first: "panic-in-cleanup setup-timeout"},
		{first: "upstream-timeout"},
		{first: "setup-error"},
		{first: "skip"},
	} {
		t.Run(c.first+", then "+c.second, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "../../../../.ci/go-test", "./testdata/rerun")
			cmd.Env = append(os.Environ(), "GOTESTSUM_JSONFILE=", "FIRST="+c.first, "SECOND="+c.second, "MARKER="+filepath.Join(t.TempDir(), "ran"))
			out, err := cmd.CombinedOutput()
			isRerun := strings.Contains(string(out), "\nrerun after a timeout: TestEvents\n")
			if passes := err == nil; isRerun != c.isRerun || passes != c.passes {
				t.Errorf("got rerun %t and passed %t, want %t and %t:\n%s", isRerun, passes, c.isRerun, c.passes, out)
			}
		})
	}
}

// Without the build tag, this package has no tests.
func TestCheckWithoutTestsFails(t *testing.T) {
	needGotestsum(t)
	cmd := exec.CommandContext(t.Context(), "../../../../.ci/go-test", ".")
	cmd.Env = append(os.Environ(), "GOTESTSUM_JSONFILE=")
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "No test has run") {
		t.Errorf("got %v, want a failure for lack of tests:\n%s", err, out)
	}
}
