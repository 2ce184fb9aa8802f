package dialer

import (
	"net"
	"sync"
	"syscall"
	"time"

	"cistern/bridge/netutil/progress"
)

// Sizes of headers, in bytes.
const (
	ipv4Header      = 20
	ipv6Header      = 40
	tcpHeader       = 20
	timestampOption = 12 // RFC 7323, with padding
	synOptions      = 8  // the other options of SYN and SYN-ACK: MSS, window scale, SACK permitted
)

const (
	// closingPackets is the number of packets in each direction that end a connection. It is an estimate, since the kernel
	// sends them after the socket is closed: FIN and ACK take two, RST takes one.
	closingPackets = 1
	// typicalPayload is the payload of a full packet, for estimates.
	typicalPayload = 1208
	// recountAfter is how long the kernel's counts of an idle connection are reused.
	recountAfter = time.Second
)

// Traffic returns the bytes of all IP packets that the Dialer's connections have sent and received so far, which is what a
// carrier bills. Besides the payload these are the headers of IP and TCP, pure ACKs, handshakes, failed attempts to connect,
// keep-alive probes and retransmissions. DNS is not counted. The numbers of packets come from Linux's TCP_INFO; other systems
// get an estimate.
//
// The bytes of a running Write count already, so sent may decrease if that fails.
func (d *Dialer) Traffic() (sent, received int64) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	sum := d.closed
	for c := range d.open {
		u := &c.usage
		if u.isStale || now.Sub(u.countedAt) >= recountAfter {
			u.count(progress.Of(c.Conn))
			u.isStale, u.countedAt = false, now
		}
		sum.add(u.total(c.isIPv6))
	}
	return sum.sent, sum.received
}

// traffic has a number for each direction.
type traffic struct{ sent, received int64 }

func (t *traffic) add(o traffic) {
	t.sent += o.sent
	t.received += o.received
}

// usage has the counts of one connection.
type usage struct {
	payload traffic // bytes written and read
	data    traffic // estimated packets with payload, in case the kernel does not count
	packets traffic // as counted by the kernel

	last      progress.Packets // the kernel's counts at countedAt
	unsent    int64            // bytes that waited in the kernel then
	countedAt time.Time
	isStale   bool // bytes were written or read since countedAt
}

func (u *usage) addWrite(n int) {
	u.payload.sent += int64(n)
	u.data.sent += packetsOf(n)
	u.isStale = true
}

func (u *usage) addRead(n int) {
	u.payload.received += int64(n)
	u.data.received += packetsOf(n)
	u.isStale = true
}

func packetsOf(payload int) int64 { return int64((payload + typicalPayload - 1) / typicalPayload) }

// count takes over the kernel's counts, unless there are none.
func (u *usage) count(s progress.State) {
	p := s.Packets
	if p == (progress.Packets{}) {
		return
	}
	// The differences are correct even if a counter has wrapped around.
	u.packets.add(traffic{int64(p.Sent - u.last.Sent), int64(p.Received - u.last.Received)})
	u.last, u.unsent = p, int64(s.Unsent)
}

// total returns the bytes of the connection's IP packets.
func (u *usage) total(isIPv6 bool) traffic {
	packets, hasTimestamps := u.packets, u.last.HasTimestamps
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

// final returns the total of a connection that is closed in the state last. Its unsent bytes don't count: a connection
// is closed with such bytes when the link is down.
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

// attempts counts the packets of one dial's failed attempts to connect. A net.Dialer tries the addresses of a host one
// after the other, but IPv4 and IPv6 at the same time.
type attempts struct {
	mu      sync.Mutex
	running map[string]attempt // by network: tcp4 or tcp6
	failed  traffic
	isOver  bool
}

type attempt struct {
	address string
	release func() progress.State // nil if the socket is not held
}

// begin notes an attempt. So the previous one on the same network has failed.
func (a *attempts) begin(network, address string, socket syscall.RawConn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isOver { // the other network has won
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

// end returns the bytes of all attempts except the one that has led to nc. nc is nil if all have failed.
func (a *attempts) end(nc net.Conn) traffic {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isOver = true
	for network, last := range a.running {
		bytes := last.end(network)
		if nc == nil || nc.RemoteAddr().String() != last.address {
			a.failed.add(bytes)
		}
	}
	return a.failed
}

// end releases the socket, and returns the bytes of its SYN packets and of the RST that has rejected them.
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
