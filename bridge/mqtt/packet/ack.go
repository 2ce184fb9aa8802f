package packet

// Ack is a PUBACK, PUBREC, PUBREL or PUBCOMP, which have the same format.
type Ack struct {
	PacketID   uint16
	Reason     Reason // always Success in 3.1.1
	Properties Properties
}

// Decode decodes the body of any of the four packets (MQTT 5, sections 3.4 to 3.7). It returns an [*Error] if
// the body is invalid.
func (a *Ack) Decode(v Version, body []byte) error {
	a.Reason = Success
	a.Properties.Reset()
	c := fieldReader{b: body}
	a.PacketID = c.packetID()
	if v == V5 && len(c.b) > 0 {
		a.Reason = Reason(c.uint8())
		if len(c.b) > 0 {
			c.properties(&a.Properties, inAck)
		}
	}
	return c.done()
}

// AppendAck appends one of the four packets to dst, in its shortest form.
func AppendAck(dst []byte, v Version, t Type, id uint16, r Reason) []byte {
	var flags byte
	if t == TypePubrel {
		flags = 2
	}
	if v != V5 || r == Success {
		return append(dst, byte(t)<<4|flags, 2, byte(id>>8), byte(id))
	}
	return append(dst, byte(t)<<4|flags, 3, byte(id>>8), byte(id), byte(r))
}
