//go:build verify

package deb

import (
	"strings"
	"testing"

	"cistern/cross/internal/vm"
)

// Paths and commands in the guest.
const (
	etc         = "/etc/cistern"
	dpkgInstall = "dpkg --force-unsafe-io -i /root/"
	status      = "cistern status --wide --config /etc/cistern/cistern.toml"
	mainPID     = "systemctl show -P MainPID cistern"
)

// Installs, upgrades, removes and purges the package on arm64 Debian with systemd. Acknowledged records must
// survive until the purge.
func TestPackageInDebian(t *testing.T) {
	t.Parallel()
	g := &startDebian(t, map[string]string{"older.deb": debFile(t, older, "arm64"), "newer.deb": debFile(t, newer, "arm64")}).guest
	steps := []struct {
		name string
		run  func(*guest)
	}{
		{"install", install},
		{"permissions", checkPermissions},
		{"unit", checkUnit},
		{"configure", configure},
		{"upgrade", upgrade},
		{"watchdog", checkWatchdog},
		{"gpio", checkGPIO},
		{"address", checkVirtualIP},
		{"remove", remove},
		{"install again", installAgain},
		{"purge", purge},
	}
	for _, s := range steps {
		ok := t.Run(s.name, func(t *testing.T) {
			g.t = t
			s.run(g)
		})
		g.t = t
		if !ok {
			t.Fatalf("skipping the other steps, because they need this one\n%s", g.vm.Tail())
		}
	}
	_, _ = g.try("systemctl poweroff") // the shell may exit before it sends the exit status
	end, err := g.vm.AwaitStop(within(t, maxStep))
	must(t, err)
	if end != vm.PowerOff {
		t.Errorf("the machine stopped: got %s, want %s", end, vm.PowerOff)
	}
}

// beforeUpgrade and afterUpgrade are the numbers of records that are published before and after the upgrade.
const beforeUpgrade, afterUpgrade = 20, 20

var password string // of the user press-7

// install installs the older version. The service must start immediately.
func install(g *guest) {
	g.run(dpkgInstall + "older.deb")
	g.checkOutput("systemctl is-active cistern; systemctl is-enabled cistern", "active\nenabled")
	g.checkOutput("cistern version", "cistern "+older)
	g.checkOutput(status, "backlog  none")
	g.checkOutput("stat -c '%U:%G %a %n' /etc/cistern /etc/cistern/cistern.toml /var/lib/cistern /var/lib/cistern/cistern.sock",
		"root:cistern 750 /etc/cistern\n", "cistern:cistern 750 /var/lib/cistern\n", "cistern:cistern 600 /var/lib/cistern/cistern.sock\n")
}

// checkPermissions checks that the service runs as its own user, with only CAP_NET_ADMIN, and with a filter for
// system calls.
func checkPermissions(g *guest) {
	g.checkOutput("pid=$("+mainPID+"); stat -c %U /proc/$pid; grep -E '^(Cap|NoNewPrivs|Seccomp:)' /proc/$pid/status",
		"cistern\n", "CapPrm:\t0000000000001000", "CapEff:\t0000000000001000", "CapBnd:\t0000000000001000", "NoNewPrivs:\t1", "Seccomp:\t2")
	g.checkOutput("pid=$("+mainPID+"); grep -E ' (/|/etc|/usr) ' /proc/$pid/mountinfo", " ro,")
	g.runFailing("test -e /proc/$(" + mainPID + ")/root/dev/vda")
}

// checkUnit checks the service's unit with systemd's tools.
func checkUnit(g *guest) {
	if out := g.run("systemd-analyze verify --man=no /lib/systemd/system/cistern*"); out != "" {
		g.t.Errorf("systemd-analyze verify: %s", out)
	}
	out := g.checkOutput("systemd-analyze security --no-pager cistern.service | tail -1", "Overall exposure level for cistern.service: ")
	if _, level, _ := strings.Cut(out, ": "); level >= "2.4" {
		g.t.Errorf("got exposure level %s, want less than 2.4", out)
	}
}

// configure adds a listener and a user. Root creates the files, and the service must be able to read them.
func configure(g *guest) {
	password = strings.TrimSpace(g.run("cistern user add press-7 --generate --file " + etc + "/users 2>/dev/null"))
	g.run("cistern site init --key-file " + etc + "/site.key")
	g.checkOutput("stat -c '%U:%G %a' "+etc+"/users "+etc+"/site.key", "root:cistern 640\nroot:cistern 640\n")
	g.run("cat >>" + etc + `/cistern.toml <<'END'
[[mqtt.listener]]
address = ":1883"
[mqtt]
password_file = "users"
END
cistern check ` + etc + `/cistern.toml
systemctl restart cistern`)
	g.publish(password, 0, beforeUpgrade)
	g.checkRecords(beforeUpgrade)
	g.checkOutput(status, "backlog  20 records")
	g.run(`systemctl reload cistern
until journalctl -u cistern | grep -q "SIGHUP: the live options"; do sleep 1; done`)
	g.checkOutput("systemctl is-active cistern", "active")
}

