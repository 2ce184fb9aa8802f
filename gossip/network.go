package gossip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"

	"cistern/gossip/transport"
)

// bindAttempts limits the search for a port that is free for both TCP and UDP.
const bindAttempts = 16

// network opens the gossip sockets. Tests use an in-memory implementation.
type network interface {
	// listen binds TCP and UDP to the same port. Port 0 picks a free one.
	listen(addr netip.AddrPort) (net.Listener, packetConn, error)
	// dial opens a TCP connection.
	dial(ctx context.Context, addr string) (net.Conn, error)
}

// packetConn is the part of net.UDPConn that gossip uses.
type packetConn interface {
	ReadFromUDPAddrPort(b []byte) (n int, from netip.AddrPort, err error)
	WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error)
	Close() error
}

// kernelNetwork uses the operating system's sockets.
type kernelNetwork struct{}

func (kernelNetwork) listen(addr netip.AddrPort) (tcp net.Listener, udp packetConn, err error) {
	for range bindAttempts {
		tcp, udp, err = bindBoth(addr)
		if err == nil || addr.Port() != 0 || !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	return tcp, udp, err
}

func bindBoth(addr netip.AddrPort) (net.Listener, packetConn, error) {
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
	if err != nil {
		return nil, nil, err
	}
	number := uint16(tcp.Addr().(*net.TCPAddr).Port)
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr.Addr(), number)))
	if err != nil {
		tcp.Close()
		return nil, nil, err
	}
	return tcp, udp, nil
}

func (kernelNetwork) dial(ctx context.Context, addr string) (net.Conn, error) {
	return (&net.Dialer{Control: transport.LimitSegments}).DialContext(ctx, "tcp", addr)
}
