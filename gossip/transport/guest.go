package transport

import (
	"context"
	"fmt"
	"net"

	"cistern/gossip/transport/sitekey"
)

// guestProtocol returns the protocol of the listener for a guest key.
func guestProtocol(key sitekey.Key) string { return "cistern-guest-" + key.Fingerprint() }

// GuestListener returns a listener for peers that have another key than the site's. The handshake is the same as with the
// site's key, and authenticates both sides. The key opens no other listener, and nothing once this one is closed.
func (p *Port) GuestListener(key sitekey.Key) (net.Listener, error) {
	config, err := key.TLS("host")
	if err != nil {
		return nil, fmt.Errorf("site port: %w", err)
	}
	config.NextProtos = []string{guestProtocol(key)}
	return p.listener(guestProtocol(key), config), nil
}

// DialGuest connects to the GuestListener of a key. If there is none, the error is ErrUnknownProtocol or
// sitekey.ErrKeysDiffer.
func DialGuest(ctx context.Context, addr string, key sitekey.Key) (net.Conn, error) {
	d, err := NewDialer(key, "guest")
	if err != nil {
		return nil, err
	}
	return d.Dial(ctx, addr, guestProtocol(key))
}
