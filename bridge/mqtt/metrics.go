package mqtt

import (
	"strconv"
	"strings"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/metric"
)

// counters holds the server's metrics.
type counters struct {
	set *metrics.Set

	connects        *metrics.Counter
	acceptErrors    *metrics.Counter
	takeovers       *metrics.Counter
	received        [3]*metrics.Counter // by QoS
	receivedBytes   *metrics.Counter
	packetsIn       *metrics.Counter
	packetsOut      *metrics.Counter
	bytesIn         *metrics.Counter
	bytesOut        *metrics.Counter
	acked           *metrics.Counter
	rejected        *metrics.Counter
	loopedBack      *metrics.Counter
	deferred        *metrics.Counter
	dropped         *metrics.Counter
	unstored        *metrics.Counter
	duplicates      *metrics.Counter
	reservedNames   *metrics.Counter
	delivered       *metrics.Counter
	deliveryDropped *metrics.Counter
	deliveryMissed  *metrics.Counter
}

func newCounters(set *metrics.Set) *counters {
	count := func(name, help string, labels ...string) *metrics.Counter {
		return metric.Counter(set, "cistern_mqtt_"+name, help, labels...)
	}
	c := &counters{
		set:             set,
		connects:        count("connects_total", "Accepted CONNECT packets."),
		acceptErrors:    count("accept_errors_total", "Connections that could not be accepted, for example because too many files are open."),
		takeovers:       count("takeovers_total", "Connections closed because another connection took over their client ID."),
		receivedBytes:   count("received_bytes_total", "Payload bytes of received PUBLISH packets."),
		packetsIn:       count("packets_received_total", "Packets of all types from clients."),
		packetsOut:      count("packets_sent_total", "Packets of all types to clients."),
		bytesIn:         count("network_received_bytes_total", "Bytes received from clients, excluding TLS overhead."),
		bytesOut:        count("network_sent_bytes_total", "Bytes sent to clients, excluding TLS overhead."),
		acked:           count("acked_total", "QoS 1 and 2 messages that were stored and acknowledged."),
		rejected:        count("rejected_total", "Messages that were rejected because they can't be stored in their stream."),
		loopedBack:      count("looped_back_total", "The site's own records that a client looped back and that were not stored again."),
		deferred:        count("deferred_total", "QoS 1 and 2 messages that were deferred because they could not be stored at the time. The device resends them."),
		dropped:         count("qos0_dropped_total", "QoS 0 messages that could not be stored at the time and never reach the upstream."),
		unstored:        count("unstored_total", "Messages that were rejected because the disk was full and were offered to connected subscribers without being stored."),
		duplicates:      count("duplicates_total", "Duplicate PUBLISH packets that were not stored again."),
		reservedNames:   count("reserved_properties_total", "User properties that were not stored because their names start with mqtt. or cistern."),
		delivered:       count("delivered_total", "PUBLISH packets sent to subscribers."),
		deliveryDropped: count("delivery_dropped_total", "Messages that were too large for a subscriber."),
		deliveryMissed:  fanout.MissedCounter(set),
	}
	for qos := range c.received {
		c.received[qos] = count("received_total", "Received PUBLISH packets by QoS.", "qos", strconv.Itoa(qos))
	}
	// Create these series up front, so that the first rejection shows up as an increase.
	c.disconnects(packet.Success)
	for _, reason := range []string{rejectedLimit, rejectedFailures, rejectedPending, reasonLabel(packet.BadUserNameOrPassword), reasonLabel(packet.NotAuthorized)} {
		c.connectsRejected(reason)
	}
	return c
}

// reasonLabel returns the name of an MQTT reason code as a label value, in snake case.
func reasonLabel(r packet.Reason) string {
	return strings.ReplaceAll(strings.ToLower(r.String()), " ", "_")
}

// disconnects returns the counter of ended connections with that reason.
func (c *counters) disconnects(r packet.Reason) *metrics.Counter {
	return metric.Counter(c.set, "cistern_mqtt_disconnects_total", "Connections that ended, by their reason in MQTT.", "reason", reasonLabel(r))
}

// ConnectsRejected is the name of the metric that counts rejected connections. Its "reason" label is either
// an MQTT reason code or one of the limits below.
const ConnectsRejected = "cistern_mqtt_connects_rejected_total"

// Values of the "reason" label of ConnectsRejected that stand for limits.
const (
	rejectedLimit    = "max_connections"
	rejectedFailures = "failure_rate"    // too many failed connections from the address
	rejectedPending  = "unauthenticated" // too many unauthenticated connections
)

// connectsRejected returns the counter of connections rejected for the given reason.
func (c *counters) connectsRejected(reason string) *metrics.Counter {
	return metric.Counter(c.set, ConnectsRejected, "Rejected connections, by MQTT reason code or gateway limit.", "reason", reason)
}
