package site

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// SlowListener is a listener whose connections are read at a limited rate, as behind a slow
// uplink. Requests wait in the sender's socket buffer, and arrive even if the sender is
// paused.
type SlowListener struct {
	net.Listener
	Senders
	rate atomic.Int64 // bytes per second of each connection; if 0, no limit

	mu       sync.Mutex
	received map[string]int64 // bytes by IP address of the sender
}

// Received returns the number of bytes from an IP address.
func (l *SlowListener) Received(ip string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.received[ip]
}

func (l *SlowListener) count(from net.Addr, n int) {
	host, _, _ := net.SplitHostPort(from.String())
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.received == nil {
		l.received = map[string]int64{}
	}
	l.received[host] += int64(n)
}

// SetRate limits the rate of each connection. 0 removes the limit.
func (l *SlowListener) SetRate(bytesPerSecond int64) { l.rate.Store(bytesPerSecond) }

// Accept implements net.Listener.
func (l *SlowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if l.rate.Load() > 0 {
		_ = c.(*net.TCPConn).SetReadBuffer(slowBufferSize)
	}
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	return &slowConn{Conn: c, listener: l, parse: l.parser(host)}, nil
}

// slowConn is a connection of a SlowListener. It hides the other methods of net.TCPConn, so that
// io.Copy has to call Read.
type slowConn struct {
	net.Conn
	listener *SlowListener
	parse    func([]byte)
}

// slowBufferSize is the size of the receive buffer of a limited connection.
const slowBufferSize = 8 << 10

// readsPerSecond is how often a limited connection is read.
const readsPerSecond = 50

func (c *slowConn) Read(b []byte) (int, error) {
	rate := c.listener.rate.Load()
	if rate > 0 {
		b = b[:min(len(b), max(1, int(rate/readsPerSecond)))]
	}
	n, err := c.Conn.Read(b)
	c.listener.count(c.RemoteAddr(), n)
	c.parse(b[:n])
	if rate > 0 {
		time.Sleep(time.Duration(n) * time.Second / time.Duration(rate))
	}
	return n, err
}
