package packet

// Disconnect is a DISCONNECT: a reason and properties, both of which may be left out.
// In 3.1.1 it is empty.
type Disconnect struct {
	Reason     Reason
	Properties Properties
}

// Decode reads the body of a DISCONNECT.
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

// AppendTo writes the packet.
func (d *Disconnect) AppendTo(dst []byte, v Version) []byte {
	switch {
	case v != V5 || d.Reason == Success && d.Properties.set == 0:
		return append(dst, byte(TypeDisconnect)<<4, 0)
	case d.Properties.set == 0:
		return append(dst, byte(TypeDisconnect)<<4, 1, byte(d.Reason))
	}
	dst = appendHeader(dst, TypeDisconnect, 0, 1+d.Properties.sizeWithPrefix())
	return d.Properties.appendTo(append(dst, byte(d.Reason)))
}

// AppendPingreq writes a PINGREQ.
func AppendPingreq(dst []byte) []byte { return append(dst, byte(TypePingreq)<<4, 0) }

// AppendPingresp writes a PINGRESP.
func AppendPingresp(dst []byte) []byte { return append(dst, byte(TypePingresp)<<4, 0) }
