//go:build verify

package deb

import (
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
)

// The playbook upgrades three gateways while devices publish. It rolls back each kind of broken package, and does
// not touch a site that can't spare a gateway.
func TestPlaybook(t *testing.T) {
	t.Parallel()
	s := startManagedSite(t, 3)
	first, last := s.gateways[0], s.gateways[2]

	t.Log("the previous package is missing")
	s.runFailing(s.playbook(newer), "Could not find or access")
	s.checkInstallations(0, 0, 0)
	s.putPackage(older, debFile(t, older, "amd64"))

	t.Log("a gateway is stopped")
	last.run("systemctl stop cistern")
	s.runFailing(s.playbook(newer), "RETRYING: ["+first.ip+"]: Check that all gateways are up")
	s.checkInstallations(0, 0, 0)
	last.run("systemctl start cistern")

	t.Log("a gateway is unreachable for Ansible")
	first.run("systemctl stop ssh")
	s.runFailing(s.playbook(newer), "UNREACHABLE")
	s.checkInstallations(0, 0, 0)
	first.run("systemctl start ssh")
	s.awaitInService(older)

	good := debFile(t, newer, "amd64")
	for _, broken := range []struct{ fault, script, want string }{
		{"can't be installed", "echo exit 7 >DEBIAN/postinst", "exit status 7"},
		{"does not start", exitsImmediately, "no such luck"},
		{"does not rejoin", withEnvironment("SITE_KEY=other.key"), "Wait until the gateway is healthy (1 retries left)"},
		{"does not reach the upstream", withEnvironment("BROKER=127.0.0.1:1"), "127.0.0.1:1"},
	} {
		t.Log("the new version", broken.fault)
		s.putPackage(newer, variant(t, good, newer, broken.script))
		s.runFailing(s.playbook(newer)+" -e health_timeout=20", broken.want, "Stop after the rollback")
		s.checkInstallations(2, 0, 0)
		s.awaitInService(older)
	}

	t.Log("a good package, which also changes the default config")
	s.putPackage(newer, variant(t, good, newer, "echo '# new' >>etc/cistern/cistern.toml"))
	s.run(s.playbook(newer))
	s.checkInstallations(1, 1, 1)
	s.awaitInService(newer)

	t.Log("a second run")
	if out := s.run(s.playbook(newer)); strings.Count(out, "changed=0") != len(s.gateways) {
		t.Errorf("the second run has changed something:\n%s", out)
	}
	s.checkInstallations(0, 0, 0)

	t.Log("back to the previous version, while the uplink is down")
	s.upstream.uplink.Cut()
	s.awaitAll("the outage", func(d *api.Document) bool { return d.Uplink.State == "down" })
	s.run(s.playbook(older))
	s.checkInstallations(1, 1, 1)
	s.upstream.connect()
	s.awaitInService(older)
	s.checkExactlyOnce()
}

func TestPlaybookStandalone(t *testing.T) {
	t.Parallel()
	s := startManagedSite(t, 1)
	s.putPackage(older, debFile(t, older, "amd64"))
	s.run(s.playbook(newer))
	s.checkInstallations(1)
	s.awaitInService(newer)
	s.checkExactlyOnce()
}

func TestPlaybookTwoNodes(t *testing.T) {
	t.Parallel()
	s := startManagedSite(t, 2)
	s.putPackage(older, debFile(t, older, "amd64"))
	s.run(s.playbook(newer))
	s.checkInstallations(1, 1)
	s.awaitInService(newer)
	s.checkExactlyOnce()
}

// withEnvironment returns a script for variant that sets one of the variables in managedConfig or managedSiteConfig.
func withEnvironment(assignment string) string {
	return "sed -i '/^ExecStart=/a Environment=" + assignment + "' lib/systemd/system/cistern.service"
}

const (
	managedPackages = "systemd-sysv,dbus,sudo,iproute2,openssh-server,python3"
	brokerAddress   = workstationAddress + ":9092"
	managedConfig   = `mqtt.listener = [{address = ":1883", anonymous = true}]
uplink.kafka.brokers = "${BROKER:-` + brokerAddress + `}"
`
	managedSiteConfig = `site = {key_file = "${SITE_KEY:-site.key}", bootstrap_expect = %d, join = ["10.7.0.11:7610"]}
stream = [{name = "mqtt"}, {name = "single", replicas = 1}] # one gateway can't be evacuated completely
`

	// dpkgHook adds a line with the gateway's status to /root/installations whenever dpkg is about to install a package.
	dpkgHook = "pre-invoke={ cistern status --json | tr -d '\\n'; echo; } >>/root/installations\n"
)

