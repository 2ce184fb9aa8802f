//go:build !linux

package transport

import "net"

// setUserTimeout does nothing. Other systems rely on keep-alives only.
func setUserTimeout(*net.TCPConn) {}
