package fullstack

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"cistern/cross/sim/overlay"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/transport"
)

// This file is the kernels' part of the network. It needs no locks, because the overlay switches goroutines only when one
// blocks or locks a mutex. Writes never block, and all connections have the timeouts of the site port.

const (
	firstRetransmit = 200 * time.Millisecond
	keepAliveAfter  = 5 * time.Second
	smallPacket     = 1000 // bytes
)

var (
	testerIP     = netip.MustParseAddr("10.0.0.100") // of the devices, and of the checks
	upstreamAddr = netip.MustParseAddrPort("10.1.0.1:9092")
)

// network is the state of all sockets.
type network struct {
	bound    map[endpoint]*socket
	open     []*socket
	lastPort uint16
	packets  int // sent between gateways, without those of TCP itself
}

type endpoint struct {
	protocol string
	netip.AddrPort
}

func endpointOf(a net.Addr) endpoint {
	at, _ := netip.ParseAddrPort(a.String()) // zero for a Unix socket, to which nothing connects
	return endpoint{a.Network(), at}
}

// nic is the network interface of a process. It implements part of overlay.Host.
type nic struct {
	site   *site
	ip     netip.Addr
	isDown bool // its process is dead
}

// segment is a TCP segment or a datagram. An empty one is a keep-alive probe.
type segment struct {
	from netip.AddrPort
	data []byte
	end  error // io.EOF for a FIN
	due  time.Time
}

// socket implements overlay.Socket.
type socket struct {
	*nic
	local, remote net.Addr
	peer          *socket
	err           error // set once it is closed or broken
	isGone        bool  // its kernel has forgotten it, and retransmits nothing

	received, sending           []segment
	backlog                     []*socket
	readable, sendable          chan struct{}
	readDeadline, writeDeadline time.Time
}

func (n *nic) newSocket(local, remote net.Addr) *socket {
	n.haltIfDown()
	s := &socket{nic: n, local: local, remote: remote, readable: make(chan struct{}, 1), sendable: make(chan struct{}, 1)}
	n.site.network.open = append(n.site.network.open, s)
	return s
}

func (n *nic) Listen(a net.Addr) (overlay.Socket, error) {
	s := n.newSocket(a, nil)
	if a.Network() == "unix" {
		return s, syscall.Mknod(a.String(), syscall.S_IFSOCK, 0)
	}
	bound := n.site.network.bound
	if other := bound[endpointOf(a)]; other != nil && other.err == nil {
		return nil, syscall.EADDRINUSE
	}
	bound[endpointOf(a)] = s
	return s, nil
}

func (n *nic) Dial(ctx context.Context, a net.Addr) (overlay.Socket, error) {
	s := n.site
	to := endpointOf(a)
	if to.protocol != "tcp" {
		return nil, syscall.ECONNREFUSED
	}
	for wait := 2 * s.latency(n.ip, to.Addr()); ; wait = time.Second {
		if err := retry.Sleep(ctx, wait); err != nil {
			return nil, err
		}
		if s.isLinked(n.ip, to.Addr()) && !s.isBlocked(to) {
			break
		}
	}
	if g := s.gatewayAt(n.ip); g != nil && g.outages > 0 && to.AddrPort == upstreamAddr {
		return nil, syscall.ENETUNREACH
	}
	listener := s.network.bound[to]
	if listener == nil || listener.err != nil {
		return nil, syscall.ECONNREFUSED
	}
	s.network.lastPort++
	local := net.TCPAddrFromAddrPort(netip.AddrPortFrom(n.ip, 1<<15|s.network.lastPort))
	near := n.newSocket(local, a)
	far := listener.newSocket(a, local)
	near.peer, far.peer = far, near
	s.tester.Go(near.transmit) // a kernel goes on while its process is paused
	s.tester.Go(far.transmit)
	listener.backlog = append(listener.backlog, far)
	chans.Wake(listener.readable)
	return near, nil
}

// sockets returns those that the process has not closed.
func (n *nic) sockets() []*socket {
	return slices.DeleteFunc(slices.Clone(n.site.network.open), func(s *socket) bool { return s.nic != n })
}

