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

// Choice is the address of this machine at which other gateways reach it.
type Choice struct {
	Addr        netip.Addr
	Interface   string
	LeadsToPeer bool     // a peer is in its network, or behind one of its routes
	Others      []string // the addresses that were not chosen, such as "172.17.0.1 (docker0)"
}

func (c Choice) String() string { return fmt.Sprintf("%s (%s)", c.Addr, c.Interface) }

// linkKind is the kind of a network interface. The higher kind is preferred.
type linkKind int

const (
	linkContainers linkKind = iota // the network of this machine's containers: never chosen by its kind
	linkBridge                     // without a port that leads out of the machine
	linkTunnel                     // also a modem
	linkVirtual                    // veth or dummy, by its name; also an interface without a carrier
	linkWireless
	linkCable
)

// candidate is an address of this machine.
type candidate struct {
	prefix netip.Prefix
	name   string // of the interface
	kind   linkKind
}

// Choose returns the address of this machine that other gateways most likely reach: the one in the network of a peer, or
// else that of a cable before WiFi before tunnels and modems. Among equal interfaces the default route decides. peers are
// addresses of other gateways, as in Config.Join; host names are ignored. It returns an error if the machine has no address
// yet, or several equal ones. It never returns floating, which may be zero. It sends no packet.
func Choose(peers []string, floating netip.Addr) (Choice, error) {
	all, err := candidates()
	if err != nil {
		return Choice{}, fmt.Errorf("can't list the addresses of this machine: %w", err)
	}
	all = slices.DeleteFunc(all, func(c candidate) bool { return c.prefix.Addr() == floating })
	var others []netip.Addr
	for _, s := range peers {
		host, _, _ := splitAddr(s, 0)
		if ip, err := netip.ParseAddr(host); err == nil {
			others = append(others, ip)
		}
	}
	return choose(all, others, sourceFor)
}

// choose is Choose. source returns the source address of packets to an address, or the zero value without a route.
func choose(all []candidate, peers []netip.Addr, source func(netip.Addr) netip.Addr) (Choice, error) {
	outside := []netip.Addr{source(netip.MustParseAddr("192.0.2.1")), source(netip.MustParseAddr("2001:db8::1"))} // for documentation
	hasDefaultRoute := func(c candidate) bool { return slices.Contains(outside, c.prefix.Addr()) }
	// The default route leads to every address, also to a peer's former one. So it proves nothing.
	leadsToPeer := func(c candidate) bool {
		return slices.ContainsFunc(peers, func(peer netip.Addr) bool {
			isOwn := slices.ContainsFunc(all, func(own candidate) bool { return own.prefix.Addr() == peer })
			return !isOwn && source(peer) == c.prefix.Addr() && (c.prefix.Contains(peer) || !hasDefaultRoute(c))
		})
	}
	kind := func(c candidate) linkKind {
		if hasDefaultRoute(c) && c.kind != linkTunnel && c.kind != linkWireless {
			return linkCable // the machine's own link, whatever its name is
		}
		return c.kind
	}
	best := slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return kind(c) == linkContainers && !leadsToPeer(c) })
	if len(best) == 0 {
		return Choice{}, errors.New("this machine has no address that others can reach; connect it to the network, or set advertise in [site]")
	}
	prefer := func(isBetter func(candidate) bool) {
		if slices.ContainsFunc(best, isBetter) {
			best = slices.DeleteFunc(best, func(c candidate) bool { return !isBetter(c) })
		}
	}
	prefer(leadsToPeer)
	prefer(func(c candidate) bool { return c.prefix.Addr().Is4() })
	for k := linkCable; k > linkContainers; k-- {
		prefer(func(c candidate) bool { return kind(c) == k })
	}
	prefer(hasDefaultRoute)
	first := best[0] // of one interface, the first address is the primary one
	if slices.ContainsFunc(best, func(c candidate) bool { return c.name != first.name && c.prefix.Masked() != first.prefix.Masked() }) {
		return Choice{}, fmt.Errorf("this machine has several addresses: %s; set advertise in [site] to the right one, or join to the address of another gateway",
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

// candidates returns the addresses that are neither loopback nor link-local, of the interfaces that are up.
func candidates() (all []candidate, err error) {
	interfaces, err := net.Interfaces()
	for _, i := range interfaces {
		addrs, _ := i.Addrs() // the interface may be gone
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() && i.Flags&net.FlagUp != 0 {
				all = append(all, candidate{p, i.Name, kindOf(sysfsNet, &i)})
			}
		}
	}
	return all, err
}

const sysfsNet = "/sys/class/net"

// kindOf returns the kind of an interface, by its name, its flags and sysfs.
func kindOf(sysfs string, i *net.Interface) linkKind {
	begins := func(prefixes string) bool {
		return slices.ContainsFunc(strings.Fields(prefixes), func(p string) bool { return strings.HasPrefix(i.Name, p) })
	}
	_, notBridge := os.Stat(filepath.Join(sysfs, i.Name, "bridge"))
	devices, _ := filepath.Glob(filepath.Join(sysfs, i.Name, "lower_*", "device"))
	switch {
	case len(devices) > 0: // a bridge, bond or VLAN on a network card
		return linkCable
	case begins("docker br- podman cni flannel cali kube- virbr lxcbr lxdbr incusbr balena hassio vboxnet vmnet"):
		return linkContainers
	case notBridge == nil:
		return linkBridge
	case i.Flags&net.FlagPointToPoint != 0 || len(i.HardwareAddr) == 0 || begins("tun tap wg zt tailscale ww ppp usb"):
		return linkTunnel
	case begins("veth dummy") || i.Flags&net.FlagRunning == 0:
		return linkVirtual
	case isWireless(sysfs, i) || begins("wl"):
		return linkWireless
	}
	return linkCable
}

// sourceFor returns the source address of packets to an address, or the zero value without a route. It sends nothing:
// connecting a UDP socket only consults the routing table.
func sourceFor(to netip.Addr) netip.Addr {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9)))
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}
