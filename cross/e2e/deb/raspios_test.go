//go:build verify

package deb

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// raspiosPackages are the packages of Raspberry Pi OS Lite that matter for its first boot.
const raspiosPackages = "systemd-sysv,udev,dbus,cloud-init,network-manager,avahi-daemon,systemd-timesyncd,dosfstools,e2fsprogs,procps"

// clientPackages let a container also play the operator's laptop, and be reached with SSH.
const clientPackages = ",openssh-server,libnss-mdns,mosquitto-clients,curl"

// emulatedCPUs run the packages' scripts of a foreign system. The emulator's default for arm64 has pointer
// authentication, which Debian 13 uses, and which is very slow to emulate.
var emulatedCPUs = map[string]string{"arm64": "cortex-a72", "armhf": "cortex-a7"}

// raspiosFiles make Debian boot the way Raspberry Pi OS does. They are modeled on its packages
// rpi-cloud-init-mods and userconf-pi.
var raspiosFiles = map[string]string{
	"etc/hostname":   "raspberrypi\n",
	"etc/hosts":      "127.0.0.1 localhost\n",
	"etc/machine-id": "uninitialized\n",
	"etc/cloud/cloud.cfg.d/99_raspberry-pi.cfg":            "datasource_list: [ NoCloud, None ]\ndatasource:\n  NoCloud:\n    seedfrom: file:///boot/firmware\nnetwork: {config: disabled}\n",
	"etc/systemd/system/cloud-init-main.service.d/pi.conf": "[Unit]\nRequiresMountsFor=/boot/firmware\n",
	// Without a user from Imager, this wizard waits for a keyboard forever, and cloud-init's last stage never
	// runs.
	"etc/systemd/system/userconfig.service": "[Service]\nType=oneshot\nExecStart=sleep infinity\n",
}

// imagerFiles are the files that Raspberry Pi Imager leaves on the FAT partition.
var imagerFiles = map[string]string{
	"meta-data":   "instance-id: rpi-imager-1\n",
	"user-data":   "#cloud-config\nhostname: from-imager\nmanage_etc_hosts: true\nbootcmd: [[touch, /run/imager-was-here]]\n",
	"kernel8.img": "",
	"cmdline.txt": "root=PARTUUID=1-02 rootwait resize\n",
}

// raspiosRoot returns a directory containing a Debian 13 system that boots like Raspberry Pi OS and has the
// test shell.
func raspiosRoot(t *testing.T, arch string) string {
	t.Helper()
	packages := raspiosPackages
	if arch == "amd64" {
		packages += clientPackages
	}
	root := unpackRoot(t, cached(t, "trixie-"+arch, packages, func(archive string) {
		if exec.Command("arch-test", arch).Run() != nil {
			tool(t, "sh", "-c", "mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; /lib/systemd/systemd-binfmt qemu-aarch64.conf qemu-arm.conf")
		}
		tool(t, "env", "QEMU_CPU="+emulatedCPUs[arch],
			"mmdebstrap", "--arch="+arch, "--variant=minbase", "--aptopt=Acquire::Retries 5", "--include="+packages, "trixie", archive)
	}))
	putFiles(t, root, raspiosFiles)
	enable(t, root, "userconfig.service", "multi-user.target")
	mask(t, root, "systemd-networkd.service", "systemd-networkd.socket", "systemd-networkd-wait-online.service", "systemd-firstboot.service")
	must(t, os.MkdirAll(filepath.Join(root, "boot/firmware"), 0o755))
	return root
}

// workstation is an operator's workstation, holding a site's directory. It has its own network, with no DHCP server
// or router.
type workstation struct {
	t       *testing.T
	site    string // the site's directory
	network string // the name of the namespace
}

// Paths and addresses on the workstation.
const (
	siteDir            = "plant-7"
	workstationAddress = "10.7.0.1"
)

func newWorkstation(t *testing.T) *workstation {
	t.Helper()
	d := &workstation{t, filepath.Join(t.TempDir(), siteDir), fmt.Sprintf("cistern-%d-%s", os.Getpid(), t.Name())}
	tool(t, "ip", "netns", "add", d.network)
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "delete", d.network).Run() })
	d.run("ip link add br0 type bridge; ip address add " + workstationAddress + "/24 dev br0; ip link set br0 up")
	return d
}

func (w *workstation) command(args ...string) *exec.Cmd {
	c := exec.CommandContext(within(w.t, maxTool), "nsenter", append([]string{"--net=/run/netns/" + w.network}, args...)...)
	c.Dir, c.SysProcAttr = filepath.Dir(w.site), rig.ChildAttributes()
	c.Env = append(os.Environ(), "PATH="+filepath.Dir(programs.Cistern)+":"+os.Getenv("PATH"), "XDG_CONFIG_HOME="+c.Dir,
		"CISTERN_KEY_FILE=plant-7/site.key", "SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1")
	return c
}

// try runs a script, and returns its output.
func (w *workstation) try(script string) (string, error) {
	out, err := w.command("sh", "-ec", script).CombinedOutput()
	return string(out), err
}

