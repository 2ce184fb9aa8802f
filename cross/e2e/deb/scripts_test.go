package deb

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// fakeRoot is a directory that the package's scripts treat as the root of the file system.
type fakeRoot struct {
	t    *testing.T
	root string
}

func newFakeRoot(t *testing.T) fakeRoot {
	r := fakeRoot{t, t.TempDir()}
	for _, dir := range []string{"bin", "var/lib/cistern", "var/lib/misc", "etc/cistern"} {
		r.must(os.MkdirAll(r.path(dir), 0o755))
	}
	r.write("etc/cistern/site.key", "k")
	r.replace("cistern", "exit 3") // no agent is running
	return r
}

// path returns the path of a file of the fake root.
func (r fakeRoot) path(name string) string { return filepath.Join(r.root, name) }

func (r fakeRoot) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r fakeRoot) write(name, text string) {
	r.t.Helper()
	r.must(os.WriteFile(r.path(name), []byte(text), 0o644))
}

// replace replaces a command with a script.
func (r fakeRoot) replace(name, script string) {
	r.t.Helper()
	r.must(os.WriteFile(r.path("bin/"+name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
}

// run runs one of the package's scripts, with its paths redirected into the fake root, and returns its
// output. The script must succeed, because dpkg stops on an error.
func (r fakeRoot) run(script string, args ...string) string {
	r.t.Helper()
	text, err := os.ReadFile(filepath.Join("../../packaging/deb", script))
	r.must(err)
	paths := strings.NewReplacer("/var/", r.path("var")+"/", "/etc/cistern", r.path("etc/cistern"),
		"/run/systemd", r.path("run/systemd"), "/lib/systemd/", r.path("bin")+"/", "/usr/bin/deb-systemd", r.path("bin/deb-systemd"))
	c := exec.CommandContext(r.t.Context(), "sh", append([]string{"-c", paths.Replace(string(text)), script}, args...)...)
	c.Env = append(os.Environ(), "PATH="+r.path("bin")+":"+os.Getenv("PATH"))
	out, err := c.CombinedOutput()
	if err != nil {
		r.t.Errorf("%s %v: %v\n%s", script, args, err, out)
	}
	return string(out)
}

// checkOutput checks that a script's output contains want.
func (r fakeRoot) checkOutput(out, want string) {
	r.t.Helper()
	if !strings.Contains(out, want) {
		r.t.Errorf("no %q in\n%s", want, out)
	}
}

func (r fakeRoot) checkDeleted(names ...string) {
	r.t.Helper()
	for _, name := range names {
		if _, err := os.Lstat(r.path(name)); !os.IsNotExist(err) {
			r.t.Errorf("%s still exists: %v", name, err)
		}
	}
}

const undrained = "var/lib/misc/cistern.undrained"

func TestPurgeReportsDeletedRecords(t *testing.T) {
	r := newFakeRoot(t)
	r.replace("cistern", `echo "backlog  40 records"`)
	r.checkOutput(r.run("prerm", "remove"), "the backlog on this gateway: 40 records")
	r.run("postrm", "remove")
	out := r.run("postrm", "purge")
	r.checkOutput(out, "deleting the backlog: 40 records")
	r.checkOutput(out, "etc/cistern: site.key")
	r.checkDeleted("var/lib/cistern", "etc/cistern", undrained)
	r.run("postrm", "purge") // again
}

func TestRemoveReportsBacklog(t *testing.T) {
	r := newFakeRoot(t)
	r.checkOutput(r.run("prerm", "remove"), "unknown, because the agent was not running")
	r.replace("cistern", `printf 'backlog is growing. Nothing is lost.\nbacklog  none\n'`)
	if out := r.run("prerm", "remove"); out != "" {
		t.Errorf("without a backlog: got output %q", out)
	}
	r.checkDeleted(undrained)
	r.write(undrained, "x")
	if out := r.run("prerm", "upgrade", "2.0"); out != "" {
		t.Errorf("an upgrade: got output %q", out)
	}
}

// The service can create symlinks in its directory. Scripts that run as root must not write to their targets.
func TestRemoveFollowsNoLinkOfService(t *testing.T) {
	r := newFakeRoot(t)
	r.write("shadow", "root")
	r.must(os.Symlink(r.path("shadow"), r.path("var/lib/cistern/undrained")))
	r.run("prerm", "remove")
	if b, err := os.ReadFile(r.path("shadow")); err != nil || string(b) != "root" {
		t.Errorf("the target of the link was written: %q, %v", b, err)
	}
}

// The package can be removed when the disk is full, and when its data directory is a mount point.
func TestRemoveAndPurgeIgnoreFileErrors(t *testing.T) {
	r := newFakeRoot(t)
	r.must(os.RemoveAll(r.path("var/lib/misc"))) // writing fails, as on a full disk
	r.checkOutput(r.run("prerm", "remove"), "the backlog on this gateway")
	r.replace("rm", `case "$*" in -f*) exec /bin/rm "$@" ;; esac; echo "rm: Device or resource busy" >&2; exit 1`)
	r.checkOutput(r.run("postrm", "purge"), "var/lib/cistern could not be deleted")
}
