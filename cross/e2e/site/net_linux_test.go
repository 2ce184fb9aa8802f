package site

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// prefix starts the name of every namespace. It is followed by the process ID and a number.
const prefix = "cistern"

// networks is the number of networks that this process has created.
var networks atomic.Int32

// Network is a bridge with hosts. It can drop the frames between any two hosts.
type Network struct {
	name       string
	bridge     *namespace
	hosts      []*Host
	namespaces []*namespace // all of them, for Close

	mu   sync.Mutex
	cuts map[[2]*Host]struct{} // from, to
}

// Host is a namespace that is connected to the bridge.
type Host struct {
	*namespace
	IP     string
	net    *Network
	number int    // from 1
	port   string // interface on the bridge side; the host side is eth0
}

// checkRequirements returns an error if a Network cannot be created on this machine.
func checkRequirements() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("network namespaces need root; this is user %d", os.Geteuid())
	}
	for program, debian := range map[string]string{"ip": "iproute2", "nft": "nftables"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("needs %s (Debian package %s): %w", program, debian, err)
		}
	}
	return nil
}

// NewNetwork creates a network without hosts.
func NewNetwork() (*Network, error) {
	removeStale()
	n := &Network{name: fmt.Sprintf("%s%d-%d", prefix, os.Getpid(), networks.Add(1)), cuts: map[[2]*Host]struct{}{}}
	var err error
	if n.bridge, err = n.namespace("bridge"); err != nil {
		return nil, err
	}
	err = run("", "ip", "-n", n.bridge.name, "link", "add", "br0", "type", "bridge", "mcast_snooping", "0")
	if err == nil {
		err = run("", "ip", "-n", n.bridge.name, "link", "set", "br0", "up")
	}
	if err == nil {
		err = n.nft("table bridge site {\n counter cut {}\n chain forward { type filter hook forward priority 0; policy accept; }\n}")
	}
	if err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

func (n *Network) namespace(role string) (*namespace, error) {
	ns, err := newNamespace(n.name + "-" + role)
	if err == nil {
		n.namespaces = append(n.namespaces, ns)
	}
	return ns, err
}

// removeStale removes the namespaces of tests that were killed.
func removeStale() {
	paths, _ := filepath.Glob(filepath.Join(namespaces, prefix+"*-*"))
	for _, path := range paths {
		name := filepath.Base(path)
		number, _, _ := strings.Cut(strings.TrimPrefix(name, prefix), "-")
		if pid, err := strconv.Atoi(number); err == nil && syscall.Kill(pid, 0) == syscall.ESRCH {
			(&namespace{name}).remove()
		}
	}
}

// AddHost adds a host with the next number.
func (n *Network) AddHost(name string) (*Host, error) {
	h, err := n.addHost(name, len(n.hosts)+1)
	if err == nil {
		n.hosts = append(n.hosts, h)
	}
	return h, err
}

// uplinkNumber is higher than the numbers of other hosts.
const uplinkNumber = 200

// AddUplinkHost adds the host of the uplink. It does not change the numbers of other hosts.
func (n *Network) AddUplinkHost(name string) (*Host, error) { return n.addHost(name, uplinkNumber) }

func (n *Network) addHost(name string, number int) (*Host, error) {
	ns, err := n.namespace(name)
	if err != nil {
		return nil, err
	}
	h := &Host{namespace: ns, IP: address(number), net: n, number: number, port: fmt.Sprintf("port%d", number)}
	for _, args := range [][]string{
		{"-n", n.bridge.name, "link", "add", h.port, "type", "veth", "peer", "name", "eth0", "netns", ns.name},
		{"-n", n.bridge.name, "link", "set", h.port, "master", "br0", "up"},
		{"-n", ns.name, "address", "add", h.IP + "/24", "dev", "eth0"},
		{"-n", ns.name, "link", "set", "eth0", "up"},
	} {
		if err := run("", "ip", args...); err != nil {
			return nil, err
		}
	}
	return h, nil
}

// address returns the IP address of host n. Numbers begin with 1.
func address(n int) string { return fmt.Sprintf("10.77.0.%d", n) }

// Close removes all namespaces.
func (n *Network) Close() {
	for _, ns := range n.namespaces {
		ns.remove()
	}
}

// Cut drops all frames between two hosts.
func (n *Network) Cut(a, b *Host) error { return n.change([2]*Host{a, b}, [2]*Host{b, a}) }

// CutOneWay drops all frames from one host to another.
func (n *Network) CutOneWay(from, to *Host) error { return n.change([2]*Host{from, to}) }

// CutOff drops all frames between a host and several others.
func (n *Network) CutOff(a *Host, others ...*Host) error {
	for _, b := range others {
		if err := n.Cut(a, b); err != nil {
			return err
		}
	}
	return nil
}

// CutLargeFrames drops the frames of more than 1,000 bytes from one host to another, until the cuts change.
func (n *Network) CutLargeFrames(from, to *Host) error {
	return n.nft(fmt.Sprintf("add rule bridge site forward iifname %q oifname %q meta length > 1000 counter name cut drop\n", from.port, to.port))
}

// EndCuts removes all cuts. Unplugged hosts stay unplugged.
func (n *Network) EndCuts() error {
	n.mu.Lock()
	clear(n.cuts)
	n.mu.Unlock()
	return n.change()
}

// change adds cuts and replaces all rules of the bridge.
func (n *Network) change(cuts ...[2]*Host) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range cuts {
		n.cuts[c] = struct{}{}
	}
	var rules strings.Builder
	rules.WriteString("flush chain bridge site forward\n")
	for c := range n.cuts {
		fmt.Fprintf(&rules, "add rule bridge site forward iifname %q oifname %q counter name cut drop\n", c[0].port, c[1].port)
	}
	return n.nft(rules.String())
}

func (n *Network) nft(script string) error {
	return run(script, "ip", "netns", "exec", n.bridge.name, "nft", "-f", "-")
}

// Dropped returns the number of frames that were dropped by cuts.
func (n *Network) Dropped() (frames int64, err error) {
	text, err := output("", "ip", "netns", "exec", n.bridge.name, "nft", "-j", "list", "counters")
	if err != nil {
		return 0, err
	}
	var found struct {
		Nftables []struct {
			Counter struct {
				Packets int64 `json:"packets"`
			} `json:"counter"`
		} `json:"nftables"`
	}
	if err := json.Unmarshal([]byte(text), &found); err != nil {
		return 0, fmt.Errorf("nft list counters: %w", err)
	}
	for _, c := range found.Nftables {
		frames += c.Counter.Packets
	}
	return frames, nil
}

// Unplug takes the host's network interface down, as if its cable was pulled out.
func (h *Host) Unplug() error {
	return run("", "ip", "-n", h.net.bridge.name, "link", "set", h.port, "down")
}

// Plug undoes Unplug.
func (h *Host) Plug() error {
	return run("", "ip", "-n", h.net.bridge.name, "link", "set", h.port, "up")
}

// Sent returns the number of frames that the host has sent.
func (h *Host) Sent() (int64, error) {
	text, err := output("", "ip", "-n", h.net.bridge.name, "-s", "-j", "link", "show", h.port)
	if err != nil {
		return 0, err
	}
	var found []struct {
		Stats struct {
			RX struct {
				Packets int64 `json:"packets"`
			} `json:"rx"`
		} `json:"stats64"`
	}
	if err := json.Unmarshal([]byte(text), &found); err != nil || len(found) != 1 {
		return 0, fmt.Errorf("ip link show %s: %d links, %w", h.port, len(found), err)
	}
	return found[0].Stats.RX.Packets, nil
}