func (w *workstation) run(script string, want ...string) string {
	w.t.Helper()
	out, err := w.try(script)
	if err != nil {
		w.t.Fatalf("%s\n%v\n%s", script, err, out)
	}
	checkContains(w.t, script, out, want)
	return out
}

func (w *workstation) runFailing(script string, want ...string) {
	w.t.Helper()
	w.run("! "+script, want...)
}

// container is a gateway in a container on the workstation's network. It boots in seconds.
type container struct {
	guest
	workstation *workstation
	root        string
	ip          string
	process     *exec.Cmd
}

// newContainer returns a gateway on the workstation's network, with an SD card as Raspberry Pi Imager leaves it.
// n must be unique.
func newContainer(d *workstation, n int) *container {
	c := &container{workstation: d, root: raspiosRoot(d.t, "amd64"), ip: fmt.Sprint("10.7.0.1", n)}
	c.guest = guest{t: d.t, shell: filepath.Join(c.root, shellPath)}
	putFiles(d.t, c.drive(), imagerFiles)
	d.t.Cleanup(func() {
		if d.t.Failed() {
			out, _ := c.try("cat /boot/firmware/cistern/log.txt || true; journalctl -b -n 60 -u 'cistern*'")
			d.t.Logf("%s:\n%s", c.ip, out)
		}
		c.kill()
	})
	return c
}

func (c *container) drive() string { return filepath.Join(c.root, "boot/firmware") }

// card runs ./cross/card for this gateway, and returns its output. No Raspberry Pi has this host's architecture, so
// card then adds the package deb.
func (c *container) card(deb string, flags ...string) string {
	c.t.Helper()
	debsMu.Lock()
	defer debsMu.Unlock()
	out := c.workstation.run(fmt.Sprintf("cd %s; go run ./cross/card %s %s --site %s %s", clone, c.drive(), brokerAddress, c.workstation.site, strings.Join(flags, " ")))
	tool(c.t, "cp", deb, c.drive()+"/cistern/cistern_amd64.deb")
	return out
}

// boot restarts the container. With hasCable it is on the workstation's network; otherwise it has no network.
func (c *container) boot(hasCable bool) {
	c.t.Helper()
	c.kill()
	network := "--private-network"
	if hasCable {
		network = "--network-bridge=br0"
	}
	c.process = c.workstation.command("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--resolv-conf=off", "--kill-signal=SIGKILL", network,
		fmt.Sprintf("--machine=%s-%d", strings.ReplaceAll(c.ip, ".", ""), boots.Add(1)), "--setenv=SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1", "--boot", "--directory", c.root)
	process := c.process
	process.Cancel = func() error { return process.Process.Signal(os.Interrupt) } // after SIGKILL the container would keep running
	must(c.t, process.Start())
	c.awaitShell()
}

// kill kills all processes at once. Unlike a power cut, this loses no writes.
func (c *container) kill() {
	if c.process != nil {
		_ = c.process.Process.Signal(os.Interrupt) // systemd-nspawn sends --kill-signal
		_ = c.process.Wait()
		c.process = nil
	}
}

// awaitSetup waits until the setup script has finished, and returns its log if it failed.
func (c *container) awaitSetup() string {
	c.t.Helper()
	return c.run(`until [ ! -e /boot/firmware/cistern ] || systemctl -q is-failed cistern-card; do sleep 0.2; done
cat /boot/firmware/cistern/log.txt 2>/dev/null || true`)
}

// awaitReady waits until the card is installed, and the gateway accepts devices.
func (c *container) awaitReady() {
	c.t.Helper()
	if log := c.awaitSetup(); log != "" {
		c.t.Fatalf("the setup has failed:\n%s", log)
	}
	c.run(awaitReady)
}

// publish publishes message n from the workstation.
func (c *container) publish(n int) {
	c.t.Helper()
	await.True(c.t, func() bool { _, err := c.workstation.try("cistern status --gateway " + c.ip); return err == nil }, "the address %s", c.ip)
	c.workstation.run(fmt.Sprintf(`mosquitto_pub -h %s -u device -P $(cat plant-7/device.password) -q 1 -t plant/press -m '{"n":%d}'`, c.ip, n))
}

// variant returns a package with another version. A script can change its files.
func variant(t *testing.T, deb, version, script string) string {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, "cistern_"+version+".deb")
	tool(t, "sh", "-ec", fmt.Sprintf("dpkg-deb -R %s %s/root; cd %[2]s/root; sed -i 's/^Version:.*/Version: %s/' DEBIAN/control\n%s\ndpkg-deb -Zgzip -z1 -b . %s",
		deb, dir, version, script, path))
	return path
}

// Scripts for variant.
const (
	exitsImmediately = `printf '#!/bin/sh\necho no such luck\nexit 1\n' >usr/bin/cistern`
	unchanged        = ":"
)

// awaitReady is a script that waits until the gateway accepts devices.
const awaitReady = "until cistern status --wide 2>/dev/null | grep -q :1883 && systemctl -q is-active cistern && ! systemctl list-jobs | grep -q cistern.service; do " + backoff + "; done"

// backoff sleeps for a tenth of the time that the script has run. In an emulator each poll takes seconds, and delays what it waits for.
const backoff = "sleep $((SECONDS / 10)).2"
