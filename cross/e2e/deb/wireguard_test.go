//go:build verify

package deb

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"cistern/cross/internal/vm"
)

// The commands of "Reach a card through WireGuard" in docs/guides/many-sites.md set up a hub, and upgrade a gateway
// behind NAT. The gateway is an emulated board, in which NetworkManager and the Raspberry Pi's kernel run the tunnel:
//
//	board (10.0.2.15) → the emulator's NAT → lan (192.168.7.2) → router (masquerade, 10.7.0.2) → hub (10.7.0.1)
//
// These parts are imitated:
//   - The board has plain Debian 13 without cloud-init, so the test creates the user, and starts the card's first setup.
//   - /etc/hosts stands in for DNS.
//   - The hub is a network namespace, where shell functions replace sudo and systemctl. It runs wireguard-go, unless
//     this host's kernel has WireGuard. So does the gateway of a second site, which has no NetworkManager.
func TestWireGuard(t *testing.T) {
	setUpHub, addGateway, useTunnel := readRecipe(t)
	h := newHub(t)
	h.run(setUpHub)

	// The hub knows only the second key, so the tunnel works only if a later card replaces an active profile.
	root := tunnelRoot(t, h.run("cat ssh-key.pub"))
	drive := t.TempDir()
	putFiles(t, drive, imagerCard("gateway-1", nobodysKey))
	addGateway = strings.Replace(addGateway, "/media/anna/bootfs", drive, 1)
	h.build("go run ./cross/card " + drive + " --first --site ~/sites/pump-12")
	for _, to := range []string{"boot/firmware", "root/later"} {
		h.build(addGateway)
		tool(t, "cp", "-rT", drive, filepath.Join(root, to))
	}
	if files := h.run(`git init -q sites; cd sites; git add .; git ls-files; ! git grep --cached -l private-key`); !strings.Contains(files, "gateway-1.toml") {
		t.Errorf("got these files in git, want the gateway's config among them:\n%s", files)
	}

	t.Log("the first boot")
	b := h.bootBehindNAT(root)
	b.run("useradd anna; chown -R anna /home/anna; sh /boot/firmware/cistern/setup")
	b.checkOutput("ip -details address show wg0", "wireguard", "inet 10.99.12.1/32")
	b.run(awaitReady)

	t.Log("a card with a new key")
	b.run("mv /root/later/cistern /boot/firmware/; sync")
	b.cutPower(0)
	b.boot()
	b.run(until("[ ! -e /boot/firmware/cistern ] || systemctl -q is-failed cistern-card") + "; ! cat /boot/firmware/cistern/log.txt")
	h.awaitTunnel()
	checkContains(t, "the hub's peers", h.run("wg show wg0 endpoints"), []string{"\t10.7.0.2:"})
	if routes := b.run("ip -4 route show table all dev wg0 type unicast"); !regexp.MustCompile(`^10\.99\.0\.1 .*\n$`).MatchString(routes) {
		t.Errorf("got these routes through the tunnel, want only the hub's address:\n%s", routes)
	}

	t.Log("the tunnel is up before the wired interface")
	b.checkOutput(`systemctl stop cistern; nmcli device disconnect eth0
journalctl --sync; cursor=$(journalctl -n 1 --show-cursor | sed -n 's/^-- cursor: //p')
systemctl start --no-block cistern
`+until(`journalctl -u cistern --after-cursor "$cursor" | grep -E 'no address that|chose the address'`)+`
ip address show wg0; nmcli device connect eth0`, "no address that others can reach", "inet 10.99.12.1/32")
	b.checkOutput(awaitReady+"; cistern site --wide", "10.0.2.15")
	h.awaitTunnel()

	t.Log("the status and the upgrade")
	out := h.build(strings.NewReplacer("make deb", "make deb VERSION="+newer, "=NEW", "="+newer).Replace(useTunnel))
	checkContains(t, useTunnel, out, []string{"1 gateway", "failed=0"})
	b.checkOutput("dpkg -s cistern; "+status+" --json", "Version: "+newer, `"version": "`+newer)

	t.Log("another site")
	h.checkIsolation(addGateway)
}

