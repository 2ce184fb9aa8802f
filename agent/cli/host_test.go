package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// host is a directory in which a Go test runs cistern commands, as processes. It is for tests that are clearer
// in Go than as a script: those with several gateways, loops or computed input.
type host struct {
	testing.TB
	dir   string
	env   []string // added to commandEnv
	stdin string   // of the next command
}

func newHost(t testing.TB) *host {
	dir, err := os.MkdirTemp("", "c") // t.TempDir may be too long for the path of a unix socket
	await.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return &host{TB: t, dir: dir}
}

// write writes a file, and creates its directory.
func (h *host) write(name, text string) {
	h.Helper()
	path := filepath.Join(h.dir, name)
	await.NoError(h, os.MkdirAll(filepath.Dir(path), 0o700))
	await.NoError(h, os.WriteFile(path, []byte(text), 0o600))
}

// command returns the command `cistern ARGS`, which has not been started.
func (h *host) command(ctx context.Context, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, testBinary(h), args...)
	c.Dir, c.Env = h.dir, slices.Concat(commandEnv, []string{"PATH=" + os.Getenv("PATH"), "HOME=/no-home"}, h.env)
	return c
}

func testBinary(t testing.TB) string {
	path, err := os.Executable()
	await.NoError(t, err)
	return path
}

// try runs a command, and waits for its end. Its arguments are the words of line, followed by more.
func (h *host) try(line string, more ...string) result {
	h.Helper()
	var stdout, stderr strings.Builder
	args := append(strings.Fields(line), more...)
	c := h.command(await.Context(h), args...)
	c.Stdin, c.Stdout, c.Stderr = strings.NewReader(h.stdin), &stdout, &stderr
	h.stdin = ""
	exit, err := exitCode(c.Run())
	await.NoError(h, err)
	if hasBoundedOutput(args) {
		await.NoError(h, checkWidth(stdout.String()))
	}
	return result{h.TB, args, exit, stdout.String(), stderr.String()}
}

// run is try for a command that must succeed.
func (h *host) run(line string, more ...string) result {
	h.Helper()
	return h.try(line, more...).wantExit(exitOK)
}

// exitCode returns the exit code in the result of exec.Cmd.Run, or an error if the command did not exit by itself.
func exitCode(runErr error) (int, error) {
	if e, ok := errors.AsType[*exec.ExitError](runErr); ok && e.Exited() {
		return e.ExitCode(), nil
	}
	return exitOK, runErr
}

// hasBoundedOutput reports whether the stdout of a command line must fit the screen.
func hasBoundedOutput(args []string) bool {
	unbounded := []string{"--json", "--wide", "--records", "tail", "audit", "config", "init", "operator"}
	return !slices.ContainsFunc(args, func(arg string) bool { return slices.Contains(unbounded, arg) })
}

// wrappedLine matches the places at which writeLine, table and pairs have wrapped a line.
var wrappedLine = regexp.MustCompile(`\n {4,}`)

// joinWrapped joins the lines that were wrapped to fit the screen.
func joinWrapped(output string) string { return wrappedLine.ReplaceAllString(output, " ") }

// result is a command that has ended. Its methods stop the test unless their expectation holds. They match a
// regular expression, with ^ and $ at each line, against the output as it is and with its wrapped lines joined.
type result struct {
	t              testing.TB
	args           []string
	exit           int
	stdout, stderr string
}

func (r result) wantExit(code int) result {
	r.t.Helper()
	return r.want(r.exit == code, fmt.Sprint("the exit code ", code))
}

func (r result) wantStdout(pattern string) result {
	r.t.Helper()
	return r.want(matches(pattern, r.stdout), "a match in stdout for "+pattern)
}

func (r result) wantNoStdout(pattern string) result {
	r.t.Helper()
	return r.want(!matches(pattern, r.stdout), "no match in stdout for "+pattern)
}

func (r result) wantStderr(pattern string) result {
	r.t.Helper()
	return r.want(matches(pattern, r.stderr), "a match in stderr for "+pattern)
}

func (r result) want(holds bool, expectation string) result {
	r.t.Helper()
	if !holds {
		r.t.Fatalf("cistern %s: want %s\n[exit code %d]\n[stdout]\n%s[stderr]\n%s", strings.Join(r.args, " "), expectation, r.exit, r.stdout, r.stderr)
	}
	return r
}

func matches(pattern, output string) bool {
	re := regexp.MustCompile("(?m)" + pattern)
	return re.MatchString(output) || re.MatchString(joinWrapped(output))
}
