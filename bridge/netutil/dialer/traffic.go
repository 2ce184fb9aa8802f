package dialer

import (
	"net"
	"sync"
	"syscall"
	"time"

	"cistern/bridge/netutil/progress"
)

// Header sizes, in bytes.
const (
	ipv4Header      = 20
	ipv6Header      = 40
	tcpHeader       = 20
	timestampOption = 12 // RFC 7323, with padding
	synOptions      = 8  // the other options in SYN and SYN-ACK: MSS, window scale, SACK permitted
)

const (
	// closingPackets is the number of packets in each direction that it takes to close a connection. It is an
	// estimate, because the kernel sends them after the socket is closed: FIN and ACK take two, and RST takes
	// one.
	closingPackets = 1
	// typicalPayload is the payload size of a full packet, used for estimates.
	typicalPayload = 1208
	// recountAfter is how long the kernel's counters for an idle connection are cached.
	recountAfter = time.Second
)

// Traffic returns the total size of the IP packets that the Dialer's connections have sent and received so
// far, which is what a carrier bills for. Besides the payload, this includes IP and TCP headers, pure ACKs,
// handshakes, failed connection attempts, keep-alive probes and retransmissions. DNS is not counted. Packet
// counts come from Linux's TCP_INFO, and are estimated on other systems.
//
// The bytes of a Write in progress are already counted, so sent may decrease if that Write fails.
func (d *Dialer) Traffic() (sent, received int64) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	sum := d.closed
	for c := range d.open {
		u := &c.usage
		if u.stale || now.Sub(u.countedAt) >= recountAfter {
			u.count(progress.Of(c.Conn))
			u.stale = false
			u.countedAt = now
		}
		sum.add(u.total(c.isIPv6))
	}
	return sum.sent, sum.received
}

// traffic holds a count for each direction.
type traffic struct{ sent, received int64 }

func (t *traffic) add(o traffic) {
	t.sent += o.sent
	t.received += o.received
}

// usage holds the counters of one connection.
type usage struct {
	payload traffic // bytes written and read
	data    traffic // estimated number of packets with payload, in case the kernel has no counters
	packets traffic // as counted by the kernel

	last      progress.Packets // the kernel's counters at countedAt
	unsent    int64            // bytes that were queued in the kernel at that time
	countedAt time.Time
	stale     bool // bytes were written or read since countedAt
}

func (u *usage) addWrite(n int) {
	u.payload.sent += int64(n)
	u.data.sent += packetCount(n)
	u.stale = true
}

func (u *usage) addRead(n int) {
	u.payload.received += int64(n)
	u.data.received += packetCount(n)
	u.stale = true
}

func packetCount(payload int) int64 { return int64((payload + typicalPayload - 1) / typicalPayload) }

// count updates u from the kernel's counters, if there are any.
func (u *usage) count(s progress.State) {
	p := s.Packets
	if p == (progress.Packets{}) {
		return
	}
	// The differences are correct even if a counter has wrapped around.
	u.packets.add(traffic{int64(p.Sent - u.last.Sent), int64(p.Received - u.last.Received)})
	u.last = p
	u.unsent = int64(s.Unsent)
}

// total returns the total size of the connection's IP packets.
func (u *usage) total(isIPv6 bool) traffic {
	packets := u.packets
	hasTimestamps := u.last.HasTimestamps
	if packets == (traffic{}) {
		// The handshake, and an ACK for every second packet (RFC 9293, 3.8.6.3).
		packets = traffic{sent: 2 + u.data.sent + u.data.received/2, received: 1 + u.data.received + u.data.sent/2}
		hasTimestamps = true
	}
	header := headerBytes(isIPv6, hasTimestamps)
	return traffic{
		sent:     u.payload.sent - u.unsent + u.last.ResentBytes + packets.sent*header + synOptions,
		received: u.payload.received + packets.received*header + synOptions,
	}
}

// final returns the total for a connection that is being closed in state last. Unsent bytes are not counted,
// because a connection is closed with unsent bytes when the link is down.
func (u *usage) final(last progress.State, isIPv6 bool) traffic {
	u.count(last)
	t := u.total(isIPv6)
	closing := closingPackets * headerBytes(isIPv6, u.last.HasTimestamps)
	t.add(traffic{sent: closing, received: closing})
	return t
}

// headerBytes returns the size of a packet without payload.
func headerBytes(isIPv6, hasTimestamps bool) int64 {
	n := int64(ipv4Header + tcpHeader)
	if isIPv6 {
		n = ipv6Header + tcpHeader
	}
	if hasTimestamps {
		n += timestampOption
	}
	return n
}

// attempts counts the packets of the failed connection attempts within one dial. A net.Dialer tries a host's
// addresses sequentially, but races IPv4 against IPv6.
type attempts struct {
	mu      sync.Mutex
	running map[string]attempt // by network: tcp4 or tcp6
	failed  traffic
	done    bool
}

type attempt struct {
	address string
	release func() progress.State // nil if the socket is not held
}

// begin records a new attempt, which implies that the previous one on the same network has failed.
func (a *attempts) begin(network, address string, socket syscall.RawConn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.done { // the other network has won the race
		return
	}
	if previous, ok := a.running[network]; ok {
		a.failed.add(previous.end(network))
	}
	if a.running == nil {
		a.running = map[string]attempt{}
	}
	a.running[network] = attempt{address, progress.Hold(socket)}
}

// end returns the bytes used by all attempts except the one that produced nc. nc is nil if they all failed.
func (a *attempts) end(nc net.Conn) traffic {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.done = true
	for network, last := range a.running {
		bytes := last.end(network)
		if nc == nil || nc.RemoteAddr().String() != last.address {
			a.failed.add(bytes)
		}
	}
	return a.failed
}

// end releases the socket and returns the size of its SYN packets and of the RST that rejected them.
func (a attempt) end(network string) traffic {
	packets := progress.Packets{Sent: 1}
	if a.release != nil {
		packets = a.release().Packets
	}
	isIPv6 := network == "tcp6"
	return traffic{
		sent:     int64(packets.Sent) * (headerBytes(isIPv6, true) + synOptions),
		received: int64(packets.Received) * headerBytes(isIPv6, false),
	}
}