// managedSite is a site in Debian 12 containers, which the workstation reaches with SSH. Each gateway has devices
// that publish all the time.
type managedSite struct {
	*workstation
	gateways []*container
	upstream *upstream
	ledger   *rig.Ledger
	fleet    *rig.Fleet
	devices  []*rig.Device
}

// startManagedSite starts gateways with the older version. A single one is standalone. The workstation has the
// playbook and the newer package.
func startManagedSite(t *testing.T, gateways int) *managedSite {
	s := &managedSite{workstation: newWorkstation(t), ledger: rig.NewLedger()}
	tool(t, "cp", "../../../docs/example/upgrade.yaml", filepath.Dir(s.site))
	s.putPackage(newer, debFile(t, newer, "amd64"))
	s.run("ssh-keygen -q -t ed25519 -N '' -f ssh-key; mkdir plant-7; cistern site init --key-file plant-7/site.key; cistern site init --key-file plant-7/other.key")

	listener := s.listen(brokerAddress)
	s.upstream = &upstream{Upstream: rig.NewUpstream(programs.Upstream, t.TempDir(), brokerAddress), uplink: rig.NewUplinkOn(listener)}
	t.Cleanup(s.upstream.uplink.Close)
	must(t, s.upstream.Start())
	t.Cleanup(s.upstream.Kill)
	s.upstream.connect()

	config := managedConfig
	if gateways > 1 {
		config += fmt.Sprintf(managedSiteConfig, gateways)
	}
	for n := range gateways {
		s.gateways = append(s.gateways, s.startGateway(n+1, config))
	}
	s.fleet = rig.StartFleet(t.Context(), "", s.ledger, 2*gateways, 200*time.Millisecond, waitForBoot, s.addDevice)
	s.awaitInService(older)
	return s
}

func (s *managedSite) startGateway(n int, config string) *container {
	t, name := s.t, fmt.Sprint("gateway-", n)
	root := bookwormRoot(t, managedPackages)
	tool(t, "chmod", "755", root) // for the user that Ansible logs in as
	tool(t, "cp", debFile(t, older, "amd64"), s.site+"/site.key", s.site+"/other.key", root+"/root/")
	putFiles(t, root, map[string]string{
		"etc/hostname":                   name,
		"etc/hosts":                      "127.0.0.1 localhost " + name + "\n",
		"etc/sudoers.d/anna":             "anna ALL=(ALL) NOPASSWD: ALL\n",
		"home/anna/.ssh/authorized_keys": s.run("cat ssh-key.pub"),
		"root/cistern.toml":              config,
	})
	c := &container{guest: guest{t: t, shell: filepath.Join(root, shellPath)}, workstation: s.workstation, root: root, ip: fmt.Sprint("10.7.0.1", n)}
	t.Cleanup(func() {
		c.kill()
		if t.Failed() {
			out, _ := exec.Command("journalctl", "-n", "60", "-u", "cistern", "-D", root+"/var/log/journal").CombinedOutput()
			t.Logf("%s:\n%s", name, out)
		}
	})
	c.boot(true)
	c.run(awaitBoot + "; ip address add " + c.ip + "/24 dev host0; ip link set host0 up")
	c.run("useradd anna; chown -R anna /home/anna; touch /root/installations")
	c.run(dpkgInstall + "*.deb; install -g cistern -m 640 /root/*.key /root/cistern.toml /etc/cistern/; systemctl stop cistern; systemctl start --no-block cistern")
	putFiles(t, root, map[string]string{"etc/dpkg/dpkg.cfg.d/test": dpkgHook})
	return c
}

// addDevice assigns a device to the next gateway. It stays there, so even its unacknowledged messages must be in order.
func (s *managedSite) addDevice(d *rig.Device) {
	gateway := s.gateways[len(s.devices)%len(s.gateways)]
	d.Brokers = []string{gateway.ip + ":1883"}
	d.Dial = func(address string) (c net.Conn, err error) {
		err = s.inNetwork(func() error {
			c, err = net.Dial("tcp", address)
			return err
		})
		return c, err
	}
	s.devices = append(s.devices, d)
}

