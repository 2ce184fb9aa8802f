//go:build !linux

package sys

import "net"

// PeerUID always returns -1, since gateways run only on Linux.
func PeerUID(*net.UnixConn) int { return -1 }
