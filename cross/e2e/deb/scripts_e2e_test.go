//go:build e2e

package deb

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
)

// Earlier versions made the service user the owner of /etc/cistern. Root takes it over and trusts nothing it
// finds there.
func TestUpgradeDistrustsFilesOfService(t *testing.T) {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		t.Skip("needs root on Linux, to change owners")
	}
	r := newFakeRoot(t)
	t.Setenv("DPKG_MAINTSCRIPT_NAME", "preinst")
	r.replace("dpkg-statoverride", "exit 1")
	shell := func(script string) string {
		c := exec.Command("sh", "-ec", script)
		c.Dir = r.path("etc/cistern")
		out, err := c.CombinedOutput()
		r.must(err)
		return string(out)
	}
	shell(`umask 077; touch ../shadow cistern.toml; mkdir -m 777 certs; touch certs/.key; ln -s ../shadow users; ln -s ../.. certs/up; mkfifo fifo
		chown -hR 65534 .; ln ../shadow hard; touch upgrade.pub; ln -s /etc/ssl of-root`)
	const list = `find . ../shadow -printf '%p %u:%g %m\n' | LC_ALL=C sort`
	const want = `. root:nogroup 750
../shadow root:root 600
./certs root:nogroup 750
./certs/.key root:nogroup 640
./cistern.toml root:nogroup 640
./hard root:root 600
./of-root root:root 777
./site.key root:nogroup 640
`
	r.checkOutput(r.run("postinst", "upgrade"), "sudo install -m 644 upgrade.pub")
	if got := shell(list); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	before := shell("touch upgrade.pub;" + list)
	if out := r.run("postinst", "upgrade"); out != "" || shell(list) != before {
		t.Errorf("a second run has changed root's files:\n%s%s", out, shell(list))
	}
}
