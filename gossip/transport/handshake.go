package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"time"

	"cistern/gossip/transport/sitekey"
)

// admit registers a new connection as pending. It returns nil if the port is closed.
func (p *Port) admit(raw *net.TCPConn) *conn {
	c := newConn(raw)
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		raw.Close()
		return nil
	}
	p.conns[c] = struct{}{}
	c.untrack = func() {
		p.mu.Lock()
		delete(p.conns, c)
		p.mu.Unlock()
	}
	p.mu.Unlock()

	if evicted := p.pending.add(c); evicted != nil {
		p.stats.evicted.Add(1) // before Close, because tests read the count as soon as the connection closes
		evicted.Close()
		p.logLimited(slog.LevelWarn, "too many unauthenticated connections to the site port", "address", evicted.host)
	}
	return c
}

// handshake authenticates c and delivers it to the listener for its protocol.
func (p *Port) handshake(ctx context.Context, c *conn) {
	t, err := p.authenticate(ctx, c)
	p.pending.remove(c)
	if err == nil {
		err = p.deliver(t, c)
	}
	if err != nil {
		p.countRejected(ctx, c, err) // before Close, because tests read the count as soon as the connection closes
		c.Close()
	}
}

func (p *Port) authenticate(ctx context.Context, c *conn) (*tls.Conn, error) {
	t := tls.Server(c, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		return p.configFor(hello.SupportedProtos), nil
	}})
	if err := c.SetDeadline(time.Now().Add(p.dialer.timeout)); err != nil {
		return nil, err
	}
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, sitekey.Explain(err)
	}
	return t, c.SetDeadline(time.Time{})
}

// configFor returns the TLS configuration for a client that offers the given protocols. A guest key grants
// access only to its own listener, and the site key grants access to all listeners except those for guests.
func (p *Port) configFor(offered []string) *tls.Config {
	p.mu.Lock()
	defer p.mu.Unlock()
	config := p.dialer.credentialsFor(offered).tls.Clone()
	for name, l := range p.listeners {
		switch {
		case l.guests == nil:
			config.NextProtos = append(config.NextProtos, name)
		case slices.Contains(offered, name):
			return l.guests
		}
	}
	return config
}

// deliver queues t for Accept. It returns ErrUnknownProtocol if the peer did not name a protocol or the
// listener was closed during the handshake.
func (p *Port) deliver(t *tls.Conn, c *conn) error {
	p.mu.Lock()
	l := p.listeners[t.ConnectionState().NegotiatedProtocol]
	p.mu.Unlock()
	if l == nil {
		return ErrUnknownProtocol
	}
	return l.offer(t, c)
}

// countRejected counts and logs the reason why c was rejected.
func (p *Port) countRejected(ctx context.Context, c *conn, err error) {
	switch {
	case ctx.Err() != nil, errors.Is(err, net.ErrClosed): // the port is closing, or c was evicted and already counted
	case errors.Is(err, io.EOF): // a port scan or a health check
	case errors.Is(err, sitekey.ErrKeyMismatch):
		p.stats.keyMismatch.Add(1)
		p.logLimited(slog.LevelInfo, "rejected a connection to the site port: site key mismatch", "address", c.host, "error", err)
	case errors.Is(err, errFull):
		p.stats.full.Add(1)
		p.logLimited(slog.LevelWarn, "rejected a connection to the site port", "address", c.host, "error", err)
	default:
		p.stats.invalid.Add(1)
		p.log().Debug("a connection to the site port failed", "address", c.host, "error", err)
	}
}