// readRecipe returns the guide's three blocks of commands, without their prompts.
func readRecipe(t *testing.T) (setUpHub, addGateway, useTunnel string) {
	guide, err := os.ReadFile(clone + "/docs/guides/many-sites.md")
	must(t, err)
	_, section, _ := strings.Cut(string(guide), "\n## Reach a card through WireGuard\n")
	section, _, _ = strings.Cut(section, "\n## ")
	parts := strings.Split(strings.ReplaceAll(section, "\n$ ", "\n"), "```")
	if len(parts) != 7 {
		t.Fatalf("the guide's section has %d code blocks, want 3", len(parts)/2)
	}
	return parts[1], parts[3], parts[5]
}

// tunnelRoot returns a directory with the board's system. It has no WireGuard tools.
func tunnelRoot(t *testing.T, publicKey string) string {
	root := trixieRoot(t, "arm64", "systemd-sysv,udev,dbus,kmod,network-manager,iproute2,openssh-server,sudo,python3")
	kernel, err := vm.KernelDir(t.Context())
	must(t, err)
	tool(t, "sh", "-ec", `mkdir -p $2/usr/lib/modules; cp -r $1/lib/modules/. $2/usr/lib/modules; chmod 755 $2`, "sh", kernel, root)
	putFiles(t, root, map[string]string{
		"etc/machine-id":                 strings.Repeat("0123456789abcdef", 2) + "\n",
		"etc/hosts":                      "127.0.0.1 localhost\n" + workstationAddress + " hub.example.com\n",
		"etc/sudoers.d/anna":             "anna ALL=(ALL) NOPASSWD: ALL\n",
		"home/anna/.ssh/authorized_keys": publicKey,
	})
	return root
}

// hub is a workstation with a home directory, an /etc/wireguard and sockets for wireguard-go of its own.
type hub struct{ *workstation }

func newHub(t *testing.T) hub {
	h := hub{newWorkstation(t)}
	h.workstation.run(`mkdir -p etc run /run/wireguard; ssh-keygen -q -t ed25519 -N '' -f ssh-key
ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward`) // as on any host with Docker
	t.Cleanup(h.deleteTunnel)
	return h
}

const hubPrelude = `mount --bind etc /etc/wireguard; mount --bind run /run/wireguard
export GOCACHE=$(go env GOCACHE) GOMODCACHE=$(go env GOMODCACHE) GOENV=$(go env GOENV)
export HOME=$PWD LC_ALL=C.UTF-8 ANSIBLE_HOME=$PWD/ansible ANSIBLE_PIPELINING=1 ANSIBLE_TIMEOUT=120
export ANSIBLE_SSH_ARGS="-F none -i $PWD/ssh-key -o StrictHostKeyChecking=no -o UserKnownHostsFile=$PWD/known-hosts"
unset CISTERN_KEY_FILE
sudo() { "$@"; }
systemctl() { # what wg-quick@.service does
	case $* in
	"enable --now wg-quick@wg0") wg-quick up wg0 ;;
	"reload wg-quick@wg0") wg syncconf wg0 <(wg-quick strip wg0) ;;
	*) false ;;
	esac
}
`

func (h hub) run(script string) string {
	h.t.Helper()
	out, err := h.command("unshare", "--mount", "bash", "-ec", hubPrelude+script).CombinedOutput()
	if err != nil {
		h.t.Fatalf("%s\n%v\n%s", script, err, out)
	}
	return string(out)
}

// build runs a script that builds a package in the clone.
func (h hub) build(script string) string {
	h.t.Helper()
	debsMu.Lock()
	defer debsMu.Unlock()
	return h.run("cd " + clone + "\n" + script)
}

