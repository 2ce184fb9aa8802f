package client

import "cistern/bridge/mqtt/packet"

// Payloads of a state topic, as in Mosquitto's bridge notifications.
const (
	StateUp   = "1"
	StateDown = "0"
)

// AppendDisconnect appends the last packets of a clean end: DISCONNECT, and before it the state, since the broker then drops the will.
func (c *Conn) AppendDisconnect(dst []byte) []byte {
	return (&packet.Disconnect{}).AppendTo(c.appendState(dst, StateDown), c.Protocol.Version())
}

// appendState appends the PUBLISH of a state, if the session has a state topic. It has QoS 0, so it needs no packet identifier of the
// connection's owner. It is only lost with the connection, and then the will follows.
func (c *Conn) appendState(dst []byte, state string) []byte {
	if c.session.StateTopic == "" {
		return dst
	}
	p := packet.Publish{Topic: []byte(c.session.StateTopic), Payload: []byte(state), Retain: !c.session.NoRetain}
	return p.AppendTo(dst, c.Protocol.Version())
}
