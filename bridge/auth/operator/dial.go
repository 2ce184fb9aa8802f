package operator

import (
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// Names in the certificates that CLI commands present. They cannot collide with a gateway's name by accident.
const (
	operatorName = "operator.cistern.internal"
	guestName    = "command.cistern.internal"
)

// NewDialer returns a dialer for site ports. siteKeys must be ordered newest first. On every connection, the
// dialer proves possession of the operator key k, or only of the site key if k is nil. Errors come from
// [transport.NewDialer] or [transport.NewDialerWithKey].
func NewDialer(k *Key, siteKeys []sitekey.Key) (*transport.Dialer, error) {
	if k == nil {
		return transport.NewDialer(siteKeys[0], guestName, siteKeys[1:]...)
	}
	return transport.NewDialerWithKey(k.private, operatorName, siteKeys)
}
