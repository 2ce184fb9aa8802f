//go:build !linux

package transport

import "net"

// limitSilence does nothing: other systems only have keep-alives.
func limitSilence(*net.TCPConn) {}
