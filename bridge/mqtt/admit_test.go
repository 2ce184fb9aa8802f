package mqtt

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
)

// fromAddress is a pipe with the remote address of a TCP connection.
type fromAddress struct {
	net.Conn
	address string
}

func (f fromAddress) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(f.address), Port: 1} }

// dialFrom opens a connection from the given address without sending anything.
func (g *gateway) dialFrom(address string) *client {
	clientEnd, serverEnd := net.Pipe()
	g.t.Cleanup(func() { clientEnd.Close() })
	g.handleConn(fromAddress{serverEnd, address}, anonymousListener)
	return &client{t: g.t, nc: clientEnd, in: packet.NewReader(clientEnd, packet.MaxRemainingLength, nil), v: packet.V5}
}

// isClosed reports whether the server has closed the connection. The server must not have sent anything.
func (c *client) isClosed() bool {
	synctest.Wait()
	c.nc.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err := c.nc.Read(make([]byte, 1))
	return !isTimeout(err)
}

// anyUser is an Authenticator that accepts every password.
type anyUser struct{ fakeUsers }

// Has returns true for the user names that the tests use, and never for client IDs.
func (anyUser) Has(user string) bool { return slices.Contains([]string{"adam", "eve", "nobody"}, user) }

func (anyUser) Authenticate(context.Context, netip.Addr, string, []byte) error { return nil }

// asUser sets the user name of a CONNECT.
func asUser(user string) func(*packet.Connect) {
	return func(p *packet.Connect) { p.HasUserName, p.UserName = true, []byte(user) }
}

// When one address has too many connections without a CONNECT, the oldest ones are closed. Devices can still
// connect, both from that address and from others.
func TestTooManyPendingConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Limits.Connections = 20 })
		other := g.dialFrom("192.0.2.2")
		var silent []*client
		for range 100 {
			silent = append(silent, g.dialFrom("192.0.2.1"))
			time.Sleep(time.Millisecond)
		}
		if other.isClosed() {
			t.Error("a connection from another address was closed")
		}
		for i, address := range []string{"192.0.2.1", "192.0.2.2", "192.0.2.3"} {
			g.dialFrom(address).expectConnack(packet.Success, fmt.Sprint("device-", i))
		}
		if !silent[0].isClosed() || silent[len(silent)-1].isClosed() {
			t.Error("the oldest connection was not closed, or the newest was")
		}
		if n := g.Connections() - g.connections.Clients(); n > 20 {
			t.Errorf("%d pending connections, want at most 20", n)
		}
	})
}

// When there are too many clients, the newest connection of the user with the most connections is closed.
func TestTooManyClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Limits.Connections, c.Auth = 4, anyUser{} })
		var many []*client
		for i := range 4 {
			c := g.dialFrom("192.0.2.1")
			c.sendConnect(fmt.Sprint("many-", i), asUser("many"))
			many = append(many, c)
			time.Sleep(time.Millisecond)
		}
		for i := range 2 {
			g.dialFrom("192.0.2.1").expectConnack(packet.Success, fmt.Sprint("few-", i), asUser("few"))
			many[3-i].expectEnd(packet.QuotaExceeded)
		}
		many[0].ping()
		for _, user := range []string{"many", "few"} { // each has two connections, the most allowed
			g.dialFrom("192.0.2.1").expectConnack(packet.QuotaExceeded, "new", asUser(user))
		}
		g.dialFrom("192.0.2.1").expectConnack(packet.Success, "many-0", asUser("many"))
	})
}

// One user's clients send incomplete messages until memory is exhausted. Their connections are closed, and
// other clients can still publish.
func TestStalledMessagesFreeMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory, func(c *setup) { c.Limits.MemoryBytes, c.Auth = 1<<20, anyUser{} }))
		half := packet.Publish{QoS: 1, PacketID: 1, Topic: []byte("a"), Payload: make([]byte, 100<<10)}
		stuck := func(user string, i int) *client {
			c := g.dialFrom("192.0.2.1")
			c.sendConnect(fmt.Sprint(user, i), asUser(user))
			go c.nc.Write(half.AppendTo(nil, c.v)[:100<<10])
			return c
		}
		old := g.dialFrom("192.0.2.2")
		old.sendConnect("old", asUser("old"))
		var all []*client
		for i := range 12 {
			all = append(all, stuck("greedy", i))
			time.Sleep(time.Millisecond)
		}
		for i := range 5 {
			c := g.dialFrom("192.0.2.2")
			c.expectConnack(packet.Success, fmt.Sprint("new-", i), asUser("other"))
			c.publishAcked("b", 1, withPayload(make([]byte, 20<<10)))
		}
		old.publishAcked("b", 1, withPayload(make([]byte, 2<<10)))
		all[0].expectEnd(packet.QuotaExceeded) // it has been stalled the longest
	})
}

// Busy clients get larger read buffers than their messages need. Those buffers must not use up memory that
// other clients need.
func TestBusyClientsLeaveMemoryForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory, func(c *setup) { c.Limits.MemoryBytes = 256 << 10 }))
		const messages = 100
		var burst []byte
		for i := range messages {
			p := packet.Publish{QoS: 1, PacketID: uint16(i + 1), Topic: []byte("a"), Payload: make([]byte, 256)}
			burst = p.AppendTo(burst, packet.V5)
		}
		var all []*client
		for i := range 64 { // at full size, their buffers would need four times the memory
			c := g.connect(packet.V5, fmt.Sprint("busy-", i))
			go c.nc.Write(burst)
			for range messages {
				c.expectAck(packet.TypePuback)
			}
			all = append(all, c)
		}
		for _, c := range all {
			c.ping()
		}
	})
}

// The server may end a connection while its client is authenticating. This test relies on the race detector.
func TestEndDuringAuthentication(t *testing.T) {
	s := New(Config{Routes: new(Router), Auth: anyUser{}})
	clientEnd, serverEnd := net.Pipe()
	defer clientEnd.Close()
	defer serverEnd.Close()
	c := newConn(s, serverEnd, &listener{config: Listener{UserAsClientID: true}})
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.end(packet.QuotaExceeded, "there are too many")
	}()
	if err := c.identify(context.Background(), &packet.Connect{Version: packet.V5, HasUserName: true, UserName: []byte("press"), ClientID: []byte("7")}); err != nil {
		t.Error(err)
	}
	<-done
}

// When many clients are waiting for memory, their scans for a connection to evict must not monopolize the
// CPU, so each scan is followed by a backoff.
func TestManyClientsWithoutMemory(t *testing.T) {
	g := start(t, inMemory)
	clientEnd, serverEnd := net.Pipe()
	defer clientEnd.Close()
	c := newConn(g.Server, serverEnd, anonymousListener)
	g.evictForMemory(c, 1)
	if g.nextEvictionScan.IsZero() {
		t.Error("no backoff after a scan, want one")
	}
	pauseEnd := time.Now().Add(time.Hour)
	g.nextEvictionScan = pauseEnd
	g.evictForMemory(c, 1)
	if g.nextEvictionScan != pauseEnd {
		t.Error("scanned all connections during the backoff")
	}
}
