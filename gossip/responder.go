package gossip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

const (
	mdnsPort = 5353
	// wantsUnicast is the bit in a question's class that asks for a unicast response (RFC 6762, section 5.4).
	wantsUnicast = 1 << 15
	// oneShotTTL is the longest that a one-shot resolver may cache a record, in seconds (RFC 6762, section 6.7).
	oneShotTTL = 10
	// multicastInterval is the least time between two multicast responses (RFC 6762, section 6).
	multicastInterval = time.Second
)

var (
	mdnsGroup4 = netip.AddrPortFrom(netip.MustParseAddr("224.0.0.251"), mdnsPort)
	mdnsGroup6 = netip.AddrPortFrom(netip.MustParseAddr("ff02::fb"), mdnsPort)
)

// responder answers mDNS queries. The mdns package's server is not used because its responses lack the ID and the
// question, without which the one-shot resolvers of microcontrollers, such as lwIP's, ignore them.
type responder struct {
	iface *net.Interface // nil for the system's default
	// records returns new records that answer a question from asker. An NSEC record says that there are none of its type.
	records func(q dns.Question, asker netip.AddrPort) []dns.RR
}

// start responds until stop is called. It returns an error if it can listen with neither IPv4 nor IPv6.
func (r *responder) start() (stop func(), err error) {
	c4, err4 := net.ListenMulticastUDP("udp4", r.iface, net.UDPAddrFromAddrPort(mdnsGroup4))
	c6, err6 := net.ListenMulticastUDP("udp6", r.iface, net.UDPAddrFromAddrPort(mdnsGroup6))
	if err4 != nil && err6 != nil {
		return nil, err4
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	if err4 == nil {
		_ = ipv4.NewPacketConn(c4).SetMulticastLoopback(true) // only this host's own avahi needs it
		_ = ipv4.NewPacketConn(c4).SetMulticastTTL(255)       // RFC 6762, section 11; few resolvers check it
		wg.Go(func() { r.serve(ctx, c4, mdnsGroup4) })
	}
	if err6 == nil {
		_ = ipv6.NewPacketConn(c6).SetMulticastLoopback(true)
		_ = ipv6.NewPacketConn(c6).SetMulticastHopLimit(255)
		wg.Go(func() { r.serve(ctx, c6, mdnsGroup6) })
	}
	return func() { cancel(); wg.Wait() }, nil
}

// serve responds to the queries on c, and closes it when ctx is done.
func (r *responder) serve(ctx context.Context, c *net.UDPConn, group netip.AddrPort) {
	context.AfterFunc(ctx, func() { c.Close() })
	var lastMulticast time.Time
	for packet := make([]byte, maxMdnsBytes); ; {
		n, asker, err := c.ReadFromUDPAddrPort(packet)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		response, isForAll := r.respond(packet[:n], asker)
		if response == nil {
			continue
		}
		to := asker
		if isForAll && time.Since(lastMulticast) >= multicastInterval && r.isOnLink(asker) {
			to = group
			lastMulticast = time.Now()
		}
		_, _ = c.WriteToUDPAddrPort(response, to) // the asker repeats its query
	}
}

// isOnLink reports whether a multicast response would reach asker. Queries also arrive from other interfaces, if any
// program on this host listens there.
func (r *responder) isOnLink(asker netip.AddrPort) bool {
	iface := interfaceFor(localAddressFor(asker))
	return iface != nil && r.iface != nil && iface.Index == r.iface.Index
}

// respond returns the response to a packet, or nil. isForAll reports whether it should be sent by multicast.
func (r *responder) respond(packet []byte, asker netip.AddrPort) (response []byte, isForAll bool) {
	var query dns.Msg
	if query.Unpack(packet) != nil || query.Response {
		return nil, false
	}
	if query.Opcode != dns.OpcodeQuery || query.Rcode != dns.RcodeSuccess { // RFC 6762, sections 18.3 and 18.11
		return nil, false
	}
	m := &dns.Msg{Compress: true}
	m.Response = true
	m.Authoritative = true
	for _, q := range query.Question {
		if class := q.Qclass &^ wantsUnicast; class != dns.ClassINET && class != dns.ClassANY {
			continue
		}
		records := r.records(q, asker)
		m.Answer = append(m.Answer, records...)
		isForAll = isForAll || (len(records) > 0 && q.Qclass&wantsUnicast == 0)
	}
	if m.Answer = dns.Dedup(m.Answer, nil); len(m.Answer) == 0 {
		return nil, false
	}
	if asker.Port() != mdnsPort {
		makeOneShot(m, &query)
		isForAll = false
	}
	response, _ = m.Pack() // nil if a question can't be repeated
	return response, isForAll
}

// makeOneShot turns m into the response that a DNS server would give (RFC 6762, section 6.7). For a type that the name
// lacks, it has no answer, so a resolver that prefers IPv6 goes on to IPv4 at once.
func makeOneShot(m, query *dns.Msg) {
	m.Id = query.Id
	m.Question = query.Question
	records := m.Answer
	m.Answer = nil
	for _, record := range records {
		if header := record.Header(); header.Rrtype != dns.TypeNSEC {
			header.Ttl = min(header.Ttl, oneShotTTL)
			m.Answer = append(m.Answer, record)
		}
	}
}

// localAddressFor returns the address from which this host would send to peer, or the zero value. It sends nothing.
func localAddressFor(peer netip.AddrPort) netip.Addr {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(peer))
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}
