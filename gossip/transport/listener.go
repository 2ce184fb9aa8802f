package transport

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"

	"cistern/gossip/base/retry"
)

// errFull means that a protocol has reached ConnectionsMax or PendingMax.
var errFull = errors.New("too many connections")

// listener accepts the connections of one protocol.
type listener struct {
	port     *Port
	protocol string
	guests   *tls.Config    // nil if the peers have the site's key; see GuestListener
	queue    chan *tls.Conn // at most PendingMax; only offer sends, and holds mu
	done     chan struct{}  // closed by end

	mu    sync.Mutex
	ended bool
	open  int // connections in queue, and accepted ones that are not closed
}

// Listener returns the listener of a protocol: always the same one until it is closed. Connections for protocols
// without a listener are refused.
func (p *Port) Listener(protocol string) net.Listener { return p.listener(protocol, nil) }

func (p *Port) listener(protocol string, guests *tls.Config) net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.listeners[protocol]; l != nil {
		return l
	}
	l := &listener{port: p, protocol: protocol, guests: guests, queue: make(chan *tls.Conn, PendingMax), done: make(chan struct{})}
	if p.closed {
		l.end()
		return l
	}
	p.listeners[protocol] = l
	return l
}

// Accept waits for the next connection: a *tls.Conn whose handshake is complete.
func (l *listener) Accept() (net.Conn, error) {
	if retry.IsReady(l.done) { // checked first, since the queue may still have connections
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
	l.end()
	return nil
}

func (l *listener) end() {
	l.mu.Lock()
	ended := l.ended
	l.ended = true
	l.mu.Unlock()
	if ended {
		return
	}
	close(l.done)
	for { // offer sends nothing once ended is set
		select {
		case t := <-l.queue:
			t.NetConn().Close() // without a TLS alert, which could block
		default:
			return
		}
	}
}

// offer queues t for Accept, and counts c until it is closed.
func (l *listener) offer(t *tls.Conn, c *conn) error {
	l.mu.Lock()
	switch {
	case l.ended:
		defer l.mu.Unlock()
		return ErrUnknownProtocol
	case l.open == ConnectionsMax:
		defer l.mu.Unlock()
		return fmt.Errorf("%w for %s: %d are open", errFull, l.protocol, l.open)
	case len(l.queue) == PendingMax:
		defer l.mu.Unlock()
		return fmt.Errorf("%w for %s: %d wait to be accepted", errFull, l.protocol, PendingMax)
	}
	l.open++
	l.queue <- t // does not block: only offer sends, and it has checked the length
	l.mu.Unlock()
	c.onClose(l.released) // after Unlock, since it may call released at once
	return nil
}

func (l *listener) released() {
	l.mu.Lock()
	l.open--
	l.mu.Unlock()
}
