package operator

import (
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// Names in the certificates of commands. A gateway can't have them by chance.
const (
	operatorName = "operator.cistern.internal"
	guestName    = "command.cistern.internal"
)

// NewDialer returns a dialer for site ports, with the keys of the site, the newest first. On each connection it proves to have
// the operator's key. If k is nil, it only has the site's key.
func NewDialer(k *Key, siteKeys []sitekey.Key) (*transport.Dialer, error) {
	if k == nil {
		return transport.NewDialer(siteKeys[0], guestName, siteKeys[1:]...)
	}
	return transport.NewDialerWithKey(k.private, operatorName, siteKeys)
}
