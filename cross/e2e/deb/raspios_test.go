//go:build verify

package deb

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// raspiosPackages are the packages of Raspberry Pi OS Lite that matter for its first boot.
const raspiosPackages = "systemd-sysv,udev,dbus,cloud-init,netplan.io,network-manager,avahi-daemon,systemd-timesyncd," +
	"openssh-server,sudo,tzdata,console-setup,man-db,dosfstools,e2fsprogs,procps"

// clientPackages let a container also play the operator's laptop.
const clientPackages = ",libnss-mdns,mosquitto-clients,curl"

// emulatedCPUs run the packages' scripts of a foreign system. The emulator's default for arm64 has pointer
// authentication, which Debian 13 uses, and which is very slow to emulate.
var emulatedCPUs = map[string]string{"arm64": "cortex-a72", "armhf": "cortex-a7"}

// raspiosFiles make Debian boot the way Raspberry Pi OS does. They are modeled on pi-gen (image of 18 June 2026), and
// on the packages rpi-cloud-init-mods, raspberrypi-sys-mods and userconf-pi. firmware/README.md lists what is missing.
var raspiosFiles = map[string]string{
	"etc/hostname":   "raspberrypi\n",
	"etc/hosts":      "127.0.0.1 localhost\n127.0.1.1 raspberrypi\n",
	"etc/machine-id": "uninitialized\n",
	aptSources:       unreachableRepository,

	"etc/cloud/cloud.cfg.d/99_raspberry-pi.cfg": "datasource_list: [ NoCloud, None ]\ndatasource:\n  NoCloud:\n    seedfrom: file:///boot/firmware\n" +
		"ssh_deletekeys: false\nssh_genkeytypes: []\n",
	noFallbackNetwork: "network: {config: disabled}\n",
	"etc/systemd/system/cloud-init-main.service.d/pi.conf": "[Unit]\nRequiresMountsFor=/boot/firmware\n",
	"usr/lib/netplan/00-network-manager-all.yaml":          "network: {version: 2, renderer: NetworkManager}\n",

	"usr/lib/systemd/system.conf.d/40-rpi-enable-watchdog.conf":    "[Manager]\nRuntimeWatchdogSec=1m\nRebootWatchdogSec=2m\n",
	"usr/lib/systemd/journald.conf.d/40-rpi-volatile-storage.conf": "[Journal]\nStorage=volatile\n",
	"usr/lib/systemd/system-preset/10-ssh.preset":                  "disable ssh.*\n", // until Imager's runcmd enables it

	// Without a user from Imager, this wizard waits for a keyboard forever, and cloud-init's last stage never
	// runs. The condition stands in for the Pi's cloud-init, which masks the wizard when it creates the user.
	"etc/systemd/system/userconfig.service": `[Unit]
After=cloud-config.service
[Service]
Type=oneshot
ExecCondition=sh -c '! grep -Eq "^users?:" /boot/firmware/user-data'
ExecStart=sleep infinity
`,
}

// apt must not reach the internet from a test. It treats a refused connection like a name that does not resolve: it
// warns, and cloud-init goes on to `apt-get install`.
const (
	aptSources            = "etc/apt/sources.list"
	unreachableRepository = "deb http://127.0.0.1:1/ ./\n"
	workstationRepository = "deb [trusted=yes] http://" + repositoryAddress + "/ ./\n"
)

// noFallbackNetwork keeps Debian's cloud-init from configuring the network when network-config is empty, which the
// Pi's does not do. It also disables a network-config that has settings, so a test with one deletes this file.
const noFallbackNetwork = "etc/cloud/cloud.cfg.d/99_no-fallback.cfg"

// piNetworkStage turns Debian's cloud-init-network.service into the variant for Raspberry Pi OS in cloud-init 25.2.
// There the host name, /etc/hosts and the user are set late, while ordinary services already run.
var piNetworkStage = strings.NewReplacer(
	"DefaultDependencies=no\n", "",
	"Before=sysinit.target\n", "After=NetworkManager.service NetworkManager-wait-online.service\nBefore=avahi-daemon.service\n")

