package packet

// Connack is a CONNACK packet (MQTT 5, section 3.2).
type Connack struct {
	SessionPresent bool
	Reason         Reason
	Properties     Properties
}

// returnCode maps a reason code to an MQTT 3.1.1 CONNACK return code, of which only five indicate failure.
func returnCode(r Reason) byte {
	switch r {
	case Success:
		return 0
	case UnsupportedProtocolVersion:
		return 1
	case ClientIdentifierNotValid:
		return 2
	case BadUserNameOrPassword, BadAuthenticationMethod:
		return 4
	case NotAuthorized, Banned:
		return 5
	}
	return 3 // server unavailable
}

// Decode decodes the body of a CONNACK. With MQTT 3.1.1, Reason is set to the return code. It returns an
// [*Error] if the body is invalid.
func (c *Connack) Decode(v Version, body []byte) error {
	*c = Connack{}
	reader := fieldReader{b: body}
	flags := reader.uint8()
	if flags > 1 {
		return malformed("a reserved CONNACK flag is set")
	}
	c.SessionPresent = flags == 1
	c.Reason = Reason(reader.uint8())
	if v == V5 {
		reader.properties(&c.Properties, inConnack)
	}
	return reader.done()
}

// AppendTo appends the encoded packet to dst. For MQTT 3.1.1 it converts the reason to a return code.
func (c *Connack) AppendTo(dst []byte, v Version) []byte {
	var flags byte
	if c.SessionPresent && v != V31 { // a reserved bit in 3.1
		flags = 1
	}
	if v != V5 {
		return append(appendHeader(dst, TypeConnack, 0, 2), flags, returnCode(c.Reason))
	}
	dst = appendHeader(dst, TypeConnack, 0, 2+c.Properties.sizeWithPrefix())
	return c.Properties.appendTo(append(dst, flags, byte(c.Reason)))
}
