package quorum

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// network is an in-memory network on which any string is an address. Gateways can be disconnected and can
// change their addresses.
type network struct {
	mu       sync.Mutex           // also guards the ports' fields
	ports    map[string]*fakePort // by address
	cut      map[string]bool      // by gateway
	silenced map[string]bool      // by gateway

	delay time.Duration // added to each write; set before the first gateway starts

	writes atomic.Int64 // messages sent, including responses
}

func newNetwork() *network {
	return &network{ports: map[string]*fakePort{}, cut: map[string]bool{}, silenced: map[string]bool{}}
}

// silence drops all data from and to a gateway. Its connections stay open.
func (n *network) silence(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.silenced[name] = true
}

// dropsData reports whether data between two gateways is dropped.
func (n *network) dropsData(a, b string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.silenced[a] || n.silenced[b]
}

// isolate closes a gateway's connections and refuses new ones, or reconnects the gateway if cut is false.
func (n *network) isolate(name string, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[name] = cut
	if cut {
		n.drop(name)
	}
}

// drop closes all connections of a gateway. The caller holds mu.
func (n *network) drop(name string) {
	for _, p := range n.ports {
		for c := range p.conns {
			if p.name == name || c.peer == name {
				c.Conn.Close()
				delete(p.conns, c)
			}
		}
	}
}

// fakePort is a Port whose connections are pipes.
type fakePort struct {
	net        *network
	name, addr string
	listeners  map[string]*fakeListener
	conns      map[*fakeConn]struct{}
	closed     bool
}

type fakeConn struct {
	net.Conn
	peer string
	port *fakePort

	written atomic.Pointer[chan struct{}] // closed when the last delayed write is done
}

func (c *fakeConn) Close() error {
	c.port.net.mu.Lock()
	delete(c.port.conns, c)
	c.port.net.mu.Unlock()
	return c.Conn.Close()
}

func (c *fakeConn) Write(b []byte) (int, error) {
	c.port.net.writes.Add(1)
	if c.port.net.dropsData(c.port.name, c.peer) {
		return len(b), nil
	}
	if delay := c.port.net.delay; delay > 0 {
		data := slices.Clone(b)
		done := make(chan struct{})
		before := c.written.Swap(&done)
		time.AfterFunc(delay, func() {
			defer close(done)
			if before != nil {
				<-*before
			}
			_, _ = c.Conn.Write(data)
		})
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// ConnectionState returns a state that carries the peer's name, for transport.PeerName.
func (c *fakeConn) ConnectionState() tls.ConnectionState {
	chain := []*x509.Certificate{{DNSNames: []string{c.peer}}}
	return tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
}

func (n *network) listen(t testing.TB, name, addr string) *fakePort {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ports[addr] != nil {
		t.Fatalf("%s is already listening on %s", n.ports[addr].name, addr)
	}
	p := &fakePort{net: n, name: name, addr: addr, listeners: map[string]*fakeListener{}, conns: map[*fakeConn]struct{}{}}
	n.ports[addr] = p
	return p
}

// kill closes the port and its connections, as when the process is killed.
func (p *fakePort) kill() {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	if p.closed {
		return
	}
	p.closed = true
	p.net.drop(p.name)
	delete(p.net.ports, p.addr)
}

func (p *fakePort) Dial(ctx context.Context, addr, protocol string) (net.Conn, error) {
	here, there, l := p.connect(addr, protocol)
	if l == nil {
		return nil, errors.New("connection refused")
	}
	if p.net.dropsData(p.name, here.peer) {
		<-ctx.Done()
		here.Close()
		there.Close()
		return nil, ctx.Err()
	}
	var err error
	select {
	case l.accepted <- there:
		return here, nil
	case <-l.done:
		err = net.ErrClosed
	case <-ctx.Done():
		err = ctx.Err()
	}
	here.Close()
	there.Close()
	return nil, fmt.Errorf("dial %s: %w", addr, err)
}

// connect returns both ends of a new connection and the listener at the remote end. All results are nil if
// the address is unreachable.
func (p *fakePort) connect(addr, protocol string) (here, there *fakeConn, at *fakeListener) {
	n := p.net
	n.mu.Lock()
	defer n.mu.Unlock()
	to := n.ports[addr]
	if to == nil || to.listeners[protocol] == nil || p.closed || n.cut[p.name] || n.cut[to.name] {
		return nil, nil, nil
	}
	near, far := net.Pipe()
	here, there = &fakeConn{Conn: near, peer: to.name, port: p}, &fakeConn{Conn: far, peer: p.name, port: to}
	p.conns[here], to.conns[there] = struct{}{}, struct{}{}
	return here, there, to.listeners[protocol]
}

func (p *fakePort) Listener(protocol string) net.Listener {
	l := &fakeListener{port: p, accepted: make(chan net.Conn), done: make(chan struct{})}
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.listeners[protocol] = l
	return l
}

type fakeListener struct {
	port     *fakePort
	accepted chan net.Conn
	once     sync.Once
	done     chan struct{}
}

func (l *fakeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.accepted:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *fakeListener) Addr() net.Addr { return siteAddr(l.port.addr) }

func (l *fakeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}