// putPackage puts a package where the playbook looks for that version.
func (s *managedSite) putPackage(version, deb string) {
	s.run(fmt.Sprintf("cp %s cistern_%s_amd64.deb", deb, version))
}

// playbook returns the command that runs the playbook for all gateways.
func (s *managedSite) playbook(version string) string {
	inventory := ""
	for _, g := range s.gateways {
		inventory += g.ip + ","
	}
	const environment = "LC_ALL=C.UTF-8 ANSIBLE_HOME=$PWD/ansible ANSIBLE_PIPELINING=1 " +
		"ANSIBLE_SSH_ARGS='-F none -i ssh-key -o StrictHostKeyChecking=no -o UserKnownHostsFile=known-hosts'"
	return fmt.Sprintf("%s ansible-playbook -i %s -u anna upgrade.yaml -e version=%s -e min_uptime=3", environment, inventory, version)
}

// checkInstallations checks how many packages each gateway has installed since the last call, and that the site
// could spare the gateway before the first of them.
func (s *managedSite) checkInstallations(want ...int) {
	s.t.Helper()
	var got []int
	for _, g := range s.gateways {
		lines := g.run("cat /root/installations; : >/root/installations")
		got = append(got, strings.Count(lines, "\n"))
		if lines == "" {
			continue
		}
		var d api.Document
		must(s.t, json.NewDecoder(strings.NewReader(lines)).Decode(&d))
		if !isInSync(&d) {
			s.t.Errorf("%s was upgraded while a replica was out of sync: %s", g.ip, lines)
		}
		var wantEvacuated []string
		if len(s.gateways) >= 3 {
			wantEvacuated = []string{d.Gateway.Name}
		}
		if diff := cmp.Diff(wantEvacuated, evacuated(&d)); diff != "" {
			s.t.Errorf("evacuated when %s was upgraded (-want +got):\n%s", g.ip, diff)
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		s.t.Fatalf("installations on each gateway (-want +got):\n%s", diff)
	}
}

func isInSync(d *api.Document) bool {
	for _, p := range d.Partitions() {
		if p.UnderReplicated {
			return false
		}
	}
	return true
}

func evacuated(d *api.Document) []string {
	return d.Site.Names(func(m *api.Member) bool { return m.Evacuated })
}

// awaitAll waits until the status of each gateway meets a condition.
func (s *managedSite) awaitAll(what string, condition func(*api.Document) bool) {
	s.t.Helper()
	ctx := within(s.t, maxStep)
	for _, g := range s.gateways {
		for {
			var d api.Document
			out, _ := g.try(status + " --json")
			if json.Unmarshal([]byte(out), &d) == nil && condition(&d) {
				break
			}
			if retry.Sleep(ctx, 500*time.Millisecond) != nil {
				s.t.Fatalf("%s: timed out waiting for %s:\n%s", g.ip, what, out)
			}
		}
	}
}

// awaitInService waits until all gateways work normally with a version, and each device gets a new acknowledgment.
func (s *managedSite) awaitInService(version string) {
	s.t.Helper()
	for _, device := range s.devices {
		before := device.Acks()
		s.awaitAll("an acknowledgment for "+device.ClientID, func(*api.Document) bool { return device.Acks() > before })
	}
	s.awaitAll("the uplink", func(d *api.Document) bool { return d.Uplink.State == "up" })
	s.awaitAll("the replicas", isInSync)
	s.awaitAll("the end of the evacuation", func(d *api.Document) bool { return len(evacuated(d)) == 0 })
	s.awaitAll("version "+version, func(d *api.Document) bool { return strings.HasPrefix(d.Gateway.Version, version) })
	for _, g := range s.gateways {
		g.checkOutput("dpkg -s cistern", "Status: install ok installed", "Version: "+version)
	}
}

// checkExactlyOnce stops the devices, and checks that the upstream has each acknowledged message once, and in order.
func (s *managedSite) checkExactlyOnce() {
	s.t.Helper()
	must(s.t, s.fleet.Stop())
	s.awaitAll("an empty backlog", func(d *api.Document) bool { return d.BacklogTotal().Records == 0 })
	if result := s.upstream.compare(s.t, s.ledger); !result.OK() {
		s.t.Errorf("the upstream's records differ from the devices' messages: %s", result.Example)
	}
}
