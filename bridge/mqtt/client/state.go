package client

import "cistern/bridge/mqtt/packet"

// Payloads of a state topic, as in Mosquitto's bridge notifications.
const (
	StateUp   = "1"
	StateDown = "0"
)

// AppendDisconnect appends the packets for a clean disconnect: StateDown followed by DISCONNECT. The state is
// published explicitly because DISCONNECT makes the broker discard the will.
func (c *Conn) AppendDisconnect(dst []byte) []byte {
	return (&packet.Disconnect{}).AppendTo(c.appendState(dst, StateDown), c.Protocol.Version())
}

// appendState appends a PUBLISH of state if the session has a state topic. It uses QoS 0 so that it needs no
// packet identifier from the connection's owner. It can only be lost if the connection fails, in which case
// the broker publishes the will.
func (c *Conn) appendState(dst []byte, state string) []byte {
	if c.session.StateTopic == "" {
		return dst
	}
	p := packet.Publish{Topic: []byte(c.session.StateTopic), Payload: []byte(state), Retain: !c.session.NoRetain}
	return p.AppendTo(dst, c.Protocol.Version())
}
