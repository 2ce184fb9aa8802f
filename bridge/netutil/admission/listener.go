package admission

import (
	"net"
	"net/netip"
	"time"
)

// Listener adds every connection that it accepts to a Table. It is for servers whose accept loop is not their
// own, such as net/http. Unlike a limit that simply stops accepting, it never lets one address lock out the
// others.
type Listener struct {
	net.Listener
	Table    *Table
	Failures *Failures // connections from addresses that it blocks are closed immediately; may be nil
}

// Accept implements net.Listener. Every connection is a *NetConn. Errors come from the underlying listener.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		from, _ := netip.ParseAddrPort(raw.RemoteAddr().String())
		if l.Failures != nil && !l.Failures.Allows(from.Addr(), time.Now()) {
			raw.Close()
			continue
		}
		return &NetConn{raw, l.Table.Add(from.Addr(), func() { raw.Close() })}, nil
	}
}

// NetConn is a connection accepted by a Listener.
type NetConn struct {
	net.Conn
	Slot *Conn
}

// Close implements net.Conn.
func (c *NetConn) Close() error {
	c.Slot.Remove()
	return c.Conn.Close()
}