// unreadBytes returns how much of a connection's output has not reached its device. A device that does not read stands for a
// stalled network.
func (n *nic) unreadBytes(nc net.Conn) (bytes int) {
	for _, s := range n.sockets() {
		if s.remote == nc.RemoteAddr() && endpointOf(s.local).Port() == mqttPort {
			for _, x := range slices.Concat(s.sending, s.peer.received) {
				bytes += len(x.data)
			}
		}
	}
	return bytes
}

// shutDown ends the sockets of a process that has died.
func (n *nic) shutDown(isPowerCut bool) {
	n.isDown = true
	for _, s := range n.sockets() {
		if isPowerCut {
			s.forget(net.ErrClosed)
		} else {
			s.Close()
		}
	}
}

// haltIfDown blocks a dead process, which could otherwise act until virtual time advances.
func (n *nic) haltIfDown() {
	if n.isDown {
		select {}
	}
}

func (s *site) gatewayAt(ip netip.Addr) *gateway {
	if i := slices.IndexFunc(s.gateways, func(g *gateway) bool { return g.ip == ip }); i >= 0 {
		return s.gateways[i]
	}
	return nil
}

// isLinked reports whether a packet would arrive now.
func (s *site) isLinked(from, to netip.Addr) bool {
	sender, receiver := s.gatewayAt(from), s.gatewayAt(to)
	if g := cmp.Or(sender, receiver); g != nil && g.isUnplugged && (from == floorIP || to == floorIP) {
		return false
	}
	if receiver == nil {
		return true
	}
	isCut := sender != nil && (sender.cut[receiver] || receiver.cut[sender])
	return receiver.hasPower() && !isCut
}

// isBlocked reports whether a firewall drops the connections to an endpoint.
func (s *site) isBlocked(e endpoint) bool {
	return e.Port() == sitePort && s.gatewayAt(e.Addr()).blocksSitePort
}

func (s *socket) usesSitePort() bool {
	return endpointOf(s.local).Port() == sitePort || endpointOf(s.remote).Port() == sitePort
}

// delivers reports whether a segment would arrive now.
func (s *socket) delivers(x segment) bool {
	site := s.site
	if !site.isLinked(s.ip, s.peer.ip) {
		return false
	}
	from, to := site.gatewayAt(s.ip), site.gatewayAt(s.peer.ip)
	if from == nil || to == nil {
		return true
	}
	if from.dropsLargePackets || to.dropsLargePackets {
		return len(x.data) <= smallPacket || !s.usesSitePort()
	}
	if from.blocksSitePort || to.blocksSitePort {
		return !site.isBlocked(endpointOf(s.local)) && !site.isBlocked(endpointOf(s.remote))
	}
	return true
}

// countPacket counts a packet if it goes from one gateway to another.
func (s *site) countPacket(from, to netip.Addr) {
	if s.gatewayAt(from) != nil && s.gatewayAt(to) != nil {
		s.network.packets++
	}
}

// latency returns the time that a packet takes. The checks reach the upstream at once.
func (s *site) latency(from, to netip.Addr) time.Duration {
	if s.gatewayAt(from) == s.gatewayAt(to) {
		return 0
	}
	return s.upTo(s.delay)
}

// transmit delivers a connection's segments in order, until the socket is closed and has none left.
func (s *socket) transmit() {
	for s.err == nil || len(s.sending) > 0 {
		timeout := transport.DeadPeerTimeout
		if len(s.sending) == 0 {
			select {
			case <-s.sendable:
				continue
			case <-time.After(keepAliveAfter):
				s.send(segment{})
				timeout -= keepAliveAfter
			}
		}
		next := s.sending[0]
		time.Sleep(time.Until(next.due))
		switch {
		case !s.awaitLink(next, timeout):
			s.forget(syscall.ETIMEDOUT)
			return
		case s.peer.isGone:
			s.forget(syscall.ECONNRESET)
			return
		case len(next.data) > 0 || next.end != nil:
			s.peer.receive(next)
		}
		s.sending = s.sending[1:]
	}
	s.isGone = true
}

// awaitLink retransmits a segment, and reports whether it has arrived.
func (s *socket) awaitLink(x segment, timeout time.Duration) bool {
	for wait := firstRetransmit; !s.delivers(x); wait *= 2 {
		time.Sleep(min(wait, timeout))
		timeout -= wait
		if timeout <= 0 || s.isGone {
			return false
		}
	}
	return true
}

