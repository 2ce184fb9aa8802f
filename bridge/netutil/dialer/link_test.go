package dialer

import (
	"io"
	"net"
	"testing"

	"cistern/gossip/base/await"
)

// The handshake with a proxy counts as traffic, but not as a sign of life from the upstream.
func TestProxyIsNotTheUpstream(t *testing.T) {
	password := "right"
	d := through(t, "socks5", listen(t, serveSOCKS), &password)
	c, err := d.Dial(t.Context(), "tcp", target)
	await.NoError(t, err)
	defer c.Close()
	if l := d.Link(); !l.HeardAt.IsZero() || l.AskedAt.IsZero() {
		t.Errorf("after the handshake: got %+v, want no response to the dial", l)
	}
	if sent, received := d.Traffic(); sent == 0 || received == 0 {
		t.Errorf("after the handshake: got %d bytes sent and %d received", sent, received)
	}
	_, err = io.ReadFull(c, make([]byte, len(greeting)))
	await.NoError(t, err)
	if l := d.Link(); l.HeardAt.IsZero() || !l.AskedAt.IsZero() {
		t.Errorf("after the greeting: got %+v, want a response to the dial", l)
	}
}

// Closing a connection locally is not a response. Otherwise every reconnect on a dead link would look like a
// sign of life.
func TestLocalCloseIsNotAResponse(t *testing.T) {
	var d Dialer
	c, err := d.Dial(t.Context(), "tcp", listen(t, func(c net.Conn) { io.Copy(io.Discard, c) }))
	await.NoError(t, err)
	_, err = c.Write(make([]byte, 1000))
	await.NoError(t, err)
	c.Close()
	c.Read(make([]byte, 1))
	if l := d.Link(); !l.HeardAt.IsZero() || l.AskedAt.IsZero() {
		t.Errorf("got %+v, want no response to the write", l)
	}
	before, _ := d.Traffic()
	c.Close()
	if after, _ := d.Traffic(); before <= 1000 || after != before {
		t.Errorf("got %d bytes sent, and %d after a second Close; want the same, above 1000", before, after)
	}
}
