package gossip

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// IsMDNSName reports whether host has the form NAME.local, which Go's own resolver can't look up. Longer names, such
// as kafka.corp.local, belong to a company's DNS.
func IsMDNSName(host string) bool {
	labels := dns.SplitDomainName(host)
	return len(labels) == 2 && strings.EqualFold(labels[1], "local")
}

// LookupMDNS returns the IPv4 address of a name such as pi-1.local, or false if no host on the local networks responds
// within a few seconds. It sends one-shot queries (RFC 6762, section 5.1), whose responses anyone can forge.
func LookupMDNS(name string) (netip.Addr, bool) {
	const attempts = 3 // WiFi does not retransmit multicast
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	interfaces, _ := net.Interfaces() // without any, nobody responds
	found := make(chan netip.Addr, attempts*len(interfaces))
	for range attempts {
		for _, iface := range interfaces {
			go askForHost(ctx, &iface, dns.Fqdn(name), found)
		}
		select {
		case addr := <-found:
			return addr, true
		case <-time.After(mdnsTimeout):
		}
	}
	return netip.Addr{}, false
}

// askForHost sends one query on iface, and waits for a response until ctx is done.
func askForHost(ctx context.Context, iface *net.Interface, name string, found chan<- netip.Addr) {
	c, err := sendQuery(name, dns.TypeA, true, iface)
	if err != nil {
		return // most hosts have interfaces that are down, or can't multicast
	}
	context.AfterFunc(ctx, func() { c.Close() })
	for packet := make([]byte, maxMdnsBytes); ; {
		n, err := c.Read(packet)
		if err != nil {
			return
		}
		if addr, ok := netip.AddrFromSlice(parseResponse(packet[:n]).AddrV4); ok {
			found <- addr.Unmap()
			return
		}
	}
}