// awaitTunnel waits until the hub reaches the gateway's port for commands.
func (h hub) awaitTunnel() {
	h.t.Helper()
	h.run(`timeout 300 bash -c 'until timeout 5 bash -c ": </dev/tcp/10.99.12.1/7611"; do sleep 1; done' || { wg; false; }`)
}

// deleteTunnel also ends wireguard-go, which would keep the namespace alive.
func (w *workstation) deleteTunnel() {
	_ = exec.Command("ip", "-n", w.network, "link", "delete", "wg0").Run() // the test may have failed before it existed
}

// newNeighbor returns another network namespace. Its eth0 has this address, and is connected to the workstation's br0.
func (w *workstation) newNeighbor(name, address string) *workstation {
	n := &workstation{t: w.t, site: w.site, network: w.network + "-" + name}
	tool(w.t, "ip", "netns", "add", n.network)
	w.t.Cleanup(func() { _ = exec.Command("ip", "netns", "delete", n.network).Run() })
	w.run("ip link add " + name + " up master br0 type veth peer name eth0 netns " + n.network)
	n.run("ip link set lo up; ip link set eth0 up; ip address add " + address + "/24 dev eth0")
	return n
}

// bootBehindNAT boots a board in a network to which the hub has no route.
func (h hub) bootBehindNAT(root string) *board {
	router := h.newNeighbor("router", "10.7.0.2")
	router.run(`ip link add br0 up type bridge; ip address add 192.168.7.1/24 dev br0; echo 1 >/proc/sys/net/ipv4/ip_forward
nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oifname eth0 masquerade random'`)
	lan := router.newNeighbor("lan", "192.168.7.2")
	lan.run("ip route add default via 192.168.7.1")

	disk := filepath.Join(h.t.TempDir(), "disk")
	tool(h.t, "mke2fs", "-q", "-t", "ext4", "-d", root, disk, "2G")
	b := newBoard(h.t, disk, "root=/dev/vda systemd.default_timeout_start_sec=600")
	b.network = lan
	b.boot()
	return b
}

// checkIsolation adds the gateway of another site, whose owner has routed all of the tunnel's addresses to the hub.
// Its packets must get neither to the first gateway nor to a port of the hub.
func (h hub) checkIsolation(addGateway string) {
	addPeer, _, _ := strings.Cut(addGateway, "go run")
	h.run("mkdir -p sites/pump-13/gateways\n" + strings.NewReplacer("pump-12", "pump-13", "10.99.12.1", "10.99.13.1").Replace(addPeer) + `
mkdir -p other/etc other/run
cat >other/etc/wg0.conf <<END
[Interface]
PrivateKey = $key
Address = $address/32
[Peer]
PublicKey = $(wg show wg0 public-key)
Endpoint = ` + workstationAddress + `:51820
AllowedIPs = 10.99.0.0/16
END
for hook in prerouting:-300 forward:100 input:100; do
	nft "add table ip test; add chain ip test at-${hook%:*} { type filter hook ${hook%:*} priority ${hook#*:}; }"
	nft "add rule ip test at-${hook%:*} ip saddr $address udp dport 7610 counter"
done`)
	other := hub{h.newNeighbor("other", "10.7.0.3")}
	other.site = filepath.Join(filepath.Dir(h.site), "other", siteDir)
	h.t.Cleanup(other.deleteTunnel)
	other.run("wg-quick up wg0; echo >/dev/udp/10.99.12.1/7610; echo >/dev/udp/10.99.0.1/7610")

	// The response to this connection takes the tunnel after those two packets.
	defer other.listen("10.99.13.1:7611").Close()
	h.run(`timeout 300 bash -c 'until : </dev/tcp/10.99.13.1/7611; do sleep 1; done'`)
	for hook, packets := range map[string]string{"prerouting": "2", "forward": "0", "input": "0"} {
		h.workstation.run("nft list chain ip test at-"+hook, "counter packets "+packets+" ")
	}
}
