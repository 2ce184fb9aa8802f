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

// Dial connects to another gateway's site port, for at most HandshakeTime. The error is syscall.ECONNREFUSED if no
// process listens there, sitekey.ErrKeysDiffer if it has another site key, and ErrUnknownProtocol if it does not serve
// the protocol.
//
// Another gateway than expected may have the address: see DialGateway.
func (p *Port) Dial(ctx context.Context, addr, protocol string) (net.Conn, error) {
	p.mu.Lock()
	closed := p.closed
	p.mu.Unlock()
	if closed {
		return nil, fmt.Errorf("site port: %s at %s: %w", protocol, addr, net.ErrClosed)
	}
	c, err := p.dialer.dial(ctx, addr, protocol, p.links.noteDial(addr))
	if isAnswer(err) {
		p.links.noteAnswer(addr)
	}
	return c, err
}

// ErrOtherGateway means that another gateway answers at an address. A DHCP server may have reassigned it.
var ErrOtherGateway = errors.New("another gateway has its address")

// DialGateway calls dial, which is Port.Dial except in tests, and checks that the gateway with that name answers.
func DialGateway(ctx context.Context, dial func(ctx context.Context, addr, protocol string) (net.Conn, error), name, addr, protocol string) (net.Conn, error) {
	c, err := dial(ctx, addr, protocol)
	if err != nil {
		return nil, err
	}
	if is := PeerName(c); is != "" && name != "" && is != name {
		c.Close()
		return nil, fmt.Errorf("%w: %s", ErrOtherGateway, is)
	}
	return c, nil
}

// Dialer connects to site ports. An operator's machine uses it without a Port.
type Dialer struct {
	keys  []credentials // the newest first
	limit time.Duration // of a handshake: HandshakeTime, except in tests
}

// NewDialer returns a dialer whose certificate has the given name. The name should differ from those of gateways. The dialer
// tries the older keys after the first.
func NewDialer(key sitekey.Key, name string, older ...sitekey.Key) (*Dialer, error) {
	_, own, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("site port: %w", err)
	}
	return NewDialerOf(own, name, append([]sitekey.Key{key}, older...))
}

// NewDialerOf is like NewDialer. On each connection it also proves to have a private key: see sitekey.PeerKey. The newest site
// key is first.
func NewDialerOf(own ed25519.PrivateKey, name string, keys []sitekey.Key) (*Dialer, error) {
	d := &Dialer{limit: HandshakeTime}
	for _, k := range keys {
		config, err := k.TLSOf(name, own)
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

// dial connects with TCP segments of at most that many bytes.
func (d *Dialer) dial(ctx context.Context, addr, protocol string, segment int) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, d.limit)
	defer cancel()
	var err error
	for _, c := range d.keys {
		var t *tls.Conn
		if t, err = c.dial(ctx, addr, protocol, segment); err == nil {
			return t, nil
		}
		if !errors.Is(err, sitekey.ErrKeysDiffer) {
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
	limitSilence(raw.(*net.TCPConn))
	config := c.tls.Clone()
	config.NextProtos = []string{protocol, c.keyProtocol}
	t := tls.Client(raw, config)
	err = t.HandshakeContext(ctx)
	if err == nil && t.ConnectionState().NegotiatedProtocol != protocol || isRemoteALPN(err) {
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

// isRemoteALPN reports whether err is the TLS alert for an unknown protocol. crypto/tls does not export its type.
func isRemoteALPN(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error" && strings.HasSuffix(op.Err.Error(), "no application protocol")
}

// PeerName returns the gateway name in the peer's certificate, or "" if c is not a connection of a site port.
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
