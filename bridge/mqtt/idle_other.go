//go:build !linux

package mqtt

import (
	"errors"
	"net"
	"time"
)

// idle is a stub. The server requires epoll, so other operating systems use this package only to validate a
// config.
type idle struct{}

func (*idle) open() error                 { return errors.ErrUnsupported }
func (*idle) run()                        {}
func (*idle) close()                      {}
func (*idle) add(*conn, time.Time) bool   { return false }
func (*idle) wake(*conn)                  {}
func (*conn) hasLateInput(time.Time) bool { return false }
func (*conn) unreadSize() int             { return 0 }
func (*socketWriter) writeTo(uintptr)     {}
func newTCPConn(nc net.Conn) net.Conn     { return nc }
func limitUnsent(net.Conn)                {}
func discardOnClose(net.Conn, bool)       {}
