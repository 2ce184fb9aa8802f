package gossip

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/base/retry"
)

// These limits bound the memory that anyone on the network can make this gateway use. Packets and connections
// are authenticated only after they have been read in full.
const (
	maxPacketBytes  = 64 << 10  // per packet; most are under 1400 bytes
	maxConnBytes    = 256 << 10 // read per connection; the state of a maximum-size site is 60 KiB
	maxConns        = 32        // inbound connections
	maxConnsPerHost = 8
	acceptBackoff   = 50 * time.Millisecond
)

// netTransport implements memberlist.NodeAwareTransport for packets (UDP) and connections (TCP). Unlike
// memberlist's own transport, it limits the number of connections, does not allocate 64 KiB for every packet,
// and reports which members it has reached.
type netTransport struct {
	network   network
	udp       packetConn
	tcp       net.Listener
	advertise netip.AddrPort
	paths     *paths
	// reached is called after each TCP connection to a member. ok reports whether the member responded.
	reached func(name string, ok bool)

	packets chan *memberlist.Packet
	streams chan net.Conn
	ctx     context.Context // canceled by Shutdown
	cancel  context.CancelFunc
	loops   sync.WaitGroup

	mu      sync.Mutex
	inbound map[*limitedConn]netip.Addr

	sent, received atomic.Int64 // packets
}

var _ memberlist.NodeAwareTransport = (*netTransport)(nil)

// newTransport binds TCP and UDP to the same port. It reads nothing until start is called.
func newTransport(n network, bind netip.AddrPort) (*netTransport, error) {
	t := &netTransport{network: n, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), inbound: map[*limitedConn]netip.Addr{}}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	var err error
	t.tcp, t.udp, err = n.listen(bind)
	return t, err
}

func (t *netTransport) port() uint16 { return uint16(t.tcp.Addr().(*net.TCPAddr).Port) }

func (t *netTransport) start() {
	t.loops.Go(t.readPackets)
	t.loops.Go(t.acceptStreams)
}

// Shutdown implements memberlist.Transport. It closes all sockets and waits for the goroutines.
func (t *netTransport) Shutdown() error {
	t.cancel()
	err := errors.Join(t.tcp.Close(), t.udp.Close())
	t.mu.Lock()
	open := slices.Collect(maps.Keys(t.inbound))
	t.mu.Unlock()
	for _, s := range open {
		s.Close()
	}
	t.loops.Wait()
	if errors.Is(err, net.ErrClosed) { // already shut down
		return nil
	}
	return err
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (t *netTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertise.Addr().AsSlice(), int(t.advertise.Port()), nil
}

// PacketCh and StreamCh implement memberlist.Transport.
func (t *netTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *netTransport) StreamCh() <-chan net.Conn           { return t.streams }

// WriteTo implements memberlist.Transport.
func (t *netTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return time.Time{}, fmt.Errorf("gossip: %w", err)
	}
	_, err = t.udp.WriteToUDPAddrPort(b, to)
	t.sent.Add(1)
	return time.Now(), err
}

// WriteToAddress implements memberlist.NodeAwareTransport. It ignores the member's name.
func (t *netTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

func (t *netTransport) readPackets() {
	buf := make([]byte, maxPacketBytes)
	for {
		n, from, err := t.udp.ReadFromUDPAddrPort(buf)
		if t.ctx.Err() != nil {
			return
		}
		if err != nil || n == 0 {
			if err != nil && retry.Sleep(t.ctx, acceptBackoff) != nil {
				return
			}
			continue
		}
		t.received.Add(1)
		p := &memberlist.Packet{Buf: append([]byte(nil), buf[:n]...), Timestamp: time.Now(),
			From: net.UDPAddrFromAddrPort(netip.AddrPortFrom(from.Addr().Unmap(), from.Port()))}
		select {
		case t.packets <- p:
		case <-t.ctx.Done():
			return
		}
	}
}

func (t *netTransport) acceptStreams() {
	for {
		raw, err := t.tcp.Accept()
		if t.ctx.Err() != nil {
			if err == nil {
				raw.Close()
			}
			return
		}
		if err != nil {
			if retry.Sleep(t.ctx, acceptBackoff) != nil {
				return
			}
			continue
		}
		s := t.admit(raw)
		if s == nil {
			continue
		}
		select {
		case t.streams <- s:
		case <-t.ctx.Done():
			s.Close()
			return
		}
	}
}
