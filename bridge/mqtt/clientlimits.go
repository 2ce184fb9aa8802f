package mqtt

import (
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// clientLimits holds the limits that a client declared in its CONNECT.
type clientLimits struct {
	receiveMaximum   int // unacknowledged QoS 1 and 2 deliveries
	maxPacketSize    int
	maxAliases       int  // topic aliases
	wantsProblemInfo bool // the client wants Reason Strings in acks
}

// maxInFlightDeliveries is the maximum number of unacknowledged deliveries to a client. It is also the default
// for clients that send no Receive Maximum, such as MQTT 3.1.1 clients.
const maxInFlightDeliveries = 64

func (l *clientLimits) set(p *packet.Properties) {
	*l = clientLimits{
		receiveMaximum:   min(maxInFlightDeliveries, int(p.Number(packet.ReceiveMaximum, maxInFlightDeliveries))),
		maxPacketSize:    int(min(p.Number(packet.MaximumPacketSize, packet.MaxRemainingLength), packet.MaxRemainingLength)),
		maxAliases:       min(maxTopicAliases, int(p.Number(packet.TopicAliasMaximum, 0))),
		wantsProblemInfo: p.Number(packet.RequestProblemInfo, 1) == 1,
	}
}

// respondWithReason queues a packet with a Reason String, which is omitted if it would make the packet too
// large for the client. write must append the packet, whose properties are props. mu must be held.
func (c *conn) respondWithReason(props *packet.Properties, reason string, write func([]byte) []byte) {
	b := c.output.open()
	before := len(b.b)
	if reason != "" {
		props.SetField(packet.ReasonString, record.UnsafeBytes(reason))
	}
	b.b = write(b.b)
	if reason != "" && len(b.b)-before > c.clientLimits.maxPacketSize {
		props.Remove(packet.ReasonString)
		b.b = write(b.b[:before])
	}
	c.countResponse(len(b.b) - before)
}
