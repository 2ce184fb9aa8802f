package sys

import (
	"net"

	"golang.org/x/sys/unix"
)

// PeerUID returns the user ID of the process at the other end of a connection, or -1 if it is unknown.
func PeerUID(c *net.UnixConn) (uid int) {
	uid = -1
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if credentials, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				uid = int(credentials.Uid)
			}
		})
	}
	return uid
}
