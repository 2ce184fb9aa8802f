//go:build verify

package deb

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

const mosquittoPackages = "systemd-sysv,dbus,sudo,iproute2,procps,openssl,mosquitto,mosquitto-clients"

// mosquittoRoot returns a directory containing Debian 12 with Mosquitto and the test shell.
func mosquittoRoot(t *testing.T) string {
	return bookwormRoot(t, mosquittoPackages)
}

// plantFiles are the files of a typical plant's Mosquitto. No user may read all topics.
var plantFiles = map[string]string{
	"etc/mosquitto/conf.d/plant.conf": `allow_anonymous false
password_file /etc/mosquitto/passwd
acl_file /etc/mosquitto/acl
autosave_interval 300
listener 1883
listener 443
certfile /etc/mosquitto/certs/gw.pem
keyfile /etc/mosquitto/certs/gw.key
connection weather
address 10.0.0.20:1883
topic weather/# in 0
remote_username plant7
remote_password s3cret
`,
	"etc/hosts":         "127.0.0.1 localhost\n",
	"etc/mosquitto/acl": "user panel\ntopic read plant/#\nuser press\ntopic write plant/#\n",
	// Debian's Mosquitto opens its ports as the user mosquitto.
	units + "/mosquitto.service.d/port.conf": "[Service]\nUser=mosquitto\nAmbientCapabilities=CAP_NET_BIND_SERVICE\nRuntimeDirectory=mosquitto\nExecStartPre=\n",
}

// Commands in the guest.
const (
	pressPublishes = "mosquitto_pub -u press -P secret -r "
	panelReads     = "mosquitto_sub -u panel -P secret -v -W 60 "
	takeOver       = "cistern import-mosquitto --install"
	portUser       = "ss -lntpH 'sport = 1883'"
	awaitBoot      = "systemctl is-system-running --wait || true"
	unitStates     = "for u in cistern mosquitto; do echo $u $(systemctl is-active $u) $(systemctl is-enabled $u); done"
)

// plant is a container with Debian 12 and its Mosquitto.
type plant struct{ *container }

func (p plant) reboot() {
	p.run("systemctl stop mosquitto") // it saves its database
	p.boot(false)
	p.run(awaitBoot)
}

// checkFailure checks that a script fails with these texts. Line breaks in its output count as spaces.
func (p plant) checkFailure(script string, want ...string) string {
	p.t.Helper()
	out := strings.Join(strings.Fields(p.runFailing(script)), " ")
	checkContains(p.t, script, out, want)
	return out
}

// The package is installed alongside a plant's Mosquitto, replaces it, and then hands back to it.
func TestReplaceMosquitto(t *testing.T) {
	t.Parallel()
	root := mosquittoRoot(t)
	putFiles(t, root, plantFiles)
	deb := debFile(t, newer, "amd64")
	tool(t, "cp", deb, filepath.Join(root, "root/cistern.deb"))
	p := plant{&container{guest: guest{t: t, shell: filepath.Join(root, shellPath)}, workstation: newWorkstation(t), root: root, ip: "10.7.0.11"}}
	t.Cleanup(p.kill)
	p.boot(false)
	p.run(awaitBoot + `; cd /etc/mosquitto; touch passwd; mosquitto_passwd -b passwd panel secret; mosquitto_passwd -b passwd press secret
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout certs/gw.key -out certs/gw.pem -subj /CN=localhost
chown root:mosquitto passwd certs/gw.key; chmod 640 passwd certs/gw.key
systemctl reset-failed; systemctl restart mosquitto
for n in $(seq 1100); do ` + pressPublishes + `-t plant/$n -m old; done`)
	for _, step := range []func(plant){installBeside, failTakeover, takeOverPlant, checkAsServiceUser, removeAfterTakeover, undoTakeover, leavePortAtBoot, failSiteInit} {
		if step(p); t.Failed() {
			t.Fatal(p.run("journalctl -n 40 -u cistern -u mosquitto"))
		}
	}
}

