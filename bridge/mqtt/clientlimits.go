package mqtt

import (
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// clientLimits holds the limits that a client declared in its CONNECT.
type clientLimits struct {
	receiveMaximum int // unacknowledged QoS 1 and 2 deliveries
	packetBytes    int
	aliases        int  // topic aliases
	problems       bool // the client wants Reason Strings in acks
}

// receiveMaximumOut is the maximum number of unacknowledged deliveries to a client. It is also the default
// for clients that send no Receive Maximum, such as MQTT 3.1.1 clients.
const receiveMaximumOut = 64

func (l *clientLimits) set(p *packet.Properties) {
	*l = clientLimits{
		receiveMaximum: min(receiveMaximumOut, int(p.Number(packet.ReceiveMaximum, receiveMaximumOut))),
		packetBytes:    int(min(p.Number(packet.MaximumPacketSize, packet.MaxRemainingLength), packet.MaxRemainingLength)),
		aliases:        min(maxTopicAliases, int(p.Number(packet.TopicAliasMaximum, 0))),
		problems:       p.Number(packet.RequestProblemInfo, 1) == 1,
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
	if reason != "" && len(b.b)-before > c.clientLimits.packetBytes {
		props.Remove(packet.ReasonString)
		b.b = write(b.b[:before])
	}
	c.countResponse(len(b.b) - before)
}
