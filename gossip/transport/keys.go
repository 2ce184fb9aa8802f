package transport

import (
	"crypto/tls"
	"slices"
)

// While a site rotates its key, some gateways have the new key, some the old one, and some both. Each
// connection uses a single key. The dialer signals which one by offering an extra ALPN protocol, which no
// port serves and whose name contains the key's fingerprint. If the peer does not have that key, the dialer
// tries its next one.

// keyProtocol is the prefix of that protocol's name. It is followed by the fingerprint.
const keyProtocol = "cistern-key-"

// credentials are the TLS credentials derived from one site key.
type credentials struct {
	tls         *tls.Config
	keyProtocol string // includes the key's fingerprint
}

// credentialsFor returns the credentials for the site key that a client names in its protocols. If the key is
// unknown, it returns those for the oldest key, and the handshake fails.
func (d *Dialer) credentialsFor(protocols []string) *credentials {
	i := slices.IndexFunc(d.keys, func(c credentials) bool { return slices.Contains(protocols, c.keyProtocol) })
	if i < 0 {
		i = len(d.keys) - 1
	}
	return &d.keys[i]
}
