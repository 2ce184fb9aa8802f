package site

import (
	"context"
	"errors"
	"net"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// When a gateway closes its connection, onClose is called once with its name. It is not called when this side
// closes the connection.
func TestPeerListener(t *testing.T) {
	key, err := sitekey.Generate()
	if err != nil {
		t.Fatal(err)
	}
	open := func(name string) *transport.Port {
		p, err := transport.Listen("127.0.0.1:0", key, name)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- p.Run(ctx) }()
		t.Cleanup(func() {
			cancel()
			<-done
		})
		return p
	}
	a, b := open("a"), open("b")
	closed := make(chan string, 3)
	l := peerListener{a.Listener("test"), func(name string) { closed <- name }}
	connect := func() (theirs, ours net.Conn) {
		theirs, err := b.Dial(await.Context(t), a.Addr().String(), "test")
		if err != nil {
			t.Fatal(err)
		}
		if ours, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		return theirs, ours
	}

	theirs, ours := connect()
	defer theirs.Close()
	ours.Close()
	if _, err := ours.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("read after close: got %v, want %v", err, net.ErrClosed)
	}
	theirs, ours = connect()
	defer ours.Close()
	if transport.PeerName(ours) != "b" {
		t.Errorf("peer name: got %q, want b", transport.PeerName(ours))
	}
	theirs.Close()
	for range 2 {
		if _, err := ours.Read(make([]byte, 1)); err == nil {
			t.Error("no error when the other side has closed the connection")
		}
	}
	if name := <-closed; name != "b" || len(closed) > 0 {
		t.Errorf("onClose was called for %q, and %d more times; want b, once", name, len(closed))
	}
}
