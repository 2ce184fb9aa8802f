package transport

import (
	"crypto/tls"
	"slices"
)

// While a site changes its key, some gateways have the new one, some the old one, and some both. Each connection uses
// one key. The dialer shows which: it offers an additional ALPN protocol, whose name contains the key's fingerprint and
// which no port serves. If the other side does not have the key, the dialer tries its next one.

// keyProtocol is the beginning of that protocol's name. The fingerprint follows.
const keyProtocol = "cistern-key-"

// credentials belong to one site key.
type credentials struct {
	tls         *tls.Config
	keyProtocol string // with the fingerprint of the key
}

// credentialsFor returns the credentials of the site key that a client names in its protocols. For an unknown key it returns
// those of the oldest key, and the handshake fails.
func (d *Dialer) credentialsFor(protocols []string) *credentials {
	i := slices.IndexFunc(d.keys, func(c credentials) bool { return slices.Contains(protocols, c.keyProtocol) })
	if i < 0 {
		i = len(d.keys) - 1
	}
	return &d.keys[i]
}