// installBeside installs the package. Mosquitto keeps its port, even if the gateway could have bound it
// first.
func installBeside(p plant) {
	p.checkOutput(dpkgInstall+"cistern.deb", "sudo "+takeOver)
	p.checkOutput("systemctl show -p ActiveState -p NRestarts cistern", "ActiveState=failed", "NRestarts=0")
	p.checkFailure("cistern status", "mosquitto (process", "sudo "+takeOver)
	p.checkFailure("cd /; setpriv --reuid=nobody cistern status", "sudo "+takeOver, "`sudo cistern status`")
	p.run("systemctl stop mosquitto")
	p.runFailing("systemctl start cistern")
	p.reboot()
	p.checkOutput(portUser+";"+unitStates, `"mosquitto"`, "cistern failed enabled")
}

// failTakeover makes the gateway fail to start. Everything must be restored, even without persistence.
func failTakeover(p plant) {
	const files = "find /etc/cistern /etc/mosquitto /etc/systemd/system -type f | sort | xargs md5sum"
	p.run(`mkdir -p /run/systemd/system/cistern.service.d; printf '[Service]\nExecStartPre=/bin/false\n' >/run/systemd/system/cistern.service.d/fail.conf
cp /etc/mosquitto/mosquitto.conf /root/; sed -i /^persistence/d /etc/mosquitto/mosquitto.conf; systemctl daemon-reload; systemctl restart mosquitto
` + pressPublishes + "-q 1 -t plant/memory -m only")
	before := p.run(files)
	p.checkFailure(takeOver, "the gateway has not started", "all changes were rolled back")
	p.checkOutput(files+";"+unitStates, before, "mosquitto active enabled")
	p.checkOutput(panelReads+"-t plant/memory -C 1", "plant/memory only")
	p.run("rm -r /run/systemd/system/cistern.service.d; cp /root/mosquitto.conf /etc/mosquitto/; systemctl daemon-reload; systemctl restart mosquitto")
}

func takeOverPlant(p plant) {
	p.run(pressPublishes + "-q 1 -t plant/last -m old")
	if out := p.checkOutput(takeOver, "1,101 retained messages", "not needed"); !strings.HasPrefix(out, "Left for you") {
		p.t.Errorf("the steps are not first:\n%s", out)
	}
	p.checkOutput(unitStates+"; cat /etc/cistern/bridge-password; cistern check", "cistern active enabled", "mosquitto inactive disabled", "s3cret", "is fine")
	p.checkOutput(panelReads+"-t 'plant/#' -C 1101 | grep -c ' old$'; cistern status --wide", "1101\n", "backlog  none")
	p.runFailing("mosquitto_pub -u press -P wrong -t plant/1 -m x")
	p.run(pressPublishes + "-q 1 -h localhost -p 443 --cafile /etc/mosquitto/certs/gw.pem -t plant/1 -m new")
	p.checkOutput(takeOver, "Nothing was changed")
	p.reboot()
	p.checkOutput(portUser+";"+panelReads+"-t plant/1 -t plant/last -C 2", `"cistern"`, "plant/1 new", "plant/last old")
}

// checkAsServiceUser introduces mistakes that affect the service user but not root. The printed command
// must fix each one.
func checkAsServiceUser(p plant) {
	p.run("cp -p /etc/cistern/cistern.toml /root/")
	for _, c := range []struct{ mistake, problem string }{
		{"chown root: /etc/cistern/users", "the user cistern may not read it"},
		{"sed -i 's|^data = .*|data = \"/srv/records\"|' /etc/cistern/cistern.toml", "read-only in the sandbox"},
		{"rm /etc/systemd/system/cistern.service.d/low-ports.conf; systemctl daemon-reload", "may not open such a low port"},
	} {
		p.runFailing(c.mistake + "; systemctl restart cistern")
		p.checkFailure("cistern status", c.problem)
		hint := strings.Split(p.checkFailure("cistern check", c.problem), "`")[1]
		p.run(hint + "; cistern check; systemctl restart cistern")
	}
	p.checkOutput(`cp -p /root/cistern.toml /etc/cistern/; cd /etc/cistern; chown root:cistern users gw.key bridge-password; chmod 640 users gw.key bridge-password
cd /; systemctl restart cistern; cistern check | grep -c 'read it' || true`, "0\n")
	p.runFailing("echo wrong >>/etc/cistern/cistern.toml; systemctl restart cistern")
	p.checkOutput("systemctl show -p ActiveState cistern", "activating") // it keeps trying
	p.checkFailure("cistern status", "cistern.toml:")
	p.run("cp -p /root/cistern.toml /etc/cistern/; systemctl restart cistern")
}

