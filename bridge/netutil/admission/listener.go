package admission

import (
	"net"
	"net/netip"
	"time"
)

// Listener adds the connections that it accepts to a Table, for servers that don't accept them themselves, such as
// net/http. Unlike a limit that stops accepting, it never lets one address keep others out.
type Listener struct {
	net.Listener
	Table    *Table
	Failures *Failures // connections from its blocked addresses are closed at once; may be nil
}

// Accept implements net.Listener. Each connection is a *NetConn.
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
		return &NetConn{raw, from.Addr(), l.Table.Add(from.Addr(), func() { raw.Close() })}, nil
	}
}

// NetConn is a connection of a Listener.
type NetConn struct {
	net.Conn
	From netip.Addr
	Slot *Conn
}

// Close implements net.Conn.
func (c *NetConn) Close() error {
	c.Slot.Remove()
	return c.Conn.Close()
}
