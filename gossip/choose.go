package gossip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Choice is the local address at which other gateways can reach this host.
type Choice struct {
	Addr        netip.Addr
	Interface   string
	LeadsToPeer bool     // a peer is on its subnet or reachable through one of its routes
	Others      []string // the addresses that were not chosen, such as "172.17.0.1 (docker0)"
}

func (c Choice) String() string { return fmt.Sprintf("%s (%s)", c.Addr, c.Interface) }

// linkKind classifies a network interface. Higher values are preferred.
type linkKind int

const (
	linkContainers linkKind = iota // a local container network; never chosen on its kind alone
	linkWireGuard                  // may lead only to an operator's host; never chosen on its kind alone either
	linkBridge                     // a bridge with no port that leads off the host
	linkTunnel                     // a tunnel or a modem
	linkVirtual                    // named like a veth or dummy interface, or without a carrier
	linkWireless
	linkWired
)

// candidate is one of this host's addresses.
type candidate struct {
	prefix netip.Prefix
	name   string // interface name
	kind   linkKind
}

// Choose returns the local address that other gateways are most likely to reach. It prefers an address on the
// same network as a peer, then wired interfaces, then WiFi, then tunnels and modems. The default route breaks
// ties. A container network or a WireGuard tunnel counts only if it has the default route or leads to a peer.
// peers are addresses of other gateways as in Config.Join; host names are ignored. Choose never returns
// the site's virtual IP, which may be the zero value, and it sends no packets.
//
// It returns an error if the interfaces can't be listed, if the host has no usable address yet, or if several
// addresses are equally good. There are no sentinel errors.
func Choose(peers []string, vip netip.Addr) (Choice, error) {
	all, err := candidates()
	if err != nil {
		return Choice{}, fmt.Errorf("can't list the addresses of this host: %w", err)
	}
	all = slices.DeleteFunc(all, func(c candidate) bool { return c.prefix.Addr() == vip })
	var others []netip.Addr
	for _, s := range peers {
		host, _, _ := splitAddr(s, 0)
		if ip, err := netip.ParseAddr(host); err == nil {
			others = append(others, ip)
		}
	}
	return choose(all, others, sourceFor)
}

// choose implements Choose. source returns the source address that packets to an address would have, or the
// zero value if there is no route.
func choose(all []candidate, peers []netip.Addr, source func(netip.Addr) netip.Addr) (Choice, error) {
	outside := []netip.Addr{source(netip.MustParseAddr("192.0.2.1")), source(netip.MustParseAddr("2001:db8::1"))} // addresses reserved for documentation
	hasDefaultRoute := func(c candidate) bool { return slices.Contains(outside, c.prefix.Addr()) }
	// The default route matches every address, including a peer's stale one, so it is no evidence of a path
	// to the peer.
	leadsToPeer := func(c candidate) bool {
		return slices.ContainsFunc(peers, func(peer netip.Addr) bool {
			isOwn := slices.ContainsFunc(all, func(own candidate) bool { return own.prefix.Addr() == peer })
			if isOwn || source(peer) != c.prefix.Addr() {
				return false
			}
			return c.prefix.Contains(peer) || !hasDefaultRoute(c)
		})
	}
	kind := func(c candidate) linkKind {
		switch {
		case c.kind == linkWireGuard && (hasDefaultRoute(c) || leadsToPeer(c)):
			return linkTunnel
		case hasDefaultRoute(c) && c.kind != linkTunnel && c.kind != linkWireless:
			return linkWired // the host's primary link, whatever its name
		}
		return c.kind
	}
	// At boot, these have their addresses before DHCP has responded, since they need no network for that.
	best := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return kind(c) <= linkWireGuard && !leadsToPeer(c) })
	if len(best) == 0 {
		return Choice{}, errors.New("this host has no address that others can reach; connect it to the network, or set advertise in [site]")
	}
	prefer := func(isBetter func(candidate) bool) {
		if slices.ContainsFunc(best, isBetter) {
			best = slices.DeleteFunc(best, func(c candidate) bool { return !isBetter(c) })
		}
	}
	prefer(leadsToPeer)
	prefer(func(c candidate) bool { return c.prefix.Addr().Is4() })
	for k := linkWired; k > linkContainers; k-- {
		prefer(func(c candidate) bool { return kind(c) == k })
	}
	prefer(hasDefaultRoute)
	first := best[0] // an interface's first address is its primary one
	if slices.ContainsFunc(best, func(c candidate) bool { return c.name != first.name && c.prefix.Masked() != first.prefix.Masked() }) {
		return Choice{}, fmt.Errorf("this host has several addresses: %s; set advertise in [site] to the right one, or set join to the address of another gateway",
			strings.Join(describe(best), ", "))
	}
	others := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return c == first || c.prefix.Addr().Is4() != first.prefix.Addr().Is4() })
	return Choice{first.prefix.Addr(), first.name, leadsToPeer(first), describe(others)}, nil
}

func describe(all []candidate) (texts []string) {
	for _, c := range all {
		texts = append(texts, Choice{Addr: c.prefix.Addr(), Interface: c.name}.String())
	}
	return texts
}

// candidates returns the addresses of all interfaces that are up, except loopback and link-local addresses.
func candidates() (all []candidate, err error) {
	interfaces, err := net.Interfaces()
	for _, i := range interfaces {
		addrs, _ := i.Addrs() // the interface may have disappeared
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() && i.Flags&net.FlagUp != 0 {
				all = append(all, candidate{p, i.Name, linkKindOf(sysfsNet, &i)})
			}
		}
	}
	return all, err
}

const sysfsNet = "/sys/class/net"

// linkKindOf classifies an interface using its name, its flags and sysfs.
func linkKindOf(sysfs string, i *net.Interface) linkKind {
	hasPrefix := func(prefixes string) bool {
		return slices.ContainsFunc(strings.Fields(prefixes), func(p string) bool { return strings.HasPrefix(i.Name, p) })
	}
	_, notBridge := os.Stat(filepath.Join(sysfs, i.Name, "bridge"))
	devices, _ := filepath.Glob(filepath.Join(sysfs, i.Name, "lower_*", "device"))
	uevent, _ := os.ReadFile(filepath.Join(sysfs, i.Name, "uevent"))
	switch {
	case len(devices) > 0: // a bridge, bond or VLAN on top of a physical NIC
		return linkWired
	case hasPrefix("docker br- podman cni flannel cali kube- virbr lxcbr lxdbr incusbr balena hassio vboxnet vmnet"):
		return linkContainers
	case notBridge == nil:
		return linkBridge
	case hasPrefix("wg") || strings.Contains(string(uevent), "DEVTYPE=wireguard\n"):
		return linkWireGuard
	case i.Flags&net.FlagPointToPoint != 0 || len(i.HardwareAddr) == 0 || hasPrefix("tun tap zt tailscale ww ppp usb"):
		return linkTunnel
	case hasPrefix("veth dummy") || i.Flags&net.FlagRunning == 0:
		return linkVirtual
	case isWireless(sysfs, i) || hasPrefix("wl"):
		return linkWireless
	}
	return linkWired
}

// sourceFor returns the source address that packets to the given address would have, or the zero value if
// there is no route. It sends nothing: connecting a UDP socket only consults the routing table.
func sourceFor(to netip.Addr) netip.Addr {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9)))
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}
