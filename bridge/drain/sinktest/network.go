package sinktest

import (
	"bytes"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Conn is a connection that calls functions around each Write, and after each Read. Their errors become that of
// the call. Each may be nil.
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

// Network has connections that tests can close, and whose answers they can drop.
type Network struct {
	mu    sync.Mutex
	conns []net.Conn
	lost  atomic.Int32 // number of calls of LoseAnswer
}

// Wrap adds a connection.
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

// LoseAnswer drops the next answer on each connection, and closes the connection.
func (n *Network) LoseAnswer() { n.lost.Add(1) }

// Cut closes all connections, those of TCP with a reset.
func (n *Network) Cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, nc := range n.conns {
		if tcp, ok := nc.(*net.TCPConn); ok {
			tcp.SetLinger(0)
		}
		nc.Close()
	}
	n.conns = nil
}

// Link is an uplink with a round trip and a rate. Its connections share the rate, which limits only what the gateway
// sends. Bytes leave in the order of the writes, and none are lost.
type Link struct {
	RoundTrip      time.Duration
	BytesPerSecond int

	mu     sync.Mutex
	sent   int64
	idleAt time.Time // when all that was written has been transmitted
}

// LTE returns the reference workload's LTE link.
func LTE() *Link { return &Link{RoundTrip: 100 * time.Millisecond, BytesPerSecond: 5_000_000 / 8} }

// Satellite returns the reference workload's satellite link.
func Satellite() *Link { return &Link{RoundTrip: 600 * time.Millisecond, BytesPerSecond: 256_000 / 8} }

// Wrap leads a connection over the link.
func (l *Link) Wrap(nc net.Conn) net.Conn { return newBuffered(nc, l.RoundTrip/2, l) }

// Transmitted returns the number of bytes that have left the gateway.
func (l *Link) Transmitted() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sent - int64(max(0, time.Until(l.idleAt).Seconds())*float64(l.BytesPerSecond))
}

// transmit queues n bytes, and returns when the last of them leaves the gateway.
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
	link    *Link // limits the rate of Write; nil: no limit
}

// chunk has the bytes of one Write or Read, or the error that ended the connection.
type chunk struct {
	b   []byte
	at  time.Time // of the arrival
	err error
}

const chunksMax = 256

// Buffered returns a connection whose Write returns at once, like that of TCP. Bytes arrive after the
// delay, in each direction.
//
// Tests in virtual time need it: the time stands still while a goroutine waits for a lock. So a Write
// under a lock must not block.
func Buffered(nc net.Conn, delay time.Duration) net.Conn { return newBuffered(nc, delay, nil) }

func newBuffered(nc net.Conn, delay time.Duration, link *Link) net.Conn {
	s := &buffered{Conn: nc, delay: delay, link: link, done: make(chan struct{}), out: make(chan chunk, chunksMax), in: make(chan chunk, chunksMax)}
	go s.send()
	go s.receive()
	return s
}

// Close ends the connection when the bytes that were written before have arrived.
func (bu *buffered) Close() error {
	bu.once.Do(func() {
		close(bu.done)
		bu.out <- chunk{at: time.Now().Add(bu.delay), err: net.ErrClosed}
	})
	return nil
}

func (bu *buffered) SetDeadline(t time.Time) error    { return bu.SetReadDeadline(t) }
func (bu *buffered) SetWriteDeadline(time.Time) error { return nil }

func (bu *buffered) Write(b []byte) (int, error) {
	select {
	case <-bu.done:
		return 0, net.ErrClosed
	default:
		bu.out <- chunk{b: bytes.Clone(b), at: bu.link.transmit(len(b)).Add(bu.delay)}
		return len(b), nil
	}
}

func (bu *buffered) send() {
	defer bu.Conn.Close()
	for p := range bu.out {
		time.Sleep(time.Until(p.at))
		if p.err != nil {
			return
		}
		if _, err := bu.Conn.Write(p.b); err != nil {
			return
		}
	}
}

func (bu *buffered) receive() {
	buf := make([]byte, 32<<10)
	for {
		n, err := bu.Conn.Read(buf)
		select {
		case bu.in <- chunk{bytes.Clone(buf[:n]), time.Now().Add(bu.delay), err}:
		case <-bu.done:
			return
		}
		if err != nil {
			return
		}
	}
}

func (bu *buffered) Read(b []byte) (int, error) {
	for len(bu.rest) == 0 {
		select {
		case p := <-bu.in:
			time.Sleep(time.Until(p.at))
			if p.err != nil && len(p.b) == 0 {
				return 0, p.err
			}
			bu.rest = p.b
		case <-bu.done:
			return 0, net.ErrClosed
		}
	}
	n := copy(b, bu.rest)
	bu.rest = bu.rest[n:]
	return n, nil
}
