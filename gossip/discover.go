package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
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
)

const (
	mdnsService  = "_cistern._tcp"
	mdnsWait     = time.Second // for answers to one query
	mdnsBytesMax = 9000        // of an answer (RFC 6762)
	mdnsFailures = 2           // queries in a row that have to fail before Search reports it: one answer may be late
	// neighborsMax and neighborFor limit the number and age of stored answers.
	neighborsMax = 64
	neighborFor  = 10 * time.Minute
)

// neighbors are the gateways of this site that mDNS has found.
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
	if _, known := n.seen[addr]; known || len(n.seen) < neighborsMax {
		n.seen[addr] = time.Now()
	}
}

func (n *neighbors) list() []netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.seen, func(_ netip.AddrPort, at time.Time) bool { return time.Since(at) > neighborFor })
	return slices.SortedFunc(maps.Keys(n.seen), netip.AddrPort.Compare)
}

// keepDiscovering announces this gateway by mDNS and searches for others of its
// site: often while this gateway is alone, rarely otherwise.
func (m *Membership) keepDiscovering(ctx context.Context) {
	if !m.config.MDNS {
		return
	}
	log, self := m.config.Logger, m.transport.advertise
	if self.Addr().IsLoopback() {
		log.Info("no mDNS on loopback")
		return
	}
	iface := interfaceOf(self.Addr())
	stop, announceErr := m.announce(iface)
	if announceErr == nil {
		defer stop()
	}
	for failures := 0; ; {
		isHeard, err := m.discover(ctx, iface)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil && announceErr != nil:
			err = fmt.Errorf("this gateway can't answer on UDP port 5353: %w", announceErr)
		case err == nil && !isHeard:
			err = errors.New("not even this gateway's own answer arrives: a firewall drops UDP port 5353")
		}
		if failures++; err == nil {
			failures = 0
			m.searchErr.Store(nil)
		}
		if failures == mdnsFailures {
			log.Warn("can't search for gateways by mDNS", "error", err)
			m.searchErr.Store(&err)
		}
		pause := m.config.Profile.MDNSInterval
		if m.alone() {
			pause = m.config.Profile.JoinBackoffMax
		}
		if failures > 0 && failures < mdnsFailures {
			pause = m.config.Profile.JoinBackoffMin
		}
		if retry.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// Search is the state of the search by mDNS.
type Search struct {
	IsOn   bool     // false without Config.MDNS, and on loopback
	Err    error    // why it can't search; nil if it can
	Absent []string // addresses that it has found, where no member is present
}

// Search returns the state of the search by mDNS.
func (m *Membership) Search() Search {
	s := Search{IsOn: m.config.MDNS && !m.transport.advertise.Addr().IsLoopback()}
	if err := m.searchErr.Load(); err != nil {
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

func (m *Membership) alone() bool { return len(m.others()) == 0 }

// mdnsTags returns the tags by which gateways of one site recognise each other, one for each site key.
// Others on the network can see which gateways belong to the same site, but not the key.
func (m *Membership) mdnsTags() (tags []string) {
	for _, k := range m.keys.all {
		tags = append(tags, "site="+k.Fingerprint())
	}
	return tags
}

// noLog discards the log of the mdns package, which has a line for each packet that it can't parse.
var noLog = log.New(io.Discard, "", 0)

// announce answers mDNS queries for the service until stop is called.
func (m *Membership) announce(iface *net.Interface) (stop func() error, err error) {
	self, txt := m.transport.advertise, m.mdnsTags()
	if m.config.Site != "" {
		txt = append(txt, "name="+m.config.Site)
	}
	// Another service may announce the machine's host name already, so this is another one.
	host := "cistern-" + m.config.Key.Fingerprint()[:8] + "-" + m.config.Name + ".local."
	zone, err := mdns.NewMDNSService(m.config.Name, mdnsService, "local.", host, int(self.Port()),
		[]net.IP{self.Addr().AsSlice()}, txt)
	if err != nil {
		return nil, err
	}
	server, err := mdns.NewServer(&mdns.Config{Zone: zone, Iface: iface, Logger: noLog})
	if err != nil {
		return nil, err
	}
	return server.Shutdown, nil
}

// discover sends one query, and stores the gateways of this site that answer. isHeard reports whether there is one; this
// gateway answers, too. The client of the mdns package can't do this: it needs a default route, and merges the answers of
// gateways that have the same name.
func (m *Membership) discover(ctx context.Context, iface *net.Interface) (isHeard bool, err error) {
	c, err := sendQuery(m.transport.advertise.Addr().Is4(), iface)
	if err != nil {
		return false, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err := c.SetReadDeadline(time.Now().Add(mdnsWait)); err != nil {
		return false, err
	}
	for packet := make([]byte, mdnsBytesMax); ; {
		n, err := c.Read(packet)
		if err != nil { // the deadline has passed, or ctx has ended
			return isHeard, nil
		}
		if addr, ok := m.neighbor(parseAnswer(packet[:n])); ok {
			isHeard = true
			m.neighbors.add(addr)
		}
	}
}

// sendQuery sends a query for the service, and returns the socket at which the answers arrive. With a nil iface the routing
// table chooses the interface.
func sendQuery(isIPv4 bool, iface *net.Interface) (*net.UDPConn, error) {
	if iface != nil && iface.Flags&net.FlagMulticast == 0 {
		return nil, fmt.Errorf("the interface %s has no multicast", iface.Name)
	}
	query, err := (&dns.Msg{Question: []dns.Question{{Name: mdnsService + ".local.", Qtype: dns.TypePTR, Qclass: dns.ClassINET}}}).Pack()
	if err != nil {
		return nil, err
	}
	network, group := "udp6", "[ff02::fb]:5353"
	if isIPv4 {
		network, group = "udp4", "224.0.0.251:5353"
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
		_, err = c.WriteToUDPAddrPort(query, netip.MustParseAddrPort(group))
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("can't send to %s: %w", group, cmp.Or(errors.Unwrap(err), err))
	}
	return c, nil
}

// parseAnswer returns the port, addresses and tags in an answer. They are empty if it can't be read.
func parseAnswer(packet []byte) *mdns.ServiceEntry {
	var answer dns.Msg
	e := new(mdns.ServiceEntry)
	if answer.Unpack(packet) != nil {
		return e
	}
	for _, record := range slices.Concat(answer.Answer, answer.Extra) {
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

// neighbor returns the address in an answer, and false if the answer is from another site.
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
