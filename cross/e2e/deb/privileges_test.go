//go:build verify

package deb

import (
	"path/filepath"
	"strings"
	"testing"
)

// asService runs the rest of the command line as the service user, outside the sandbox.
const asService = "setpriv --reuid=cistern --regid=cistern --clear-groups "

// The service's user attacks root's commands, under systemd.
func TestServiceCannotEscalateToRoot(t *testing.T) {
	t.Parallel()
	root := mosquittoRoot(t)
	tool(t, "systemctl", "--root", root, "disable", "mosquitto")
	deb := debFile(t, newer, "amd64")
	tool(t, "cp", deb, filepath.Join(root, "root/cistern.deb"))
	p := plant{&container{guest: guest{t: t, shell: filepath.Join(root, shellPath)}, workstation: newWorkstation(t), root: root, ip: "10.7.0.11"}}
	t.Cleanup(p.kill)
	p.boot(false)
	p.run(awaitBoot + ";" + dpkgInstall + "cistern.deb; echo TOP-SECRET >/etc/victim; chmod 600 /etc/victim")
	for _, step := range []func(plant){checkNothingWritable, attackCommands, runByHand} {
		if step(p); t.Failed() {
			t.Fatal(p.run("journalctl -n 40 -u cistern"))
		}
	}
}

// checkNothingWritable checks that the service user cannot modify its config, and that root's file is intact.
func checkNothingWritable(p plant) {
	p.t.Helper()
	got := p.run("cd /;" + asService + "find /etc/cistern -writable -o -user cistern; stat -c '%U:%G %a' /etc/victim; cat /etc/victim")
	if want := "root:root 600\nTOP-SECRET\n"; got != want {
		p.t.Errorf("got\n%swant\n%s", got, want)
	}
}

// attackCommands runs root's commands on a data directory in which each entry in turn is a symlink to one of
// root's files.
func attackCommands(p plant) {
	const commands = `for c in status check dump 'dump /var/lib/cistern' bundle 'site remove --yes'; do cistern $c || true; done`
	p.run("mosquitto_pub -h 127.0.0.1 -q 1 -t a -m kept; systemctl stop cistern; cp -a /var/lib/cistern /root/data")
	p.checkOutput("cd /root;"+commands+"; tar xzOf cistern-*.tar.gz --wildcards '*/journal.txt'; for f in /var/lib/cistern/segments/*.seg; do cistern dump $f --records || true; done", "no damage", "Started cistern.service", "kept")
	out := p.run(`mkdir /root/work; cd /root/work
for name in $(cd /root/data; find . -mindepth 1) name site-config/site.toml; do
	rm -rf /var/lib/cistern *; cp -a /root/data /var/lib/cistern
	` + asService + `sh -c "cd /var/lib/cistern; rm -rf $name; mkdir -p $(dirname $name); ln -s /etc/victim $name"
	` + commands + `
	ls; for f in *.tar.gz; do tar xzOf $f; done | grep TOP-SECRET || true
	find /var/lib/cistern -user root -printf 'left by root: %p\n'
done
rm -rf /var/lib/cistern; cp -a /root/data /var/lib/cistern`)
	if strings.Contains(out, "TOP-SECRET") || strings.Contains(out, "left by root") {
		p.t.Errorf("root has followed a link, or left a file:\n%s", out)
	}
	p.checkFailure(asService+"ln -s /run/systemd/private /var/lib/cistern/cistern.sock; cistern status", "the socket is not the gateway's")
	p.checkFailure("cd /var/lib/cistern; rm cistern.sock;"+asService+"touch cistern.toml; cistern check", "root does not trust it")
	p.run("rm /var/lib/cistern/cistern.toml")
	checkNothingWritable(p)
}

// runByHand starts the gateway as root. It must drop to the service user permanently.
func runByHand(p plant) {
	p.checkOutput(`cd /; cistern run --config /etc/cistern/cistern.toml 2>/root/log & pid=$!
until cistern status >/dev/null 2>&1; do kill -0 $pid; sleep 0.1; done
id=$(id -u cistern); cat /proc/$pid/task/*/status | grep -E '^(Uid|CapPrm)' | sort -u | sed s/$id/id/g
`+asService+`ls /proc/$pid/root/ || true; kill $pid; wait $pid; echo "root has $(find /var/lib/cistern -user root | wc -l) files"; systemctl start cistern`,
		"CapPrm:\t0000000000001400\nUid:\tid\tid\tid\tid\nls: ", "Permission denied", "root has 0 files")
}
