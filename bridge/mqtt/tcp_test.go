package mqtt

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// A tcpConn behaves like a net.TCPConn before, during and after its registration with the poller.
func TestTCPConn(t *testing.T) {
	for name, prepare := range map[string]func(*tcpConn){
		"new":      func(*tcpConn) {},
		"attached": func(c *tcpConn) { c.attach() },
		"detached": func(c *tcpConn) { c.attach(); c.detach(-1) },
	} {
		t.Run(name, func(t *testing.T) {
			client, server := tcpPair(t)
			c := newTCPConn(server).(*tcpConn)
			defer c.Close()
			expectRead := func(want error) {
				t.Helper()
				prepare(c)
				if _, err := c.Read(make([]byte, 1)); !errors.Is(err, want) {
					t.Fatalf("Read: got %v, want %v", err, want)
				}
			}
			c.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
			expectRead(os.ErrDeadlineExceeded)
			client.Write([]byte{1})
			expectRead(os.ErrDeadlineExceeded)
			c.SetReadDeadline(time.Time{})
			expectRead(nil)

			const size = 16 << 20 // more than the kernel buffers hold
			written := make(chan error, 1)
			go func() {
				_, err := c.Write(make([]byte, size))
				written <- errors.Join(err, c.CloseWrite())
			}()
			await.True(t, func() bool { return c.writes.Load() == 1 }, "a write")
			c.attach()
			c.detach(-1)
			if n, err := io.Copy(io.Discard, client); n != size || err != nil || <-written != nil {
				t.Errorf("the client read %d bytes (%v), want %d", n, err, size)
			}

			client.Close()
			expectRead(io.EOF)
			c.Close()
			expectRead(net.ErrClosed)
		})
	}
}
