package admission

import (
	"net"
	"net/netip"
)

// IsLoopback reports whether a listener at address (host:port) is only reachable from this host. Names other
// than localhost are assumed to be reachable from elsewhere, because their addresses may change.
func IsLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	addr, err := netip.ParseAddr(host)
	return host == "localhost" || (err == nil && addr.Unmap().IsLoopback())
}
