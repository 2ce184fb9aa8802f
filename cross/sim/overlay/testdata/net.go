// The overlay adds this file to package net.

package net

import (
	"context"
	"net/netip"
	"syscall"
)

// SimSocket is overlay.Socket.
type SimSocket interface {
	Conn
	CloseWrite() error
	Accept() (Conn, error)
	ReadFrom(b []byte) (int, netip.AddrPort, error)
	WriteTo(b []byte, to netip.AddrPort) (int, error)
}

// SimOpen opens every socket. remote is nil for a listener.
var SimOpen func(ctx context.Context, local, remote Addr) (SimSocket, error)

func simFD(s Conn, err error) (*netFD, error) {
	if err != nil {
		return nil, err
	}
	fd := &netFD{sim: s.(SimSocket), family: syscall.AF_INET, net: s.LocalAddr().Network(), laddr: s.LocalAddr(), raddr: s.RemoteAddr()}
	fd.pfd.Sysfd = -1
	return fd, nil
}

func (fd *netFD) simReadFrom(b []byte, from *syscall.SockaddrInet4) (int, error) {
	n, addr, err := fd.sim.ReadFrom(b)
	if err == nil {
		from.Addr = addr.Addr().As4()
		from.Port = int(addr.Port())
	}
	return n, err
}

func (fd *netFD) simWriteTo(b []byte, to *syscall.SockaddrInet4) (int, error) {
	return fd.sim.WriteTo(b, netip.AddrPortFrom(netip.AddrFrom4(to.Addr), uint16(to.Port)))
}

func simIgnoreOption(...any) error { return nil }
