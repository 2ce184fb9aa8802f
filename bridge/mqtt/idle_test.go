package mqtt

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// idleCount returns the number of idle connections.
func (g *gateway) idleCount() (n int) {
	g.idle.mu.Lock()
	defer g.idle.mu.Unlock()
	for _, e := range g.idle.conns {
		if e.conn != nil {
			n++
		}
	}
	return n
}

// Quiet connections have no goroutine, either before or after authentication. They are served again when
// bytes arrive.
func TestIdleConnections(t *testing.T) {
	g := autoCommit(start(t))
	before := runtime.NumGoroutine()
	const n = 50
	var clients, silent []*client
	for i := range n {
		clients = append(clients, g.connect(versions[i%2], string(rune('a'+i))))
		silent = append(silent, g.dial(packet.V311))
	}
	await.True(t, func() bool { return g.idleCount() == 2*n && runtime.NumGoroutine() < before+n/2 }, "idle connections")
	for range 3 {
		for _, c := range clients {
			c.ping()
			c.publishAcked("a", 1)
		}
	}
	c := clients[0]
	c.write(append(packet.AppendPingreq(nil), packet.AppendPingreq(nil)...)) // two pings in one write
	c.expect(packet.TypePingresp)
	c.expect(packet.TypePingresp)
	c.write(packet.AppendPingreq(nil)[:1]) // half a ping
	await.True(t, func() bool { return g.idleCount() < 2*n }, "an active connection")
	c.write(packet.AppendPingreq(nil)[1:])
	c.expect(packet.TypePingresp)
	clients[1].nc.Close()
	g.awaitConnections(2*n - 1)
	for _, c := range append(clients, silent...) {
		c.nc.Close()
	}
	await.True(t, func() bool { return g.idleCount() == 0 && g.Connections() == 0 }, "all connections to close")
}

// An idle connection has no read that could time out, so the poller ends it when its keep alive expires. The later
// deadline survives the scan for the earlier one.
func TestIdleConnectionsExpire(t *testing.T) {
	t.Parallel()
	g := start(t)
	never := g.connect(packet.V5, "never", withKeepAlive(0))
	later := g.connect(packet.V5, "later", withKeepAlive(2))
	sooner := g.connect(packet.V5, "sooner", withKeepAlive(1))
	sooner.expectEnd(packet.KeepAliveTimeout)
	later.expectEnd(packet.KeepAliveTimeout)
	never.ping()
}

// tcpPair returns both ends of a TCP connection.
func tcpPair(t *testing.T) (clientEnd, serverEnd net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if clientEnd, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { clientEnd.Close() })
	if serverEnd, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { serverEnd.Close() })
	return clientEnd, serverEnd
}

// An overloaded gateway may read after the deadline. The connection stays open if bytes have arrived.
func TestBytesReadLate(t *testing.T) {
	g := start(t)
	clientEnd, serverEnd := tcpPair(t)
	c := newConn(g.Server, serverEnd, anonymousListener)
	now := time.Now().Add(2 * g.limits.ConnectTimeout)
	if err := c.checkDeadline(now); err == nil {
		t.Error("no error for a silent client after its deadline")
	}
	if _, err := clientEnd.Write([]byte{0x10}); err != nil {
		t.Fatal(err)
	}
	await.True(t, func() bool { return c.checkDeadline(now) == nil }, "the arrived byte")
	if !c.clock.handshakeDeadline.After(now) {
		t.Error("the deadline was not extended")
	}
}

// A TLS handshake succeeds if its bytes arrive before the deadline but are read after it. After a read
// timeout, however, the handshake cannot continue and the connection is closed.
func TestLateHandshake(t *testing.T) {
	a := certstest.New(t, "authority")
	g := startTLS(t, a)
	g.dial(packet.V5).secure(&tls.Config{RootCAs: a.Pool}).sendConnect("first") // ensures that the server is running
	dialTLS := func() (*client, *conn) {
		clientEnd, serverEnd := tcpPair(t)
		c := newConn(g.Server, g.listeners[0].open(serverEnd), anonymousListener)
		c.clock.handshakeDeadline = time.Now()
		dev := (&client{t: t, nc: clientEnd, v: packet.V5}).secure(&tls.Config{RootCAs: a.Pool})
		go dev.nc.(*tls.Conn).Handshake()
		await.True(t, func() bool { return c.read(make([]byte, 1), unix.MSG_PEEK, 1) }, "the first bytes")
		return dev, c
	}
	dev, c := dialTLS()
	if _, _, err := c.in.Next(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the handshake failed with %v, want a timeout", err)
	}
	if c.checkDeadline(time.Now()) == nil {
		t.Error("no error after a failed handshake")
	}
	dev.nc.Close()

	dev, c = dialTLS()
	g.serving.Go(c.serve)
	dev.expectConnack(packet.Success, "press-7")
}
