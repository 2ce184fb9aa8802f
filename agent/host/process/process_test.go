package process

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// Restart re-executes the binary in the same process.
func TestRestart(t *testing.T) {
	const run = "CISTERN_TEST_RUN"
	switch os.Getenv(run) {
	case "":
		c := exec.Command(os.Args[0], "-test.run=^TestRestart$")
		c.Env = append(os.Environ(), run+"=first")
		out, err := c.CombinedOutput()
		if want := "process " + strconv.Itoa(c.ProcessState.Pid()); err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%v, want %q: %s", err, want, out)
		}
	case "first":
		t.Setenv(run, "second")
		t.Fatal(Restart())
	default:
		fmt.Println("process", os.Getpid())
	}
}
