package transport

import (
	"context"
	"fmt"
	"net"

	"cistern/gossip/transport/sitekey"
)

// guestProtocol returns the protocol of the listener for a guest key.
func guestProtocol(key sitekey.Key) string { return "cistern-guest/1/" + key.Fingerprint() }

// GuestListener returns a listener for peers that have a guest key instead of the site key. The handshake is
// the same as with the site key and authenticates both sides. The guest key grants access only to this
// listener, and only until it is closed. GuestListener fails only if it cannot create a certificate.
func (p *Port) GuestListener(key sitekey.Key) (net.Listener, error) {
	config, err := key.TLS("host")
	if err != nil {
		return nil, fmt.Errorf("site port: %w", err)
	}
	config.NextProtos = []string{guestProtocol(key)}
	return p.listener(guestProtocol(key), config), nil
}

// DialGuest connects to the GuestListener for key. It returns [ErrUnknownProtocol] or [sitekey.ErrKeyMismatch]
// if there is no such listener. Other errors come from the network or from ctx.
func DialGuest(ctx context.Context, addr string, key sitekey.Key) (net.Conn, error) {
	d, err := NewDialer(key, "guest")
	if err != nil {
		return nil, err
	}
	return d.Dial(ctx, addr, guestProtocol(key))
}
