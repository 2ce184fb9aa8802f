package packet

// Suback is a SUBACK or an UNSUBACK: one reason per topic filter, in order.
// The UNSUBACK of 3.1.1 has none.
type Suback struct {
	PacketID   uint16
	Properties Properties
	Reasons    []byte // Reason codes; valid as long as the body
}

// Decode reads the body of a SUBACK or UNSUBACK.
func (s *Suback) Decode(v Version, body []byte) error {
	c := fieldReader{b: body}
	s.Properties.Reset()
	s.PacketID = c.packetID()
	if v == V5 {
		c.properties(&s.Properties, inAck)
	}
	s.Reasons = c.b
	return c.err
}

// AppendTo writes the packet as t. A 3.1.1 client knows one failure, 0x80.
func (s *Suback) AppendTo(dst []byte, v Version, t Type) []byte {
	if v == V5 {
		dst = appendHeader(dst, t, 0, 2+s.Properties.sizeWithPrefix()+len(s.Reasons))
		dst = s.Properties.appendTo(appendUint16(dst, s.PacketID))
		return append(dst, s.Reasons...)
	}
	if t == TypeUnsuback {
		return appendUint16(appendHeader(dst, t, 0, 2), s.PacketID)
	}
	dst = appendUint16(appendHeader(dst, t, 0, 2+len(s.Reasons)), s.PacketID)
	for _, r := range s.Reasons {
		dst = append(dst, min(r, byte(UnspecifiedError)))
	}
	return dst
}
