//go:build verify

package deb

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"cistern/cross/internal/load"
)

// maxTool is the timeout for a tool. The slowest one downloads and unpacks Debian, which takes a long time
// for a foreign architecture.
const maxTool = 60 * time.Minute

// tool runs a program that must succeed, and returns its output.
func tool(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx := within(t, maxTool)
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v %v\n%s", name, args, err, context.Cause(ctx), out)
	}
	return string(out)
}

func TestPackageHasAllFiles(t *testing.T) {
	deb := debFile(t, older, "armhf")
	if members := strings.Fields(tool(t, "ar", "t", deb)); members[len(members)-1] != "data.tar.xz" {
		t.Errorf("got %v, want data.tar.xz: Debian 11 does not support zstd", members)
	}
	if got := tool(t, "dpkg-deb", "-f", deb, "Package", "Version", "Architecture"); got != "Package: cistern\nVersion: 1.0.0\nArchitecture: armhf\n" {
		t.Errorf("got control fields %s, want cistern 1.0.0 for armhf", got)
	}
	list := tool(t, "dpkg-deb", "-c", deb)
	for _, want := range []string{
		"-rwxr-xr-x root/root ", "/usr/bin/cistern\n", "/lib/systemd/system/cistern.service\n", "/usr/lib/sysusers.d/cistern.conf\n",
		"./etc/cistern/cistern.toml\n", "/man1/cistern.1.gz\n", "/man1/cistern-site-init.1.gz\n", "/man5/cistern.toml.5.gz\n",
		"/completions/cistern\n", "/_cistern\n", "/cistern.fish\n", "/examples/gpio.conf\n", "/examples/acl\n", "/doc/cistern/copyright\n",
		"/doc/cistern/licenses.txt\n", "/doc/cistern/docs/guides/operate.md\n", "/system/cistern-poweroff.path\n", "/usr/lib/sysctl.d/60-cistern.conf\n",
		"/usr/lib/modules-load.d/cistern.conf\n",
	} {
		if !strings.Contains(list, want) {
			t.Errorf("%q is not in the package:\n%s", want, list)
		}
	}
	root := t.TempDir()
	tool(t, "dpkg-deb", "-x", deb, root)
	licenses, err := os.ReadFile(filepath.Join(root, "usr/share/doc/cistern/licenses.txt"))
	must(t, err)
	for _, want := range []string{"= cistern " + older, "= go1.", "= uPlot", "Eclipse Public License", "Permission is hereby granted, free of charge"} {
		if !strings.Contains(string(licenses), want) {
			t.Errorf("no %q in the licenses", want)
		}
	}
	control := t.TempDir()
	tool(t, "dpkg-deb", "-e", deb, control)
	conffiles, err := os.ReadFile(filepath.Join(control, "conffiles"))
	must(t, err)
	if string(conffiles) != "/etc/cistern/cistern.toml\n" {
		t.Errorf("got conffiles %q, want /etc/cistern/cistern.toml", conffiles)
	}
}

// The armhf package must run on the first Raspberry Pi, whose ARM1176 CPU has no ARMv7 instructions.
func TestArmhfPackageRunsOnARMv6(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	tool(t, "dpkg-deb", "-x", debFile(t, older, "armhf"), root)
	cistern := filepath.Join(root, "usr/bin/cistern")
	emulated := func(args ...string) *exec.Cmd {
		c := exec.CommandContext(within(t, 2*time.Minute), "qemu-arm-static", append([]string{cistern}, args...)...)
		c.Env = append(os.Environ(), "QEMU_CPU=arm1176")
		return c
	}
	// The emulator itself sometimes crashes, in which case try runs it again.
	try := func(args ...string) ([]byte, error) {
		out, err := emulated(args...).CombinedOutput()
		if err != nil && bytes.Contains(out, []byte("qemu: uncaught target signal")) && !bytes.Contains(out, []byte("panic:")) {
			t.Logf("trying again: %s", out)
			out, err = emulated(args...).CombinedOutput()
		}
		return out, err
	}
	out, err := try("version")
	if err != nil || !strings.Contains(string(out), " "+older) || !strings.Contains(string(out), "linux/arm ") {
		t.Fatalf("cistern version: got %v and the output below, want version %s for linux/arm\n%s", err, older, out)
	}
	if out, err := try("check", "--offline", filepath.Join(root, "etc/cistern/cistern.toml")); err != nil {
		t.Errorf("checking the packaged configuration: %v\n%s", err, out)
	}

	config := filepath.Join(root, "test.toml")
	must(t, os.WriteFile(config, []byte("gateway.data = 'd'\n[[mqtt.listener]]\naddress = '127.0.0.1:0'\n"), 0o600))
	agent := emulated("run", "--config", config)
	log, err := agent.StderrPipe()
	must(t, err)
	must(t, agent.Start())
	must(t, load.AwaitAck(within(t, time.Minute), readAddress(t, log)))
	must(t, agent.Process.Signal(syscall.SIGTERM))
	if err := agent.Wait(); err != nil {
		t.Errorf("after SIGTERM: %v", err)
	}
}

// readAddress reads an agent's log until the agent is ready, and returns its MQTT address.
func readAddress(t *testing.T, log io.Reader) string {
	t.Helper()
	var all strings.Builder
	for lines := bufio.NewScanner(log); lines.Scan(); {
		fmt.Fprintln(&all, lines.Text())
		if m := readyLine.FindStringSubmatch(lines.Text()); m != nil {
			go func() { _, _ = io.Copy(io.Discard, log) }()
			return m[1]
		}
	}
	t.Fatalf("the agent did not become ready:\n%s", all.String())
	return ""
}

var readyLine = regexp.MustCompile(`msg=ready .* mqtt=(\S+)`)
