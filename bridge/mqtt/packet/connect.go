package packet

// Connect flags.
const (
	flagCleanStart = 1 << 1
	flagWill       = 1 << 2
	flagWillQoS    = 3 << 3
	flagWillRetain = 1 << 5
	flagPassword   = 1 << 6
	flagUserName   = 1 << 7
)

// Connect is a CONNECT packet (MQTT 5, section 3.1). Its slices alias the body that it was decoded from.
type Connect struct {
	Version    Version // set even if Decode rejects it
	Bridge     bool    // the client is a Mosquitto bridge
	CleanStart bool    // Clean Session in 3.1.1
	KeepAlive  uint16  // seconds, 0 for none
	ClientID   []byte
	Properties Properties

	HasUserName, HasPassword bool
	UserName, Password       []byte

	HasWill bool
	Will    Will
}

// Will is the message that the server publishes if the connection ends without a DISCONNECT.
type Will struct {
	QoS        byte
	Retain     bool
	Topic      []byte
	Payload    []byte
	Properties Properties
}

// Decode decodes the body of a CONNECT. It returns an [*Error] if the body is invalid. If the version is not
// supported, the error's reason is [UnsupportedProtocolVersion] and c.Version is still set, so that the
// server can respond to the client.
func (c *Connect) Decode(body []byte) error {
	*c = Connect{}
	reader := fieldReader{b: body}
	name := string(reader.binary())
	c.Version = Version(reader.uint8())
	if reader.err != nil {
		return reader.err
	}
	if v := c.Version &^ bridgeBit; v != c.Version && v < V5 {
		c.Version = v
		c.Bridge = true
	}
	switch {
	case name != V31.protocolName() && name != V5.protocolName():
		c.Version = 0
		return protocol("the protocol name is not MQTT")
	case c.Version < V31 || c.Version > V5 || name != c.Version.protocolName():
		return &Error{UnsupportedProtocolVersion, "MQTT 3.1, 3.1.1 and 5.0 are supported, the client asked for " + name + " " + c.Version.String()}
	}
	flags := reader.uint8()
	c.KeepAlive = reader.uint16()
	if err := c.setFlags(flags); err != nil && reader.err == nil {
		return err
	}
	if c.Version == V5 {
		reader.properties(&c.Properties, inConnect)
	}
	c.ClientID = reader.text()
	if c.HasWill {
		c.Will.decode(&reader, c.Version)
	}
	if c.HasUserName {
		c.UserName = reader.text()
	}
	if c.HasPassword {
		c.Password = reader.binary()
	}
	return reader.done()
}

func (v Version) protocolName() string {
	if v == V31 {
		return "MQIsdp"
	}
	return "MQTT"
}

func (c *Connect) setFlags(flags byte) error {
	c.CleanStart = flags&flagCleanStart != 0
	c.HasWill = flags&flagWill != 0
	c.HasPassword = flags&flagPassword != 0
	c.HasUserName = flags&flagUserName != 0
	c.Will.QoS = flags & flagWillQoS >> 3
	c.Will.Retain = flags&flagWillRetain != 0
	switch {
	case flags&1 != 0:
		return malformed("the reserved CONNECT flag is set")
	case c.Will.QoS == 3:
		return malformed("will QoS 3 does not exist")
	case !c.HasWill && (c.Will.QoS != 0 || c.Will.Retain):
		return malformed("will QoS or will retain without a will")
	case c.Version != V5 && c.HasPassword && !c.HasUserName:
		return malformed("a password without a user name")
	}
	return nil
}

func (w *Will) decode(c *fieldReader, v Version) {
	if v == V5 {
		c.properties(&w.Properties, inWill)
	}
	w.Topic = c.text()
	w.Payload = c.binary()
	if c.err == nil && !ValidTopic(w.Topic) {
		c.fail(&Error{TopicNameInvalid, "the will topic is empty or has wildcards"})
	}
}

// AppendTo appends the encoded packet to dst.
func (c *Connect) AppendTo(dst []byte) []byte {
	level := c.Version
	if c.Bridge {
		level |= bridgeBit
	}
	body := appendField(nil, c.Version.protocolName())
	body = appendUint16(append(body, byte(level), c.flags()), c.KeepAlive)
	if c.Version == V5 {
		body = c.Properties.appendTo(body)
	}
	body = appendField(body, c.ClientID)
	if c.HasWill {
		if c.Version == V5 {
			body = c.Will.Properties.appendTo(body)
		}
		body = appendField(appendField(body, c.Will.Topic), c.Will.Payload)
	}
	if c.HasUserName {
		body = appendField(body, c.UserName)
	}
	if c.HasPassword {
		body = appendField(body, c.Password)
	}
	return append(appendHeader(dst, TypeConnect, 0, len(body)), body...)
}

func (c *Connect) flags() (flags byte) {
	for _, f := range []struct {
		on  bool
		bit byte
	}{
		{c.CleanStart, flagCleanStart}, {c.HasWill, flagWill}, {c.HasWill && c.Will.Retain, flagWillRetain},
		{c.HasPassword, flagPassword}, {c.HasUserName, flagUserName},
	} {
		if f.on {
			flags |= f.bit
		}
	}
	if c.HasWill {
		flags |= c.Will.QoS << 3
	}
	return flags
}