// upgrade installs the newer version. Records and config must be preserved.
func upgrade(g *guest) {
	before := g.run(mainPID + "; sha256sum " + etc + "/*")
	g.run(dpkgInstall + "newer.deb")
	g.checkOutput("dpkg-query -W cistern; cistern version; systemctl is-active cistern", "cistern\t"+newer, "cistern "+newer, "\nactive")
	if after := g.run("sha256sum " + etc + "/*"); !strings.HasSuffix(before, after) {
		g.t.Errorf("the configuration has changed from\n%sto\n%s", before, after)
	}
	if pid := g.run(mainPID); strings.HasPrefix(before, pid) {
		g.t.Errorf("the old agent still runs: %s", pid)
	}
	g.checkOutput(status+" --json", `"version": "`+newer)
	g.checkRecords(beforeUpgrade)
	g.publish(password, beforeUpgrade, beforeUpgrade+afterUpgrade)
	g.checkRecords(beforeUpgrade + afterUpgrade)
}

// checkWatchdog stops the agent's process. systemd must replace it, and the new agent must have all records.
func checkWatchdog(g *guest) {
	g.run(`mkdir -p /run/systemd/system/cistern.service.d
printf '[Service]\nWatchdogSec=12\nTimeoutAbortSec=3\n' >/run/systemd/system/cistern.service.d/test.conf
systemctl daemon-reload
systemctl restart cistern`)
	// A healthy agent must outlive the timeout.
	g.run("pid=$(" + mainPID + "); sleep 16; test $pid = $(" + mainPID + ")")
	g.run(`pid=$(` + mainPID + `)
kill -STOP $pid
while [ $(` + mainPID + `) = $pid ] || ! systemctl is-active --quiet cistern; do sleep 0.5; done`)
	g.run("test $(systemctl show -P NRestarts cistern) = 1")
	g.checkOutput("journalctl -u cistern -t systemd -n 50 --no-pager -o cat", "Watchdog timeout")
	g.checkRecords(beforeUpgrade + afterUpgrade)
	g.run("rm -r /run/systemd/system/cistern.service.d; systemctl daemon-reload")
}

// checkGPIO checks that the service can open a GPIO chip with gpio.conf, and not without it.
func checkGPIO(g *guest) {
	const openGPIO = `mkdir -p /run/systemd/system/cistern.service.d
printf '[Service]\nExecStartPre=/bin/bash -c "exec 3<>/dev/gpiochip0"\nRestart=no\n' >/run/systemd/system/cistern.service.d/test.conf
printf 'g gpio - -\n' >/run/gpio.conf && systemd-sysusers /run/gpio.conf
chgrp gpio /dev/gpiochip0 && chmod 0660 /dev/gpiochip0
systemctl daemon-reload
`
	g.runFailing(openGPIO + "systemctl restart cistern")
	g.run(`mkdir -p /etc/systemd/system/cistern.service.d
cp /usr/share/doc/cistern/examples/gpio.conf /etc/systemd/system/cistern.service.d/
systemctl daemon-reload && systemctl restart cistern`)
	g.run("test -c /proc/$(" + mainPID + ")/root/dev/gpiochip0")
	g.checkRecords(beforeUpgrade + afterUpgrade)
	g.run("rm -r /run/systemd/system/cistern.service.d /etc/systemd/system/cistern.service.d; systemctl daemon-reload")
}

// checkVirtualIP checks that a one-node site can hold its virtual IP inside the unit's sandbox. The networks
// are the emulator's.
func checkVirtualIP(g *guest) {
	g.run("cp -p " + etc + "/cistern.toml /root/")
	for _, prefix := range []string{"10.0.2.100/24", "fec0::100/64"} {
		address, _, _ := strings.Cut(prefix, "/")
		g.checkOutput("cat >"+etc+`/cistern.toml <<'END'
gateway.data = "/var/lib/cistern/site"
mqtt.listener = [{address = ":1883", anonymous = true}]
site = {key_file = "site.key", bootstrap_expect = 1, virtual_ip = "`+prefix+`"}
END
systemctl restart cistern
for i in $(seq 60); do (: </dev/tcp/`+address+`/1883) 2>/dev/null && echo connected && break; sleep 1; done
`+status+" || true", "connected", address+", held by ")
	}
	g.run("systemctl stop cistern; rm -r /var/lib/cistern/site; cp -p /root/cistern.toml " + etc + "; systemctl start cistern")
}

// remove removes the package. Records, config and secrets must be preserved.
func remove(g *guest) {
	g.checkOutput("dpkg -r cistern", "the backlog on this gateway: 40 records", "its records stay in /var/lib/cistern")
	g.runFailing("pidof cistern")
	g.runFailing("test -e /usr/bin/cistern")
	g.checkOutput("ls "+etc, "cistern.toml", "site.key", "users")
	g.checkOutput("cat /var/lib/misc/cistern.undrained", "40 records")
}

// installAgain installs the newer version again. It must have all records.
func installAgain(g *guest) {
	g.run(dpkgInstall + "newer.deb")
	g.checkOutput("systemctl is-active cistern", "active")
	g.checkRecords(beforeUpgrade + afterUpgrade)
	g.publish(password, beforeUpgrade+afterUpgrade, beforeUpgrade+afterUpgrade+1)
	g.checkRecords(beforeUpgrade + afterUpgrade + 1)
}

// purge purges the package. Nothing must be left but the user.
func purge(g *guest) {
	g.checkOutput("dpkg -P cistern", "deleting the backlog: 41 records", "deleting /var/lib/cistern: ", "deleting /etc/cistern: ", "site.key")
	g.run("test ! -e " + etc + " && test ! -e /var/lib/cistern && test ! -e /var/lib/misc/cistern.undrained && test ! -e /lib/systemd/system/cistern.service")
	if out := g.run("find /etc/systemd /var/lib/systemd /usr -xdev -name '*cistern*'; systemctl --failed --plain --no-legend"); out != "" {
		g.t.Errorf("left behind: %s", out)
	}
}
