package mqtt

import (
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// clientLimits are the limits that a client has set in its CONNECT.
type clientLimits struct {
	receiveMaximum int // unacknowledged QoS 1 and 2 deliveries
	packetBytes    int
	aliases        int  // topic aliases
	problems       bool // the client wants Reason Strings in acks
}

// receiveMaximumOut is the largest number of unacknowledged deliveries to a client, and the default for clients without a
// Receive Maximum, like those of MQTT 3.1.1.
const receiveMaximumOut = 64

func (l *clientLimits) set(p *packet.Properties) {
	*l = clientLimits{
		receiveMaximum: min(receiveMaximumOut, int(p.Number(packet.ReceiveMaximum, receiveMaximumOut))),
		packetBytes:    int(min(p.Number(packet.MaximumPacketSize, packet.MaxRemainingLength), packet.MaxRemainingLength)),
		aliases:        min(maxTopicAliases, int(p.Number(packet.TopicAliasMaximum, 0))),
		problems:       p.Number(packet.RequestProblemInfo, 1) == 1,
	}
}

// respondWithReason queues a packet with a Reason String. The string is omitted if the packet would be too large for the
// client. write appends the packet, with the properties props. mu is held.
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