// imagerCard returns the FAT partition of a 64-bit image as Raspberry Pi Imager 2.0.11 leaves it, with a host name, a
// location, the user anna (password "anna"), and SSH with a public key. The kernel is empty, and the other boot files are missing.
func imagerCard(hostname, publicKey string) map[string]string {
	const instance = "rpi-imager-1798761600000"
	return map[string]string{
		"kernel8.img":    "",
		"cmdline.txt":    stockKernelLine + " cfg80211.ieee80211_regdom=DE ds=nocloud;i=" + instance,
		"meta-data":      "instance-id: " + instance + "\n",
		"network-config": "# Without WiFi, Imager keeps the image's file, which has only comments.\n",
		"user-data": `#cloud-config
manage_resolv_conf: false

hostname: ` + hostname + `
manage_etc_hosts: true
packages:
- avahi-daemon
apt:
  preserve_sources_list: true
  conf: |
    Acquire {
      Check-Date "false";
    };
timezone: Europe/Berlin
keyboard:
  model: pc105
  layout: "de"
user:
  name: anna
  shell: /bin/bash
  lock_passwd: false
  passwd: "$y$jB5$Wk3mPq7vXc2LtR8nB5dYh/$LPJbVMzn4JtUqiMVJApapi0z.Ol9Hnn9Sv9yWeqTXt0"
  ssh_authorized_keys:
    - "` + strings.TrimSpace(publicKey) + `"
  sudo: null
ssh_pwauth: false
runcmd:
  - [ systemctl, enable, --now, ssh ]
  - [ rfkill, unblock, wifi ]
  - [ sh, -c, "for f in /var/lib/systemd/rfkill/*:wlan; do echo 0 > \"$f\"; done" ]
`,
	}
}

const stockKernelLine = "console=serial0,115200 console=tty1 root=PARTUUID=041bba91-02 rootfstype=ext4 fsck.repair=yes rootwait resize"

// imagerFiles are those of a card that nobody logs in to.
var imagerFiles = imagerCard("from-imager", nobodysKey)

const nobodysKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA anna@laptop"

// stockFiles replace imagerFiles on a card without any customization. The image's comments are left out.
var stockFiles = map[string]string{
	"cmdline.txt": stockKernelLine + "\n",
	"meta-data":   "dsmode: local\ninstance_id: rpios-image\n",
	"user-data":   "#cloud-config\n",
}

// trixieRoot returns a directory containing Debian 13, with these packages and the test shell.
func trixieRoot(t *testing.T, arch, packages string) string {
	t.Helper()
	return unpackRoot(t, cached(t, "trixie-"+arch, packages, func(archive string) {
		if exec.Command("arch-test", arch).Run() != nil {
			tool(t, "sh", "-c", "mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; /lib/systemd/systemd-binfmt qemu-aarch64.conf qemu-arm.conf")
		}
		tool(t, "env", "QEMU_CPU="+emulatedCPUs[arch],
			"mmdebstrap", "--arch="+arch, "--variant=minbase", "--aptopt=Acquire::Retries 5", "--include="+packages, "trixie", archive)
	}))
}

// raspiosRoot returns a directory containing a Debian 13 system that boots like Raspberry Pi OS and has the
// test shell.
func raspiosRoot(t *testing.T, arch string) string {
	t.Helper()
	packages := raspiosPackages
	if arch == "amd64" {
		packages += clientPackages
	}
	root := trixieRoot(t, arch, packages)
	putFiles(t, root, raspiosFiles)
	const networkStage = "usr/lib/systemd/system/cloud-init-network.service"
	putFiles(t, root, map[string]string{
		networkStage: piNetworkStage.Replace(tool(t, "cat", filepath.Join(root, networkStage))),
		// There is no radio, but Imager's commands for it must succeed.
		"var/lib/systemd/rfkill/none:wlan": "1\n",
	})
	must(t, os.Symlink("/bin/true", filepath.Join(root, "usr/sbin/rfkill")))
	tool(t, "systemctl", "--root", root, "disable", "ssh.service")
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

	repository sync.Once // see serveRepository
}

// Paths and addresses on the workstation.
const (
	siteDir            = "plant-7"
	workstationAddress = "10.7.0.1"
	repositoryAddress  = workstationAddress + ":3142"
)

func newWorkstation(t *testing.T) *workstation {
	t.Helper()
	d := &workstation{t: t, site: filepath.Join(t.TempDir(), siteDir), network: fmt.Sprintf("cistern-%d-%s", os.Getpid(), strings.ReplaceAll(t.Name(), "/", "-"))}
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

// serveRepository serves an apt repository with a newer avahi-daemon than that in root, so that the apt run which Imager
// asks for has something to install, as with an image that is some months old. A real one has far longer lists.
func (w *workstation) serveRepository(root string) {
	dir := w.t.TempDir()
	tool(w.t, "sh", "-ec", `cd "$1"; db=$2/var/lib/dpkg; mkdir -p avahi/DEBIAN
sed 's,^,.,' $db/info/avahi-daemon.list | tar -C "$2" --no-recursion -cT - | tar -C avahi -x
for file in conffiles preinst postinst prerm postrm; do cp $db/info/avahi-daemon.$file avahi/DEBIAN/$file; done
dpkg-query --admindir=$db -W -f 'Package: avahi-daemon\nVersion: ${Version}+update\nArchitecture: ${Architecture}\nDepends: ${Depends}\nMaintainer: none\nDescription: update\n' avahi-daemon >avahi/DEBIAN/control
dpkg-deb -Zgzip -b avahi avahi.deb
{ cat avahi/DEBIAN/control; echo "Filename: avahi.deb"; echo "Size: $(wc -c <avahi.deb)"; echo "SHA256: $(sha256sum <avahi.deb | cut -c-64)"; } >Packages`,
		"sh", dir, root)
	listener := w.listen(repositoryAddress)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.FileServer(http.Dir(dir))}}
	server.Start()
	w.t.Cleanup(server.Close)
}

