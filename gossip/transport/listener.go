package transport

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"

	"cistern/gossip/base/chans"
)

// errFull means that a protocol has reached MaxConnections or MaxPending.
var errFull = errors.New("too many connections")

// listener accepts the connections for one protocol.
type listener struct {
	port     *Port
	protocol string
	guests   *tls.Config    // nil if peers use the site key; see GuestListener
	queue    chan *tls.Conn // holds at most MaxPending; only offer sends, with mu held
	done     chan struct{}  // closed when the listener is closed

	mu     sync.Mutex
	closed bool
	open   int // connections that are queued, or accepted and not yet closed
}

// Listener returns the listener for a protocol. Repeated calls return the same listener until it is closed.
// Connections for a protocol that has no listener are rejected.
func (p *Port) Listener(protocol string) net.Listener { return p.listener(protocol, nil) }

func (p *Port) listener(protocol string, guests *tls.Config) net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.listeners[protocol]; l != nil {
		return l
	}
	l := &listener{port: p, protocol: protocol, guests: guests, queue: make(chan *tls.Conn, MaxPending), done: make(chan struct{})}
	if p.closed {
		l.shutdown()
		return l
	}
	p.listeners[protocol] = l
	return l
}

// Accept waits for the next connection, which is a *tls.Conn that has completed its handshake. It returns
// [net.ErrClosed] once the listener is closed.
func (l *listener) Accept() (net.Conn, error) {
	if chans.IsReady(l.done) { // checked first because the queue may still hold connections
		return nil, l.errClosed()
	}
	select {
	case t := <-l.queue:
		return t, nil
	case <-l.done:
		return nil, l.errClosed()
	}
}

func (l *listener) errClosed() error {
	return &net.OpError{Op: "accept", Net: l.protocol, Addr: l.Addr(), Err: net.ErrClosed}
}

// Addr returns the address of the site port.
func (l *listener) Addr() net.Addr { return l.port.Addr() }

// Close closes the listener and the connections in its queue. Accepted connections stay open.
func (l *listener) Close() error {
	l.port.mu.Lock()
	if l.port.listeners[l.protocol] == l {
		delete(l.port.listeners, l.protocol)
	}
	l.port.mu.Unlock()
	l.shutdown()
	return nil
}

func (l *listener) shutdown() {
	l.mu.Lock()
	closed := l.closed
	l.closed = true
	l.mu.Unlock()
	if closed {
		return
	}
	close(l.done)
	for { // offer sends nothing once the listener is marked closed
		select {
		case t := <-l.queue:
			t.NetConn().Close() // skip the TLS alert, which could block
		default:
			return
		}
	}
}

// offer queues t for Accept and counts c until it is closed.
func (l *listener) offer(t *tls.Conn, c *conn) error {
	l.mu.Lock()
	switch {
	case l.closed:
		defer l.mu.Unlock()
		return ErrUnknownProtocol
	case l.open == MaxConnections:
		defer l.mu.Unlock()
		return fmt.Errorf("%w for %s: %d are open", errFull, l.protocol, l.open)
	case len(l.queue) == MaxPending:
		defer l.mu.Unlock()
		return fmt.Errorf("%w for %s: %d are waiting to be accepted", errFull, l.protocol, MaxPending)
	}
	l.open++
	l.queue <- t // cannot block, because only offer sends and it has checked the length
	l.mu.Unlock()
	c.onClose(l.release) // after Unlock, because it may call the function immediately
	return nil
}

func (l *listener) release() {
	l.mu.Lock()
	l.open--
	l.mu.Unlock()
}
