package admission

import (
	"net"
	"net/netip"
)

// IsLoopback reports whether only this machine can reach a listener at address, which is host:port. Except for localhost,
// names count as reachable, since their addresses may change.
func IsLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	addr, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && addr.Unmap().IsLoopback()
}
