package packet

import "encoding/binary"

// Publish is a PUBLISH packet (MQTT 5, section 3.3). Its slices alias the body that it was decoded from, so
// with a Reader they are valid only until the next call to Next.
type Publish struct {
	Dup, Retain bool
	QoS         byte
	PacketID    uint16 // 0 when QoS is 0
	Topic       []byte // may be empty in MQTT 5 if there is a topic alias
	Payload     []byte
	Properties  Properties
}

// Decode decodes a PUBLISH from the flags of its fixed header and its body. It returns an [*Error] if the
// packet is invalid.
func (p *Publish) Decode(v Version, flags byte, body []byte) error {
	if err := checkPublishFlags(flags); err != nil {
		return err
	}
	p.Dup = flags&FlagDup != 0
	p.Retain = flags&flagRetain != 0
	p.QoS = flags & flagQoS >> 1
	p.PacketID = 0
	p.Properties.Reset()
	c := fieldReader{b: body}
	p.Topic = c.text()
	if p.QoS > 0 {
		p.PacketID = c.packetID()
	}
	if v == V5 {
		c.properties(&p.Properties, inPublish)
	}
	p.Payload = c.b
	if c.err != nil {
		return c.err
	}
	return p.checkTopic(v)
}

// DecodePartial decodes the topic, topic alias, packet ID and payload of an invalid or truncated PUBLISH. The
// topic may be invalid. It returns false if the topic or packet ID cannot be read.
func (p *Publish) DecodePartial(v Version, body []byte) bool {
	p.Properties.Reset()
	c := fieldReader{b: body}
	p.Topic = c.binary()
	p.PacketID = 0
	if p.QoS > 0 {
		p.PacketID = c.packetID()
	}
	p.Payload = c.b
	if c.err != nil {
		return false
	}
	if v == V5 {
		p.decodeAliasAndPayload(c)
	}
	return true
}

// decodeAliasAndPayload reads the topic alias and the payload from c, which must be positioned at the start
// of the properties.
func (p *Publish) decodeAliasAndPayload(c fieldReader) {
	size := int(c.varint())
	if c.err != nil {
		return
	}
	if size <= len(c.b) {
		p.Payload = c.b[size:]
	}
	var all Properties
	c.b = c.b[:min(size, len(c.b))]
	for len(c.b) > 0 && c.err == nil {
		c.property(&all, inPublish)
	}
	if alias := all.Number(TopicAlias, 0); alias != 0 {
		p.Properties.SetNumber(TopicAlias, alias)
	}
}

// PeekTopic returns the topic of a PUBLISH that cannot be decoded, or as much of it as was received.
func PeekTopic(body []byte) []byte {
	if len(body) < 2 {
		return nil
	}
	return body[2:min(len(body), 2+int(binary.BigEndian.Uint16(body)))]
}

func (p *Publish) checkTopic(v Version) error {
	switch {
	case len(p.Topic) > 0:
		if !ValidTopic(p.Topic) {
			return &Error{TopicNameInvalid, "wildcards in the topic of a PUBLISH"}
		}
	case v != V5:
		return malformed("a PUBLISH with an empty topic")
	case !p.Properties.Has(TopicAlias):
		return protocol("a PUBLISH with neither topic nor topic alias")
	}
	return nil
}

// Size returns the size of the whole packet.
func (p *Publish) Size(v Version) int {
	n := p.bodySize(v)
	return 1 + varintSize(uint32(n)) + n
}

func (p *Publish) bodySize(v Version) int {
	n := 2 + len(p.Topic) + len(p.Payload)
	if p.QoS > 0 {
		n += 2
	}
	if v == V5 {
		n += p.Properties.sizeWithPrefix()
	}
	return n
}

// AppendTo appends the encoded packet to dst.
func (p *Publish) AppendTo(dst []byte, v Version) []byte {
	return append(p.AppendHead(dst, v), p.Payload...)
}

// AppendHead appends everything that precedes the payload to dst.
func (p *Publish) AppendHead(dst []byte, v Version) []byte {
	flags := p.QoS << 1
	if p.Dup {
		flags |= FlagDup
	}
	if p.Retain {
		flags |= flagRetain
	}
	dst = appendHeader(dst, TypePublish, flags, p.bodySize(v))
	dst = appendField(dst, p.Topic)
	if p.QoS > 0 {
		dst = appendUint16(dst, p.PacketID)
	}
	if v == V5 {
		dst = p.Properties.appendTo(dst)
	}
	return dst
}
