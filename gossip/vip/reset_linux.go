package vip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"cistern/gossip/base/retry"
)

// resetDelays are the delays before each attempt to reset all connections. There are several attempts because
// a packet may be lost or a device may have missed the first announcements. Linux responds to at most one
// attempt every 0.5 s.
var resetDelays = []time.Duration{0, time.Second, 2 * time.Second, 5 * time.Second}

// Resets are paced at 2,000 per second, because each one triggers a new connection.
const (
	resetBurst      = 20
	resetBurstDelay = 10 * time.Millisecond
)

func (k *kernel) reset(connections []Connection) {
	ctx, cancel := context.WithCancel(context.Background())
	k.cancelResets = cancel
	address := k.prefix.Addr()
	index := k.held
	go func() {
		defer cancel()
		var failure error
		for _, delay := range resetDelays {
			for i, c := range connections {
				if i%resetBurst == 0 {
					if retry.Sleep(ctx, delay) != nil {
						return
					}
					delay = resetBurstDelay
				}
				if err := tickle(address, index, c); err != nil && failure == nil {
					failure = err
					k.log.Warn("a client of the previous owner may not notice that the virtual IP moved until its next keep-alive", "client", c.Client, "error", err)
				}
			}
		}
	}()
}

// tickle makes a client notice that its connection to the previous owner is gone. It sends a SYN with that
// connection's ports. The client responds with an ACK (RFC 5961, section 4), and the local kernel responds to
// the ACK with a RST that has the right sequence number.
//
// It cannot harm an established connection to this gateway, because the kernel does not connect a socket whose
// addresses and ports are already in use. But if its SYN crosses the client's, that attempt to connect fails.
func tickle(address netip.Addr, index int, c Connection) error {
	fd, err := unix.Socket(int(addressFamily(address)), unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("socket: %w", err)
	}
	defer unix.Close(fd) // close right away, so that the socket is not in the way if the client reconnects from the same port

	// In repair mode a socket may share the listener's port. SO_REUSEPORT would let other processes do so
	// too.
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
		return fmt.Errorf("TCP_REPAIR: %w", err)
	}
	if err := unix.Bind(fd, socketAddress(netip.AddrPortFrom(address, c.Port), index)); err != nil {
		return fmt.Errorf("bind: %w", err)
	}
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF); err != nil { // otherwise connect would send nothing
		return fmt.Errorf("TCP_REPAIR: %w", err)
	}
	err = unix.Connect(fd, socketAddress(c.Client, index))
	reconnected := errors.Is(err, unix.EADDRNOTAVAIL)
	if err == nil || errors.Is(err, unix.EINPROGRESS) || reconnected {
		return nil
	}
	return fmt.Errorf("connect: %w", err)
}

// socketAddress converts a to a Sockaddr. The kernel uses the interface index only if the address is
// link-local.
func socketAddress(a netip.AddrPort, index int) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port()), ZoneId: uint32(index)}
}
