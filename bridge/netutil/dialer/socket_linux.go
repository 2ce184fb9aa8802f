package dialer

import (
	"time"

	"golang.org/x/sys/unix"
)

// useBBR selects the congestion control of one socket. It needs no privileges once the module tcp_bbr is loaded.
func useBBR(fd uintptr) error {
	return unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "bbr")
}

// LacksBBR reports whether the module tcp_bbr has to be loaded before connections can use BBR.
func LacksBBR() bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return true
	}
	defer unix.Close(fd)
	return useBBR(uintptr(fd)) != nil
}

// limitRetransmits sets how long a socket repeats an unacknowledged packet before it fails. 0 restores the default.
func limitRetransmits(fd uintptr, d time.Duration) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds())) // supported since Linux 2.6.37
}
