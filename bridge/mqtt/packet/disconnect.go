package packet

// Disconnect is a DISCONNECT packet (MQTT 5, section 3.14). Both the reason and the properties are optional.
// In MQTT 3.1.1 the packet is empty.
type Disconnect struct {
	Reason     Reason
	Properties Properties
}

// Decode decodes the body of a DISCONNECT. It returns an [*Error] if the body is invalid.
func (d *Disconnect) Decode(v Version, body []byte) error {
	*d = Disconnect{}
	c := fieldReader{b: body}
	if v == V5 && len(c.b) > 0 {
		d.Reason = Reason(c.uint8())
		if len(c.b) > 0 {
			c.properties(&d.Properties, inDisconnect)
		}
	}
	return c.done()
}

// AppendTo appends the encoded packet to dst.
func (d *Disconnect) AppendTo(dst []byte, v Version) []byte {
	switch {
	case v != V5 || (d.Reason == Success && d.Properties.set == 0):
		return append(dst, byte(TypeDisconnect)<<4, 0)
	case d.Properties.set == 0:
		return append(dst, byte(TypeDisconnect)<<4, 1, byte(d.Reason))
	}
	dst = appendHeader(dst, TypeDisconnect, 0, 1+d.Properties.sizeWithPrefix())
	return d.Properties.appendTo(append(dst, byte(d.Reason)))
}

// AppendPingreq appends a PINGREQ to dst.
func AppendPingreq(dst []byte) []byte { return append(dst, byte(TypePingreq)<<4, 0) }

// AppendPingresp appends a PINGRESP to dst.
func AppendPingresp(dst []byte) []byte { return append(dst, byte(TypePingresp)<<4, 0) }
