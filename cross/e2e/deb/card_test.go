//go:build verify

package deb

import (
	"fmt"
	"regexp"
	"testing"
)

// staticAddress returns an overlay that gives gateway-1 a static address, and a button.
func staticAddress(ip string) map[string]string {
	return map[string]string{"gateways/gateway-1.toml": fmt.Sprintf(
		"board.button = { chip = 'none', line = 1 }\n[machine]\nhostname = 'gateway-1'\naddress = '%s/24'\nntp = ['%s']\n", ip, workstationAddress)}
}

// A provisioned SD card installs the gateway without a network. Later cards change its config and its
// version, and an invalid one changes nothing.
func TestCard(t *testing.T) {
	deb := debFile(t, older, "amd64")
	d := newWorkstation(t)
	c := newContainer(d, 1)
	c.card(deb, "--name=gateway-1", "--first")
	putFiles(t, d.site, staticAddress(c.ip))
	putFiles(t, d.site, map[string]string{"wifi.nmconnection": "[connection]\nid=plant\ntype=wifi\n[wifi]\nssid=plant\n"})
	checkContains(t, "card", c.card(deb), []string{"mosquitto_pub -h " + c.ip})
	c.boot(false)
	if log := c.awaitSetup(); log != "" {
		t.Fatal(log)
	}
	c.awaitCloudInit()
	c.checkOutput("systemctl is-enabled cistern; hostname; getent hosts gateway-1; id anna; nmcli -g NAME connection; cat /etc/systemd/timesyncd.conf.d/*",
		"enabled\ngateway-1\n127.0.1.1", "plant\n", "NTP="+workstationAddress)
	c.checkOutput("systemctl cat cistern", "SupplementaryGroups=gpio")
	c.checkOutput("systemctl show -p RuntimeWatchdogUSec", "=1min\n")
	c.checkOutput("cd /etc/cistern; stat -c '%U:%G %a %n' site.key users gateway.toml; test ! -e wifi.nmconnection",
		"root:cistern 640 site.key\nroot:cistern 640 users\n")

	c.boot(true)
	c.awaitReady()
	c.publish(0)
	c.checkOutput("cistern status; getent hosts gateway-1; ls /var/lib/cistern", "gateway-1", "cistern.sock")

	t.Log("a newer version, and a file with an error that was edited on the card")
	next := variant(t, deb, "1.1.0", unchanged)
	c.card(next)
	putFiles(t, c.drive(), map[string]string{"cistern/site/gateway.toml": "[machine]\r\naddress = '10.7.0.99'\r\n"})
	c.boot(true)
	checkContains(t, "the log", c.awaitSetup(), []string{"gateway.toml:2:1: machine.address", "FAILED"})
	c.checkOutput(awaitReady+"; dpkg -s cistern; dpkg --audit", "Version: 1.0.0")
	c.publish(1)

	t.Log("another address, without cloud-init")
	c.run("touch /etc/cloud/cloud-init.disabled")
	c.ip = "10.7.0.21"
	putFiles(t, d.site, staticAddress(c.ip))
	c.card(next)
	c.boot(true)
	c.awaitReady()
	c.publish(2)

	for _, step := range []struct{ flag, want string }{{"", "1.1.0"}, {"--downgrade", "1.0.0"}} {
		c.card(deb, step.flag)
		c.boot(true)
		c.awaitReady()
		c.checkOutput("dpkg -s cistern", "Version: "+step.want)
	}
	c.checkRecords(3)
}

// The first boot is killed at five points in the setup script. The card has no Imager customization.
func TestInterruptedSetup(t *testing.T) {
	d := newWorkstation(t)
	d.serveDHCP()
	c := newContainer(d, 1)
	putFiles(t, c.drive(), stockFiles)
	c.card(debFile(t, older, "amd64"))
	for _, file := range []string{"etc/cistern/site.key", "var/lib/cistern/site.json", "boot/firmware/cistern/installed", "usr/bin/cistern.dpkg-new", "usr/bin/cistern"} {
		c.boot(true)
		c.run(fmt.Sprintf("until [ -e /%s ] || [ ! -e /boot/firmware/cistern ]; do :; done; systemctl kill -s STOP cistern-card || true", file))
	}
	c.boot(true)
	c.awaitReady()
	c.checkOutput("dpkg --audit; dpkg -s cistern; cistern status", "Status: install ok installed", "gateway-1")
}

// serveDHCP gives the containers their addresses, but no router and no name server.
func (w *workstation) serveDHCP() {
	c := w.command("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--no-ping", "--dhcp-leasefile=leases",
		"--dhcp-range=10.7.0.100,10.7.0.199", "--dhcp-option=option:router")
	must(w.t, c.Start())
	w.t.Cleanup(func() { _ = c.Wait() }) // the end of the test's context kills it
}

