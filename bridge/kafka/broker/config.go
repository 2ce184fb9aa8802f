package broker

import (
	"cistern/bridge/auth/certs"
	"cistern/bridge/netutil/admission"
)

// Listener is the configuration of the address for Kafka clients. The tags are the keys in the configuration file. The
// package agent/config has checked the values.
type Listener struct {
	Address   string `toml:"listen"`    // host:port; "" for none
	Advertise string `toml:"advertise"` // host or host:port for clients on other machines; "" for the address of this gateway

	// Anonymous allows clients without a user name. They are also allowed on a loopback address if there are no users.
	Anonymous bool `toml:"anonymous"`

	certs.Server // encryption

	ClientBytesPerSecond int64 `toml:"client_bytes_per_second"` // of each user, in each direction; 0 for no limit
}

// Loopback reports whether only this machine can reach the listener.
func (l *Listener) Loopback() bool { return admission.IsLoopback(l.Address) }
