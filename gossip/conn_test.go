package gossip

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

func TestConnectionsPerHost(t *testing.T) {
	t.Parallel()
	a := start(t, Config{Name: "a", Key: newKey(t)})
	var conns []net.Conn
	for range 3 * maxConnsPerHost {
		c, err := net.Dial("tcp", a.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns = append(conns, c)
	}
	// The first connections stay open, and the last ones are closed.
	last := conns[len(conns)-1]
	last.SetDeadline(time.Now().Add(await.Limit))
	if _, err := last.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the last connection is still open")
	}
	a.transport.mu.Lock()
	n := len(a.transport.inbound)
	a.transport.mu.Unlock()
	if n > maxConnsPerHost {
		t.Errorf("%d connections from one host, want at most %d", n, maxConnsPerHost)
	}
}

func TestConnectionBytesMax(t *testing.T) {
	t.Parallel()
	ours, theirs := net.Pipe()
	defer theirs.Close()
	closed := make(chan bool, 2)
	s := newLimitedConn(ours, func(responded bool) { closed <- responded })
	go func() {
		for {
			if _, err := theirs.Write(make([]byte, 100_000)); err != nil {
				return
			}
		}
	}()
	total, buf := 0, make([]byte, 64<<10)
	var err error
	for err == nil {
		var n int
		n, err = s.Read(buf)
		total += n
	}
	if !errors.Is(err, errConnTooLong) || total != maxConnBytes {
		t.Errorf("got %d bytes, %v, want %d and %v", total, err, maxConnBytes, errConnTooLong)
	}
	s.Close()
	s.Close()
	if responded := <-closed; !responded || len(closed) != 0 {
		t.Errorf("responded %v, %d more calls to closed; want true, 0", responded, len(closed))
	}
}
