package mosquitto

import (
	"fmt"
	"slices"

	"cistern/bridge/mqtt"
)

// convertGeneral converts the directives that apply to the whole broker.
func (c *converter) convertGeneral() {
	c.use(c.general, "per_listener_settings")
	c.convertSessionExpiry()
	c.convertSizeLimits()
	if c.use(c.general, "queue_qos0_messages").isTrue() {
		c.setMQTT("queue_qos0", true)
	}
	const maxKeepAlive = 18 * 3600 // upper bound of max_keep_alive; close to the longest that a client can request
	if seconds := c.use(c.general, "max_keepalive").number(); seconds > 0 && seconds <= maxKeepAlive {
		c.setMQTT("max_keep_alive", quote(fmt.Sprint(seconds, "s")))
	}
	if d := c.use(c.general, "global_max_connections"); d.number() > 0 {
		c.setMQTT("max_connections", min(d.number(), maxConnections))
	} else if d.text() == "0" {
		c.addDifference(d, "the gateway can't be limited to no connection at all: remove the listeners instead")
	}
	if slices.Concat(c.sections()...).find("acl_file") == nil {
		c.ignoreAll(c.general, "there is no ACL", "check_retain_source")
	}
	if d := c.general.find("sys_interval"); d.text() == "0" {
		c.addDifference(d, "the gateway always publishes its statistics below $SYS: an ACL without a rule for $SYS hides them")
	}
}

// maxConnections is the highest connection limit that a gateway supports.
const maxConnections = 100_000

func (c *converter) convertSessionExpiry() {
	const hour, day = 3600, 86400
	switch seconds := c.use(c.general, "persistent_client_expiration").number(); {
	case seconds == 0:
	case seconds > 9999*day: // upper bound of session_expiry
		c.setMQTT("session_expiry", quote("0s"))
	case seconds%day == 0:
		c.setMQTT("session_expiry", quote(fmt.Sprint(seconds/day, "d")))
	case seconds%hour == 0:
		c.setMQTT("session_expiry", quote(fmt.Sprint(seconds/hour, "h")))
	default:
		c.setMQTT("session_expiry", quote(fmt.Sprint(seconds, "s")))
	}
}

func (c *converter) convertSizeLimits() {
	const minPacketSize = 128 // lower bound of max_packet_bytes
	if d := c.sizeLimit("max_packet_size"); d != nil {
		if d.number() < minPacketSize {
			c.addDifference(d, "the gateway accepts packets of up to %d bytes in any case", minPacketSize)
		}
		c.setMQTT("max_packet_bytes", max(d.number(), minPacketSize))
	}
	if d := c.sizeLimit("message_size_limit"); d != nil {
		c.setMQTT("max_payload_bytes", d.number())
	}
}

// sizeLimit returns the named size limit directive, or nil if the gateway's own limit is lower.
func (c *converter) sizeLimit(name string) *directive {
	switch d := c.use(c.general, name); {
	case d.number() == 0 || d.number() >= mqttMaxSize: // both mean "no limit"
	case d.number() > mqtt.MaxPacketBytes:
		c.addDifference(d, "the gateway accepts packets of up to %d bytes: check that no client sends larger ones", mqtt.MaxPacketBytes)
	default:
		return d
	}
	return nil
}

// convertLog returns the [log] table, or "" if the default will do.
func (c *converter) convertLog() string {
	for _, d := range c.general.all("log_dest") {
		if d.value == "topic" {
			c.addDifference(d, "the gateway does not publish its log below $SYS/broker/log: check that no client depends on it; `cistern devices` shows who is connected")
		}
	}
	c.use(c.general, "log_type")
	if slices.ContainsFunc(c.general.all("log_type"), func(d *directive) bool { return d.value == "debug" || d.value == "all" }) {
		return "\n[log]\nlevel = \"debug\"\n"
	}
	return ""
}
