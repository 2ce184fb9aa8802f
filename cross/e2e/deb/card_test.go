//go:build verify

package deb

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"cistern/cross/internal/vm"
)

// A provisioned SD card installs the gateway without a network. Later cards change its config and its
// version, and an invalid one changes nothing.
func TestCard(t *testing.T) {
	deb := debFile(t, older, "amd64")
	d := newWorkstation(t, 1, deb)
	c := newContainer(d, 1)
	putFiles(t, d.site, map[string]string{"wifi.nmconnection": "[connection]\nid=plant\ntype=wifi\n[wifi]\nssid=plant\n"})
	c.card()
	c.boot(false)
	if log := c.awaitSetup(); log != "" {
		t.Fatal(log)
	}
	c.checkOutput("systemctl is-enabled cistern; hostname; getent hosts gateway-1; ls /run/imager-was-here; nmcli -g NAME connection; cat /etc/systemd/timesyncd.conf.d/*",
		"enabled\ngateway-1\n127.0.1.1", "plant\n", "NTP="+workstationAddress)
	c.checkOutput("systemd-analyze cat-config systemd/system.conf", "\nRuntimeWatchdogSec=15\n")
	c.checkOutput("cd /etc/cistern; stat -c '%U:%G %a %n' site.key users gateway.toml; test ! -e wifi.nmconnection",
		"root:cistern 640 site.key\nroot:cistern 640 users\n")

	c.boot(true)
	c.awaitReady()
	c.publish(0)
	c.checkOutput("cistern status; getent hosts gateway-1; ls /var/lib/cistern", "gateway-1", "cistern.sock")

	t.Log("a newer version, and a file with an error that was edited on the card")
	d.run("rm plant-7/*.deb; cp " + variant(t, deb, "1.1.0", unchanged) + " plant-7/")
	c.card()
	putFiles(t, c.drive(), map[string]string{"cistern/site/gateway.toml": "[machine]\r\naddress = '10.7.0.99'\r\n"})
	c.boot(true)
	checkContains(t, "the log", c.awaitSetup(), []string{"gateway.toml:2:1: machine.address", "FAILED"})
	c.checkOutput(awaitReady+"; dpkg -s cistern; dpkg --audit", "Version: 1.0.0")
	c.publish(1)

	t.Log("another address, without cloud-init")
	c.run("touch /etc/cloud/cloud-init.disabled")
	d.run("sed s/0.11/0.21/ plant-7/10.7.0.11.toml >plant-7/10.7.0.21.toml")
	c.ip = "10.7.0.21"
	c.card()
	c.boot(true)
	c.awaitReady()
	c.publish(2)

	d.run("rm plant-7/*.deb; cp " + deb + " plant-7/")
	for _, step := range []struct{ flag, want string }{{"", "1.1.0"}, {"--downgrade=1.0.0", "1.0.0"}} {
		c.card(step.flag)
		c.boot(true)
		c.awaitReady()
		c.checkOutput("dpkg -s cistern", "Version: "+step.want)
	}
	c.checkRecords(3)
}

// The first boot is killed at four points in the setup script. The card has no host name and no Imager
// customization.
func TestInterruptedSetup(t *testing.T) {
	d := newWorkstation(t, 1, debFile(t, older, "amd64"))
	c := newContainer(d, 1)
	putFiles(t, c.drive(), map[string]string{"user-data": "#cloud-config\n"})
	d.run("sed -i /^hostname/d plant-7/10.7.0.11.toml")
	c.card()
	for _, file := range []string{"usr/bin/cistern.dpkg-new", "usr/bin/cistern", "etc/cistern/site.key", "boot/firmware/cistern/installed"} {
		c.boot(true)
		c.run(fmt.Sprintf("until [ -e /%s ] || [ ! -e /boot/firmware/cistern ]; do :; done; systemctl kill -s STOP cistern-card || true", file))
	}
	c.boot(true)
	c.awaitReady()
	c.checkOutput("dpkg --audit; dpkg -s cistern; cistern status", "Status: install ok installed", "cistern-")
}

// The layout of Raspberry Pi OS, in MiB.
const bootStart, rootStart, cardEnd = 8, 136, 1536

