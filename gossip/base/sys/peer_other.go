//go:build !linux

package sys

import "net"

// PeerUID returns -1: gateways only run on Linux.
func PeerUID(*net.UnixConn) int { return -1 }
