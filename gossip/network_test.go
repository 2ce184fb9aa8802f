package gossip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"cistern/gossip/base/retry"
)

// memoryNetwork connects gateways within one process. Data arrives immediately, or not at all if a gateway is
// disconnected.
type memoryNetwork struct {
	mu       sync.Mutex
	sockets  map[netip.AddrPort]*memorySocket
	cut      map[netip.AddrPort]bool
	lastPort uint16 // the last port assigned for port 0

	noUDP     netip.AddrPort // the gateway whose packets are dropped
	roundTrip time.Duration  // latency of packets and dials
}

// change calls f to modify the network.
func (n *memoryNetwork) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func newMemoryNetwork() *memoryNetwork {
	return &memoryNetwork{sockets: map[netip.AddrPort]*memorySocket{}, cut: map[netip.AddrPort]bool{}, lastPort: 10000}
}

// setCut disconnects or reconnects the gateway at addr.
func (n *memoryNetwork) setCut(addr string, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[netip.MustParseAddrPort(addr)] = cut
}

// find returns the listener at an address, or nil, and whether both gateways are connected.
func (n *memoryNetwork) find(from, to netip.AddrPort) (s *memorySocket, connected bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sockets[to], !n.cut[from] && !n.cut[to]
}

// memoryHost is the network interface of one gateway.
type memoryHost struct {
	*memoryNetwork
	addr netip.AddrPort // the address of its listener
}

func (h *memoryHost) listen(addr netip.AddrPort) (net.Listener, packetConn, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if addr.Port() == 0 {
		h.lastPort++
		addr = netip.AddrPortFrom(addr.Addr(), h.lastPort)
	}
	if h.sockets[addr] != nil {
		return nil, nil, syscall.EADDRINUSE
	}
	h.addr = addr
	s := &memorySocket{host: h, conns: make(chan net.Conn), packets: make(chan memoryPacket, 1000), closed: make(chan struct{})}
	h.sockets[addr] = s
	return s, s, nil
}

func (h *memoryHost) dial(ctx context.Context, addr string) (net.Conn, error) {
	at, err := netip.ParseAddrPort(addr)
	if err = errors.Join(err, ctx.Err()); err != nil {
		return nil, err
	}
	to, connected := h.find(h.addr, at)
	if !connected {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	var roundTrip time.Duration
	h.change(func() { roundTrip = h.roundTrip })
	if err := retry.Sleep(ctx, roundTrip); err != nil {
		return nil, err
	}
	if to == nil {
		return nil, syscall.ECONNREFUSED
	}
	here, there := net.Pipe()
	select {
	case to.conns <- memoryConn{there, h.addr}:
		return memoryConn{here, at}, nil
	case <-to.closed:
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// memoryConn is one end of a connection.
type memoryConn struct {
	net.Conn
	peer netip.AddrPort
}

func (c memoryConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.peer) }

// memorySocket is an open port for connections and packets.
type memorySocket struct {
	host    *memoryHost
	conns   chan net.Conn
	packets chan memoryPacket
	once    sync.Once
	closed  chan struct{}
}

type memoryPacket struct {
	data []byte
	from netip.AddrPort
}

func (s *memorySocket) Addr() net.Addr { return net.TCPAddrFromAddrPort(s.host.addr) }

func (s *memorySocket) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *memorySocket) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	select {
	case p := <-s.packets:
		return copy(b, p.data), p.from, nil
	case <-s.closed:
		return 0, netip.AddrPort{}, net.ErrClosed
	}
}

func (s *memorySocket) WriteToUDPAddrPort(b []byte, addr netip.AddrPort) (int, error) {
	select {
	case <-s.closed:
		return 0, net.ErrClosed
	default:
	}
	to, connected := s.host.find(s.host.addr, addr)
	packet := memoryPacket{append([]byte(nil), b...), s.host.addr}
	deliver := func() {
		select {
		case to.packets <- packet:
		default: // lost
		}
	}
	s.host.change(func() {
		switch n := s.host; {
		case to == nil || !connected || n.noUDP == addr || n.noUDP == n.addr:
		case n.roundTrip > 0:
			time.AfterFunc(n.roundTrip/2, deliver)
		default:
			deliver()
		}
	})
	return len(b), nil
}

func (s *memorySocket) Close() error {
	s.once.Do(func() {
		s.host.mu.Lock()
		delete(s.host.sockets, s.host.addr)
		s.host.mu.Unlock()
		close(s.closed)
	})
	return nil
}
