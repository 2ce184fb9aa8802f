package mqtt

import (
	"net"
	"net/netip"
	"time"
)

// vipKeepAlive is the Server Keep Alive (MQTT 5, section 3.2.2.3.14) for clients of the virtual IP. When
// the address moves, its new owner resets their connections. If a firewall drops that reset, an idle client
// notices the move only at its next ping.
const vipKeepAlive = 15 * time.Second

// advertisedKeepAlive returns the keep alive that an MQTT 5 client is told to use. enforced is the keep alive
// that the server actually enforces, or 0. It remains longer, because some libraries ignore Server Keep
// Alive.
func (c *conn) advertisedKeepAlive(enforced time.Duration) time.Duration {
	configured := c.s.limits.KeepAlive > 0
	if !c.viaVIP || configured {
		return enforced
	}
	if enforced == 0 {
		return vipKeepAlive
	}
	return min(enforced, vipKeepAlive)
}

// trackIfVIP starts tracking c if it came in through the virtual IP. It is called after authentication,
// so that unauthenticated clients cause no traffic between gateways.
func (c *conn) trackIfVIP() {
	vip := c.s.config.VirtualIP
	if c.viaVIP = vip.IsValid() && addressOf(c.net.LocalAddr()) == vip; c.viaVIP {
		c.track(true)
	}
}

// untrack is called once, when the connection is closed.
func (c *conn) untrack() {
	if c.viaVIP {
		c.track(false)
	}
}

func (c *conn) track(open bool) {
	remote, listener := c.net.RemoteAddr().(*net.TCPAddr), c.listener.Addr().(*net.TCPAddr) // the virtual IP is only used with TCP
	client := netip.AddrPortFrom(addressOf(remote).WithZone(""), uint16(remote.Port))
	c.s.config.Site.TrackVIP(client, uint16(listener.Port), open)
}
