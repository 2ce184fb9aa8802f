//go:build verify

package deb

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// newFirstCard returns a site's first gateway, which has not booted yet. Its network has DHCP.
func newFirstCard(t *testing.T) *container {
	d := newWorkstation(t)
	d.serveDHCP()
	c := newContainer(d, 1)
	c.card(debFile(t, older, "amd64"))
	return c
}

// checkFirstBoot checks that both the setup script and cloud-init succeed, and that Imager's settings work.
func (c *container) checkFirstBoot() {
	c.t.Helper()
	if log := c.awaitSetup(); log != "" {
		c.t.Fatalf("the setup has failed:\n%s", log)
	}
	c.awaitCloudInit()
	c.checkOutput("id anna; readlink /etc/localtime; systemctl is-active ssh; systemctl is-active avahi-daemon", "Europe/Berlin")
	c.checkOutput(`dpkg -s cistern; test -z "$(dpkg --audit)"`, "Status: install ok installed")
}

// Imager makes cloud-init run apt in the same boot as the setup script.
func TestFirstBoot(t *testing.T) {
	t.Run("offline", func(t *testing.T) {
		c := newFirstCard(t)
		c.boot(false)
		c.checkFirstBoot()
		c.checkOutput("cat /var/log/cloud-init-output.log", "avahi-daemon is already the newest version")
	})
	t.Run("online", func(t *testing.T) {
		c := newFirstCard(t)
		c.boot(true)
		c.checkFirstBoot()
		c.checkOutput(awaitReady+"; dpkg -s avahi-daemon", "+update\n")
	})
	// A container installs the package in a second or two, which hides most collisions. Here the first update of the
	// manual's index, under dpkg's lock, takes longer than the 30 s that cloud-init waits for that lock.
	t.Run("slow", func(t *testing.T) {
		c := newFirstCard(t)
		putFiles(t, c.root, map[string]string{"var/lib/dpkg/info/man-db.postinst": "#!/bin/sh\n! mkdir /run/indexed 2>/dev/null || sleep 50\n"})
		c.boot(true)
		c.checkFirstBoot()
		c.checkOutput(awaitReady+"; dpkg -s avahi-daemon", "+update\n")
	})
}

// A gateway that waits for its site, maybe for days, holds up neither the boot nor SSH. It has another name than the one
// from Imager, which belongs to the site's first gateway, so it must never announce that.
func TestFirstBootWithoutSite(t *testing.T) {
	first := newFirstCard(t)
	c := newContainer(first.workstation, 2)
	c.card(debFile(t, older, "amd64"), "--name=second")
	for range 2 { // cloud-init sets the host name and /etc/hosts in every boot
		c.boot(true)
		c.run(until(waitsForSite))
		c.checkFirstBoot()
		c.checkOutput("hostname; getent hosts second", "second\n127.0.1.1")
		log := c.run(until("journalctl -u avahi-daemon | grep -q 'Host name is second.local'") + "; journalctl -u avahi-daemon -o cat")
		if strings.Contains(log, "from-imager") {
			t.Errorf("avahi has announced the name from Imager:\n%s", log)
		}
	}
}

// With WiFi, Imager also writes a DHCP profile for eth0. The card's static address takes precedence. There is no wlan0.
func TestFirstBootWithImagerNetwork(t *testing.T) {
	c := newFirstCard(t)
	putFiles(t, c.workstation.site, map[string]string{"gateways/from-imager.toml": "[machine]\naddress = '" + c.ip + "/24'\n"})
	c.card(debFile(t, older, "amd64"))
	must(t, os.Remove(filepath.Join(c.root, noFallbackNetwork)))
	putFiles(t, c.root, map[string]string{
		units + "/eth0.service": "[Unit]\nBefore=NetworkManager.service\n[Service]\nType=oneshot\nExecStart=ip link set host0 name eth0\n",
		"boot/firmware/network-config": `network:
  version: 2
  ethernets:
    eth0:
      dhcp4: true
      dhcp6: true
      optional: true
  wifis:
    wlan0:
      dhcp4: true
      regulatory-domain: "DE"
      access-points:
        "plant":
          password: "` + strings.Repeat("0123456789abcdef", 4) + `"
      optional: true
`})
	enable(t, c.root, "eth0.service", "multi-user.target")
	for n := range 2 {
		c.boot(true)
		c.checkFirstBoot()
		c.awaitReady()
		c.checkOutput("nmcli -g NAME,DEVICE connection", "cistern:eth0\n", "netplan-eth0:\n", "netplan-wlan0-plant:\n")
		c.publish(n)
	}
}

// A power cut during an apt run has left packages half configured: one that Cistern depends on, and one whose script
// restarts a service that waits for the setup.
func TestSetupAfterInterruptedApt(t *testing.T) {
	c := newFirstCard(t)
	tool(t, "sed", "-Ei", `/^Package: (systemd|avahi-daemon)$/ { n; /^Protected/n; s/Status: .*/Status: install ok half-configured/ }`, c.root+"/var/lib/dpkg/status")
	checkContains(t, "dpkg's status", tool(t, "dpkg-query", "--admindir", c.root+"/var/lib/dpkg", "-s", "systemd"), []string{"half-configured"})
	c.boot(true)
	c.checkFirstBoot()
	c.run(awaitReady)
}
