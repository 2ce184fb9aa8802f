package rig

import (
	"io"
	"net"
	"testing"
	"time"
)

// echo starts a server that sends all data back, and returns its address.
func echo(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(c, c); c.Close() }()
		}
	}()
	return l.Addr().String()
}

func TestUplinkPassesDataOnlyWhileUp(t *testing.T) {
	u, err := NewUplink()
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	server := echo(t)

	dial := func() net.Conn {
		c, err := net.Dial("tcp", u.Address())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	passes := func(c net.Conn) bool {
		_, _ = c.Write([]byte("x"))
		var b [1]byte
		_, err := io.ReadFull(c, b[:])
		return err == nil
	}

	if passes(dial()) {
		t.Error("data passes before Restore")
	}
	u.Restore(server)
	c := dial()
	if !passes(c) {
		t.Error("no data passes after Restore")
	}
	u.Cut()
	if passes(c) || passes(dial()) {
		t.Error("data passes after Cut")
	}
	u.Restore(server)
	if !passes(dial()) {
		t.Error("no data passes after the second Restore")
	}
}

// This test only checks a lower bound on the time, so that a loaded host cannot make it fail. The exact times
// are checked in link_test.go.
func TestUplinkDelaysAndCountsBothDirections(t *testing.T) {
	u, err := NewUplink()
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	const roundTrip = 50 * time.Millisecond
	u.SetLink(Link{RoundTrip: roundTrip})
	u.Restore(echo(t))

	began := time.Now()
	c, err := net.Dial("tcp", u.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	data := make([]byte, 1000)
	if _, err := c.Write(data); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, data); err != nil {
		t.Fatal(err)
	}
	if got := time.Since(began); got < 2*roundTrip {
		t.Errorf("the handshake and an echo took %v, want at least %v", got, 2*roundTrip)
	}
	if got, want := u.Traffic(), (Traffic{Sent: 1000, Received: 1000}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
