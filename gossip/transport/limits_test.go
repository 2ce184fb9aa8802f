package transport

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

func TestGarbage(t *testing.T) {
	a, b := startPair(t)
	go serveName(b.Listener("one"))
	for _, garbage := range []string{"GET / HTTP/1.1\r\n\r\n", "\x16\x03\x01\xff\xff", strings.Repeat("\x00", 70_000), "\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00"} {
		c := dialTCP(t, b)
		io.WriteString(c, garbage)
		c.(*net.TCPConn).CloseWrite()
		io.Copy(io.Discard, c) // until the port closes it
		c.Close()
	}
	await.True(t, func() bool { s := b.Stats(); return s.Handshakes == 0 && s.Connections == 0 }, "the connections to close")
	if b.Stats().Invalid == 0 {
		t.Error("garbage was not counted")
	}
	mustDial(t, a, b, "one")
}

// Connections that send nothing evict each other and cannot lock out a gateway.
func TestFloodOfSilentConnections(t *testing.T) {
	a, b := startPair(t)
	go serveName(b.Listener("one"))
	const flood = 3 * MaxHandshakes
	for range flood {
		dialTCP(t, b)
		if n := b.Stats().Handshakes; n > MaxHandshakes {
			t.Fatalf("%d concurrent handshakes, want at most %d", n, MaxHandshakes)
		}
	}
	for range 5 {
		c := mustDial(t, a, b, "one")
		if got, _ := io.ReadAll(c); string(got) != "tcp a" {
			t.Errorf("got %q, want \"tcp a\"", got)
		}
	}
	// MaxHandshakes connections from the flood remain, minus the one that the first gateway evicted.
	if n := b.Stats().Evicted; n != flood-MaxHandshakes+1 {
		t.Errorf("%d evicted, want %d", n, flood-MaxHandshakes+1)
	}
}

func TestEvictionByAddress(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	from := func(ip string) *conn {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
		c, err := d.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Skipf("no second loopback address on this host: %v", err)
		}
		t.Cleanup(func() { c.Close() })
		raw, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { raw.Close() })
		return newConn(raw.(*net.TCPConn))
	}
	var g pendingConns
	good := from("127.0.0.2")
	g.add(good) // the oldest of all
	first := from("127.0.0.3")
	g.add(first)
	for range MaxHandshakes - 2 {
		if g.add(from("127.0.0.3")) != nil {
			t.Fatal("evicted a connection below the limit")
		}
	}
	if got := g.add(from("127.0.0.4")); got != first {
		t.Errorf("evicted %v, want the oldest of 127.0.0.3", got.host)
	}
	g.remove(good)
	g.remove(good) // no effect
	if g.len() != MaxHandshakes-1 {
		t.Errorf("%d connections, want %d", g.len(), MaxHandshakes-1)
	}
}

func TestListenerLimits(t *testing.T) {
	a, b := startPair(t)
	l := b.Listener("one").(*listener)

	l.mu.Lock()
	l.open = MaxConnections // simulate the maximum number of open connections
	l.mu.Unlock()
	c := mustDial(t, a, b, "one")
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("a connection above ConnectionsMax was served")
	}
	await.True(t, func() bool { return b.Stats().Full == 1 }, "the rejection to be counted")

	l.mu.Lock()
	l.open = 0
	l.mu.Unlock()
	for range MaxPending {
		mustDial(t, a, b, "one")
	}
	await.True(t, func() bool { return len(l.queue) == MaxPending }, "all connections to be queued")
	mustDial(t, a, b, "one")
	await.True(t, func() bool { return b.Stats().Full == 2 }, "the next connection to be rejected")

	got, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	open := func() int { l.mu.Lock(); defer l.mu.Unlock(); return l.open }
	if open() != MaxPending {
		t.Errorf("%d connections are open, want %d", open(), MaxPending)
	}
	got.Close()
	got.Close()
	if open() != MaxPending-1 {
		t.Errorf("%d connections are open after closing one, want %d", open(), MaxPending-1)
	}
	l.Close()
	if open() != 0 || len(l.queue) != 0 {
		t.Errorf("%d connections are open and %d are queued after Close, want none", open(), len(l.queue))
	}
}

func TestHandshakeTimeout(t *testing.T) {
	b, err := Listen("127.0.0.1:0", newKey(t), "b")
	if err != nil {
		t.Fatal(err)
	}
	b.dialer.timeout = 10 * time.Millisecond
	run(t, b)
	b.Listener("one")
	c := dialTCP(t, b)
	io.WriteString(c, "\x16\x03\x01") // an incomplete record
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection is still open")
	}
	await.True(t, func() bool { s := b.Stats(); return s.Invalid == 1 && s.Connections == 0 }, "the rejection to be counted")
}
