package broker

import (
	"cistern/bridge/auth/certs"
	"cistern/bridge/netutil/admission"
)

// Listener configures the listener for Kafka clients. The struct tags are the option names in the local
// config. The values are validated by agent/config.
type Listener struct {
	Address   string `toml:"listen"`    // host:port; "" disables the listener
	Advertise string `toml:"advertise"` // host or host:port advertised to remote clients; "" for this gateway's address

	// Anonymous allows clients to connect without a user name. That is also allowed on a loopback address if
	// no users are defined.
	Anonymous bool `toml:"anonymous"`

	certs.Server // TLS options

	ClientBytesPerSecond int64 `toml:"client_bytes_per_second"` // per user and direction; 0 for no limit
}

// Loopback reports whether the listener is reachable only from this host.
func (l *Listener) Loopback() bool { return admission.IsLoopback(l.Address) }
