package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/mdns"
	"github.com/miekg/dns"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport/sitekey"
)

const (
	mdnsService          = "_cistern._tcp"
	mdnsTimeout          = time.Second // how long to wait for responses to a query
	maxMdnsBytes         = 9000        // maximum size of a response (RFC 6762)
	mdnsFailureThreshold = 2           // consecutive failed queries before Search reports an error; a single response may just be late
	// maxNeighbors and neighborTTL limit the number and age of stored responses.
	maxNeighbors = 64
	neighborTTL  = 10 * time.Minute
)

// neighbors is the set of this site's gateways that were discovered through mDNS.
type neighbors struct {
	mu   sync.Mutex
	seen map[netip.AddrPort]time.Time
}

func (n *neighbors) add(addr netip.AddrPort) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.seen == nil {
		n.seen = map[netip.AddrPort]time.Time{}
	}
	if _, known := n.seen[addr]; known || len(n.seen) < maxNeighbors {
		n.seen[addr] = time.Now()
	}
}

func (n *neighbors) list() []netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.seen, func(_ netip.AddrPort, at time.Time) bool { return time.Since(at) > neighborTTL })
	return slices.SortedFunc(maps.Keys(n.seen), netip.AddrPort.Compare)
}

// discoverLoop announces this gateway over mDNS and queries for the other gateways of its site. It queries
// often while it has no peers, and rarely otherwise.
func (m *Membership) discoverLoop(ctx context.Context) {
	if !m.config.MDNS {
		return
	}
	log := m.config.Logger
	self := m.transport.advertise
	if self.Addr().IsLoopback() {
		log.Info("mDNS is disabled on loopback")
		return
	}
	iface := interfaceFor(self.Addr())
	stop, announceErr := m.announce(iface)
	if announceErr == nil {
		defer stop()
	}
	for failures := 0; ; {
		responded, err := m.discover(ctx, iface)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil && announceErr != nil:
			err = fmt.Errorf("this gateway can't respond on UDP port 5353: %w", announceErr)
		case err == nil && !responded:
			err = errors.New("no response, not even from this gateway itself: a firewall is blocking UDP port 5353")
		}
		failures++
		if err == nil {
			failures = 0
			m.discoveryErr.Store(nil)
		}
		if failures == mdnsFailureThreshold {
			log.Warn("can't discover gateways over mDNS", "error", err)
			m.discoveryErr.Store(&err)
		}
		delay := m.config.Profile.MDNSInterval
		if m.hasNoPeers() {
			delay = m.config.Profile.MaxJoinBackoff
		}
		if failures > 0 && failures < mdnsFailureThreshold {
			delay = m.config.Profile.MinJoinBackoff
		}
		if retry.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// DiscoveryStatus is the state of mDNS discovery.
type DiscoveryStatus struct {
	Enabled bool     // false if Config.MDNS is unset or gossip is on loopback
	Err     error    // why discovery is failing; nil if it works
	Absent  []string // discovered addresses at which no member is present
}

// DiscoveryStatus returns the state of mDNS discovery.
func (m *Membership) DiscoveryStatus() DiscoveryStatus {
	s := DiscoveryStatus{Enabled: m.config.MDNS && !m.transport.advertise.Addr().IsLoopback()}
	if err := m.discoveryErr.Load(); err != nil {
		s.Err = *err
	}
	members := m.roster.list()
	for _, addr := range m.neighbors.list() {
		if !slices.ContainsFunc(members, func(x Member) bool { return x.Addr == addr.String() && x.State.Present() }) {
			s.Absent = append(s.Absent, addr.String())
		}
	}
	return s
}

func (m *Membership) hasNoPeers() bool { return len(m.others()) == 0 }

// mdnsTags returns the TXT tags by which the gateways of a site recognize each other, one per site key. An
// observer on the network can tell which gateways belong to the same site, but does not learn the key.
func (m *Membership) mdnsTags() (tags []string) {
	for _, k := range m.keys.all {
		tags = append(tags, "site="+k.Fingerprint())
	}
	return tags
}

// proofTag returns the TXT tag that authenticates an announced address. Anyone can copy mdnsTags, and could
// otherwise crowd out the site's gateways with addresses of their own.
func proofTag(k sitekey.Key, addr netip.AddrPort) string {
	withoutZone := netip.AddrPortFrom(addr.Addr().WithZone(""), addr.Port()) // as it is in a response
	return "proof=" + k.AddressProof(withoutZone.String())
}

// announce responds to mDNS queries for the service, and for the site's name, until stop is called.
func (m *Membership) announce(iface *net.Interface) (stop func(), err error) {
	self := m.transport.advertise
	txt := m.mdnsTags()
	for _, k := range m.keys.all {
		txt = append(txt, proofTag(k, self))
	}
	if m.config.Site != "" {
		txt = append(txt, "name="+m.config.Site)
	}
	// Another service may already be announcing the real host name, so use a distinct one.
	host := "cistern-" + m.config.Key.Fingerprint()[:8] + "-" + m.config.Name + ".local."
	zone, err := mdns.NewMDNSService(m.config.Name, mdnsService, "local.", host, int(self.Port()),
		[]net.IP{self.Addr().AsSlice()}, txt)
	if err != nil {
		return nil, err
	}
	site := &m.config.SiteHost
	r := &responder{iface: iface, records: func(q dns.Question, asker netip.AddrPort) []dns.RR {
		if site.isAskedFor(q) {
			return addressRecords(q, site.address(asker, self.Addr()))
		}
		return zone.Records(q)
	}}
	return r.start()
}

// discover sends one query and stores the gateways of this site that respond. responded reports whether any
// did, counting this gateway itself. The mdns package's client is not used because it requires a default
// route and merges responses from gateways that have the same name.
func (m *Membership) discover(ctx context.Context, iface *net.Interface) (responded bool, err error) {
	c, err := sendQuery(mdnsService+".local.", dns.TypePTR, m.transport.advertise.Addr().Is4(), iface)
	if err != nil {
		return false, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err := c.SetReadDeadline(time.Now().Add(mdnsTimeout)); err != nil {
		return false, err
	}
	for packet := make([]byte, maxMdnsBytes); ; {
		n, err := c.Read(packet)
		if err != nil { // the deadline has passed, or ctx was canceled
			return responded, nil
		}
		if m.addNeighbor(parseResponse(packet[:n])) {
			responded = true
		}
	}
}

// addNeighbor stores the address in a response if it is proven to be from this site, and reports whether it is. A gateway
// of an earlier version sends no proof, but finds this one with its own queries.
func (m *Membership) addNeighbor(e *mdns.ServiceEntry) bool {
	addr, ok := m.neighbor(e)
	isProven := func(k sitekey.Key) bool { return slices.Contains(e.InfoFields, proofTag(k, addr)) }
	if !ok || !slices.ContainsFunc(m.keys.all, isProven) {
		return false
	}
	m.neighbors.add(addr)
	return true
}

// sendQuery sends a query for a name and returns the socket on which the responses will arrive. If iface
// is nil, the routing table selects the interface.
func sendQuery(name string, recordType uint16, isIPv4 bool, iface *net.Interface) (*net.UDPConn, error) {
	if iface != nil && iface.Flags&net.FlagMulticast == 0 {
		return nil, fmt.Errorf("interface %s does not support multicast", iface.Name)
	}
	query, err := (&dns.Msg{Question: []dns.Question{{Name: name, Qtype: recordType, Qclass: dns.ClassINET}}}).Pack()
	if err != nil {
		return nil, err
	}
	network := "udp6"
	group := mdnsGroup6
	if isIPv4 {
		network = "udp4"
		group = mdnsGroup4
	}
	c, err := net.ListenUDP(network, nil)
	switch {
	case err != nil:
		return nil, err
	case iface != nil && isIPv4:
		err = ipv4.NewPacketConn(c).SetMulticastInterface(iface)
	case iface != nil:
		err = ipv6.NewPacketConn(c).SetMulticastInterface(iface)
	}
	if err == nil {
		_, err = c.WriteToUDPAddrPort(query, group)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("can't send to %s: %w", group, cmp.Or(errors.Unwrap(err), err))
	}
	return c, nil
}

// parseResponse extracts the port, addresses and tags from a response. They are empty if the packet can't be
// parsed.
func parseResponse(packet []byte) *mdns.ServiceEntry {
	var response dns.Msg
	e := new(mdns.ServiceEntry)
	if response.Unpack(packet) != nil {
		return e
	}
	for _, record := range slices.Concat(response.Answer, response.Extra) {
		switch r := record.(type) {
		case *dns.SRV:
			e.Port = int(r.Port)
		case *dns.TXT:
			e.InfoFields = r.Txt
		case *dns.A:
			e.AddrV4 = r.A
		case *dns.AAAA:
			e.AddrV6 = r.AAAA
		}
	}
	return e
}

// neighbor returns the address in a response, or false if the response is from another site.
func (m *Membership) neighbor(e *mdns.ServiceEntry) (netip.AddrPort, bool) {
	if !slices.ContainsFunc(m.mdnsTags(), func(tag string) bool { return slices.Contains(e.InfoFields, tag) }) || e.Port < 1 || e.Port > 65535 {
		return netip.AddrPort{}, false
	}
	for _, b := range []net.IP{e.AddrV4, e.AddrV6} {
		if ip, ok := netip.AddrFromSlice(b); ok && ip.IsValid() {
			return netip.AddrPortFrom(ip.Unmap(), uint16(e.Port)), true
		}
	}
	return netip.AddrPort{}, false
}