// printed returns the command that starts with prefix in the output of ./cross/card.
func printed(t *testing.T, out, prefix string) string {
	t.Helper()
	match := regexp.MustCompile(`(?m)^    (` + regexp.QuoteMeta(prefix) + `.*)`).FindStringSubmatch(out)
	if match == nil {
		t.Fatalf("no command starts with %q:\n%s", prefix, out)
	}
	return match[1]
}

// until returns a script that repeats a command until it succeeds.
func until(command string) string { return "until " + command + "; do " + backoff + "; done" }

const waitsForSite = "cistern status 2>&1 | tr -s '\n ' ' ' | grep -q 'only joins a site'"

// The site's only card is flashed again. It waits for the site, until the operator says that it is gone.
func TestOnlyCardFlashedAgain(t *testing.T) {
	deb := debFile(t, older, "amd64")
	d := newWorkstation(t)
	d.serveDHCP()
	newContainer(d, 1).card(deb)
	c := newContainer(d, 2)
	c.card(deb, "--name=from-imager")
	c.boot(true)
	c.run(until(waitsForSite))
	c.awaitCloudInit()
	c.kill()
	c.card(deb, "--first")
	c.boot(true)
	c.awaitReady()
}

// Cards with default settings, all with the same host name from Imager, form one site. A laptop finds them by
// mDNS, and runs the printed commands.
func TestCardsFormOneSite(t *testing.T) {
	deb := debFile(t, older, "amd64")
	d := newWorkstation(t)
	d.serveDHCP()
	cards := 0
	newCard := func(flags ...string) (*container, string) {
		cards++
		c := newContainer(d, cards)
		putFiles(t, c.drive(), imagerCard("pi", nobodysKey))
		return c, c.card(deb, flags...)
	}
	const siteID = `cistern status --json | sed -n '/^  "site": {/,$ s/^    "id": //p' | head -1`

	t.Log("the second card boots before the first")
	first, firstOut := newCard()
	second, secondOut := newCard()
	laptop := newLaptopContainer(d)
	second.boot(true)
	second.run(until(waitsForSite))
	second.awaitCloudInit()
	second.kill()

	t.Log("one card works by itself")
	first.boot(true)
	first.awaitReady()
	first.awaitCloudInit()
	site := first.checkOutput(siteID, `"`)
	laptop.run(until("getent hosts pi.local"))
	laptop.run(printed(t, firstOut, "mosquitto_pub"))
	curl := func(user string) string {
		return fmt.Sprintf("curl -s --cacert %s/ca.pem -u %s:%s ", d.site, user, d.run("tr -d '\\n' <plant-7/"+user+".password"))
	}
	webUI := printed(t, firstOut, "https://")
	history := "'" + webUI + "/api/v1/topics/messages?topic=sensor-1/temp'"
	pause := `-w '%{http_code}' -d '{"partition":-1,"on":true}' ` + webUI + "/api/v1/drain/pause"
	laptop.checkOutput(curl("admin")+history, "21.5")
	laptop.checkOutput("curl -sk -w '%{http_code}' "+webUI+"/metrics", "401")

	t.Log("the password of a sensor without TLS can publish, but gives no access to the site")
	laptop.run("mosquitto_pub -h pi.local -u sensor-1 -P " + d.run("tr -d '\\n' <plant-7/sensor-1.password") + " -q 1 -t sensor-1/temp -m 22")
	laptop.runFailing(curl("sensor-1") + history + " | grep 21.5")
	laptop.checkOutput(curl("sensor-1")+pause, "403")
	laptop.checkOutput(curl("admin")+pause, "200")
	d.run("cistern drain resume --gateway pi.local")

	t.Log("two more cards join it")
	third, thirdOut := newCard()
	second.boot(true)
	third.boot(true)
	for c, out := range map[*container]string{second: secondOut, third: thirdOut} {
		c.awaitReady()
		c.awaitCloudInit()
		c.checkOutput(until("cistern partitions | grep '^mqtt/0 .* 3 of 3'")+"; "+siteID, site)
		laptop.run(printed(t, out, "mosquitto_pub"))
	}
	laptop.checkOutput(curl("admin")+printed(t, thirdOut, "https://"), "<title>Cistern</title>")

	t.Log("the first gateway loses its data while the others are off")
	second.kill()
	third.kill()
	first.run("systemctl stop cistern; rm -r /var/lib/cistern; systemctl --no-block start cistern; " + until(waitsForSite))
	first.kill()

	t.Log("its replacement boots before the others")
	replacement, replacementOut := newCard("--name=pi")
	replacement.boot(true)
	replacement.run(until(waitsForSite))
	second.boot(true)
	third.boot(true)
	replacement.awaitReady()
	replacement.checkOutput(until("cistern partitions | grep '^mqtt/0 .* 3 of 3'")+"; "+siteID, site)
	laptop.run("systemctl restart avahi-daemon; " + until("getent hosts pi.local")) // it remembers the previous address
	laptop.run(printed(t, replacementOut, "mosquitto_pub"))
	replacement.checkOutput("cistern tail sensor-1/temp --from beginning --follow=false | wc -l", "5\n")
}
