package gossip

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/mdns"
	"github.com/miekg/dns"
)

// Host is a name such as plant-7-vip.local, and its address.
type Host struct {
	Name string
	Addr netip.Addr
}

// hostTTL is how long a response with a Host is cached, in seconds (RFC 6762, section 10).
const hostTTL = 120

// hostZone adds a Host to the records of the service.
type hostZone struct {
	mdns.Zone
	host Host
}

// Records implements mdns.Zone.
func (z hostZone) Records(q dns.Question) []dns.RR {
	if !strings.EqualFold(q.Name, z.host.Name+".") {
		return z.Zone.Records(q)
	}
	header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET, Ttl: hostTTL}
	switch addr := z.host.Addr; {
	case q.Qtype == dns.TypeA && addr.Is4():
		return []dns.RR{&dns.A{Hdr: header, A: addr.AsSlice()}}
	case q.Qtype == dns.TypeAAAA && addr.Is6():
		return []dns.RR{&dns.AAAA{Hdr: header, AAAA: addr.AsSlice()}}
	}
	return nil
}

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
