package sinktest

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// ErrCrashed is the error of all steps after the crash of a gateway.
var ErrCrashed = errors.New("crashed")

// Crash ends a gateway at its n-th step. The moments before and after a request, after an answer, and
// before and after a write of state count as steps. Later steps have no effect.
type Crash struct {
	Done chan struct{} // closed at the crash

	at    int
	mu    sync.Mutex
	steps int
	where string
	conns []net.Conn
}

// NewCrash returns a crash at the given step, counted from 1.
func NewCrash(at int) *Crash { return &Crash{at: at, Done: make(chan struct{})} }

// Step counts a step. It returns ErrCrashed from the crash on.
func (c *Crash) Step(where string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.steps++
	if c.steps == c.at {
		c.where = where
		close(c.Done)
		for _, nc := range c.conns {
			nc.Close()
		}
	}
	if c.steps >= c.at {
		return ErrCrashed
	}
	return nil
}

// Where describes the step of the crash.
func (c *Crash) Where() string { c.mu.Lock(); defer c.mu.Unlock(); return c.where }

// Dial returns a connection that ends with the crash.
func (c *Crash) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	nc, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.steps >= c.at {
		nc.Close()
		return nil, ErrCrashed
	}
	c.conns = append(c.conns, nc)
	return &crashConn{nc, c}, nil
}

type crashConn struct {
	net.Conn
	c *Crash
}

func (n *crashConn) Write(b []byte) (int, error) {
	if err := n.c.Step("before a request"); err != nil {
		return 0, err
	}
	written, err := n.Conn.Write(b)
	if err != nil {
		return written, err
	}
	return written, n.c.Step("after a request")
}

func (n *crashConn) Read(b []byte) (int, error) {
	read, err := n.Conn.Read(b)
	if err != nil {
		return read, err
	}
	if err := n.c.Step("after an answer"); err != nil {
		return 0, err
	}
	return read, nil
}

// Network dials connections that tests can close, and whose answers they can drop.
type Network struct {
	mu    sync.Mutex
	conns []*networkConn
}

// Dial connects.
func (n *Network) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	nc, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	c := &networkConn{Conn: nc}
	n.conns = append(n.conns, c)
	return c, nil
}

// LoseAnswer drops the next answer on each connection, and closes the connection.
func (n *Network) LoseAnswer() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		c.dropsNext.Store(true)
	}
}

type networkConn struct {
	net.Conn
	dropsNext atomic.Bool // drops the next answer, and closes the connection
}

func (c *networkConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil && c.dropsNext.Load() {
		c.Conn.Close()
		return 0, net.ErrClosed
	}
	return n, err
}

// Cut closes all connections. It reports whether there was one.
func (n *Network) Cut() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	found := len(n.conns) > 0
	for _, nc := range n.conns {
		nc.Conn.(*net.TCPConn).SetLinger(0)
		nc.Close()
	}
	n.conns = nil
	return found
}

// buffered is a connection with buffers in both directions.
type buffered struct {
	net.Conn
	out, in chan chunk
	done    chan struct{}
	once    sync.Once
	rest    []byte
	delay   time.Duration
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
func Buffered(nc net.Conn, delay time.Duration) net.Conn {
	s := &buffered{Conn: nc, delay: delay, done: make(chan struct{}), out: make(chan chunk, chunksMax), in: make(chan chunk, chunksMax)}
	go s.send()
	go s.receive()
	return s
}

// Close ends the connection when the bytes that were written before have arrived.
func (s *buffered) Close() error {
	s.once.Do(func() {
		close(s.done)
		s.out <- chunk{at: time.Now().Add(s.delay), err: net.ErrClosed}
	})
	return nil
}

func (s *buffered) SetDeadline(t time.Time) error    { return s.SetReadDeadline(t) }
func (s *buffered) SetWriteDeadline(time.Time) error { return nil }

func (s *buffered) Write(b []byte) (int, error) {
	select {
	case <-s.done:
		return 0, net.ErrClosed
	default:
		s.out <- chunk{b: bytes.Clone(b), at: time.Now().Add(s.delay)}
		return len(b), nil
	}
}

func (s *buffered) send() {
	defer s.Conn.Close()
	for p := range s.out {
		time.Sleep(time.Until(p.at))
		if p.err != nil {
			return
		}
		if _, err := s.Conn.Write(p.b); err != nil {
			return
		}
	}
}

func (s *buffered) receive() {
	buf := make([]byte, 32<<10)
	for {
		n, err := s.Conn.Read(buf)
		select {
		case s.in <- chunk{bytes.Clone(buf[:n]), time.Now().Add(s.delay), err}:
		case <-s.done:
			return
		}
		if err != nil {
			return
		}
	}
}

func (s *buffered) Read(b []byte) (int, error) {
	for len(s.rest) == 0 {
		select {
		case p := <-s.in:
			time.Sleep(time.Until(p.at))
			if p.err != nil && len(p.b) == 0 {
				return 0, p.err
			}
			s.rest = p.b
		case <-s.done:
			return 0, net.ErrClosed
		}
	}
	n := copy(b, s.rest)
	s.rest = s.rest[n:]
	return n, nil
}