func (s *socket) send(x segment) {
	x.due = time.Now().Add(s.site.latency(s.ip, s.peer.ip))
	s.sending = append(s.sending, x)
	chans.Wake(s.sendable)
}

func (s *socket) receive(x segment) {
	s.received = append(s.received, x)
	chans.Wake(s.readable)
}

// forget ends a socket without telling its peer. Segments that are on the wire still arrive.
func (s *socket) forget(err error) {
	s.isGone = true
	s.fail(cmp.Or(s.err, err))
}

func (s *socket) fail(err error) {
	s.err = err
	s.site.network.open = slices.DeleteFunc(s.site.network.open, func(other *socket) bool { return other == s })
	chans.Wake(s.readable)
	chans.Wake(s.sendable)
}

func (s *socket) Close() error {
	if s.peer != nil {
		_ = s.CloseWrite() // fails if it is broken
	}
	for _, waiting := range s.backlog {
		waiting.Close()
	}
	s.fail(net.ErrClosed)
	return nil
}

func (s *socket) CloseWrite() error {
	if s.err == nil {
		s.send(segment{end: io.EOF})
	}
	return s.err
}

func hasPassed(deadline time.Time) bool { return !deadline.IsZero() && time.Until(deadline) <= 0 }

// awaitInput waits for a segment or a connection.
func (s *socket) awaitInput() error {
	for {
		s.haltIfDown()
		switch {
		case s.err == net.ErrClosed:
			return s.err
		case hasPassed(s.readDeadline):
			return os.ErrDeadlineExceeded
		case len(s.received)+len(s.backlog) > 0:
			return nil
		case s.err != nil:
			return s.err
		}
		var timeout <-chan time.Time
		if !s.readDeadline.IsZero() {
			timeout = time.After(time.Until(s.readDeadline))
		}
		select {
		case <-s.readable:
		case <-timeout:
		}
	}
}

func (s *socket) Accept() (net.Conn, error) {
	if err := s.awaitInput(); err != nil {
		return nil, err
	}
	first := s.backlog[0]
	s.backlog = s.backlog[1:]
	return first, nil
}

func (s *socket) Read(b []byte) (int, error) {
	if err := s.awaitInput(); err != nil {
		return 0, err
	}
	first := &s.received[0]
	if first.end != nil {
		return 0, first.end
	}
	n := copy(b, first.data)
	first.data = first.data[n:]
	if len(first.data) == 0 {
		s.received = s.received[1:]
	}
	return n, nil
}

func (s *socket) Write(b []byte) (int, error) {
	if s.err != nil {
		return 0, s.err
	}
	if hasPassed(s.writeDeadline) {
		return 0, os.ErrDeadlineExceeded
	}
	s.site.countPacket(s.ip, s.peer.ip)
	s.send(segment{data: slices.Clone(b)})
	return len(b), nil
}

func (s *socket) ReadFrom(b []byte) (int, netip.AddrPort, error) {
	if err := s.awaitInput(); err != nil {
		return 0, netip.AddrPort{}, err
	}
	first := s.received[0]
	s.received = s.received[1:]
	return copy(b, first.data), first.from, nil
}

func (s *socket) WriteTo(b []byte, to netip.AddrPort) (int, error) {
	if s.err != nil {
		return 0, s.err
	}
	s.site.countPacket(s.ip, to.Addr())
	datagram := segment{from: endpointOf(s.local).AddrPort, data: slices.Clone(b)}
	s.site.tester.Go(func() {
		time.Sleep(s.site.latency(s.ip, to.Addr()))
		if receiver := s.site.network.bound[endpoint{"udp", to}]; receiver != nil && s.site.isLinked(s.ip, to.Addr()) {
			receiver.receive(datagram)
		}
	})
	return len(b), nil
}

func (s *socket) LocalAddr() net.Addr  { return s.local }
func (s *socket) RemoteAddr() net.Addr { return s.remote }

func (s *socket) SetDeadline(t time.Time) error {
	return cmp.Or(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *socket) SetReadDeadline(t time.Time) error {
	s.readDeadline = t
	chans.Wake(s.readable)
	return nil
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	s.writeDeadline = t
	return nil
}
