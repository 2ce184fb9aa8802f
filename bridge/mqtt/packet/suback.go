package packet

// Suback is a SUBACK or UNSUBACK packet (MQTT 5, sections 3.9 and 3.11). It has one reason code per topic
// filter, in order, except that an MQTT 3.1.1 UNSUBACK has none.
type Suback struct {
	PacketID   uint16
	Properties Properties
	Reasons    []byte // reason codes; aliases the decoded body
}

// Decode decodes the body of a SUBACK or UNSUBACK. It returns an [*Error] if the body is invalid.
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

// AppendTo appends the packet to dst as type t. MQTT 3.1.1 has only one failure code, 0x80, to which all
// failures are mapped.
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
