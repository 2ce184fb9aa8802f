package sinktest

import (
	"bytes"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Conn is a connection that calls hooks before and after each Write, and after each Read. An error from a
// hook becomes the error of the call. Any hook may be nil.
type Conn struct {
	net.Conn
	BeforeWrite           func(b []byte) error
	AfterWrite, AfterRead func() error
}

func (c *Conn) Write(b []byte) (int, error) {
	if c.BeforeWrite != nil {
		if err := c.BeforeWrite(b); err != nil {
			return 0, err
		}
	}
	n, err := c.Conn.Write(b)
	if err == nil && c.AfterWrite != nil {
		err = c.AfterWrite()
	}
	return n, err
}

func (c *Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil && c.AfterRead != nil {
		if err := c.AfterRead(); err != nil {
			return 0, err
		}
	}
	return n, err
}

// Network tracks connections so that tests can close them or drop their responses.
type Network struct {
	mu    sync.Mutex
	conns []net.Conn
	lost  atomic.Int32 // number of calls to LoseResponse
}

// Wrap adds a connection to the network.
func (n *Network) Wrap(nc net.Conn) net.Conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, nc)
	before := n.lost.Load()
	return &Conn{Conn: nc, AfterRead: func() error {
		if n.lost.Load() == before {
			return nil
		}
		nc.Close()
		return net.ErrClosed
	}}
}

// LoseResponse drops the next response on each connection and closes the connection.
func (n *Network) LoseResponse() { n.lost.Add(1) }

// Cut closes all connections. TCP connections are reset.
func (n *Network) Cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, nc := range n.conns {
		if tcp, ok := nc.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		nc.Close()
	}
	n.conns = nil
}

// Link simulates an uplink with a given round-trip time and bandwidth. Its connections share the bandwidth,
// which only limits what the gateway sends. Bytes are transmitted in the order they were written, and none
// are lost.
type Link struct {
	RoundTrip      time.Duration
	BytesPerSecond int

	mu     sync.Mutex
	sent   int64
	idleAt time.Time // when everything written so far will have been transmitted
}

// LTE returns the reference workload's LTE link.
func LTE() *Link { return &Link{RoundTrip: 100 * time.Millisecond, BytesPerSecond: 5_000_000 / 8} }

// Satellite returns the reference workload's satellite link.
func Satellite() *Link { return &Link{RoundTrip: 600 * time.Millisecond, BytesPerSecond: 256_000 / 8} }

// Wrap routes a connection over the link.
func (l *Link) Wrap(nc net.Conn) net.Conn { return newBuffered(nc, l.RoundTrip/2, l) }

// Transmitted returns the number of bytes that have left the gateway.
func (l *Link) Transmitted() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sent - int64(max(0, time.Until(l.idleAt).Seconds())*float64(l.BytesPerSecond))
}

// transmit queues n bytes and returns the time at which the last of them leaves the gateway.
func (l *Link) transmit(n int) time.Time {
	now := time.Now()
	if l == nil {
		return now
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.idleAt.Before(now) {
		l.idleAt = now
	}
	l.idleAt = l.idleAt.Add(time.Duration(n) * time.Second / time.Duration(l.BytesPerSecond))
	l.sent += int64(n)
	return l.idleAt
}

// buffered is a connection with buffers in both directions.
type buffered struct {
	net.Conn
	out, in chan chunk
	done    chan struct{}
	once    sync.Once
	rest    []byte
	delay   time.Duration
	link    *Link // limits the rate of Write; nil means no limit
}

// chunk holds the bytes of one Write or Read, or the error that closed the connection.
type chunk struct {
	b   []byte
	at  time.Time // arrival time
	err error
}

const maxChunks = 256

// Buffered returns a connection whose Write returns immediately, as it does with TCP. In each direction,
// bytes arrive after the given delay.
//
// Tests in virtual time need this because time stands still while a goroutine is waiting for a lock, so a
// Write under a lock must not block.
func Buffered(nc net.Conn, delay time.Duration) net.Conn { return newBuffered(nc, delay, nil) }

func newBuffered(nc net.Conn, delay time.Duration, link *Link) net.Conn {
	s := &buffered{Conn: nc, delay: delay, link: link, done: make(chan struct{}), out: make(chan chunk, maxChunks), in: make(chan chunk, maxChunks)}
	go s.send()
	go s.receive()
	return s
}

// Close closes the connection once the bytes written so far have arrived.
func (bf *buffered) Close() error {
	bf.once.Do(func() {
		close(bf.done)
		bf.out <- chunk{at: time.Now().Add(bf.delay), err: net.ErrClosed}
	})
	return nil
}

func (bf *buffered) SetDeadline(t time.Time) error    { return bf.SetReadDeadline(t) }
func (bf *buffered) SetWriteDeadline(time.Time) error { return nil }

func (bf *buffered) Write(b []byte) (int, error) {
	select {
	case <-bf.done:
		return 0, net.ErrClosed
	default:
		bf.out <- chunk{b: bytes.Clone(b), at: bf.link.transmit(len(b)).Add(bf.delay)}
		return len(b), nil
	}
}

func (bf *buffered) send() {
	defer bf.Conn.Close()
	for p := range bf.out {
		time.Sleep(time.Until(p.at))
		if p.err != nil {
			return
		}
		if _, err := bf.Conn.Write(p.b); err != nil {
			return
		}
	}
}

func (bf *buffered) receive() {
	buf := make([]byte, 32<<10)
	for {
		n, err := bf.Conn.Read(buf)
		select {
		case bf.in <- chunk{bytes.Clone(buf[:n]), time.Now().Add(bf.delay), err}:
		case <-bf.done:
			return
		}
		if err != nil {
			return
		}
	}
}

func (bf *buffered) Read(b []byte) (int, error) {
	for len(bf.rest) == 0 {
		select {
		case p := <-bf.in:
			time.Sleep(time.Until(p.at))
			if p.err != nil && len(p.b) == 0 {
				return 0, p.err
			}
			bf.rest = p.b
		case <-bf.done:
			return 0, net.ErrClosed
		}
	}
	n := copy(b, bf.rest)
	bf.rest = bf.rest[n:]
	return n, nil
}
