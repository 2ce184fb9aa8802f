package mqtt

import (
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
)

// addressed gives a pipe the addresses of a TCP connection.
type addressed struct {
	net.Conn
	local netip.Addr
}

func (a addressed) LocalAddr() net.Addr { return &net.TCPAddr{IP: a.local.AsSlice(), Port: 1883} }
func (addressed) RemoteAddr() net.Addr  { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, 99), Port: 40000} }

type addressedListener struct{ net.Listener }

func (addressedListener) Addr() net.Addr { return &net.TCPAddr{Port: 1883} }

func TestVirtualIPShortensOnlyAdvertisedKeepAlive(t *testing.T) {
	virtual, own := netip.MustParseAddr("10.0.0.10"), netip.MustParseAddr("10.0.0.11")
	for name, test := range map[string]struct {
		to         netip.Addr
		limit      time.Duration
		v          packet.Version
		asked      uint16
		sent, used uint32 // in CONNACK, and for the timeout; 0 for none
	}{
		"longer":         {virtual, 0, packet.V5, 60, 15, 60},
		"none":           {virtual, 0, packet.V5, 0, 15, 0},
		"shorter":        {virtual, 0, packet.V5, 10, 0, 10},
		"MQTT 3.1.1":     {virtual, 0, packet.V311, 60, 0, 60},
		"own address":    {own, 0, packet.V5, 60, 0, 60},
		"max_keep_alive": {virtual, time.Minute, packet.V5, 3600, 60, 60},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, inMemory, func(c *setup) {
					c.VirtualIP = virtual
					c.Site = fakeSite{}
					c.Limits.KeepAlive = test.limit
				})
				nc, serverEnd := net.Pipe()
				defer nc.Close()
				g.handleConn(addressed{serverEnd, test.to}, &listener{Listener: addressedListener{}, anonymous: true})
				c := &client{t: t, nc: nc, in: packet.NewReader(nc, packet.MaxRemainingLength, nil), v: test.v}
				ack := c.sendConnect("dev", withKeepAlive(test.asked))
				if sent := ack.Properties.Number(packet.ServerKeepAlive, 0); sent != test.sent {
					t.Errorf("got Server Keep Alive %d, want %d", sent, test.sent)
				}
				if test.used == 0 {
					time.Sleep(time.Hour)
					c.ping()
					return
				}
				c.expectEndAfter(packet.KeepAliveTimeout, time.Duration(test.used)*1500*time.Millisecond)
			})
		})
	}
}

func TestConnectionsToVirtualIPAreTracked(t *testing.T) {
	type event struct {
		client netip.AddrPort
		port   uint16
		open   bool
	}
	events := make(chan event, 4)
	g := start(t, func(c *setup) {
		c.VirtualIP = netip.MustParseAddr("127.0.0.1")
		c.Site = trackingSite{track: func(client netip.AddrPort, port uint16, open bool) { events <- event{client, port, open} }}
	})
	g.dial(packet.V311).nc.Close() // it never authenticates
	c := g.connect(packet.V311, "dev")
	client, port := netip.MustParseAddrPort(c.nc.LocalAddr().String()), netip.MustParseAddrPort(g.addr).Port()
	c.nc.Close()
	g.stop()
	close(events)
	for _, want := range []event{{client, port, true}, {client, port, false}, {}} {
		if got := <-events; got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

type trackingSite struct {
	fakeSite
	track func(client netip.AddrPort, port uint16, open bool)
}

func (s trackingSite) TrackVIP(client netip.AddrPort, port uint16, open bool) {
	s.track(client, port, open)
}