// container is a gateway in a container on the workstation's network. It boots in seconds.
type container struct {
	guest
	workstation *workstation
	root        string
	ip          string
	process     *exec.Cmd
	isRaspios   bool // otherwise it is plain Debian
}

// newContainer returns a gateway on the workstation's network, with an SD card as Raspberry Pi Imager leaves it.
// n must be unique. To change the host name or the SSH key, put the files of imagerCard on its drive.
func newContainer(d *workstation, n int) *container {
	c := &container{workstation: d, root: raspiosRoot(d.t, "amd64"), ip: fmt.Sprint("10.7.0.1", n), isRaspios: true}
	c.guest = guest{t: d.t, shell: filepath.Join(c.root, shellPath)}
	putFiles(d.t, c.drive(), imagerFiles)
	d.repository.Do(func() { d.serveRepository(c.root) })
	// The journal is volatile, and the container has ended by the time of the cleanup.
	putFiles(d.t, c.root, map[string]string{units + "/test-log.service": "[Service]\nExecStart=journalctl -f -n all -u cistern -u cistern-card\nStandardOutput=append:/var/log/test.log\n"})
	enable(d.t, c.root, "test-log.service", "multi-user.target")
	d.t.Cleanup(func() {
		if d.t.Failed() {
			out, _ := exec.Command("tail", "-n", "60", c.drive()+"/cistern/log.txt", c.root+"/var/log/cloud-init-output.log", c.root+"/var/log/test.log").CombinedOutput()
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
	return c.cardWith(deb, brokerAddress+" "+strings.Join(flags, " "))
}

// cardWith is like card, but passes Kafka's address only if it is in args.
func (c *container) cardWith(deb, args string) string {
	c.t.Helper()
	debsMu.Lock()
	defer debsMu.Unlock()
	out := c.workstation.run(fmt.Sprintf("cd %s; go run ./cross/card %s %s --site %s", clone, c.drive(), args, c.workstation.site))
	tool(c.t, "cp", deb, c.drive()+"/cistern/cistern_amd64.deb")
	return out
}

// boot restarts the container. With hasCable it is on the workstation's network; otherwise it has no network.
func (c *container) boot(hasCable bool) {
	c.t.Helper()
	c.kill()
	network, repository := "--private-network", unreachableRepository
	if hasCable {
		network, repository = "--network-bridge=br0", workstationRepository
	}
	c.process = c.workstation.command("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--resolv-conf=off", "--timezone=off", "--kill-signal=SIGKILL", network,
		fmt.Sprintf("--machine=%s-%d", strings.ReplaceAll(c.ip, ".", ""), boots.Add(1)), "--setenv=SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1", "--boot", "--directory", c.root)
	if c.isRaspios {
		putFiles(c.t, c.root, map[string]string{aptSources: repository})
		c.process.Args = append(c.process.Args, c.readKernelLine()...)
	}
	process := c.process
	process.Cancel = func() error { return process.Process.Signal(os.Interrupt) } // after SIGKILL the container would keep running
	must(c.t, process.Start())
	c.awaitShell()
}

// readKernelLine returns the words of cmdline.txt that are for cloud-init, which in a container reads the arguments of
// process 1. Like the Pi's initramfs, it removes the word "resize" from the file.
func (c *container) readKernelLine() []string {
	line, err := os.ReadFile(filepath.Join(c.drive(), "cmdline.txt"))
	must(c.t, err)
	putFiles(c.t, c.drive(), map[string]string{"cmdline.txt": strings.Replace(string(line), " resize", "", 1)})
	return regexp.MustCompile(`\bds=\S+`).FindAllString(string(line), -1)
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

// awaitCloudInit waits until cloud-init's last stage has succeeded. That stage runs apt and enables SSH, and only in
// the first boot: a card that is killed during it may never get SSH.
func (c *container) awaitCloudInit() {
	c.t.Helper()
	c.run(until("systemctl -q is-active cloud-final || systemctl -q is-failed cloud-final"))
	c.checkOutput("cat /run/cloud-init/result.json", `"errors": []`)
}

// publish publishes message n from the workstation.
func (c *container) publish(n int) {
	c.t.Helper()
	await.True(c.t, func() bool { _, err := c.workstation.try("cistern status --gateway " + c.ip); return err == nil }, "the address %s", c.ip)
	c.workstation.run(fmt.Sprintf(`mosquitto_pub -h %s -u sensor-1 -P $(cat plant-7/sensor-1.password) -q 1 -t sensor-1/press -m '{"n":%d}'`, c.ip, n))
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
