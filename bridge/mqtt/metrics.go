package mqtt

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/metric"
)

// counters has the metrics of the server.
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
	shortages       *metrics.Counter
}

func newCounters(set *metrics.Set) *counters {
	set = cmp.Or(set, metrics.NewSet())
	count := func(name, help string, labels ...string) *metrics.Counter {
		return metric.Counter(set, "cistern_mqtt_"+name, help, labels...)
	}
	c := &counters{
		set:             set,
		connects:        count("connects_total", "Accepted CONNECT packets."),
		acceptErrors:    count("accept_errors_total", "Connections that the system could not accept, for example because too many files are open."),
		takeovers:       count("takeovers_total", "Connections that ended because another one used their client id."),
		receivedBytes:   count("received_bytes_total", "Payload bytes of received PUBLISH packets."),
		packetsIn:       count("packets_received_total", "Packets of all types from clients."),
		packetsOut:      count("packets_sent_total", "Packets of all types to clients."),
		bytesIn:         count("network_received_bytes_total", "Bytes from clients, without TLS."),
		bytesOut:        count("network_sent_bytes_total", "Bytes to clients, without TLS."),
		acked:           count("acked_total", "QoS 1 and 2 messages that were stored and confirmed."),
		rejected:        count("rejected_total", "Messages that can never be stored."),
		loopedBack:      count("looped_back_total", "The site's own records that a client brought back, and that were not stored again."),
		deferred:        count("deferred_total", "QoS 1 and 2 messages that could not be stored at that moment. The device sends them again."),
		dropped:         count("qos0_dropped_total", "QoS 0 messages that could not be stored at that moment, and never reach the upstream."),
		unstored:        count("unstored_total", "Messages that a full disk rejected, and that were offered to connected subscribers without being stored."),
		duplicates:      count("duplicates_total", "Repeated PUBLISH packets that were not stored again."),
		reservedNames:   count("reserved_properties_total", "User properties that were not stored, since their names begin with mqtt. or cistern."),
		delivered:       count("delivered_total", "PUBLISH packets sent to subscribers."),
		deliveryDropped: count("delivery_dropped_total", "Messages that were too large for a subscriber."),
		shortages:       metric.Counter(set, "cistern_quota_exceeded_total", "Times that a shared limit was reached, and the user or address with the most gave way."),
		deliveryMissed:  fanout.MissedCounter(set),
	}
	for qos := range c.received {
		c.received[qos] = count("received_total", "Received PUBLISH packets by QoS.", "qos", strconv.Itoa(qos))
	}
	// From the start on, so that the first refusal is an increase.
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

// ConnectsRejected is the metric for refused connections. Its label reason is a reason of MQTT, or one of the limits below.
const ConnectsRejected = "cistern_mqtt_connects_rejected_total"

// Limits in the label reason of ConnectsRejected.
const (
	rejectedLimit    = "max_connections"
	rejectedFailures = "failure_rate"    // too many failed logins from that address
	rejectedPending  = "unauthenticated" // too many connections that have not logged in
)

// connectsRejected returns the counter of refused connections with that reason.
func (c *counters) connectsRejected(reason string) *metrics.Counter {
	return metric.Counter(c.set, ConnectsRejected, "Refused connections, by a reason of MQTT or a limit of the gateway.", "reason", reason)
}
