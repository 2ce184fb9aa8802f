package transport

import (
	"net"

	"golang.org/x/sys/unix"
)

// setUserTimeout makes the kernel close the connection if sent data is not acknowledged within DeadPeerTimeout. By
// default Linux retransmits for 15 minutes and sends no keep-alives in the meantime. Errors are ignored
// because the connection works without this limit.
func setUserTimeout(c *net.TCPConn) {
	raw, err := c.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(DeadPeerTimeout.Milliseconds()))
	})
}
