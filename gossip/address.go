package gossip

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// DefaultPort is the gossip port used when an address does not specify one.
const DefaultPort = 7946

// splitAddr splits host, host:port, :port or [v6]:port. If s has no port, it returns the given one.
func splitAddr(s string, port uint16) (host string, _ uint16, err error) {
	if ip, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return ip.String(), port, nil
	}
	if !strings.Contains(s, ":") {
		return s, port, nil
	}
	host, digits, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("address %s: invalid port %q", s, digits)
	}
	return host, uint16(n), nil
}

// bindAddr returns the address to listen on.
func bindAddr(s string) (netip.AddrPort, error) {
	host, port, err := splitAddr(s, DefaultPort)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ip, err := netip.ParseAddr(cmp.Or(host, "0.0.0.0"))
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("address %s: %q is not an IP address", s, host)
	}
	return netip.AddrPortFrom(ip.Unmap(), port), nil
}

// advertised returns the address at which other gateways can reach a listener bound to s. That is s itself,
// or one of this host's addresses if s is 0.0.0.0 or ::.
func advertised(s string) (netip.Addr, error) {
	bind, err := bindAddr(s)
	if err != nil || !bind.Addr().IsUnspecified() {
		return bind.Addr(), err
	}
	c, err := Choose(nil, netip.Addr{})
	return c.Addr, err
}

// IsLocal reports whether addr is assigned to one of this host's interfaces.
func IsLocal(addr netip.Addr) bool {
	addrs, _ := net.InterfaceAddrs()
	return hasAddr(addrs, addr)
}

// hasAddr reports whether addr is among the interface addresses addrs.
func hasAddr(addrs []net.Addr, addr netip.Addr) bool {
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok {
			if ip, ok := netip.AddrFromSlice(n.IP); ok && ip.Unmap() == addr {
				return true
			}
		}
	}
	return false
}