// removeAfterTakeover removes the package. The command it prints must restore Mosquitto without needing the
// binary.
func removeAfterTakeover(p plant) {
	out := p.checkOutput("dpkg -r cistern 2>&1", "to get Mosquitto back: ")
	_, command, _ := strings.Cut(out, "to get Mosquitto back: ")
	command, _, _ = strings.Cut(command, "\n")
	p.checkOutput(command+";"+panelReads+"-t plant/last -C 1; systemctl is-enabled mosquitto", "plant/last old", "enabled")
	p.run("systemctl disable --now mosquitto;" + dpkgInstall + "cistern.deb; systemctl restart cistern")
}

// undoTakeover restores Mosquitto, whose messages are then the newer ones at the next takeover.
func undoTakeover(p plant) {
	p.checkOutput("cistern import-mosquitto --undo | tr -s ' \n' ' '; ls /etc/cistern | tr '\n' /", "Backlog: 1 record.", " cistern.toml/")
	p.checkOutput(portUser+";"+unitStates, `"mosquitto"`, "mosquitto active enabled")
	p.run(pressPublishes + "-q 1 -t plant/1 -m newest;" + pressPublishes + "-q 1 -t plant/2 -n;" + takeOver)
	p.checkOutput(panelReads+"-t plant/2 -t plant/1 -C 1", "plant/1 newest") // the deleted one would come first
	p.run(`printf '[uplink.kafka]\nbrokers = ["127.0.0.1:9"]\n' >>/etc/cistern/cistern.toml`)
	p.checkOutput("cistern import-mosquitto --undo;"+unitStates+"; cistern status --wide", "cistern active", "mosquitto active", "127.0.0.1:9", "no open listener")
}

// leavePortAtBoot gives the port to another process, which is not running yet when the service starts at the
// next boot.
func leavePortAtBoot(p plant) {
	p.run(fmt.Sprintf(`systemctl disable --now mosquitto; : >%s/cistern.toml
systemd-run --unit=other --socket-property=ListenStream=1883 true`, etc))
	p.runFailing("systemctl restart cistern")
	p.reboot()
	p.checkFailure("cistern status", "was taken before this boot", "sudo systemctl restart cistern")
	p.run("systemctl restart cistern")
	p.reboot()
	p.checkOutput(portUser, `"cistern"`)
}

// failSiteInit makes the start fail, both before and after the site is formed. Retained messages must be
// preserved.
func failSiteInit(p plant) {
	const dropIn = "/run/systemd/system/cistern.service.d"
	p.run("ip address replace 10.8.0.1/32 dev lo; mosquitto_pub -q 1 -r -t own -m kept; mkdir -p " + dropIn)
	for _, c := range []struct{ key, result string }{{"ExecStartPre", "its previous files again"}, {"ExecStartPost", "keeps the new files"}} {
		p.run(fmt.Sprintf(`printf '[Service]\n%s=/usr/bin/test ! -e /etc/cistern/site.key\n' >%s/fail.conf; systemctl daemon-reload`, c.key, dropIn))
		p.checkFailure("cistern site init --install", c.result)
	}
	p.run("rm -r " + dropIn + "; systemctl daemon-reload; systemctl restart cistern")
	p.checkOutput("mosquitto_sub -v -W 60 -t own -C 1", "own kept")
}
