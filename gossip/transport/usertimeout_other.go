//go:build !linux

package transport

import "net"

// limitSilence does nothing. Other systems rely on keep-alives only.
func limitSilence(*net.TCPConn) {}
