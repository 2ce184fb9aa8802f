package gossip

import (
	"net/netip"
	"strings"

	"github.com/miekg/dns"
)

// SiteHost is the mDNS name by which devices find the site. They can use it from the site's first gateway on, and keep
// it when the site gets a virtual IP.
type SiteHost struct {
	Name string     // such as plant-7-vip.local
	VIP  netip.Addr // every gateway answers with it, if it is valid
	// Serves reports whether devices can use this gateway now. Without a VIP, it then answers with its own address.
	// It may be nil, and must not block.
	Serves func() bool
}

// siteHostTTL is how long an answer is cached, in seconds. Nothing revokes the address of a gateway that has failed,
// or that a virtual IP has replaced.
const siteHostTTL = 10

func (h *SiteHost) isAskedFor(q dns.Question) bool {
	return h.Name != "" && strings.EqualFold(q.Name, h.Name+".")
}

// address returns the address to which asker should connect, or the zero value. advertised is the gossip address.
func (h *SiteHost) address(asker netip.AddrPort, advertised netip.Addr) netip.Addr {
	if h.VIP.IsValid() {
		return h.VIP
	}
	if h.Serves == nil || !h.Serves() {
		return netip.Addr{}
	}
	// The devices may be in another network than the gateways.
	if local := localAddressFor(asker); local.Is4() && advertised.Is4() {
		return local
	}
	return advertised
}

// addressRecords answers q for a name that has only addr, which may be the zero value. The records lack the cache-flush
// bit, because several gateways may answer with different addresses.
func addressRecords(q dns.Question, addr netip.Addr) []dns.RR {
	if !addr.IsValid() {
		return nil
	}
	header := func(recordType uint16) dns.RR_Header {
		return dns.RR_Header{Name: q.Name, Rrtype: recordType, Class: dns.ClassINET, Ttl: siteHostTTL}
	}
	var record dns.RR = &dns.AAAA{Hdr: header(dns.TypeAAAA), AAAA: addr.AsSlice()}
	if addr.Is4() {
		record = &dns.A{Hdr: header(dns.TypeA), A: addr.AsSlice()}
	}
	if has := record.Header().Rrtype; q.Qtype != has && q.Qtype != dns.TypeANY {
		// Without it, resolvers wait for seconds (RFC 6762, section 6.1).
		record = &dns.NSEC{Hdr: header(dns.TypeNSEC), NextDomain: q.Name, TypeBitMap: []uint16{has}}
	}
	return []dns.RR{record}
}