// raspiosImage returns an arm64 SD card image.
func raspiosImage(t *testing.T) string {
	root, boot, path := raspiosRoot(t, "arm64"), t.TempDir(), filepath.Join(t.TempDir(), "raspios.img")
	putFiles(t, boot, imagerFiles)
	putFiles(t, root, map[string]string{
		"etc/fstab": "/dev/vda1 /boot/firmware vfat defaults 0 2\n/dev/vda2 / ext4 defaults,noatime 0 1\n",
		// A machine without a network has no shell. This unit reports on the console.
		"etc/systemd/system/report.service": `[Unit]
ConditionKernelCommandLine=report
[Service]
ExecStart=sh -c 'until [ ! -e /boot/firmware/cistern ] && systemctl -q is-active cistern; do sleep 5; done; sync; echo "installed, with" $(ls /sys/class/net | grep -c ^e) cables >/dev/console'
`})
	enable(t, root, "report.service", "basic.target")
	tool(t, "sh", "-ec", fmt.Sprintf(`truncate -s %[4]dM %[1]s; printf 'start=%[2]dMiB, size=%[5]dMiB, type=c\nstart=%[3]dMiB\n' | sfdisk -q %[1]s
mkfs.vfat -F 32 -s 1 -n BOOTFS --offset $((%[2]d * 2048)) %[1]s $((%[5]d * 1024)); mcopy -i %[1]s@@%[2]dM %[6]s/* ::
mke2fs -q -t ext4 -E offset=$((%[3]d << 20)) -d %[7]s %[1]s $((%[4]d - %[3]d))M`, path, bootStart, rootStart, cardEnd, rootStart-bootStart, boot, root))
	return path
}

// An image boots on arm64 with the Raspberry Pi kernel, first without a network and then with one.
func TestImageOnARM64(t *testing.T) {
	t.Parallel()
	deb, image := debFile(t, older, "arm64"), raspiosImage(t)
	d := newWorkstation(t, 1, deb)
	putFiles(t, d.site, map[string]string{"gateway-1.toml": "board.button = { chip = 'none', line = 1 }\n[machine]\nhostname = 'gateway-1'\naddress = '10.0.2.15/24'\n"})
	// Without a cable, a gateway starts only if its address for other gateways is on loopback.
	d.run(`sed -i '/^bootstrap_expect/a gossip = "127.0.0.1:7610"\nlisten = "0.0.0.0:7611"' plant-7/cistern.toml`)
	d.run("cistern card plant-7 --overlay plant-7/gateway-1.toml " + image)
	key, err := os.ReadFile(filepath.Join(d.site, "site.key"))
	must(t, err)
	hasKey := func() bool {
		partition := tool(t, "sh", "-c", fmt.Sprintf("dd if=%s of=%[1]s.boot bs=1M skip=%d count=%d status=none; fsck.vfat -n %[1]s.boot >&2; cat %[1]s.boot", image, bootStart, rootStart-bootStart))
		return bytes.Contains([]byte(partition), key)
	}
	if !hasKey() {
		t.Fatal("the site's key is not on the card")
	}

	b := newBoard(t, image, "root=/dev/vda2 systemd.default_device_timeout_sec=600 systemd.default_timeout_start_sec=600")
	b.powerOn(nil, "report")
	line, err := b.vm.Await(within(t, maxBoot), "installed, with")
	must(t, err)
	checkContains(t, "the first boot", line, []string{" 0 cables"})
	b.cutPower(1)
	must(t, b.card.WriteBack())
	if hasKey() {
		t.Error("the site's key can still be read from the FAT partition")
	}

	b.boot()
	b.checkOutput(awaitReady+"; hostname; nmcli -g NAME connection show --active", "gateway-1\n", "cistern\n")
	b.publish("secret", 0, 20)
	b.checkRecords(20)

	t.Log("the power-off request for a held button")
	_, _ = b.try(`. <(tr '\0' '\n' </proc/$(` + mainPID + `)/environ | grep ^CISTERN_); touch $CISTERN_POWEROFF`) // the shell may exit first
	if end, err := b.vm.AwaitStop(within(t, maxStep)); err != nil || end != vm.PowerOff {
		t.Errorf("the machine stopped: got %s, %v, want %s", end, err, vm.PowerOff)
	}
}
