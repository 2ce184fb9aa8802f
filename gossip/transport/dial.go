package transport

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"cistern/gossip/transport/sitekey"
)

// Dial connects to another gateway's site port, waiting at most HandshakeTimeout. The address may belong to a
// different gateway than the caller expects; [DialGateway] checks for that.
//
// The error wraps syscall.ECONNREFUSED if no process is listening there, [sitekey.ErrKeyMismatch] if the peer
// has a different site key, [ErrUnknownProtocol] if it does not serve the protocol, and [net.ErrClosed] if p
// is closed. Other errors come from the network or from ctx.
func (p *Port) Dial(ctx context.Context, addr, protocol string) (net.Conn, error) {
	p.mu.Lock()
	closed := p.closed
	p.mu.Unlock()
	if closed {
		return nil, fmt.Errorf("site port: %s at %s: %w", protocol, addr, net.ErrClosed)
	}
	c, err := p.dialer.dial(ctx, addr, protocol, p.links.recordDial(addr))
	if peerResponded(err) {
		p.links.recordResponse(addr)
	}
	return c, err
}

// ErrOtherGateway means that a different gateway responded at the address, for example because a DHCP server
// reassigned it.
var ErrOtherGateway = errors.New("another gateway has its address")

// DialGateway calls dial, which is [Port.Dial] except in tests, and verifies that the peer is the named
// gateway. It returns [ErrOtherGateway] if it is not, and otherwise any error from dial.
func DialGateway(ctx context.Context, dial func(ctx context.Context, addr, protocol string) (net.Conn, error), name, addr, protocol string) (net.Conn, error) {
	c, err := dial(ctx, addr, protocol)
	if err != nil {
		return nil, err
	}
	if got := PeerName(c); got != "" && name != "" && got != name {
		c.Close()
		return nil, fmt.Errorf("%w: %s", ErrOtherGateway, got)
	}
	return c, nil
}

// Dialer connects to site ports. An operator's workstation uses one without a Port.
type Dialer struct {
	keys    []credentials // newest first
	timeout time.Duration // handshake timeout; HandshakeTimeout except in tests
}

// NewDialer returns a dialer whose certificate has the given name, which should not be the name of a gateway.
// The dialer tries key first and then the older keys. NewDialer fails if [sitekey.CheckName] rejects the
// name.
func NewDialer(key sitekey.Key, name string, older ...sitekey.Key) (*Dialer, error) {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("site port: %w", err)
	}
	return NewDialerWithKey(private, name, append([]sitekey.Key{key}, older...))
}

// NewDialerWithKey is like [NewDialer], but on every connection the dialer also proves possession of the given
// private key; see [sitekey.PeerKey]. The site keys must be ordered newest first.
func NewDialerWithKey(private ed25519.PrivateKey, name string, keys []sitekey.Key) (*Dialer, error) {
	d := &Dialer{timeout: HandshakeTimeout}
	for _, k := range keys {
		config, err := k.TLSWithKey(name, private)
		if err != nil {
			return nil, fmt.Errorf("site port: %w", err)
		}
		d.keys = append(d.keys, credentials{config, keyProtocol + k.Fingerprint()})
	}
	return d, nil
}

// Dial is like [Port.Dial].
func (d *Dialer) Dial(ctx context.Context, addr, protocol string) (net.Conn, error) {
	return d.dial(ctx, addr, protocol, segmentBytes)
}

// dial connects with a TCP maximum segment size of segment bytes.
func (d *Dialer) dial(ctx context.Context, addr, protocol string, segment int) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	var err error
	for _, c := range d.keys {
		var t *tls.Conn
		if t, err = c.dial(ctx, addr, protocol, segment); err == nil {
			return t, nil
		}
		if !errors.Is(err, sitekey.ErrKeyMismatch) {
			break
		}
	}
	return nil, fmt.Errorf("site port: %s at %s: %w", protocol, addr, err)
}

func (c *credentials) dial(ctx context.Context, addr, protocol string, segment int) (*tls.Conn, error) {
	raw, err := (&net.Dialer{KeepAliveConfig: keepAlive, Control: limitSegments(segment)}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	setUserTimeout(raw.(*net.TCPConn))
	config := c.tls.Clone()
	config.NextProtos = []string{protocol, c.keyProtocol}
	t := tls.Client(raw, config)
	err = t.HandshakeContext(ctx)
	if (err == nil && t.ConnectionState().NegotiatedProtocol != protocol) || isRemoteALPN(err) {
		err = ErrUnknownProtocol
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %w", errHandshake, err)
	}
	if err != nil {
		raw.Close()
		return nil, sitekey.Explain(err)
	}
	return t, nil
}

// isRemoteALPN reports whether err is the TLS alert for an unknown protocol. It matches the text because
// crypto/tls does not export the type.
func isRemoteALPN(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error" && strings.HasSuffix(op.Err.Error(), "no application protocol")
}

// PeerName returns the gateway name in the peer's certificate, or "" if c is not a site port connection.
func PeerName(c net.Conn) string {
	for {
		switch x := c.(type) {
		case interface{ ConnectionState() tls.ConnectionState }:
			return sitekey.PeerName(x.ConnectionState())
		case interface{ NetConn() net.Conn }: // a wrapper
			c = x.NetConn()
		default:
			return ""
		}
	}
}
